//! A cluster of three etcd members, and the translation of requests to its API.
//!
//! A vault is a key prefix. A relationship is one key without a value, `VAULT/RESOURCE#RELATION@SUBJECT`, so a list is a
//! range. All requests go to the leader.

mod messages;

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use ledger_demo::process::{READY_TIMEOUT, free_ports};
use ledger_peers_core::workload::{Action, PRELOAD_OPERATIONS_MAX, RELATION, Reply, Request};
use ledger_types::Operation;

use self::messages::{
    DeleteRangeRequest, KeyValue, Mutation, PutRequest, RangeRequest, RangeResponse, RequestOp,
    StatusResponse, TxnRequest, TxnResponse,
};
use crate::Failure;
use crate::generator::{Cluster, Session};
use crate::grpc::Connection;
use crate::options::Options;

const MEMBERS: usize = 3;
/// The largest size that etcd recommends; the default of 2 GiB could end a long run.
const QUOTA_BYTES: u64 = 8 << 30;
const POLL_INTERVAL: Duration = Duration::from_millis(20);

pub(crate) struct Etcd {
    members: Vec<Member>,
    /// Connections to the member that was the leader at the start.
    connections: Vec<Connection>,
}

struct Member {
    child: Child,
    address: String,
    log_file: PathBuf,
}

