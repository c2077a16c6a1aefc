//! The workload: clients that read and write a few keys in a few vaults and record each outcome.
//!
//! Every written value is unique, so a read identifies the write that it observed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use ledger_client::{
    Client, ClientConfig, ClientError, Consistency, RejectionCode, RetryPolicy, WriteAck,
};
use ledger_history::record::{Call, Operation, Outcome, Reply};
use ledger_proto::v1;
use ledger_proto::v1::read_service_client::ReadServiceClient;
use ledger_types::{Condition, Operation as Change, VaultRef};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};
use tokio::task::JoinSet;
use tonic::transport::{Channel, Endpoint};

use super::recorder::Recorder;

pub(crate) const CLIENTS_PER_VAULT: u32 = 3;
/// Number of keys per vault that are in use at one time.
const KEYS: u32 = 3;
/// After this time clients switch to other keys, so that no key's history becomes too long to check.
const KEYS_USED_FOR: Duration = Duration::from_secs(8);
/// Range of a client's delay between two requests.
const PAUSE_MS: (u64, u64) = (5, 60);
/// Timeout of a call, including retries.
pub(crate) const CALL_MAX: Duration = Duration::from_secs(4);
pub(crate) const ATTEMPT_MAX: Duration = Duration::from_millis(900);
/// Timeout of the final reads. They must succeed, however slow the machine's disk is.
const LAST_READ_TIMEOUT: Duration = Duration::from_secs(60);
/// Short timeout for one client per vault, so that many of its writes have an unknown outcome.
const SHORT_CALL_TIMEOUT: Duration = Duration::from_millis(250);

/// State that all clients of a round share.
pub(crate) struct Load {
    pub(crate) recorder: Arc<Recorder>,
    pub(crate) vaults: Vec<VaultRef>,
    pub(crate) addresses: Vec<String>,
    /// The last seen value of each key, for conditions that are likely to hold.
    last_seen: Mutex<BTreeMap<(VaultRef, String), Vec<u8>>>,
}

impl Load {
    /// Creates the shared workload state without starting any clients.
    pub(crate) fn new(
        recorder: Arc<Recorder>,
        vaults: Vec<VaultRef>,
        addresses: Vec<String>,
    ) -> Arc<Load> {
        Arc::new(Load { recorder, vaults, addresses, last_seen: Mutex::default() })
    }

    /// Starts all clients. Each finishes its current call and exits when the recorder stops.
    pub(crate) fn start(self: &Arc<Load>, seed: u64) -> JoinSet<()> {
        let mut clients = JoinSet::new();
        for &vault in &self.vaults {
            for _ in 0..CLIENTS_PER_VAULT {
                let number = clients.len() as u32;
                let random = StdRng::seed_from_u64(seed ^ (u64::from(number) << 32));
                clients.spawn(LoadClient::new(self.clone(), vault, number, random).run());
            }
        }
        clients
    }

    /// Picks a random key among those currently in use.
    pub(crate) fn key(&self, random: &mut StdRng) -> String {
        let epoch = self.recorder.elapsed().as_secs() / KEYS_USED_FOR.as_secs();
        format!("{epoch:04}/{}", random.random_range(0..KEYS))
    }

    fn saw(&self, vault: VaultRef, key: &str, value: &[u8]) {
        self.last_seen.lock().insert((vault, key.to_owned()), value.to_vec());
    }

    fn last_seen(&self, vault: VaultRef, key: &str) -> Option<Vec<u8>> {
        self.last_seen.lock().get(&(vault, key.to_owned())).cloned()
    }

