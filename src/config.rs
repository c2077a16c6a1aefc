//! Node configuration. One table defines the flags, environment variables, file keys, defaults and documentation.
//!
//! Precedence, from highest to lowest: flags, environment, TOML file, defaults. An unknown flag or file key is an
//! error, and an unknown environment variable causes a warning. Settings are read once, at startup.

mod address;
mod memory;
mod parse;
mod settings;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fmt;
use std::path::{Path, PathBuf};

use ledger_client::files::reject_url;
use strsim::levenshtein;
use thiserror::Error;

pub use address::full_name;
pub use memory::available_bytes;
pub use settings::{Config, SETTINGS};

/// Environment variables with the `LEDGER_` prefix that belong to the CLI.
const TOOL_VARIABLES: &[&str] = &[
    "LEDGER_BIN",
    "LEDGER_CLIENT_ID",
    "LEDGER_CONFIG",
    "LEDGER_DEADLINE",
    "LEDGER_ENDPOINTS",
    "LEDGER_NAMESPACE",
    "LEDGER_OUTPUT",
    "LEDGER_STATE_DIR",
    "LEDGER_TRUST",
    "LEDGER_TRUST_ON_FIRST_USE",
    "LEDGER_VAULT",
];

/// Environment variables for fault injection, available only in test builds.
#[cfg(feature = "failpoints")]
const TEST_VARIABLES: &[&str] = &[
    crate::test_hooks::DIAL_VARIABLE,
    crate::test_hooks::FEATURE_LEVEL_VARIABLE,
    crate::test_hooks::PLANNER_SPEED_VARIABLE,
    crate::test_hooks::POINTS_VARIABLE,
    crate::test_hooks::SILENCE_VARIABLE,
];
#[cfg(not(feature = "failpoints"))]
const TEST_VARIABLES: &[&str] = &[];

/// A setting, as documented for users.
#[derive(Debug)]
pub struct Setting {
    /// Environment variable.
    pub env: &'static str,
    /// Command-line flag without dashes; with underscores instead of dashes it is the TOML key.
    pub flag: &'static str,
    /// Default value.
    pub default: DefaultValue,
    /// Description, including the unit.
    pub doc: &'static str,
}

/// The default of a setting.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DefaultValue {
    /// A literal default.
    Written(&'static str),
    /// A default that the parser derives from an empty value. The text describes it.
    Derived(&'static str),
}

impl DefaultValue {
    /// The value that is parsed: empty for a derived default.
    pub fn value(self) -> &'static str {
        match self {
            DefaultValue::Written(value) => value,
            DefaultValue::Derived(_) => "",
        }
    }
}

impl fmt::Display for DefaultValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (DefaultValue::Written(text) | DefaultValue::Derived(text)) = self;
        f.write_str(text)
    }
}

/// Where a value came from.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Origin {
    /// The default in the table.
    Default,
    /// The TOML file.
    File,
    /// The environment.
    Environment,
    /// The command line.
    Flag,
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Origin::Default => "default",
            Origin::File => "file",
            Origin::Environment => "environment",
            Origin::Flag => "flag",
        })
    }
}

/// Configuration error.
#[derive(Debug, Error)]
#[allow(missing_docs, reason = "the messages say it")]
pub enum ConfigError {
    #[error("unknown setting `{key}` in the {origin}{}", suggestion.as_ref().map(|s| format!("; did you mean `{s}`?")).unwrap_or_default())]
    UnknownKey {
        key: String,
        origin: Origin,
        /// The most similar known key.
        suggestion: Option<String>,
    },
    #[error("invalid value `{value}` for {flag} (from the {origin}): {reason}")]
    BadValue { flag: &'static str, value: String, origin: Origin, reason: String },
    #[error("failed to read the configuration file {path}: {source}")]
    Unreadable { path: PathBuf, source: std::io::Error },
    #[error("the configuration file {path} is malformed: {reason}")]
    Malformed { path: PathBuf, reason: String },
}

/// Raw settings, each with its origin.
#[derive(Clone, Debug, Default)]
pub struct RawConfig {
    values: BTreeMap<&'static str, (String, Origin)>,
    warnings: Vec<String>,
}

impl RawConfig {
    /// Merges all layers. `flags` are (flag, value) pairs; `environment` is the whole environment.
    pub fn gather(
        flags: &[(String, String)],
        environment: impl Iterator<Item = (OsString, OsString)>,
        file: Option<&Path>,
    ) -> Result<RawConfig, ConfigError> {
        let mut raw = RawConfig::default();
        for setting in SETTINGS {
            raw.values.insert(setting.flag, (setting.default.value().to_owned(), Origin::Default));
        }
        if let Some(path) = file {
            raw.read_file(path)?;
        }
        // Our names are valid UTF-8; foreign variables may contain anything.
        let named = environment.filter_map(|(name, value)| Some((name.into_string().ok()?, value)));
        // Current names come last, so that they override deprecated ones.
        let (earlier, present): (Vec<_>, Vec<_>) =
            named.partition(|(name, _)| name.starts_with(LEGACY_PREFIX));
        for (name, value) in earlier.into_iter().chain(present) {
            raw.take_variable(&name, value)?;
        }
        for (flag, value) in flags {
            match SETTINGS.iter().find(|setting| setting.flag == flag) {
                Some(setting) => raw.set(setting.flag, value.clone(), Origin::Flag),
                None => return Err(unknown(flag.clone(), Origin::Flag, |setting| setting.flag)),
            }
        }
        Ok(raw)
    }

