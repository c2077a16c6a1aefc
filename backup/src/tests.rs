//! Tests against a stored archive, which pins the format. Never regenerate it: existing backups must stay readable.
//!
//! It has one namespace, `acme`. In vault 1/1, `colour` was set, `removed` was set and deleted, `session` was set to
//! expire in 2100, and `doc:7#viewer@user:alice` was created.

use std::collections::BTreeMap;
use std::io::Read as _;

use flate2::read::GzDecoder;
use ledger_proof::system_entity::{ClusterEntity, SystemEntity as _};
use ledger_proof::{SavedBlock, SavedProof, TimeRule, Transaction, VerifiedValue};
use ledger_types::{NamespaceId, StateKey, VaultId, VaultRef};

use super::*;

const ARCHIVE: &[u8] = include_bytes!("../testdata/format_1.tar.gz");
const VAULT: VaultRef = VaultRef { namespace: NamespaceId(1), vault: VaultId(1) };

type Blocks = BTreeMap<VaultRef, Vec<SavedBlock>>;

fn read_all(archive: &[u8]) -> Result<(Snapshot, Blocks), ReadError> {
    let mut blocks = Blocks::new();
    let snapshot = read(archive, None, &mut |part| {
        if let Part::Blocks(chunk) = part {
            for (_, block) in chunk {
                blocks.entry(block.header.vault).or_default().push(block);
            }
        }
        Ok(())
    })?;
    Ok((snapshot, blocks))
}

fn decompress(archive: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::new();
    GzDecoder::new(archive).read_to_end(&mut bytes).unwrap();
    bytes
}

fn stored_proof(name: &str) -> Option<SavedProof> {
    let mut archive = tar::Archive::new(GzDecoder::new(ARCHIVE));
    let mut entries = archive.entries().unwrap().map(Result::unwrap);
    let mut entry = entries.find(|entry| *entry.path_bytes() == *name.as_bytes())?;
    let mut bytes = Vec::new();
    entry.read_to_end(&mut bytes).unwrap();
    Some(SavedProof::decode(&bytes).unwrap())
}

/// Writes the stored archive again. `edit` changes the blocks of [`VAULT`], and `end` completes that vault.
fn rewrite(
    edit: fn(&mut Vec<SavedBlock>),
    end: fn(VaultWriter<'_, Vec<u8>>) -> Result<(), WriteError>,
) -> Result<Vec<u8>, WriteError> {
    let (Snapshot { manifest, bundle, .. }, mut blocks) = read_all(ARCHIVE).unwrap();
    edit(blocks.get_mut(&VAULT).unwrap());
    let verify = |proof: &SavedProof| {
        proof.verify(&bundle, TimeRule::Any).unwrap().into_values().unwrap().proved
    };
    let cluster_proof = stored_proof(entry::CLUSTER).unwrap();
    let mut writer = SnapshotWriter::new(Vec::new(), manifest.created_at, &bundle, &cluster_proof)?;
    for VaultSummary { metadata, .. } in manifest.vaults {
        let vault = metadata.vault_ref();
        let proof = |name: &str| stored_proof(&format!("{}/{name}", entry::folder(vault)));
        let tip = proof("tip.proof").unwrap();
        let checkpoint = verify(&tip).block.checkpoint;
        let mut out =
            writer.begin_vault(metadata, proof("place.proof").as_ref(), &tip, checkpoint)?;
        for block in &blocks[&vault] {
            let transactions: Vec<Vec<u8>> =
                block.transactions.iter().map(Transaction::encode).collect();
            out.append_block(&block.header.encode(), &transactions)?;
        }
        if vault == VAULT { end(out)? } else { out.finish()? }
    }
    let values = verify(&cluster_proof).values;
    let VerifiedValue::Present { value, .. } = &values[0] else { panic!("no cluster entity") };
    let cluster = ClusterEntity::decode(value).unwrap().id;
    Ok(writer.finish(cluster, manifest.next_namespace)?.0)
}

#[test]
fn reader_replays_stored_archive() {
    let (snapshot, mut blocks) = read_all(ARCHIVE).unwrap();
    assert_eq!(snapshot.manifest.vaults[2].metadata.name, "acme");
    let mut content = Content::default();
    for block in blocks.remove(&VAULT).unwrap() {
        content.apply(block, |_| true);
    }
    let item = |value: &str, expires_at| Item { value: value.into(), expires_at };
    let expected = BTreeMap::from([
        (StateKey::entity("colour"), item("blue", 0)),
        (StateKey::entity("session"), item("s", 4_102_444_800)),
        (StateKey::by_resource("doc:7", "viewer", "user:alice"), Item::default()),
    ]);
    assert_eq!(content.into_present(0).collect::<BTreeMap<_, _>>(), expected);
}

#[test]
fn reader_rejects_invalid_input() {
    assert!(matches!(read_all(b"not an archive"), Err(ReadError::UnsupportedFormat(_))));
    assert!(matches!(read_all(&ARCHIVE[..ARCHIVE.len() - 20]), Err(ReadError::Corrupt(_))));
    assert!(matches!(read_all(&[ARCHIVE, &[0]].concat()), Err(ReadError::Corrupt(_))));
}

#[test]
fn reader_rejects_archive_of_another_cluster() {
    let mut trusted = read_all(ARCHIVE).unwrap().0.bundle;
    assert!(read(ARCHIVE, Some(&trusted), &mut |_| Ok(())).is_ok());
    trusted.voters[0].public_key[0] ^= 1;
    assert!(matches!(read(ARCHIVE, Some(&trusted), &mut |_| Ok(())), Err(ReadError::Untrusted)));
}

#[test]
fn reader_omits_vault_marked_as_deleted() {
    let archive = rewrite(|blocks| blocks.truncate(2), |vault| vault.mark_deleted()).unwrap();
    let vaults = read_all(&archive).unwrap().0.manifest.vaults;
    let vaults: Vec<VaultRef> = vaults.iter().map(|vault| vault.metadata.vault_ref()).collect();
    assert_eq!(vaults, [VaultRef::SYSTEM, VaultRef::new(1, 0)]);
}

#[test]
fn writer_reproduces_stored_archive() {
    let archive = rewrite(|_| {}, |vault| vault.finish()).unwrap();
    assert!(decompress(&archive) == decompress(ARCHIVE), "the format has changed");
}

#[test]
fn writer_rejects_missing_blocks() {
    let error = |edit| match rewrite(edit, |vault| vault.finish()) {
        Err(WriteError::Chain(error)) => error,
        other => panic!("{other:?}"),
    };
    let gap = error(|blocks| drop(blocks.remove(2)));
    assert_eq!(gap, ChainError::Discontinuous { vault: VAULT, height: 2 });
    let truncated = error(|blocks| blocks.truncate(2));
    assert_eq!(truncated, ChainError::CheckpointMismatch { vault: VAULT });
}
