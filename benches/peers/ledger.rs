//! A cluster of three Ledger nodes, and the translation of requests to its API.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ledger_client::Consistency::Linearizable;
use ledger_client::{
    Client, ClientConfig, ListOptions, Relationship, RelationshipFilter, TrustSource,
    VerifiedOptions,
};
use ledger_demo::process::{self, READY_TIMEOUT, Server};
use ledger_demo::vaults::make_vault;
use ledger_peers_core::load::Api;
use ledger_peers_core::workload::{Action, RELATION, Reply, Request};
use ledger_types::{StateKey, VaultRef};
use tokio::task::JoinSet;

use crate::generator::{Cluster, Session};
use crate::grpc::Connection;
use crate::options::Options;
use crate::{Failure, sdk};

const NODES: usize = 3;
const CONCURRENT_CREATIONS: usize = 128;
const POLL_INTERVAL: Duration = Duration::from_millis(20);

pub(crate) struct Ledger {
    servers: Vec<Server>,
    session: LedgerSession,
}

#[derive(Clone)]
pub(crate) struct LedgerSession {
    api: Api,
    client: Client,
    vaults: Arc<[VaultRef]>,
    /// For each vault, the index of its leader at the start.
    leaders: Arc<[usize]>,
    /// One connection to each node, for calls in the SDK's format.
    connections: Vec<Connection>,
}

/// The `LEDGER_*` variables of this process.
pub(crate) fn inherited_settings() -> Vec<(String, String)> {
    let variables = std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)));
    // These variables configure the build, not the node.
    let is_for_build =
        |name: &str| matches!(name, "LEDGER_PROGRESS_FD" | "LEDGER_CXX" | "LEDGER_ROCKSDB_CACHE");
    variables.filter(|(name, _)| name.starts_with("LEDGER_") && !is_for_build(name)).collect()
}

impl Ledger {
    /// Starts the nodes in `directory`, and creates the vaults.
    pub(crate) async fn start(
        options: &Options,
        directory: &Path,
        api: Api,
        vaults: usize,
    ) -> Result<Ledger, Failure> {
        let mut specs = process::plan(&options.binaries.join("ledger"), directory, NODES)?;
        for spec in &mut specs {
            spec.environment.extend(inherited_settings());
        }
        let servers = process::start_all(specs).await?;
        let addresses: Vec<String> = servers.iter().map(Server::address).collect();
        let connections = addresses.iter().map(|address| Connection::new(address));
        let connections = connections.collect::<Result<_, _>>()?;
        let client = Client::connect(ClientConfig {
            trust: TrustSource::FirstUse,
            state_dir: Some(directory.join("client")),
            ..ClientConfig::new(addresses)
        })
        .await?;
        let vaults = create_vaults(&client, vaults).await?;
        wait_for_balanced_leaders(&client, &servers).await?;
        let leaders = leaders(&client, &servers, &vaults).await?.into();
        let session = LedgerSession { api, client, vaults: vaults.into(), leaders, connections };
        Ok(Ledger { servers, session })
    }
}

async fn create_vaults(client: &Client, count: usize) -> Result<Vec<VaultRef>, Failure> {
    let namespace = client.ensure_namespace("peers").await?;
    let (mut vaults, mut tasks) = (Vec::new(), JoinSet::new());
    while vaults.len() < count {
        while tasks.len() < CONCURRENT_CREATIONS.min(count - vaults.len()) {
            let client = client.clone();
            tasks.spawn(async move { make_vault(&client, namespace).await });
        }
        vaults.push(tasks.join_next().await.expect("a creation is in progress")??.0);
    }
    vaults.sort_unstable();
    Ok(vaults)
}

/// A new cluster transfers leadership to the preferred voters, which must not happen during the run.
async fn wait_for_balanced_leaders(client: &Client, servers: &[Server]) -> Result<(), Failure> {
    let began = Instant::now();
    loop {
        let shards = client.status_of(&servers[0].address()).await?.groups;
        let led_by = |server: &Server| {
            let data_shards = shards.iter().filter(|shard| shard.group != 0);
            data_shards.filter(|shard| shard.leader_address == server.address()).count()
        };
        let counts: Vec<usize> = servers.iter().map(led_by).collect();
        let total = shards.iter().filter(|shard| shard.group != 0).count();
        let even_share = total / NODES..=total.div_ceil(NODES);
        if counts.iter().sum::<usize>() == total && counts.iter().all(|n| even_share.contains(n)) {
            return Ok(());
        }
        if began.elapsed() > READY_TIMEOUT {
            return Err(format!("leaders are not balanced: {counts:?} of {total} shards").into());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// For each vault, the index of its leader in `servers`.
async fn leaders(
    client: &Client,
    servers: &[Server],
    vaults: &[VaultRef],
) -> Result<Vec<usize>, Failure> {
    let listed = client.vaults(None).await?.into_iter();
    let names: BTreeMap<VaultRef, String> = listed.map(|it| (it.vault, it.leader)).collect();
    let leader = |vault: &VaultRef| {
        let index = servers.iter().position(|server| names.get(vault) == Some(&server.spec().name));
        index.ok_or_else(|| format!("vault {vault} has no leader").into())
    };
    vaults.iter().map(leader).collect()
}

impl Cluster for Ledger {
    type Session = LedgerSession;

    fn session(&self, _: usize) -> LedgerSession {
        self.session.clone()
    }

    fn pids(&self) -> Vec<u32> {
        self.servers.iter().filter_map(Server::process_id).collect()
    }

    async fn has_same_leaders(&self) -> Result<bool, Failure> {
        let LedgerSession { client, vaults, leaders: initial, .. } = &self.session;
        Ok(*leaders(client, &self.servers, vaults).await? == **initial)
    }
}

impl Session for LedgerSession {
    async fn execute(&mut self, request: Request) -> Result<Reply, Failure> {
        let (client, vault) = (&self.client, self.vaults[request.vault]);
        Ok(match (request.action, self.api) {
            (Action::Write(operations), Api::Sdk | Api::SdkForwarded) => {
                let node = if self.api == Api::Sdk { self.leaders[request.vault] } else { 0 };
                sdk::write(&mut self.connections[node], vault, operations).await?;
                Reply::Committed
            }
            (Action::Write(operations), _) => {
                client.write(vault, operations).await?;
                Reply::Committed
            }
            (Action::Read { key }, Api::Verified) => {
                let keys = [StateKey::entity(&key)];
                let read = client.verified_get(vault, &keys, VerifiedOptions::linearizable());
                Reply::Value(read.await?.into_single_value().map(|value| value.len()))
            }
            (Action::Read { key }, _) => {
                let read = client.read(vault, &key, Linearizable).await?;
                Reply::Value(read.value.map(|value| value.len()))
            }
            (Action::Check { resource, subject }, _) => {
                let wanted = Relationship { resource, relation: RELATION.to_owned(), subject };
                Reply::Exists(client.check_relationship(vault, &wanted, Linearizable).await?.0)
            }
            (Action::List { resource }, _) => {
                let filter = RelationshipFilter { resource: Some(resource), ..Default::default() };
                let options = ListOptions { consistency: Linearizable, ..Default::default() };
                let page = client.list_relationships(vault, filter, options)?.next_page().await?;
                Reply::Items(page.map_or(0, |page| page.items.len()))
            }
        })
    }
}
