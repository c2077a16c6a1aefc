//! Known attacks on proofs. Each test first verifies an honest response, so that no rejection is accidental.

use std::sync::LazyLock;

use crate::fixture::{Change, NOW, Vault, bundle, system, vault, voters};
use ledger_proof::bundle_link::follow_link;
use ledger_proof::note::SignedNote;
use ledger_proof::tree::bits;
use ledger_proof::{
    CountError, KeyProof, Origin, Presence, ProofError, ReadHeight, ReadRequest, Receipt,
    ReceiptRequest, Threshold, TimeRule, TransactionChoice, Trust, TrustBundle, VerifiedCheckpoint,
    VerifiedRead, VerifiedReadResult, VerifiedValue, VerifyError, hash,
};
use ledger_types::{Digest, StateKey, TxId, VaultRef};
use proptest::prelude::*;

const LATEST: ReadHeight = ReadHeight::Latest { min_height: 0 };

fn keys() -> Vec<StateKey> {
    vec![
        StateKey::entity("config"),
        StateKey::entity("gone"),
        StateKey::entity("session"),
        StateKey::by_resource("document:3", "viewer", "user:alice"),
        StateKey::by_subject("document:3", "viewer", "user:bob"),
        StateKey::descriptor(),
    ]
}

fn verify_at(
    read: &VerifiedRead,
    origin: &Origin,
    at: ReadHeight,
    known: Option<&VerifiedCheckpoint>,
) -> Result<VerifiedReadResult, VerifyError> {
    let (bundle, sets, keys) = (bundle(), [voters(&[1, 2, 3])], keys());
    let trust = Trust { bundle: &bundle, voters: &sets, times: TimeRule::Now(NOW), memory: None };
    read.verify(&ReadRequest { origin, at, keys: &keys }, &trust, known)
}

fn verify(vault: &Vault, read: &VerifiedRead) -> Result<VerifiedReadResult, VerifyError> {
    verify_at(read, &vault.origin, LATEST, None)
}

fn presence(value: &VerifiedValue) -> &'static str {
    match value {
        VerifiedValue::Present { .. } => "present",
        VerifiedValue::Expired { .. } => "expired",
        VerifiedValue::Absent => "absent",
    }
}

#[test]
fn honest_read_verifies_and_round_trips() {
    let mut vault = vault();
    let read = vault.read(&keys(), None);
    let bytes = read.encode();
    assert_eq!(VerifiedRead::decode(&bytes).as_ref(), Ok(&read));
    let reply = verify(&vault, &read).unwrap();
    let found: Vec<_> = reply.values.iter().map(presence).collect();
    assert_eq!(found, ["present", "absent", "expired", "present", "absent", "present"]);
    assert_eq!(reply.block.counted.keys, 2);
    let known = reply.block.checkpoint;
    assert_eq!(VerifiedCheckpoint::decode(&known.encode()).as_ref(), Ok(&known));
    let again = verify_at(&read, &vault.origin, LATEST, Some(&known));
    assert!(again.is_ok(), "equal size needs no path");
}

#[test]
fn receipt_is_bound_to_header_tree_size() {
    let vault = vault();
    let receipt = vault.receipt(1, 2);
    let (bundle, sets) = (bundle(), [voters(&[1, 2, 3])]);
    let trust = Trust { bundle: &bundle, voters: &sets, times: TimeRule::Now(NOW), memory: None };
    let verify = |receipt: &Receipt, transaction: TransactionChoice, height: u64| {
        receipt.verify(&ReceiptRequest { origin: &vault.origin, height, transaction }, &trust, None)
    };
    let check = |receipt: &Receipt, tx_id: u8, height: u64| {
        verify(receipt, TransactionChoice::Id(TxId([tx_id; 16])), height)
    };
    assert_eq!(verify(&receipt, TransactionChoice::Index(2), 1), check(&receipt, 3, 1));
    for index in [0, 1, 3] {
        let rejected = verify(&receipt, TransactionChoice::Index(index), 1);
        assert_eq!(rejected, Err(VerifyError::OtherTransaction));
    }
    assert_eq!(Receipt::decode(&receipt.encode()).as_ref(), Ok(&receipt));
    assert_eq!(check(&receipt, 3, 1).unwrap().transaction.tx_id, TxId([3; 16]));
    assert_eq!(check(&receipt, 4, 1), Err(VerifyError::OtherTransaction));
    assert!(matches!(check(&receipt, 3, 2), Err(VerifyError::OtherHeight { .. })));
    for size in [0, 1, 2, 4, 5, 8] {
        let mut resized = receipt.clone();
        resized.block.header.tx_count = size;
        assert!(check(&resized, 3, 1).is_err(), "{size} transactions claimed");
    }
    for index in [0, 1, 3, u32::MAX] {
        let mut moved = receipt.clone();
        moved.index = index;
        assert!(matches!(check(&moved, 3, 1), Err(VerifyError::TransactionPath(_))));
    }
    let mut altered = receipt.clone();
    altered.transaction[20] ^= 1;
    assert!(matches!(check(&altered, 3, 1), Err(VerifyError::TransactionPath(_))));
    let mut header_as_block = receipt;
    header_as_block.block.header.height = 2;
    assert!(check(&header_as_block, 3, 2).is_err());
}

