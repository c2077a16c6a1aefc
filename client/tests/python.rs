//! Differential test against the independent verifier in `proof/python/`: both must accept and reject the same proof
//! files.
//!
//! Skipped, with a message, unless `python3` has the Ed25519 package.

use std::path::Path;
use std::process::Command;

use crate::support::chain::{Cluster, bundle};
use crate::support::{VAULT, config, start};
use ledger_client::{
    Client, ListSelector, SavedProof, SavedProofError, TrustSource, VerifiedOptions, VerifiedProof,
    write_bundle,
};
use ledger_proof::saved_proof::{ListStep, Step, Subject};
use ledger_proof::{
    TimeRule, TransactionChoice, TrustBundle, VerifiedItem, VerifiedList, VerifiedValue,
    transaction,
};
use ledger_test_support::verifier_python;
use ledger_types::{StateKey, VaultRef};

/// Distance between the changed bytes; not a divisor of any field's length.
const STRIDE: usize = 31;

/// The verifier's output lines for a file; `None` if it is rejected.
type FileReport = Option<Vec<String>>;

/// Verifies a saved proof with the Rust SDK and returns the result.
fn rust_outcome(bytes: &[u8], bundle: &TrustBundle) -> FileReport {
    let checked: Result<_, SavedProofError> =
        SavedProof::decode(bytes).and_then(|proof| proof.verify(bundle, TimeRule::Any));
    let checked = checked.ok()?;
    let header = checked.block().header;
    let heading = [
        format!("query {}", checked.query()),
        format!("vault {}", header.vault),
        format!("block {} {}", header.height, header.time()),
    ];
    let lines: Vec<String> = match checked {
        VerifiedProof::Values(values) => {
            let replies = values.keys.iter().zip(&values.proved.values);
            replies
                .map(|(key, value)| format!("{} {}", hex(key.as_bytes()), format_value(value)))
                .collect()
        }
        VerifiedProof::Transaction(transaction) => {
            let made = &transaction.proved.transaction;
            let (id, leaf) = (hex(&made.tx_id.0), transaction::tx_leaf(&made.encode()));
            vec![format!("transaction {id} {} {}", transaction.index, hex(&leaf.0))]
        }
        VerifiedProof::List(list) => {
            let items = list.items.iter().map(|VerifiedItem { key, record, value }| {
                format!("{} present {} {}", hex(key), record.modified_height, hex(value))
            });
            let head = format!("list {} {}", hex(&list.prefix), list.items.len());
            std::iter::once(head).chain(items).collect()
        }
    };
    // Trim the trailing space that an empty value leaves after the height.
    Some(heading.into_iter().chain(lines).map(|line| line.trim_end().to_owned()).collect())
}

