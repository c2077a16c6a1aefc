//! Generates the requests of a load, and checks their replies. Both systems get the same requests.

use ledger_types::Operation;
use rand::Rng;
use rand::seq::index;

use crate::load::Mix;
use crate::zipfian::Zipfian;

/// The relation of all relationships.
pub const RELATION: &str = "viewer";
/// Maximum operations in one preload request.
pub const PRELOAD_OPERATIONS_MAX: usize = 512;
const VALUE_BYTES: usize = 256;
const TRANSACTION_OPERATIONS: usize = 100;
/// Each resource has this many permanent subjects. As many others are granted and revoked, and as many never have access.
const SUBJECTS: usize = 8;
/// A prime that exceeds any number of keys, so that multiplying by it permutes them.
const SCRAMBLE_PRIME: usize = 4_294_967_311;

/// A request to the vault with this index.
#[derive(Clone, PartialEq, Eq, Debug)]
#[allow(missing_docs, reason = "fields are named after what they hold")]
pub struct Request {
    pub vault: usize,
    pub action: Action,
}

/// The operation that a request performs. All reads are linearizable.
#[derive(Clone, PartialEq, Eq, Debug)]
#[allow(missing_docs, reason = "fields are named after what they hold")]
pub enum Action {
    /// Applies operations on distinct keys atomically.
    Write(Vec<Operation>),
    /// Reads an entity.
    Read { key: String },
    /// Checks whether a relationship exists.
    Check { resource: String, subject: String },
    /// Lists the relationships of a resource.
    List { resource: String },
}

/// The part of a response that is checked.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Reply {
    /// The write is committed.
    Committed,
    /// The size of the value in bytes, if the key exists.
    Value(Option<usize>),
    /// Whether the relationship exists.
    Exists(bool),
    /// The number of listed relationships.
    Items(usize),
}

/// The reply that a request must get to count as a success.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Expected {
    /// The reply must equal the given one.
    Exactly(Reply),
    /// The reply must list the permanent subjects of one resource, plus any of its temporary ones.
    Subjects,
}

impl Expected {
    /// Checks a reply. Fails if it differs from the expected one.
    pub fn check(self, reply: Reply) -> Result<(), String> {
        match (self, reply) {
            (Expected::Exactly(expected), _) if expected == reply => Ok(()),
            (Expected::Subjects, Reply::Items(count))
                if (SUBJECTS..=2 * SUBJECTS).contains(&count) =>
            {
                Ok(())
            }
            _ => Err(format!("unexpected reply {reply:?}; expected {self:?}")),
        }
    }
}

/// The data set and the request distribution of a run.
pub struct Workload {
    mix: Mix,
    vaults: usize,
    keys_per_vault: usize,
    zipfian: Zipfian,
}

impl Workload {
    /// Spreads `keys` evenly over `vaults`. Each vault must get one, or 100 for transactions.
    pub fn new(mix: Mix, vaults: usize, keys: usize) -> Workload {
        let keys_per_vault = keys / vaults;
        Workload { mix, vaults, keys_per_vault, zipfian: Zipfian::new(keys_per_vault * vaults) }
    }

    /// The operations that a successful request counts as.
    pub fn operations_per_request(&self) -> u64 {
        if self.mix == Mix::Transactions { TRANSACTION_OPERATIONS as u64 } else { 1 }
    }

    /// The writes that must precede the run. Loads without reads start on an empty store.
    pub fn preload(&self, rng: &mut impl Rng) -> Vec<Request> {
        let mut requests = Vec::new();
        for vault in 0..self.vaults {
            let operations: Vec<Operation> = match self.mix {
                Mix::Writes | Mix::Transactions => Vec::new(),
                Mix::Reads | Mix::Ycsb { .. } => {
                    (0..self.keys_per_vault).map(|key| set_entity(key, rng)).collect()
                }
                Mix::Engine => (0..self.resources() * SUBJECTS)
                    .map(|number| grant(number / SUBJECTS, number % SUBJECTS))
                    .collect(),
            };
            let chunks = operations.chunks(PRELOAD_OPERATIONS_MAX);
            requests
                .extend(chunks.map(|chunk| Request { vault, action: Action::Write(chunk.into()) }));
        }
        requests
    }

    /// Generates a random request and its expected reply.
    pub fn next(&self, rng: &mut impl Rng) -> (Request, Expected) {
        let (vault, key) = self.next_key(rng);
        let (action, expected) = match self.mix {
            Mix::Reads => read(key),
            Mix::Ycsb { read_percent } if rng.random_ratio(read_percent, 100) => read(key),
            Mix::Writes | Mix::Ycsb { .. } => write(vec![set_entity(key, rng)]),
            Mix::Transactions => {
                // etcd rejects a transaction that writes a key twice.
                let keys = index::sample(rng, self.keys_per_vault, TRANSACTION_OPERATIONS);
                write(keys.iter().map(|key| set_entity(key, rng)).collect())
            }
            Mix::Engine => self.next_engine_action(rng),
        };
        (Request { vault, action }, expected)
    }

    fn next_key(&self, rng: &mut impl Rng) -> (usize, usize) {
        let keys = self.vaults * self.keys_per_vault;
        let index = match self.mix {
            // As in YCSB, popular keys are scattered over the key space.
            Mix::Ycsb { .. } => self.zipfian.rank(rng.random()) * SCRAMBLE_PRIME % keys,
            _ => rng.random_range(0..keys),
        };
        (index % self.vaults, index / self.vaults)
    }