#[test]
fn key_proof_rejects_key_crafted_as_branch() {
    // The leaf hashes the key's hash; with the plain key inside, part of a long key could be read as a branch.
    let inner = hash::branch(3, &Digest([1; 32]), &Digest([2; 32]));
    let mut branch_like = vec![2, 0, 3];
    branch_like.extend([[1; 32], [2; 32]].concat());
    let record = [1; 93];
    assert_ne!(hash::state_leaf(&branch_like, &hash::plain(&record)), inner);
    assert_ne!(hash::leaf(&branch_like), inner);
    let proof = KeyProof { path: vec![], leaf_key: branch_like.clone(), record };
    assert_eq!(proof.verify(&inner, &branch_like), Err(ProofError::WrongRoot));
}

#[test]
fn key_proof_rejects_modified_path_bits() {
    let mut vault = vault();
    let (root, key) = (vault.tree.root(), StateKey::entity("config"));
    let proof = vault.prove(&key).proof;
    assert!(matches!(proof.verify(&root, key.as_bytes()), Ok(Presence::Present(_))));
    assert!(proof.path.len() > 2);
    let with = |change: fn(&mut KeyProof)| {
        let mut changed = proof.clone();
        change(&mut changed);
        changed.verify(&root, key.as_bytes()).unwrap_err()
    };
    let swapped = with(|proof| proof.path.swap(0, 1));
    assert!(matches!(swapped, ProofError::BitsNotIncreasing { .. }));
    let repeated = with(|proof| proof.path.insert(1, proof.path[0]));
    assert!(matches!(repeated, ProofError::BitsNotIncreasing { .. }));
    let beyond = with(|proof| proof.path.push((bits::BITS_MAX, Digest::ZERO)));
    assert_eq!(beyond, ProofError::BitOutOfRange { bit: bits::BITS_MAX });
    assert_eq!(with(|proof| _ = proof.path.pop()), ProofError::WrongRoot);
    with(|proof| proof.path.last_mut().unwrap().0 += 1);
    assert_eq!(with(|proof| proof.path.clear()), ProofError::WrongRoot);
    assert_eq!(with(|proof| proof.leaf_key.clear()), ProofError::LeafKeyLength { len: 0 });
    for len in [0, 2049] {
        assert_eq!(proof.verify(&root, &vec![1; len]), Err(ProofError::KeyLength { len }));
    }
}

#[test]
fn key_proof_rejects_absence_of_present_key() {
    let mut vault = vault();
    let root = vault.tree.root();
    let all: Vec<Vec<u8>> = vault.rows.0.keys().cloned().collect();
    for present in &all {
        for other in all.iter().filter(|other| *other != present) {
            let proof = vault.tree.prove(other, &vault.rows).unwrap();
            let rejected = proof.verify(&root, present);
            assert!(matches!(rejected, Err(ProofError::LeafElsewhere { .. })), "{rejected:?}");
        }
    }
}

#[test]
fn key_proof_admits_one_record_per_key_under_malicious_root() {
    // Both sides of a branch contain a leaf of the same key: only the side of the key's own bit can be proved.
    let key = StateKey::entity("x");
    let mut records = [[1; 93]; 2];
    records[1][92] = 9;
    let leaves = records.map(|record| hash::state_leaf(key.as_bytes(), &hash::plain(&record)));
    for bit in 0..20 {
        let root = hash::branch(bit, &leaves[0], &leaves[1]);
        let shown: Vec<usize> = (0..2)
            .filter(|side| {
                let path = vec![(bit, leaves[1 - side])];
                let leaf_key = key.as_bytes().to_vec();
                let proof = KeyProof { path, leaf_key, record: records[*side] };
                proof.verify(&root, key.as_bytes()).is_ok()
            })
            .collect();
        assert_eq!(shown, [bits::side(key.as_bytes(), bit)]);
    }
}

