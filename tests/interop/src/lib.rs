//! A cluster of real server processes for testing third-party clients.
//!
//! It does not use this repository's client or types, because the clients under test do not have them.

#[path = "../../../demo/src/process.rs"]
pub mod process;

use std::path::Path;

use process::{READY_TIMEOUT, Server};
use tempfile::TempDir;
use tokio::sync::{Semaphore, SemaphorePermit};

/// One cluster at a time, because the test machines are small.
static CLUSTER_SLOTS: Semaphore = Semaphore::const_new(1);

/// Servers in their own directory. Dropping it kills them and removes the directory.
#[derive(Debug)]
pub struct Cluster {
    /// The server processes of the cluster.
    pub servers: Vec<Server>,
    _folder: TempDir,
    _slot: SemaphorePermit<'static>,
}

impl Cluster {
    /// Bootstraps a cluster from the given binary and waits until all nodes are ready. Settings are environment
    /// variables. Panics if the binary is missing or the cluster does not start.
    pub async fn start(program: &Path, nodes: usize, settings: &[(&str, &str)]) -> Cluster {
        assert!(program.exists(), "{} is not built: make programs", program.display());
        let slot = CLUSTER_SLOTS.acquire().await.expect("the semaphore is never closed");
        let folder = tempfile::tempdir().expect("a directory for temporary files");
        let mut specs = process::plan(program, folder.path(), nodes).expect("free ports");
        for spec in &mut specs {
            let pairs = settings.iter().map(|(name, value)| ((*name).into(), (*value).into()));
            spec.environment.extend(pairs);
        }
        let servers = process::start_all(specs).await.expect("the cluster comes up");
        Cluster { servers, _folder: folder, _slot: slot }
    }

    /// The URL of a node for clients.
    pub fn url(&self, node: usize) -> String {
        format!("http://{}", self.servers[node].address())
    }

    /// The index of the node with this name.
    pub fn number_of(&self, name: &str) -> usize {
        let found = self.servers.iter().position(|server| server.spec().name == name);
        found.expect("a node of this cluster")
    }

    /// Kills a node with SIGKILL, by its process ID.
    pub fn kill(&mut self, node: usize) {
        self.servers[node].kill();
    }

    /// Stops a node (SIGTERM) and waits for its exit.
    pub async fn stop(&mut self, node: usize) {
        let status = self.servers[node].stop().await.expect("the node ends");
        assert!(status.success(), "{status}");
    }

    /// Restarts a killed or stopped node and waits until it is ready.
    pub async fn resume(&mut self, node: usize) {
        self.servers[node].resume().expect("the program starts again");
        self.servers[node].wait_ready(READY_TIMEOUT).await.expect("the node comes back");
    }

    /// Asserts that every node is ready.
    pub async fn assert_ready(&self) {
        for server in &self.servers {
            assert!(server.is_ready().await, "{}", server.log_tail());
        }
    }
}