    /// Reads every key that was used, after the faults are healed. Every acknowledged write must be visible.
    pub(crate) async fn read_all(self: &Arc<Load>, client_number: u32) {
        let operations = self.recorder.records.lock().operations.clone();
        let used: BTreeSet<(VaultRef, String)> =
            operations.into_iter().map(|one| (one.vault, one.key)).collect();
        let sdk = sdk_client(&self.addresses, "last-reader").with_deadline(LAST_READ_TIMEOUT);
        for (vault, key) in used {
            let invoked_ns = self.recorder.now_ns();
            let reply = sdk.read(vault, &key, Consistency::Linearizable).await;
            let reply = reply.map(|reply| reply.value).map_err(|error| error.to_string());
            if let Err(error) = &reply {
                // Stop at the first failure, because the remaining reads would time out as well.
                self.recorder.violation(format!("after the faults {key} of {vault}: {error}"));
                return;
            }
            let outcome = self.read_outcome(reply);
            let call = Call::Read;
            let client = client_number;
            let operation = Operation { client, vault, key, call, invoked_ns, outcome };
            self.recorder.operation(operation);
        }
    }

    pub(crate) fn read_outcome(&self, reply: Result<Option<Vec<u8>>, String>) -> Outcome {
        match reply {
            Ok(value) => {
                Outcome::Done { returned_ns: self.recorder.now_ns(), reply: Reply::Value(value) }
            }
            Err(_) => Outcome::Failed,
        }
    }
}

/// An SDK client for these nodes; it connects when it is first used.
pub(crate) fn sdk_client(addresses: &[String], name: &str) -> Client {
    Client::unconnected(sdk_config(addresses, name)).unwrap()
}

pub(crate) fn sdk_config(addresses: &[String], name: &str) -> ClientConfig {
    let mut config = ClientConfig::new(addresses.to_vec());
    config.client_id = format!("{name}-{:08x}", rand::random::<u32>());
    config.deadline = CALL_MAX;
    config.attempt_timeout = ATTEMPT_MAX;
    config.connect_timeout = ATTEMPT_MAX / 2;
    let backoff_max = Duration::from_millis(100);
    config.retry = RetryPolicy { backoff_max, ..RetryPolicy::default() };
    config
}

/// A workload client. It has at most one operation in flight.
struct LoadClient {
    load: Arc<Load>,
    vault: VaultRef,
    number: u32,
    values: u64,
    random: StdRng,
    sdk: Client,
    nodes: Vec<Channel>,
}

impl LoadClient {
    fn new(load: Arc<Load>, vault: VaultRef, number: u32, random: StdRng) -> LoadClient {
        let mut sdk = sdk_client(&load.addresses, &format!("load-{number}"));
        if number.is_multiple_of(CLIENTS_PER_VAULT) {
            sdk = sdk.with_deadline(SHORT_CALL_TIMEOUT);
        }
        let nodes = load.addresses.iter().map(|address| channel(address)).collect();
        LoadClient { load, vault, number, values: 0, random, sdk, nodes }
    }

    async fn run(mut self) {
        while !self.load.recorder.is_stopped() {
            let key = self.load.key(&mut self.random);
            let call = self.draw(&key);
            let invoked_ns = self.load.recorder.now_ns();
            let outcome = match &call {
                Call::Read => self.read(&key).await,
                write => self.write(&key, write).await,
            };
            let (client, vault) = (self.number, self.vault);
            let operation = Operation { client, vault, key, call, invoked_ns, outcome };
            self.load.recorder.operation(operation);
            let pause_ms = self.random.random_range(PAUSE_MS.0..=PAUSE_MS.1);
            tokio::time::sleep(Duration::from_millis(pause_ms)).await;
        }
    }

    fn draw(&mut self, key: &str) -> Call {
        let kind = self.random.random_range(0..100);
        match kind {
            0..40 => Call::Read,
            40..65 => Call::Set(self.value()),
            65..75 => Call::Create(self.value()),
            75..90 => match self.load.last_seen(self.vault, key) {
                Some(expected) => Call::Replace { expected, value: self.value() },
                None => Call::Create(self.value()),
            },
            _ => Call::Delete,
        }
    }

    /// Generates a unique entity value.
    fn value(&mut self) -> Vec<u8> {
        self.values += 1;
        format!("{}.{}", self.number, self.values).into_bytes()
    }

