//! Streaming reader and verifier for backup archives.
//!
//! The reader is strict: it enforces the order of the entries and compares them with the manifest, so it accepts only
//! what the writer produces. Every part is verified before it is yielded, with one exception: the blocks of a vault can
//! only be checked against the signed checkpoint after the last one. Callers that act on blocks therefore read the
//! archive twice.

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader, Read};

use flate2::bufread::GzDecoder;
use ledger_proof::system_entity::{ClusterEntity, SequenceEntity, SystemEntity};
use ledger_proof::{
    BlockHeader, Reader, SavedBlock, SavedProof, SignedNote, TimeRule, TrustBundle,
    VerifiedCheckpoint, VerifiedValue, VerifiedValues,
};
use ledger_types::{Digest, StateKey, VaultRef};

use crate::chain::Chain;
use crate::entry::{
    BUNDLE, CLUSTER, FILE_BYTES_MAX, FORMAT, HEAD, Head, MANIFEST, chunk_name, deleted_name,
    folder, header, json, sha256,
};
use crate::error::ReadError;
use crate::lineage::Lineage;
use crate::manifest::{
    ChunkSummary, Manifest, VaultMetadata, VaultSummary, cluster_keys, vault_metadata_keys,
};

const BUFFER_BYTES: usize = 256 * 1024;
/// Size of a tar block. An archive ends with two zero blocks, and the tar reader consumes only the first.
const TAR_BLOCK_BYTES: usize = 512;

/// An event from reading a snapshot, in archive order.
#[derive(Debug)]
pub enum Part {
    /// Start of a vault.
    Vault(VaultMetadata),
    /// The vault's next blocks, both in wire encoding and decoded.
    Blocks(Vec<(Vec<u8>, SavedBlock)>),
    /// End of a vault whose blocks match its signed checkpoint, with the hash of the checkpoint's text. Not emitted for
    /// a vault that was deleted during the backup.
    End(VaultSummary, Digest),
}

/// A fully read and verified snapshot.
#[derive(Clone, Debug)]
pub struct Snapshot {
    /// The manifest, which matches the content.
    pub manifest: Manifest,
    /// The trust bundle whose voters signed the snapshot.
    pub bundle: TrustBundle,
    /// Encoded size of each vault's largest block, in bytes.
    pub largest_blocks: BTreeMap<VaultRef, usize>,
    /// Header of each vault's last block.
    pub last_headers: BTreeMap<VaultRef, BlockHeader>,
}

/// Reads and verifies a snapshot, and passes each part to `take`. If `trusted` is given, the snapshot must come from
/// that cluster; otherwise it is only checked against the trust bundle that it contains.
///
/// # Errors
///
/// Stops at the first error, including one from `take`, which can return [`ReadError::Cancelled`]. The parts that
/// `take` has received until then must be discarded.
pub fn read(
    input: impl Read,
    trusted: Option<&TrustBundle>,
    take: &mut dyn FnMut(Part) -> Result<(), ReadError>,
) -> Result<Snapshot, ReadError> {
    let file = BufReader::with_capacity(BUFFER_BYTES, input);
    let mut archive = tar::Archive::new(GzDecoder::new(file));
    // Without raw mode, the tar crate buffers extension headers of unbounded size.
    let entries = archive.entries().map_err(ReadError::of_read)?.raw(true);
    let snapshot = Files { entries, peeked: None }.snapshot(trusted, take)?;
    // Neither the tar nor the gzip layer may have trailing data.
    let mut rest = Vec::new();
    let mut decoder = archive.into_inner();
    (&mut decoder)
        .take(2 * TAR_BLOCK_BYTES as u64)
        .read_to_end(&mut rest)
        .map_err(ReadError::of_read)?;
    let mut file = decoder.into_inner();
    let is_at_end = file.fill_buf().map_err(ReadError::Io)?.is_empty();
    if rest != [0; TAR_BLOCK_BYTES] || !is_at_end {
        return Err(ReadError::Corrupt("trailing data after the end of the archive".to_owned()));
    }
    Ok(snapshot)
}

/// The entries of the archive, in order.
struct Files<'a, R: Read> {
    entries: tar::Entries<'a, R>,
    /// One entry of lookahead.
    peeked: Option<(String, Vec<u8>)>,
}

