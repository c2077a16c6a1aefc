//! Test hooks for real processes, set through environment variables: address redirection, fail points, a simulated
//! feature level, and shorter timeouts.
//!
//! They are compiled only with the `failpoints` feature, which release builds must not enable. Other builds treat these
//! variables like any unknown setting.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::sync::OnceLock;
use std::time::Duration;

/// `advertised=dialled` pairs, separated by commas: connections to another node use the second address.
pub const DIAL_VARIABLE: &str = "LEDGER_TEST_DIAL";
/// A file with one `name=action` per line, in the syntax of the `fail` crate. Changes apply while the node runs.
pub const POINTS_VARIABLE: &str = "LEDGER_TEST_POINTS";
/// The highest feature level that the node claims to support, to simulate an earlier or later build. Entries of a
/// simulated later level are applied by the rules of this build.
pub const FEATURE_LEVEL_VARIABLE: &str = "LEDGER_TEST_FEATURE_LEVEL";
/// Speed-up factor of the planner's clock. Reports are sent that much more often, and cooldowns of minutes pass in
/// seconds.
pub const PLANNER_SPEED_VARIABLE: &str = "LEDGER_TEST_PLANNER_SPEED";
/// Seconds that a store must be unresponsive before another may take its name, or its shards may recover without it.
pub const SILENCE_VARIABLE: &str = "LEDGER_TEST_SILENCE_S";
/// Suffix of the file that confirms that the current content is in effect.
pub const SEEN_SUFFIX: &str = ".seen";
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The address to dial for an advertised one.
pub(crate) fn dialled(address: &str) -> &str {
    static MAP: OnceLock<BTreeMap<String, String>> = OnceLock::new();
    let map = MAP.get_or_init(|| {
        let text = std::env::var(DIAL_VARIABLE).unwrap_or_default();
        let pairs = text.split(',').filter_map(|pair| pair.split_once('='));
        pairs.map(|(from, to)| (from.to_owned(), to.to_owned())).collect()
    });
    map.get(address).map_or(address, String::as_str)
}

/// The simulated feature level, if a test sets one.
pub(crate) fn feature_level() -> Option<u16> {
    static LEVEL: OnceLock<Option<u16>> = OnceLock::new();
    *LEVEL.get_or_init(|| number(FEATURE_LEVEL_VARIABLE))
}

/// The speed-up factor of the planner's clock, if a test sets it.
pub(crate) fn planner_speed() -> Option<u32> {
    static SPEED: OnceLock<Option<u32>> = OnceLock::new();
    *SPEED.get_or_init(|| number(PLANNER_SPEED_VARIABLE))
}

/// How long a store must be unresponsive to count as lost, if a test sets it.
pub(crate) fn silence() -> Option<Duration> {
    static SECONDS: OnceLock<Option<u64>> = OnceLock::new();
    SECONDS.get_or_init(|| number(SILENCE_VARIABLE)).map(Duration::from_secs)
}

fn number<T: FromStr<Err: Debug>>(variable: &str) -> Option<T> {
    let text = std::env::var(variable).ok()?;
    Some(text.parse().expect("a test sets a number"))
}

/// Applies the file of fail points, if there is one, for as long as the process lives. Its current content is in effect
/// when this returns.
pub fn follow_points() {
    let Some(file) = std::env::var_os(POINTS_VARIABLE).map(PathBuf::from) else { return };
    let mut points = Points::default();
    points.read(&file);
    let body = move || {
        loop {
            std::thread::sleep(POLL_INTERVAL);
            points.read(&file);
        }
    };
    let thread = std::thread::Builder::new().name("ledger-points".to_owned()).spawn(body);
    thread.expect("a thread for the file of fail points");
}

/// The fail points set from a file so far.
#[derive(Default)]
struct Points {
    text: Option<String>,
    set: BTreeSet<String>,
}

impl Points {
    /// Applies the file's content if it changed; a missing file sets nothing.
    fn read(&mut self, file: &Path) {
        let text = std::fs::read_to_string(file).unwrap_or_default();
        if self.text.as_ref() == Some(&text) {
            return;
        }
        let wanted: Vec<(&str, &str)> =
            text.lines().filter_map(|line| line.split_once('=')).collect();
        for (name, action) in &wanted {
            fail::cfg(*name, action).expect("a test writes legal actions");
        }
        let names: BTreeSet<String> = wanted.iter().map(|(name, _)| (*name).to_owned()).collect();
        for gone in self.set.difference(&names) {
            fail::remove(gone);
        }
        self.set = names;
        let mut seen = file.as_os_str().to_owned();
        seen.push(SEEN_SUFFIX);
        std::fs::write(seen, &text).expect("a test's directory takes files");
        self.text = Some(text);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fail_points_follow_their_file() {
        let folder = tempfile::tempdir().expect("a directory");
        let file = folder.path().join("points");
        let seen = folder.path().join("points.seen");
        let is_on = || fail::eval("test_hooks::one", |_| ()).is_some();
        let mut points = Points::default();
        points.read(&file);
        assert!(!is_on());
        std::fs::write(&file, "test_hooks::one=return\n").expect("written");
        points.read(&file);
        assert!(is_on());
        let reported = std::fs::read_to_string(&seen).expect("told");
        assert_eq!(reported, "test_hooks::one=return\n");
        std::fs::write(&file, "").expect("written");
        points.read(&file);
        assert!(!is_on());
    }

    #[test]
    fn unmapped_address_is_dialled_directly() {
        assert_eq!(dialled("127.0.0.1:1"), "127.0.0.1:1");
    }
}