    /// The value of a setting and where it came from.
    pub fn get(&self, flag: &str) -> (&str, Origin) {
        let (value, origin) =
            self.values.get(flag).expect("every setting of the table has a value");
        (value, *origin)
    }

    /// Returns the environment variable, raw value and origin of every setting.
    pub fn written(&self) -> impl Iterator<Item = (&'static str, &str, Origin)> {
        SETTINGS.iter().filter_map(|setting| {
            let (value, origin) = self.values.get(setting.flag)?;
            Some((setting.env, value.as_str(), *origin))
        })
    }

    /// Returns warnings about environment variables that look like settings but are unknown, or that have a deprecated
    /// name. They do not prevent startup.
    pub fn warnings(&self) -> &[String] {
        &self.warnings
    }

    fn take_variable(&mut self, name: &str, value: OsString) -> Result<(), ConfigError> {
        let present = legacy_setting(name);
        if let Some(present) = present {
            let warning = format!("{name} is deprecated; rename it to {present}");
            self.warnings.push(warning);
        }
        let known = present.unwrap_or(name);
        let Some(setting) = SETTINGS.iter().find(|setting| setting.env == known) else {
            // Not an error, because Kubernetes creates such variables for every service whose name starts with
            // `ledger`.
            if !is_foreign(name, &value.to_string_lossy()) {
                let hint = suggested_name(name).map(|name| format!("; did you mean {name}?"));
                let hint = hint.unwrap_or_default();
                self.warnings.push(format!("ignoring unknown setting {name}{hint}"));
            }
            return Ok(());
        };
        let value = value.into_string().map_err(|value| ConfigError::BadValue {
            flag: setting.flag,
            value: value.to_string_lossy().into_owned(),
            origin: Origin::Environment,
            reason: "expected UTF-8".to_owned(),
        })?;
        self.set(setting.flag, value, Origin::Environment);
        Ok(())
    }

    fn set(&mut self, flag: &'static str, value: String, origin: Origin) {
        self.values.insert(flag, (value, origin));
    }

    fn read_file(&mut self, path: &Path) -> Result<(), ConfigError> {
        let malformed = |reason: String| ConfigError::Malformed { path: path.to_owned(), reason };
        let text = match path == Path::new("-") {
            true => std::io::read_to_string(std::io::stdin()),
            false => reject_url(path).and_then(|()| std::fs::read_to_string(path)),
        };
        let text =
            text.map_err(|source| ConfigError::Unreadable { path: path.to_owned(), source })?;
        let table: toml::Table = text.parse().map_err(|error| malformed(format!("{error}")))?;
        for (key, value) in table {
            let known = SETTINGS.iter().find(|setting| setting.flag.replace('-', "_") == key);
            let Some(setting) = known else {
                return Err(unknown(key, Origin::File, |setting| setting.flag));
            };
            let value = match value {
                toml::Value::String(text) => text,
                toml::Value::Integer(number) => number.to_string(),
                toml::Value::Boolean(flag) => flag.to_string(),
                _ => {
                    return Err(malformed(format!(
                        "`{key}` must be a string, an integer or a boolean"
                    )));
                }
            };
            self.set(setting.flag, value, Origin::File);
        }
        Ok(())
    }