    /// A linearizable read: with the SDK, or through a random node, which forwards it if it does not lead.
    async fn read(&mut self, key: &str) -> Outcome {
        let through_sdk: bool = self.random.random();
        let reply = if through_sdk {
            let reply = self.sdk.read(self.vault, key, Consistency::Linearizable).await;
            reply.map(|reply| reply.value).map_err(|error| error.to_string())
        } else {
            let node = self.random.random_range(0..self.nodes.len());
            read_through(self.nodes[node].clone(), self.vault, key).await
        };
        if let Ok(Some(value)) = &reply {
            self.load.saw(self.vault, key, value);
        }
        self.load.read_outcome(reply)
    }

    async fn write(&mut self, key: &str, call: &Call) -> Outcome {
        let result = self.sdk.write(self.vault, vec![change(key, call)]).await;
        if let (Ok(_), Some(value)) = (&result, written_value(call)) {
            self.load.saw(self.vault, key, value);
        }
        self.write_outcome(result)
    }

    /// The outcome of a write. It counts as failed only if the SDK is certain.
    fn write_outcome(&self, result: Result<WriteAck, ClientError>) -> Outcome {
        let recorder = &self.load.recorder;
        let done = |reply| Outcome::Done { returned_ns: recorder.now_ns(), reply };
        match result {
            Ok(receipt) => done(Reply::Written { height: receipt.height }),
            Err(ClientError::Rejected(rejection)) => match rejection.code {
                RejectionCode::KeyExists
                | RejectionCode::KeyNotFound
                | RejectionCode::ValueMismatch => done(Reply::ConditionFailed),
                code => {
                    recorder.violation(format!("a write was rejected with {code:?}: {rejection}"));
                    Outcome::Unknown
                }
            },
            // A malformed response leaves the outcome unknown.
            Err(ClientError::Malformed(field)) => {
                recorder.violation(format!("write response is missing {field}"));
                Outcome::Unknown
            }
            Err(error) if error.outcome_unknown() => Outcome::Unknown,
            Err(_) => Outcome::Failed,
        }
    }
}

fn written_value(call: &Call) -> Option<&Vec<u8>> {
    match call {
        Call::Set(value) | Call::Create(value) | Call::Replace { value, .. } => Some(value),
        Call::Delete | Call::Read => None,
    }
}

fn change(key: &str, call: &Call) -> Change {
    let set = |value: &[u8], condition| Change::SetEntity {
        key: key.to_owned(),
        value: value.to_vec(),
        expires_at: 0,
        condition,
    };
    match call {
        Call::Set(value) => set(value, None),
        Call::Create(value) => set(value, Some(Condition::NotExists)),
        Call::Replace { expected, value } => {
            set(value, Some(Condition::ValueEquals(expected.clone())))
        }
        Call::Delete => Change::DeleteEntity { key: key.to_owned() },
        Call::Read => unreachable!("reads are no changes"),
    }
}

fn channel(address: &str) -> Channel {
    let endpoint = Endpoint::from_shared(format!("http://{address}")).unwrap();
    endpoint.connect_timeout(ATTEMPT_MAX / 2).connect_lazy()
}

async fn read_through(
    node: Channel,
    vault: VaultRef,
    key: &str,
) -> Result<Option<Vec<u8>>, String> {
    let request = v1::ReadRequest {
        namespace_id: Some(vault.namespace.into()),
        vault_id: Some(vault.vault.into()),
        key: key.to_owned(),
        consistency: v1::ReadConsistency::Linearizable.into(),
    };
    let mut reads = ReadServiceClient::new(node);
    match tokio::time::timeout(ATTEMPT_MAX, reads.read(request)).await {
        Ok(Ok(reply)) => Ok(reply.into_inner().value),
        Ok(Err(status)) => Err(status.to_string()),
        Err(_) => Err("timed out".to_owned()),
    }
}