#[test]
fn read_rejects_every_modified_byte() {
    let mut vault = Vault::new(VaultRef::new(1, 1));
    let keys = [StateKey::entity("config"), StateKey::entity("gone")];
    vault.commit(&[Change::Set("config", b"2", 0)]);
    let (bundle, sets) = (bundle(), [voters(&[1, 2, 3])]);
    let trust = Trust { bundle: &bundle, voters: &sets, times: TimeRule::Now(NOW), memory: None };
    let origin = vault.origin.clone();
    let request = ReadRequest { origin: &origin, at: LATEST, keys: &keys };
    let known = vault.read(&keys, None).verify(&request, &trust, None).unwrap().block.checkpoint;
    vault.commit(&[Change::Set("other", b"x", 0)]);
    vault.commit(&[Change::Set("other", b"y", 0)]);
    let read = vault.read(&keys, Some(known.size));
    let honest = read.verify(&request, &trust, Some(&known)).unwrap();
    let bytes = read.encode();
    // The log signature never counts towards the threshold. Under another name it is ignored as an unknown signer's.
    let is_log_line = |offset: usize| {
        let start = bytes.windows(3).position(|part| part == "\u{2014}".as_bytes()).unwrap();
        let len = bytes[start..].iter().position(|byte| *byte == b'\n').unwrap();
        (start..start + len).contains(&offset)
    };
    let (mut unread, mut meaningless) = (0, 0);
    for offset in 0..bytes.len() {
        let mut mutated = bytes.clone();
        mutated[offset] ^= 1 << (offset % 8);
        let Ok(read) = VerifiedRead::decode(&mutated) else {
            unread += 1;
            continue;
        };
        let Ok(reply) = read.verify(&request, &trust, Some(&known)) else { continue };
        assert!(is_log_line(offset), "byte {offset}");
        assert_eq!((&reply.values, reply.block.header), (&honest.values, honest.block.header));
        meaningless += 1;
    }
    assert!(unread > 0, "some mutations break the form itself");
    assert!(meaningless < 40, "{meaningless} bytes are the name and key id of the log's line");
}

#[test]
fn read_rejects_stale_checkpoint_or_header() {
    let mut vault = vault();
    let old = vault.read(&keys(), None);
    let old_items = old.items.clone();
    vault.commit(&[Change::Set("config", b"new", 0)]);
    let new = vault.read(&keys(), None);
    let known = verify(&vault, &new).unwrap().block.checkpoint;
    let behind = verify_at(&old, &vault.origin, LATEST, Some(&known));
    let offered = known.size - 1;
    assert_eq!(behind, Err(VerifyError::Behind { known: known.size, offered }));
    let height = offered - 1;
    let stale = VerifiedRead { block: vault.block_proof(height, None), items: old_items };
    let rejected = verify(&vault, &stale);
    assert_eq!(rejected, Err(VerifyError::OtherHeight { wanted: offered, offered: height }));
    let at_height = verify_at(&stale, &vault.origin, ReadHeight::Height(height), None).unwrap();
    assert_eq!(at_height.block.header.height, height, "as history it holds");
    assert_eq!(presence(&at_height.values[2]), "present", "at its own time it had not expired");
    let at = ReadHeight::Latest { min_height: known.size };
    let too_old = verify_at(&new, &vault.origin, at, None);
    assert_eq!(too_old, Err(VerifyError::TooOld { min_height: known.size, offered }));
}

#[test]
fn read_rejects_other_vault_cluster_or_epoch() {
    let mut vault = vault();
    let read = vault.read(&keys(), None);
    let origin = vault.origin.clone();
    let other_vault = Origin { vault: VaultRef::new(7, 8), ..origin.clone() };
    let other_cluster = Origin { domain: "evil.ledger".into(), ..origin.clone() };
    for other in [other_vault, other_cluster] {
        let rejected = verify_at(&read, &other, LATEST, None);
        assert!(matches!(rejected, Err(VerifyError::OtherLog { .. })), "{rejected:?}");
    }
    let epoch = Origin { log_epoch: 1, ..origin.clone() };
    let rejected = verify_at(&read, &epoch, LATEST, None);
    assert_eq!(rejected, Err(VerifyError::LogEpoch { expected: 1, offered: 0 }));
    let mut known = verify(&vault, &read).unwrap().block.checkpoint;
    known.origin = epoch;
    let rejected = verify_at(&read, &origin, LATEST, Some(&known));
    assert!(matches!(rejected, Err(VerifyError::KnownOtherLog { .. })));
    let mut foreign = Vault::new(VaultRef::new(7, 8));
    while foreign.size() < vault.size() {
        foreign.commit(&[Change::Set("config", b"{}", 0)]);
    }
    let mut transplanted = read.clone();
    let foreign_block = foreign.block_proof(foreign.size() - 1, None);
    transplanted.block.header = foreign_block.header;
    let rejected = verify(&vault, &transplanted);
    assert!(matches!(rejected, Err(VerifyError::OtherVault { .. })));
    let mut relabelled = read;
    relabelled.block.header.state_root = foreign_block.header.state_root;
    assert!(matches!(verify(&vault, &relabelled), Err(VerifyError::HeaderPath(_))));
}