fn format_value(value: &VerifiedValue) -> String {
    match value {
        VerifiedValue::Present { record, value } => {
            format!("present {} {}", record.modified_height, hex(value))
        }
        VerifiedValue::Expired { record } => format!("expired {}", record.modified_height),
        VerifiedValue::Absent => "absent".to_owned(),
    }
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// The results of the Python verifier on these files, in one process.
fn python_outcomes(python: &Path, state: &Path, files: &[Vec<u8>]) -> Vec<FileReport> {
    let mut command = Command::new(python);
    let program = Path::new(env!("CARGO_MANIFEST_DIR")).join("../proof/python/verify_proof.py");
    command.arg("-B").arg(program).arg("--plain").arg("--bundle").arg(state.join("bundle"));
    for (number, file) in files.iter().enumerate() {
        let path = state.join(format!("{number}.proof"));
        std::fs::write(&path, file).unwrap();
        command.arg(path);
    }
    let output = command.output().unwrap();
    let printed = String::from_utf8(output.stdout).unwrap();
    assert!(
        matches!(output.status.code(), Some(0 | 1)),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    let mut outcomes: Vec<FileReport> = Vec::new();
    for line in printed.lines() {
        match line {
            "refused" => outcomes.push(None),
            "holds" => outcomes.push(Some(Vec::new())),
            reply => {
                outcomes.last_mut().unwrap().as_mut().unwrap().push(reply.trim_end().to_owned());
            }
        }
    }
    assert_eq!(outcomes.len(), files.len(), "{printed}");
    assert_eq!(output.status.success(), outcomes.iter().all(Option::is_some));
    outcomes
}

async fn reader(address: &str, state: &Path) -> Client {
    let mut settings = config(&[address]);
    settings.trust = TrustSource::File(state.join("bundle"));
    settings.forgets_checkpoints = true;
    Client::connect(settings).await.unwrap()
}

/// Honest files of each kind: keys of the vault, keys of `_system`, a receipt by ID and one by index, keys at a height,
/// a current list and an empty one at a height.
pub(crate) async fn honest_files(address: &str, state: &Path, keys: &[StateKey]) -> Vec<Vec<u8>> {
    let reader = reader(address, state).await;
    let now = VerifiedOptions::default();
    let past = VerifiedOptions::at_height(1);
    let directory = [StateKey::entity("vault/7/9"), StateKey::entity("vault/7/10")];
    let by_id = reader.receipt(VAULT, 2, TransactionChoice::Index(0)).await.unwrap();
    let id = TransactionChoice::Id(by_id.proved.transaction.tx_id);
    let entities = ListSelector::Entities(String::new());
    let resource = ListSelector::Entities("none".to_owned());
    let proofs = [
        reader.verified_get(VAULT, keys, now).await.unwrap().saved_proof(),
        reader.verified_get(VaultRef::SYSTEM, &directory, now).await.unwrap().saved_proof(),
        reader.receipt(VAULT, 2, id).await.unwrap().saved_proof(),
        by_id.saved_proof(),
        reader.verified_get(VAULT, keys, past).await.unwrap().saved_proof(),
        reader.whole_verified_list(VAULT, entities, 10, now).await.unwrap().saved_proof,
        reader.whole_verified_list(VAULT, resource, 10, past).await.unwrap().saved_proof,
    ];
    proofs.iter().map(SavedProof::encode).collect()
}

/// Valid proofs about `_system` for keys and prefixes that no client would request. All are absent or empty.
pub(crate) fn crafted_files(cluster: &Cluster) -> Vec<Vec<u8>> {
    let queries: [&[u8]; 12] = [
        b"\x01a\0b",
        b"\x01\"\\\n\x1b\xd0\xb0\xf0\x9f\x99\x82",
        b"\x01\xff\xe2\x82",
        b"\x02",
        b"\x02doc:",
        b"\x02doc:1:",
        b"\x02doc:1\0",
        b"\x02d#1\0r@x\0u#@",
        b"\x02d\0r\0u\0",
        b"\x03u\0doc:",
        b"\x03u\0d\0r",
        b"\x00x",
    ];
    let (mut system, vault) = (cluster.system.lock(), VaultRef::SYSTEM);
    let mut subjects = Vec::new();
    for bytes in queries {
        let keys = vec![StateKey::from_bytes(bytes).unwrap()];
        subjects.push(Subject::Latest(Step { vault, read: system.read(&keys, None), keys }));
        let (block, page) = (system.block_proof(None, None), system.page(bytes, None, None, 1));
        let (first, prefix) = (VerifiedList { block, page }, bytes.to_vec());
        let list = ListStep { vault, at_height: None, prefix, first, pages: Vec::new() };
        subjects.push(Subject::List(list));
    }
    subjects.into_iter().map(|subject| SavedProof::new(Vec::new(), subject).encode()).collect()
}

/// Corrupted variants of each file: truncated, extended, and with one bit flipped every `stride` bytes.
pub(crate) fn corrupt_files(honest: &[Vec<u8>], stride: usize) -> Vec<Vec<u8>> {
    let mut files = Vec::new();
    for honest in honest {
        files.push(honest[..honest.len() - 1].to_vec());
        files.push([&honest[..], &[0]].concat());
        for offset in (0..honest.len()).step_by(stride) {
            let mut changed = honest.clone();
            changed[offset] ^= 1 << (offset % 8);
            files.push(changed);
        }
    }
    files
}

#[tokio::test]
async fn python_verifier_matches_library() {
    let Some(python) = verifier_python("Python verifier") else { return };
    let state = tempfile::tempdir().unwrap();
    write_bundle(&state.path().join("bundle"), &bundle()).unwrap();
    let (node, address) = start().await;
    let cluster = Cluster::new();
    cluster.serve(&node);
    cluster.vault.lock().commit(&[(StateKey::entity("config"), b"saved".to_vec())]);
    let keys = [StateKey::entity("config"), StateKey::by_resource("doc:1", "viewer", "user:a")];
    let honest = Box::pin(honest_files(&address, state.path(), &keys)).await;
    let crafted = crafted_files(&cluster);
    assert!(crafted.iter().all(|file| rust_outcome(file, &bundle()).is_some()));
    let files = [honest.clone(), crafted, corrupt_files(&honest, STRIDE)].concat();
    let expected: Vec<FileReport> =
        files.iter().map(|file| rust_outcome(file, &bundle())).collect();
    let present = |value: &[u8], height: u64| {
        format!("{} present {height} {}", hex(keys[0].as_bytes()), hex(value))
    };
    let absent = format!("{} absent", hex(keys[1].as_bytes()));
    let result = |number: usize| &expected[number].as_ref().unwrap()[3..];
    assert_eq!(result(0), [present(b"saved", 2), absent.clone()]);
    assert_eq!(result(1).len(), 2);
    assert!(result(2)[0].starts_with("transaction 0200"), "{:?}", expected[2]);
    assert_eq!(expected[2], expected[3]);
    assert_eq!(result(4), [present(b"{}", 1), absent]);
    assert_eq!(result(5), ["list 01 1".to_owned(), present(b"saved", 2)]);
    assert_eq!(result(6), ["list 016e6f6e65 0"]);
    assert!(expected.iter().filter(|outcome| outcome.is_none()).count() > files.len() / 2);
    let output = python_outcomes(&python, state.path(), &files);
    for (number, (output, expected)) in output.iter().zip(&expected).enumerate() {
        assert_eq!(output, expected, "file {number}");
    }
    // Under a bundle with other keys, every file is rejected.
    let mut outsider = bundle();
    outsider.voters[0].public_key = crate::support::chain::node_key_of(9).public_key();
    write_bundle(&state.path().join("bundle"), &outsider).unwrap();
    let outcomes = python_outcomes(&python, state.path(), &honest);
    assert!(outcomes.iter().all(Option::is_none), "{outcomes:?}");
}
