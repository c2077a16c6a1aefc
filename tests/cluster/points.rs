//! Sets the fail points of a running server through a file that it watches.

use ledger::test_hooks::{POINTS_VARIABLE, SEEN_SUFFIX};
use tempfile::TempDir;

use super::harness::*;

/// A server's file of fail points.
pub(crate) struct Points {
    folder: TempDir,
    variable: String,
}

impl Points {
    /// A file that does not exist yet: no fail points are set.
    pub(crate) fn new() -> Points {
        let folder = tempfile::tempdir().unwrap();
        let variable = folder.path().join("points").to_str().unwrap().to_owned();
        Points { folder, variable }
    }

    /// The setting that makes the server watch the file.
    pub(crate) fn setting(&self) -> (&'static str, &str) {
        (POINTS_VARIABLE, &self.variable)
    }

    /// Restarts a node so that it alone watches a new file.
    pub(crate) async fn of(cluster: &mut Cluster, number: usize) -> Points {
        let points = Points::new();
        let (name, file) = points.setting();
        cluster.servers[number].kill();
        set_variable(cluster.servers[number].spec_mut(), name, Some(file));
        cluster.resume(number).await;
        points
    }

    /// Replaces all fail points atomically. A stopped server applies them at its next start.
    pub(crate) fn write(&self, text: &str) {
        let fresh = self.folder.path().join("fresh");
        std::fs::write(&fresh, text).unwrap();
        std::fs::rename(fresh, &self.variable).unwrap();
    }

    /// Replaces all fail points, and waits until the server has applied them.
    pub(crate) async fn set(&self, text: &str) {
        self.write(text);
        let seen = format!("{}{SEEN_SUFFIX}", self.variable);
        let applied = async || std::fs::read_to_string(&seen).unwrap_or_default();
        until("the server applies its fail points", applied, |found| found == text).await;
    }
}