impl Drop for Member {
    fn drop(&mut self) {
        // Fails only if the process has exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// The version of the binary. Errors: it does not run, or is older than 3.5.
pub(crate) fn version(binary: &Path) -> Result<String, Failure> {
    let name = binary.display();
    let output = Command::new(binary).arg("--version").output().map_err(|error| {
        format!("failed to run {name}: {error}; run benches/peers/install-etcd.sh or set --etcd")
    })?;
    let output = String::from_utf8_lossy(&output.stdout);
    let version = output.lines().find_map(|line| line.strip_prefix("etcd Version: "));
    let version = version.ok_or_else(|| format!("{name} --version printed no etcd version"))?;
    if version.split('.').map_while(|number| number.parse::<u32>().ok()).lt([3, 5]) {
        return Err(format!("{name} is etcd {version}; 3.5 or later is required").into());
    }
    Ok(version.to_owned())
}

impl Etcd {
    /// Starts the members in `directory`, and waits for a leader.
    pub(crate) async fn start(options: &Options, directory: &Path) -> Result<Etcd, Failure> {
        let ports = free_ports(2 * MEMBERS)?;
        let address = |index: usize| format!("127.0.0.1:{}", ports[index]);
        let peer_url = |number: usize| format!("http://{}", address(MEMBERS + number));
        let peers: Vec<String> = (0..MEMBERS).map(|n| format!("{n}={}", peer_url(n))).collect();
        let mut members = Vec::new();
        for number in 0..MEMBERS {
            let (address, log_file) = (address(number), directory.join(format!("{number}.log")));
            let child = Command::new(&options.etcd)
                .arg(format!("--name={number}"))
                .arg("--data-dir")
                .arg(directory.join(number.to_string()))
                .arg(format!("--listen-client-urls=http://{address}"))
                .arg(format!("--advertise-client-urls=http://{address}"))
                .arg(format!("--listen-peer-urls={}", peer_url(number)))
                .arg(format!("--initial-advertise-peer-urls={}", peer_url(number)))
                .arg(format!("--initial-cluster={}", peers.join(",")))
                .arg(format!("--quota-backend-bytes={QUOTA_BYTES}"))
                .arg(format!("--max-txn-ops={PRELOAD_OPERATIONS_MAX}"))
                .arg("--log-level=error")
                .stdin(Stdio::null())
                .stdout(Stdio::null())
                .stderr(File::create(&log_file)?)
                .spawn()?;
            members.push(Member { child, address, log_file });
        }
        let leader = wait_for_leader(&mut members).await?;
        let connections = (0..options.etcd_connections.get()).map(|_| Connection::new(&leader));
        Ok(Etcd { members, connections: connections.collect::<Result<_, _>>()? })
    }
}

/// Waits until every member serves, and returns the leader's address.
async fn wait_for_leader(members: &mut [Member]) -> Result<String, Failure> {
    let began = Instant::now();
    while began.elapsed() < READY_TIMEOUT {
        for member in &mut *members {
            if let Some(status) = member.child.try_wait()? {
                let log = fs::read_to_string(&member.log_file)?;
                return Err(format!("etcd exited with {status}:\n{log}").into());
            }
        }
        let mut roles = Vec::new();
        for member in &*members {
            roles.extend(is_leader(&mut Connection::new(&member.address)?).await);
        }
        if let (MEMBERS, Some(leader)) = (roles.len(), roles.iter().position(|&leads| leads)) {
            return Ok(members[leader].address.clone());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Err(format!("etcd has no leader after {READY_TIMEOUT:?}").into())
}

async fn is_leader(connection: &mut Connection) -> Result<bool, Failure> {
    let status: StatusResponse = connection.call(messages::STATUS, tonic::Request::new(())).await?;
    Ok(status.header.is_some_and(|header| header.member_id == status.leader))
}

impl Cluster for Etcd {
    type Session = EtcdSession;

    fn session(&self, number: usize) -> EtcdSession {
        EtcdSession(self.connections[number % self.connections.len()].clone())
    }

    fn pids(&self) -> Vec<u32> {
        self.members.iter().map(|member| member.child.id()).collect()
    }

    async fn has_same_leaders(&self) -> Result<bool, Failure> {
        is_leader(&mut self.connections[0].clone()).await
    }
}

pub(crate) struct EtcdSession(Connection);

impl Session for EtcdSession {
    async fn execute(&mut self, Request { vault, action }: Request) -> Result<Reply, Failure> {
        Ok(match action {
            Action::Write(operations) => {
                let mutations = operations.into_iter().map(|operation| mutation(vault, operation));
                self.write(mutations.collect()).await?;
                Reply::Committed
            }
            Action::Read { key } => {
                let found = self.range(prefixed(vault, &key), String::new()).await?;
                Reply::Value(found.first().map(|pair| pair.value.len()))
            }
            Action::Check { resource, subject } => {
                let key = relationship_key(vault, &resource, &subject);
                Reply::Exists(!self.range(key, String::new()).await?.is_empty())
            }
            Action::List { resource } => {
                // `$` follows `#` in ASCII, so it is the exclusive end of the prefix range.
                let [start, end] = ["#", "$"].map(|last| prefixed(vault, &resource) + last);
                Reply::Items(self.range(start, end).await?.len())
            }
        })
    }
}

impl EtcdSession {
    /// A single put uses `Put`, which is cheaper than a transaction.
    async fn write(&mut self, mut mutations: Vec<Mutation>) -> Result<(), Failure> {
        if let [Mutation::Put(put)] = &mut mutations[..] {
            return self.0.call(messages::PUT, tonic::Request::new(std::mem::take(put))).await;
        }
        let success = mutations.into_iter().map(|it| RequestOp { request: Some(it) }).collect();
        let request = tonic::Request::new(TxnRequest { success });
        let response: TxnResponse = self.0.call(messages::TXN, request).await?;
        if response.succeeded { Ok(()) } else { Err("the transaction did not succeed".into()) }
    }

    async fn range(&mut self, key: String, range_end: String) -> Result<Vec<KeyValue>, Failure> {
        let request = tonic::Request::new(RangeRequest { key, range_end });
        let response: RangeResponse = self.0.call(messages::RANGE, request).await?;
        Ok(response.kvs)
    }
}

fn mutation(vault: usize, operation: Operation) -> Mutation {
    match operation {
        Operation::SetEntity { key, value, .. } => {
            Mutation::Put(PutRequest { key: prefixed(vault, &key), value })
        }
        Operation::CreateRelationship { resource, subject, .. } => {
            let key = relationship_key(vault, &resource, &subject);
            Mutation::Put(PutRequest { key, value: Vec::new() })
        }
        Operation::DeleteRelationship { resource, subject, .. } => {
            let key = relationship_key(vault, &resource, &subject);
            Mutation::Delete(DeleteRangeRequest { key })
        }
        other => unreachable!("no workload generates {other:?}"),
    }
}

fn prefixed(vault: usize, key: &str) -> String {
    format!("{vault}/{key}")
}

fn relationship_key(vault: usize, resource: &str, subject: &str) -> String {
    format!("{vault}/{resource}#{RELATION}@{subject}")
}
