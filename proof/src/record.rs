//! State records: the data that the state tree commits to for each key, and the vault descriptor.

use ledger_types::{Digest, VaultRef};

use crate::encoding::{DecodeError, Reader, Writer};
use crate::hash;

/// First byte of an encoded record or descriptor.
const VERSION: u8 = 1;
/// Length of an encoded record in bytes.
pub const RECORD_LEN: usize = 93;

/// The committed data of one key. Contains only the hash of the value, which is stored separately.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Record {
    /// Height of the block that created the key, or recreated it after its last deletion.
    pub created_height: u64,
    /// Height of the block that last modified the key. Serves as an entity's version.
    pub modified_height: u64,
    /// Index, in that block, of the last transaction that changed the key.
    pub modified_tx: u32,
    /// Unix seconds after which the entity counts as absent; 0 = never.
    pub expires_at: u64,
    /// Hash of the key's record under the previous block's state root; zero if the key was absent there.
    pub previous_record_hash: Digest,
    /// SHA-256 of the value.
    pub value_hash: Digest,
}

impl Record {
    /// Returns the canonical encoding of the record.
    pub fn encode(&self) -> [u8; RECORD_LEN] {
        let mut bytes = [0; RECORD_LEN];
        bytes[0] = VERSION;
        bytes[1..9].copy_from_slice(&self.created_height.to_be_bytes());
        bytes[9..17].copy_from_slice(&self.modified_height.to_be_bytes());
        bytes[17..21].copy_from_slice(&self.modified_tx.to_be_bytes());
        bytes[21..29].copy_from_slice(&self.expires_at.to_be_bytes());
        bytes[29..61].copy_from_slice(&self.previous_record_hash.0);
        bytes[61..].copy_from_slice(&self.value_hash.0);
        bytes
    }

    /// Reads exactly [`RECORD_LEN`] bytes.
    pub fn decode(bytes: &[u8]) -> Result<Record, DecodeError> {
        let mut reader = Reader::versioned(bytes, VERSION, "record version")?;
        let record = Record {
            created_height: reader.u64("created_height")?,
            modified_height: reader.u64("modified_height")?,
            modified_tx: reader.u32("modified_tx")?,
            expires_at: reader.u64("expires_at")?,
            previous_record_hash: reader.digest("previous_record_hash")?,
            value_hash: reader.digest("value_hash")?,
        };
        reader.finish()?;
        Ok(record)
    }

    /// SHA-256 of the canonical bytes: the state leaf and the next record commit to it.
    pub fn hash(&self) -> Digest {
        hash::plain(&self.encode())
    }

    /// True if the entity counts as absent at `now` (Unix seconds).
    pub fn is_expired(&self, now: u64) -> bool {
        self.expires_at != 0 && self.expires_at <= now
    }
}

/// The value of a vault's descriptor, which binds a state root to its vault and log epoch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Descriptor {
    /// Vault that the descriptor identifies.
    pub vault: VaultRef,
    /// The epoch in the origin of the vault's current log.
    pub log_epoch: u64,
    /// Height of the last recovery block, 0 if there was none.
    pub last_recovery_height: u64,
    /// Hash of the last known checkpoint of the log before the last recovery, or zero.
    pub old_note: Digest,
}

impl Descriptor {
    /// Returns the canonical encoding of the descriptor.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(65);
        let mut writer = Writer::new(&mut bytes);
        writer.u8(VERSION);
        writer.raw(&self.vault.to_bytes());
        writer.u64(self.log_epoch);
        writer.u64(self.last_recovery_height);
        writer.digest(&self.old_note);
        bytes
    }

    /// Decodes the output of [`Descriptor::encode`].
    pub fn decode(bytes: &[u8]) -> Result<Descriptor, DecodeError> {
        let mut reader = Reader::versioned(bytes, VERSION, "descriptor version")?;
        let descriptor = Descriptor {
            vault: VaultRef::new(reader.u64("namespace")?, reader.u64("vault")?),
            log_epoch: reader.u64("log_epoch")?,
            last_recovery_height: reader.u64("last_recovery_height")?,
            old_note: reader.digest("old_note")?,
        };
        reader.finish()?;
        Ok(descriptor)
    }
}