#[test]
fn read_binds_values_to_keys() {
    let mut vault = vault();
    let read = vault.read(&keys(), None);
    let with = |change: fn(&mut VerifiedRead)| {
        let mut read = read.clone();
        change(&mut read);
        verify(&vault, &read)
    };
    let mismatch = VerifyError::ValueMismatch { index: 0 };
    assert_eq!(with(|read| read.items[0].value = Some(b"{}".to_vec())), Err(mismatch));
    let missing = VerifyError::ValueMissing { index: 0 };
    assert_eq!(with(|read| read.items[0].value = None), Err(missing));
    let unexpected = VerifyError::ValueUnexpected { index: 1 };
    assert_eq!(with(|read| read.items[1].value = Some(vec![])), Err(unexpected));
    let count = VerifyError::ItemCount { requested: 6, replied: 5 };
    assert_eq!(with(|read| drop(read.items.pop())), Err(count));
    let swapped = with(|read| read.items.swap(0, 3));
    assert!(matches!(swapped, Err(VerifyError::Key { index: 0, .. })));
}

#[test]
fn read_treats_expired_entity_in_idle_vault_as_absent() {
    let mut vault = Vault::new(VaultRef::new(1, 1));
    vault.commit_at(&[Change::Set("grant", b"yes", NOW - 100)], NOW - 10_000);
    let key = [StateKey::entity("grant")];
    let read = vault.read(&key, None);
    let (bundle, sets) = (bundle(), [voters(&[1, 2, 3])]);
    let trust = Trust { bundle: &bundle, voters: &sets, times: TimeRule::Now(NOW), memory: None };
    let origin = &vault.origin;
    let reply = read.verify(&ReadRequest { origin, at: LATEST, keys: &key }, &trust, None);
    assert_eq!(presence(&reply.unwrap().values[0]), "expired");
    let at = ReadHeight::Height(1);
    let reply = read.verify(&ReadRequest { origin, at, keys: &key }, &trust, None);
    assert_eq!(presence(&reply.unwrap().values[0]), "present");
}

#[test]
fn bundle_link_requires_valid_proof() {
    let first = bundle();
    let mut next = bundle();
    next.sequence = 2;
    next.voters.remove(0);
    let lowers = TrustBundle { threshold: Threshold::Fixed(1), ..next.clone() };
    let link = |next: &TrustBundle| {
        let mut system = system(next);
        system.read(&[StateKey::entity("bundle/2")], None)
    };
    assert_eq!(follow_link(&first, &link(&next)), Ok(next.clone()));
    let stale = TrustBundle { expires_at: 0, ..first.clone() };
    assert!(follow_link(&stale, &link(&next)).is_ok(), "only the last is current");
    let rejected = follow_link(&first, &link(&lowers));
    assert_eq!(rejected, Err(VerifyError::LoweredRule { sequence: 2 }));
    let mut absent = Vault::new(VaultRef::SYSTEM);
    absent.commit(&[Change::Set("bundle/3", &next.encode(), 0)]);
    let read = absent.read(&[StateKey::entity("bundle/2")], None);
    let rejected = follow_link(&first, &read);
    assert_eq!(rejected, Err(VerifyError::NotTheNextBundle { expected: 2 }));
    let mut unsigned = link(&next);
    let note = SignedNote::parse(&unsigned.block.note).unwrap();
    let lines = note.signatures[..2].to_vec();
    unsigned.block.note = SignedNote { signatures: lines, ..note }.encode();
    assert!(matches!(
        follow_link(&first, &unsigned),
        Err(VerifyError::Count(CountError::TooFew { .. }))
    ));
}

/// An encoded honest response, created once.
static HONEST: LazyLock<Vec<u8>> = LazyLock::new(|| vault().read(&keys(), None).encode());

proptest! {
    #[test]
    fn decoders_do_not_panic_on_arbitrary_bytes(
        bytes in proptest::collection::vec(any::<u8>(), 0..600),
        cut in any::<prop::sample::Index>(),
    ) {
        let _ = KeyProof::decode(&bytes);
        let _ = VerifiedCheckpoint::decode(&bytes);
        let _ = SignedNote::parse(&bytes);
        let mut corrupt = HONEST[..cut.index(HONEST.len())].to_vec();
        prop_assert!(VerifiedRead::decode(&corrupt).is_err());
        corrupt.extend_from_slice(&bytes);
        if let Ok(read) = VerifiedRead::decode(&corrupt) {
            prop_assert_eq!(read.encode(), corrupt);
        }
    }
}