    fn next_engine_action(&self, rng: &mut impl Rng) -> (Action, Expected) {
        let number = rng.random_range(0..self.resources());
        let (resource, subject) = (resource(number), rng.random_range(0..SUBJECTS));
        match rng.random_range(0..10) {
            0..7 => {
                let exists = rng.random();
                let subject = user(if exists { subject } else { 2 * SUBJECTS + subject });
                (Action::Check { resource, subject }, Expected::Exactly(Reply::Exists(exists)))
            }
            7..9 => (Action::List { resource }, Expected::Subjects),
            _ => {
                let revoked = user(SUBJECTS + (subject + 1) % SUBJECTS);
                let relation = RELATION.to_owned();
                let revoke = Operation::DeleteRelationship { resource, relation, subject: revoked };
                write(vec![grant(number, SUBJECTS + subject), revoke])
            }
        }
    }

    /// Resources per vault: with all their subjects, they would be half as many relationships as other loads have keys.
    fn resources(&self) -> usize {
        self.keys_per_vault.div_ceil(4 * SUBJECTS)
    }
}

fn read(key: usize) -> (Action, Expected) {
    (Action::Read { key: entity_key(key) }, Expected::Exactly(Reply::Value(Some(VALUE_BYTES))))
}

fn write(operations: Vec<Operation>) -> (Action, Expected) {
    (Action::Write(operations), Expected::Exactly(Reply::Committed))
}

/// Values are random, so that compression favors neither system.
fn set_entity(key: usize, rng: &mut impl Rng) -> Operation {
    let mut value = vec![0; VALUE_BYTES];
    rng.fill_bytes(&mut value);
    Operation::SetEntity { key: entity_key(key), value, expires_at: 0, condition: None }
}

fn grant(resource_number: usize, subject: usize) -> Operation {
    let (resource, relation) = (resource(resource_number), RELATION.to_owned());
    Operation::CreateRelationship { resource, relation, subject: user(subject) }
}

fn entity_key(number: usize) -> String {
    format!("entity:{number:016x}")
}

fn resource(number: usize) -> String {
    format!("document:{number:08}")
}

fn user(number: usize) -> String {
    format!("user:{number:08}")
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use rand::SeedableRng as _;
    use rand::rngs::SmallRng;

    use super::*;

    /// A store in memory: sizes of values by vault, key or resource, and subject.
    #[derive(Default)]
    struct Model(BTreeMap<(usize, String), BTreeMap<String, usize>>);

    impl Model {
        fn execute(&mut self, Request { vault, action }: Request) -> Reply {
            match action {
                Action::Write(operations) => {
                    operations.into_iter().for_each(|operation| self.apply(vault, operation));
                    Reply::Committed
                }
                Action::Read { key } => Reply::Value(self.row(vault, key).get("").copied()),
                Action::Check { resource, subject } => {
                    Reply::Exists(self.row(vault, resource).contains_key(&subject))
                }
                Action::List { resource } => Reply::Items(self.row(vault, resource).len()),
            }
        }

        fn apply(&mut self, vault: usize, operation: Operation) {
            match operation {
                Operation::SetEntity { key, value, .. } => {
                    self.row(vault, key).insert(String::new(), value.len())
                }
                Operation::CreateRelationship { resource, subject, .. } => {
                    self.row(vault, resource).insert(subject, 0)
                }
                Operation::DeleteRelationship { resource, subject, .. } => {
                    self.row(vault, resource).remove(&subject)
                }
                other => panic!("{other:?}"),
            };
        }

        fn row(&mut self, vault: usize, key: String) -> &mut BTreeMap<String, usize> {
            self.0.entry((vault, key)).or_default()
        }
    }

    #[test]
    fn replies_are_expected_only_after_the_preload() {
        for mix in [Mix::Reads, Mix::Ycsb { read_percent: 50 }, Mix::Engine] {
            let (workload, rng) = (Workload::new(mix, 3, 2_000), &mut SmallRng::seed_from_u64(1));
            let (mut loaded, mut empty) = (Model::default(), Model::default());
            for request in workload.preload(rng) {
                loaded.execute(request);
            }
            let mut failures = 0;
            for _ in 0..2_000 {
                let (request, expected) = workload.next(rng);
                expected.check(loaded.execute(request.clone())).unwrap();
                failures += usize::from(expected.check(empty.execute(request)).is_err());
            }
            assert!(failures > 100, "{mix:?}: {failures}");
        }
    }

    #[test]
    fn transactions_write_distinct_keys() {
        let workload = Workload::new(Mix::Transactions, 2, 256);
        let (request, _) = workload.next(&mut SmallRng::seed_from_u64(1));
        let Action::Write(operations) = request.action else { panic!("{request:?}") };
        let keys = operations.into_iter().map(|operation| match operation {
            Operation::SetEntity { key, .. } => key,
            other => panic!("{other:?}"),
        });
        assert_eq!(keys.collect::<BTreeSet<_>>().len() as u64, workload.operations_per_request());
    }

    #[test]
    fn ycsb_has_its_read_share_and_a_hot_key() {
        let workload = Workload::new(Mix::Ycsb { read_percent: 95 }, 4, 1_000);
        let rng = &mut SmallRng::seed_from_u64(1);
        let mut reads = BTreeMap::<_, usize>::new();
        for _ in 0..10_000 {
            if let (Request { vault, action: Action::Read { key } }, _) = workload.next(rng) {
                *reads.entry((vault, key)).or_default() += 1;
            }
        }
        assert!((9_400..9_600).contains(&reads.values().sum::<usize>()));
        // The first of 1,000 ranks has a probability of 12.9 %.
        assert!((1_100..1_350).contains(reads.values().max().unwrap()));
    }
}
