//! Pre-encoded request templates, one per client. For each request, the vault is prepended, and the fixed-width
//! idempotency key and the numbers in keys and values are overwritten in place.

use bytes::{Bytes, BytesMut};
use ledger_client::Consistency;
use ledger_proto::v1;
use ledger_types::{Operation, VaultRef};
use prost::Message as _;

use super::{Work, WorkloadOptions};

/// Bytes of an idempotency key, and digits of a number in a key.
const SLOT_BYTES: usize = 16;

/// A fast seeded random number generator (SplitMix64), so that generating keys is negligible compared to a request.
pub(crate) struct Numbers(u64);

impl Numbers {
    pub(crate) fn new(worker: u64) -> Numbers {
        Numbers(rand::random::<u64>() ^ worker.rotate_left(32))
    }

    pub(crate) fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    pub(crate) fn below(&mut self, bound: u64) -> u64 {
        self.next() % bound
    }

    fn unique(&mut self) -> [u8; SLOT_BYTES] {
        ((u128::from(self.next()) << 64) | u128::from(self.next())).to_be_bytes()
    }
}

pub(crate) fn entity_key(number: u64) -> String {
    format!("entity:{number:016x}")
}

/// Incompressible bytes, so that storage does not look faster than it is.
pub(crate) fn value(bytes: usize, numbers: &mut Numbers) -> Vec<u8> {
    let mut value = Vec::with_capacity(bytes + 8);
    while value.len() < bytes {
        value.extend_from_slice(&numbers.next().to_be_bytes());
    }
    value.truncate(bytes);
    value
}

/// How a variable part of the request is generated.
enum Draw {
    /// An idempotency key: 16 raw bytes, unique for each request.
    IdempotencyKey,
    /// A number below the bound, in hexadecimal digits.
    Below(u64),
}

/// An encoded request with placeholders, usable for any vault. Preparing one per vault would take longer than the
/// measurement when there are thousands of vaults.
pub(crate) struct Template {
    bytes: Vec<u8>,
    /// Offset of each part that is regenerated for every request.
    slots: Vec<(usize, Draw)>,
    operations: u64,
}

impl Template {
    /// Encodes the workload's request.
    pub(crate) fn new(
        options: &WorkloadOptions,
        client_id: &str,
        numbers: &mut Numbers,
    ) -> Template {
        let count = options.operations();
        let mut marks = Marks { numbers, wanted: Vec::new() };
        let bytes = match options.op {
            Work::Write | Work::Batch => {
                let operations = (0..count).map(|_| Operation::SetEntity {
                    key: format!("entity:{}", marks.below(options.keys)),
                    value: value(options.value_bytes, marks.numbers),
                    expires_at: 0,
                    condition: None,
                });
                let operations = operations.collect();
                write_request(client_id, operations, &mut marks)
            }
            Work::Relationship => {
                let operations = (0..count).map(|_| Operation::CreateRelationship {
                    resource: format!("document:{}", marks.below(u64::MAX)),
                    relation: "viewer".to_owned(),
                    subject: format!("user:{}", marks.below(options.keys)),
                });
                let operations = operations.collect();
                write_request(client_id, operations, &mut marks)
            }
            Work::ReadEventual | Work::ReadLinearizable | Work::Verified => {
                let consistency = match options.op {
                    Work::ReadLinearizable => Consistency::Linearizable,
                    _ => Consistency::Eventual,
                };
                let request = v1::ReadRequest {
                    namespace_id: None,
                    vault_id: None,
                    key: format!("entity:{}", marks.below(options.keys)),
                    consistency: v1::ReadConsistency::from(consistency).into(),
                };
                request.encode_to_vec()
            }
        };
        let slots = marks.find(&bytes);
        let operations = u64::try_from(count).expect("batches are bounded");
        Template { bytes, slots, operations }
    }

    pub(crate) fn operations(&self) -> u64 {
        self.operations
    }

    /// Returns the next request for `vault`.
    pub(crate) fn next(&mut self, vault: VaultRef, numbers: &mut Numbers) -> Bytes {
        for (at, draw) in &self.slots {
            let place = &mut self.bytes[*at..at + SLOT_BYTES];
            match draw {
                Draw::IdempotencyKey => place.copy_from_slice(&numbers.unique()),
                Draw::Below(bound) => {
                    let number = numbers.below(*bound).to_be_bytes();
                    hex::encode_to_slice(number, place).expect("a number has 16 digits");
                }
            }
        }
        // Reads and writes identify their vault in the same first two protobuf fields.
        let named = v1::ReadRequest {
            namespace_id: Some(vault.namespace.into()),
            vault_id: Some(vault.vault.into()),
            ..v1::ReadRequest::default()
        };
        let mut request = BytesMut::with_capacity(named.encoded_len() + self.bytes.len());
        named.encode(&mut request).expect("the buffer has enough capacity");
        request.extend_from_slice(&self.bytes);
        request.freeze()
    }
}