impl<R: Read> Files<'_, R> {
    fn next(&mut self) -> Result<(String, Vec<u8>), ReadError> {
        if let Some(peeked) = self.peeked.take() {
            return Ok(peeked);
        }
        let ended = || ReadError::Corrupt("unexpected end of archive".to_owned());
        let mut entry = self.entries.next().ok_or_else(ended)?.map_err(ReadError::of_read)?;
        let name = String::from_utf8_lossy(&entry.path_bytes()).into_owned();
        let size = entry.size();
        let is_ours =
            header(&name, size).is_ok_and(|ours| ours.as_bytes() == entry.header().as_bytes());
        if !is_ours || size > FILE_BYTES_MAX {
            return Err(ReadError::Corrupt(format!("invalid header or size of entry {name:?}")));
        }
        let mut bytes = Vec::new();
        entry.read_to_end(&mut bytes).map_err(ReadError::of_read)?;
        if bytes.len() as u64 == size { Ok((name, bytes)) } else { Err(ended()) }
    }

    fn expect(&mut self, name: &str) -> Result<Vec<u8>, ReadError> {
        match self.next()? {
            (found, bytes) if found == name => Ok(bytes),
            (found, _) => {
                Err(ReadError::Corrupt(format!("expected entry {name:?}, found {found:?}")))
            }
        }
    }

    fn snapshot(
        &mut self,
        trusted: Option<&TrustBundle>,
        take: &mut dyn FnMut(Part) -> Result<(), ReadError>,
    ) -> Result<Snapshot, ReadError> {
        let unsupported =
            |error: &dyn std::fmt::Display| ReadError::UnsupportedFormat(error.to_string());
        let bytes = self.expect(HEAD).map_err(|error| match error {
            // An I/O error does not imply an unsupported format.
            ReadError::Io(_) => error,
            error => unsupported(&error),
        })?;
        let head: Head = serde_json::from_slice(&bytes).map_err(|error| unsupported(&error))?;
        if head.format != FORMAT || json(&head) != bytes {
            return Err(ReadError::UnsupportedFormat(format!("format version {}", head.format)));
        }
        let bytes = self.expect(BUNDLE)?;
        let bundle =
            TrustBundle::decode(&bytes).map_err(|error| ReadError::decode(BUNDLE, &error))?;
        let mut lineage = trusted.map(|trusted| Lineage::new(trusted, &bundle));
        let (keys, proof) = (cluster_keys(), self.expect(CLUSTER)?);
        let proofs = [sha256(&bytes), sha256(&proof)];
        let values = proved_entities(&proof, &bundle, &keys, CLUSTER)?;
        let cluster: ClusterEntity = entity(&values, 0, CLUSTER)?;
        let SequenceEntity { next: next_namespace } = entity(&values, 1, CLUSTER)?;
        let (mut largest_blocks, mut last_headers) = (BTreeMap::new(), BTreeMap::new());
        let (mut vaults, mut last) = (Vec::new(), None);
        let written = loop {
            let (name, bytes) = self.next()?;
            if name == MANIFEST {
                break bytes;
            }
            let vault = vault_of(&name);
            if vault.is_some() && last >= vault {
                return Err(ReadError::Corrupt(format!("entry {name:?} is out of order")));
            }
            last = vault;
            self.peeked = Some((name, bytes));
            let mut follow = |part: Part| {
                if let (Some(lineage), Part::Blocks(blocks)) = (&mut lineage, &part) {
                    blocks.iter().for_each(|(_, block)| lineage.follow(block));
                }
                if let Part::Blocks(blocks) = &part {
                    last_headers
                        .extend(blocks.last().map(|(_, one)| (one.header.vault, one.header)));
                }
                take(part)
            };
            vaults.extend(self.vault(&bundle, &mut largest_blocks, &mut follow)?);
            // The first vault of a snapshot is `_system`.
            if lineage.take().is_some_and(|lineage| !lineage.is_proved()) {
                return Err(ReadError::Untrusted);
            }
        };
        if vaults.is_empty() {
            return Err(ReadError::Corrupt("the _system vault is missing".to_owned()));
        }
        let manifest = Manifest {
            created_at: head.created_at,
            cluster: cluster.id.to_string(),
            domain: bundle.domain.clone(),
            next_namespace,
            proofs,
            vaults,
        };
        if json(&manifest) != written {
            return Err(ReadError::Corrupt("the manifest does not match the content".to_owned()));
        }
        if self.entries.next().is_some() {
            return Err(ReadError::Corrupt("unexpected entry after the manifest".to_owned()));
        }
        Ok(Snapshot { manifest, bundle, largest_blocks, last_headers })
    }

    /// Reads one vault. Returns `None` if it was deleted during the backup.
    fn vault(
        &mut self,
        bundle: &TrustBundle,
        largest_blocks: &mut BTreeMap<VaultRef, usize>,
        take: &mut dyn FnMut(Part) -> Result<(), ReadError>,
    ) -> Result<Option<VaultSummary>, ReadError> {
        let (name, bytes) = self.next()?;
        let vault = vault_of(&name)
            .ok_or_else(|| ReadError::Corrupt(format!("unexpected entry {name:?}")))?;
        let mut proofs = Vec::new();
        let metadata = match name.ends_with("/place.proof") {
            true => {
                proofs.push(sha256(&bytes));
                vault_metadata(&bytes, bundle, vault, &name)?
            }
            false if vault == VaultRef::SYSTEM => {
                self.peeked = Some((name, bytes));
                VaultMetadata::system(bundle.system_log_epoch)
            }
            false => {
                return Err(ReadError::Corrupt(format!("place.proof of vault {vault} is missing")));
            }
        };
        let tip = format!("{}/tip.proof", folder(vault));
        let proof = self.expect(&tip)?;
        proofs.push(sha256(&proof));
        let signed = tip_values(&proof, bundle, vault, &tip)?.proved.block.checkpoint;
        let text_hash = checkpoint_hash(&signed)
            .ok_or_else(|| ReadError::Corrupt(format!("{tip}: the checkpoint is missing")))?;
        take(Part::Vault(metadata.clone()))?;
        let (mut chain, mut chunks, mut largest) = (Chain::new(vault, signed), Vec::new(), 0);
        while chain.size() < chain.signed_size() {
            let first = chain.size();
            let next = self.next()?;
            if next == (deleted_name(vault), Vec::new()) && vault != VaultRef::SYSTEM {
                return Ok(None);
            }
            self.peeked = Some(next);
            let bytes = self.expect(&chunk_name(vault, first))?;
            let blocks = blocks(&bytes, &mut chain)?;
            largest = blocks.iter().map(|(bytes, _)| bytes.len()).fold(largest, usize::max);
            chunks.push(ChunkSummary::new(blocks.len() as u64, &bytes));
            take(Part::Blocks(blocks))?;
        }
        let summary = chain.summary(metadata, proofs, chunks)?;
        largest_blocks.insert(vault, largest);
        take(Part::End(summary.clone(), text_hash))?;
        Ok(Some(summary))
    }
}