    fn parse<T>(
        &self,
        flag: &'static str,
        machine: Machine<'_>,
        read: impl FnOnce(&str, Machine<'_>) -> Result<T, String>,
    ) -> Result<T, ConfigError> {
        let (value, origin) = self.get(flag);
        let value = value.trim();
        read(value, machine).map_err(|reason| ConfigError::BadValue {
            flag,
            value: value.to_owned(),
            origin,
            reason,
        })
    }
}

/// Prefix of setting names in legacy deployments.
const LEGACY_PREFIX: &str = "INFERADB__LEDGER__";

/// Legacy names without their prefix, and the settings that replace them. The values are compatible, so these variables
/// are still read.
const RENAMED: &[(&str, &str)] = &[
    ("ADVERTISE", "LEDGER_ADVERTISE_ADDR"),
    ("ADVERTISE_ADDR", "LEDGER_ADVERTISE_ADDR"),
    ("BIND_ADDR", "LEDGER_LISTEN_ADDR"),
    ("DATA", "LEDGER_DATA_DIR"),
    ("DATA_DIR", "LEDGER_DATA_DIR"),
    ("LISTEN", "LEDGER_LISTEN_ADDR"),
    ("LISTEN_ADDR", "LEDGER_LISTEN_ADDR"),
    ("METRICS", "LEDGER_HTTP_ADDR"),
    ("METRICS_ADDR", "LEDGER_HTTP_ADDR"),
];

/// Legacy names without their prefix, whose replacements take different values: peers used to be a domain or a file.
/// These variables are not read. Neither are legacy variables whose name is otherwise unchanged: a legacy
/// `BOOTSTRAP_EXPECT` of zero meant "join".
const REPLACED: &[(&str, &str)] = &[
    ("CLUSTER", "BOOTSTRAP_EXPECT"),
    ("DISCOVERY_DOMAIN", "LEDGER_HEADLESS_SERVICE"),
    ("JOIN", "LEDGER_PEERS"),
    ("PEERS", "LEDGER_HEADLESS_SERVICE"),
];

/// Returns the current name of a legacy variable, if its value is compatible.
fn legacy_setting(variable: &str) -> Option<&'static str> {
    let earlier = variable.strip_prefix(LEGACY_PREFIX)?;
    RENAMED.iter().find(|(name, _)| *name == earlier).map(|(_, present)| *present)
}

/// True if the variable belongs to other software, the CLI or the tests.
fn is_foreign(name: &str, value: &str) -> bool {
    let ours = name.starts_with("LEDGER_") || name.starts_with(LEGACY_PREFIX);
    !ours
        || is_service_link(name, value)
        || TOOL_VARIABLES.contains(&name)
        || TEST_VARIABLES.contains(&name)
}

/// True for the service link variables that Kubernetes injects into every pod for a service named `ledger` or
/// `ledger-something`: its address, its ports, and a URL and its parts for each port.
fn is_service_link(name: &str, value: &str) -> bool {
    let port = name.split_once("_PORT_").map_or("", |(_, port)| port);
    name.ends_with("_SERVICE_HOST")
        || name.ends_with("_SERVICE_PORT")
        || name.contains("_SERVICE_PORT_")
        || name.ends_with("_PORT") && value.contains("://")
        || port.starts_with(|first: char| first.is_ascii_digit())
}

fn unknown(key: String, origin: Origin, name: fn(&Setting) -> &'static str) -> ConfigError {
    let suggestion = nearest(&key, name)
        .map(|name| if origin == Origin::File { name.replace('-', "_") } else { name.to_owned() });
    ConfigError::UnknownKey { key, origin, suggestion }
}

/// Suggests the intended variable: the replacement of a legacy name, or a similar name.
fn suggested_name(variable: &str) -> Option<&'static str> {
    let name = without_prefix(variable);
    let renamed = RENAMED.iter().chain(REPLACED).find(|(earlier, _)| *earlier == name);
    renamed.map(|(_, present)| *present).or_else(|| nearest(variable, |setting| setting.env))
}

fn without_prefix(name: &str) -> &str {
    let rest = name.strip_prefix(LEGACY_PREFIX).or_else(|| name.strip_prefix("LEDGER_"));
    rest.unwrap_or(name)
}

/// Returns the most similar setting, if the edit distance is at most a third of the key's length.
fn nearest(key: &str, name: fn(&Setting) -> &'static str) -> Option<&'static str> {
    let plain = |name: &str| without_prefix(name).replace('_', "-").to_lowercase();
    let key = plain(key);
    let names =
        SETTINGS.iter().map(|setting| (levenshtein(&key, &plain(name(setting))), name(setting)));
    let (distance, name) = names.min_by_key(|(distance, _)| *distance)?;
    (distance <= (key.len() / 3).max(1)).then_some(name)
}

/// Properties of the machine from which defaults are derived.
#[derive(Clone, Copy, Debug)]
pub struct Machine<'a> {
    /// Host name.
    pub host_name: &'a str,
    /// Fully qualified name, if the hosts file has one.
    pub full_name: Option<&'a str>,
    /// Number of processors.
    pub processors: usize,
    /// Bytes of memory that this process may use; 0 if unknown.
    pub memory_bytes: u64,
}

impl Config {
    /// Returns the share of `all` connections, watches or streams that one client address may use.
    pub fn client_max(&self, all: usize) -> usize {
        (all * self.client_share_percent / 100).max(1)
    }
}

#[cfg(test)]
mod tests;
