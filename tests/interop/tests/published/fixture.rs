//! A cluster with clients of the published SDK.

use std::fmt::Debug;
use std::future::Future;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use inferadb_ledger_sdk::{
    ClientConfig, LedgerClient, Operation, RetryPolicy, SdkError, ServerSource,
};
use ledger_interop::Cluster;

/// Timeout for anything that a test waits for.
pub(crate) const WAIT_MAX: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The server from the repository's build, or the one in `LEDGER_BIN`.
fn server_program() -> PathBuf {
    let target = PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join("../release/ledger");
    std::env::var_os("LEDGER_BIN").map_or(target, PathBuf::from)
}

/// A cluster with a namespace.
pub(crate) struct World {
    pub(crate) cluster: Cluster,
    pub(crate) namespace: i64,
}

impl World {
    /// Starts three nodes and creates a namespace of this name.
    pub(crate) async fn make(name: &str, settings: &[(&str, &str)]) -> World {
        let cluster = Cluster::start(&server_program(), 3, settings).await;
        let client = connect(&cluster, 0, "maker").await;
        let namespace = client.create_namespace(name).await.unwrap();
        World { cluster, namespace }
    }

    pub(crate) async fn client(&self, node: usize, name: &str) -> LedgerClient {
        connect(&self.cluster, node, name).await
    }

    /// Creates a vault.
    pub(crate) async fn vault(&self, client: &LedgerClient) -> i64 {
        client.create_vault(self.namespace).await.unwrap().vault_id
    }

    /// The node that leads a vault's shard, once there is one.
    pub(crate) async fn leader_of(&self, client: &LedgerClient, vault: i64) -> usize {
        let requested = async || {
            let reported =
                client.get_vault(self.namespace, vault).await.map_err(|e| e.to_string())?;
            reported.leader.ok_or_else(|| "nobody".to_owned())
        };
        self.cluster.number_of(&eventually("the vault has a leader", requested).await)
    }
}

/// The default client configuration with a few more attempts, because elections take a second.
pub(crate) fn config(cluster: &Cluster, node: usize, name: &str) -> ClientConfig {
    let policy =
        RetryPolicy::builder().max_attempts(12).max_backoff(Duration::from_secs(1)).build();
    ClientConfig::builder()
        .servers(ServerSource::from_static([cluster.url(node)]))
        .client_id(name)
        .retry_policy(policy)
        .build()
        .unwrap()
}

async fn connect(cluster: &Cluster, node: usize, name: &str) -> LedgerClient {
    LedgerClient::new(config(cluster, node, name)).await.unwrap()
}

/// Builds an operation that sets an entity.
pub(crate) fn set(key: &str, value: &str) -> Operation {
    Operation::set_entity(key, value.as_bytes().to_vec())
}

/// The name of an error's gRPC code.
pub(crate) fn code_of<T: Debug>(outcome: Result<T, SdkError>) -> String {
    let error = outcome.expect_err("a refusal");
    let SdkError::Rpc { code, .. } = &error else { panic!("{error:?}") };
    format!("{code:?}")
}

/// Retries `query` until it succeeds.
pub(crate) async fn eventually<T, E: Debug, F>(what: &str, mut query: impl FnMut() -> F) -> T
where
    F: Future<Output = Result<T, E>>,
{
    let begun = Instant::now();
    loop {
        match query().await {
            Ok(reply) => return reply,
            Err(error) => assert!(begun.elapsed() < WAIT_MAX, "{what}: timed out: {error:?}"),
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