/// Returns the vault that an entry belongs to.
fn vault_of(name: &str) -> Option<VaultRef> {
    let mut parts = name.strip_prefix("vaults/")?.split('/');
    let vault = VaultRef::new(parts.next()?.parse().ok()?, parts.next()?.parse().ok()?);
    name.starts_with(&format!("{}/", folder(vault))).then_some(vault)
}

/// Decodes the blocks of a chunk, and returns each with its encoded bytes.
fn blocks(bytes: &[u8], chain: &mut Chain) -> Result<Vec<(Vec<u8>, SavedBlock)>, ReadError> {
    let (mut reader, mut blocks) = (Reader::new(bytes), Vec::new());
    while reader.remaining() > 0 {
        let start = bytes.len() - reader.remaining();
        let block =
            SavedBlock::read(&mut reader).map_err(|error| ReadError::Corrupt(error.to_string()))?;
        chain.add(&block)?;
        blocks.push((bytes[start..bytes.len() - reader.remaining()].to_vec(), block));
    }
    if blocks.is_empty() {
        Err(ReadError::Corrupt("empty chunk of blocks".to_owned()))
    } else {
        Ok(blocks)
    }
}

/// Verifies a saved proof of a vault and returns its values. Freshness is not checked, because the signatures are as
/// old as the snapshot.
fn tip_values(
    proof: &[u8],
    bundle: &TrustBundle,
    vault: VaultRef,
    name: &str,
) -> Result<VerifiedValues, ReadError> {
    let invalid = |source| ReadError::InvalidProof { entry: name.to_owned(), source };
    let verified = SavedProof::decode(proof).and_then(|proof| proof.verify(bundle, TimeRule::Any));
    let values = verified.map_err(invalid)?.into_values();
    let values = values.filter(|values| values.vault == vault && values.at_height.is_none());
    values.ok_or_else(|| {
        ReadError::Corrupt(format!("{name} is not a proof of the vault's latest state"))
    })
}

/// Verifies a saved proof of exactly these `_system` entities and returns their values. Freshness is not checked.
fn proved_entities(
    proof: &[u8],
    bundle: &TrustBundle,
    keys: &[String],
    name: &str,
) -> Result<Vec<VerifiedValue>, ReadError> {
    let values = tip_values(proof, bundle, VaultRef::SYSTEM, name)?;
    let keys: Vec<StateKey> = keys.iter().map(|key| StateKey::entity(key)).collect();
    match values.keys == keys {
        true => Ok(values.proved.values),
        false => Err(ReadError::Corrupt(format!("{name} covers the wrong keys"))),
    }
}

fn entity<E: SystemEntity>(
    values: &[VerifiedValue],
    index: usize,
    name: &str,
) -> Result<E, ReadError> {
    match values.get(index) {
        Some(VerifiedValue::Present { value, .. }) => {
            E::decode(value).map_err(|error| ReadError::decode(name, &error))
        }
        _ => Err(ReadError::Corrupt(format!("{name} shows that a required entity is absent"))),
    }
}

fn vault_metadata(
    proof: &[u8],
    bundle: &TrustBundle,
    vault: VaultRef,
    name: &str,
) -> Result<VaultMetadata, ReadError> {
    let values = proved_entities(proof, bundle, &vault_metadata_keys(vault), name)?;
    let (namespace, vault) = (entity(&values, 0, name)?, entity(&values, 1, name)?);
    Ok(VaultMetadata::new(&namespace, &vault, entity(&values, 2, name)?))
}

/// Returns the hash of a signed checkpoint's text, which a restored chain uses to refer to it.
fn checkpoint_hash(signed: &VerifiedCheckpoint) -> Option<Digest> {
    let note = SignedNote::parse(&signed.note).ok()?;
    Some(note.checkpoint().ok()?.text_hash())
}