/// Encodes a write request without its vault fields.
fn write_request(client_id: &str, operations: Vec<Operation>, marks: &mut Marks<'_>) -> Vec<u8> {
    let request = v1::WriteRequest {
        namespace_id: None,
        vault_id: None,
        client_id: Some(v1::ClientId { id: client_id.to_owned() }),
        idempotency_key: marks.idempotency_key(),
        operations: operations.into_iter().map(v1::Operation::from).collect(),
        include_tx_proof: false,
        sequence: None,
    };
    request.encode_to_vec()
}

/// The placeholder values: random bytes, so that they can be found in the encoding.
struct Marks<'a> {
    numbers: &'a mut Numbers,
    wanted: Vec<(Vec<u8>, Draw)>,
}

impl Marks<'_> {
    fn below(&mut self, bound: u64) -> String {
        let text = format!("{:016x}", self.numbers.next());
        self.wanted.push((text.clone().into_bytes(), Draw::Below(bound)));
        text
    }

    fn idempotency_key(&mut self) -> Vec<u8> {
        let key = self.numbers.unique().to_vec();
        self.wanted.push((key.clone(), Draw::IdempotencyKey));
        key
    }

    fn find(self, bytes: &[u8]) -> Vec<(usize, Draw)> {
        // Search from the previous placeholder, which most follow. Searching from the start takes seconds for large
        // batches.
        let mut previous = 0;
        let slot = |(mark, draw): (Vec<u8>, Draw)| {
            let mut places = (previous..bytes.len()).chain(0..previous);
            let at = places.find(|&at| bytes[at..].starts_with(&mark));
            previous = at.expect("every placeholder is in the encoded request");
            (previous, draw)
        };
        self.wanted.into_iter().map(slot).collect()
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;
    use crate::commands::workload::WorkloadCommand;
    use crate::commands::{Arguments, Command};

    fn options(line: &str) -> WorkloadOptions {
        let arguments = Arguments::try_parse_from(line.split(' ')).unwrap();
        let Command::Workload(WorkloadCommand::Run(options)) = arguments.command else {
            panic!("not a workload")
        };
        options
    }

    #[test]
    fn template_yields_valid_writes_with_unique_keys() {
        let options = options("ledger-cli workload run --op batch --batch 7 --keys 100");
        let mut numbers = Numbers::new(1);
        let mut template = Template::new(&options, "load", &mut numbers);
        let mut seen = std::collections::BTreeSet::new();
        for id in 1..=50 {
            let vault = VaultRef::new(3, 100 * id);
            let encoded = template.next(vault, &mut numbers);
            let request = v1::WriteRequest::decode(encoded.clone()).unwrap();
            assert_eq!(request.encode_to_vec(), encoded, "encoded as by any other client");
            assert_eq!(request.namespace_id, Some(vault.namespace.into()));
            assert_eq!(request.vault_id, Some(vault.vault.into()));
            assert!(seen.insert(request.idempotency_key), "an idempotency key was used twice");
            assert_eq!(request.operations.len(), 7);
            for operation in request.operations {
                let Some(v1::operation::Op::SetEntity(set)) = operation.op else { panic!() };
                let digits = set.key.strip_prefix("entity:").unwrap();
                assert!(u64::from_str_radix(digits, 16).unwrap() < 100, "{digits}");
                assert_eq!(set.value.len(), 256);
            }
        }
    }

    #[test]
    fn template_reads_only_populated_keys() {
        let options = options("ledger-cli workload run --op read-linearizable --keys 3");
        let mut numbers = Numbers::new(1);
        let vault = VaultRef::new(1, 300);
        let mut template = Template::new(&options, "load", &mut numbers);
        let wanted: Vec<String> = (0..3).map(entity_key).collect();
        for _ in 0..20 {
            let request = v1::ReadRequest::decode(template.next(vault, &mut numbers)).unwrap();
            assert_eq!(request.vault_id, Some(vault.vault.into()));
            assert!(wanted.contains(&request.key), "{}", request.key);
            assert_eq!(request.consistency(), v1::ReadConsistency::Linearizable);
        }
    }
}
