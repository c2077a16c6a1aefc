//! Quarantine of vaults whose local history diverges from the one that a quorum of the shard's voters signed.
//!
//! This node does not serve, sign or lead a quarantined vault; its other vaults are not affected. The list is durable.
//! A vault is quarantined only on the evidence of a checkpoint with enough cosignatures, and `vault_repair` decides
//! when it is released.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use ledger_proof::encoding::{DecodeError, Reader as ByteReader, Writer};
use ledger_shard::{Family, RowWrite, ShardHandle, StateReader, StateView as _};
use ledger_types::{ShardId, VaultRef};
use parking_lot::RwLock;
use thiserror::Error;
use tracing::warn;

use crate::shards::persist;

/// Key prefix of quarantine rows in the meta column family; the vault's sixteen bytes follow.
const ROW_PREFIX: &[u8] = b"quarantine/";
/// Exclusive end of the quarantine rows' key range: `0` is the byte after `/`.
const ROWS_END: &[u8] = b"quarantine0";
const VERSION: u8 = 1;

/// The list of vaults in quarantine cannot be read.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
#[error("invalid quarantine list: {0}")]
pub struct QuarantineError(String);

/// The repair state of a quarantined vault.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Repair {
    /// The vault awaits its first repair, since the given time of its quarantine or of the node's start.
    Due(Instant),
    /// An operator requested a repair.
    Requested,
    /// The state of the vault's shard is being replaced.
    Running,
    /// The new state also diverges from the signed history.
    StillDiffers,
    /// The new state is correct, but this node has signed the divergent history and would contradict itself.
    SignedOther,
}

/// A vault in quarantine.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct QuarantinedVault {
    /// The log size at which the signed history differs.
    pub differs_at: u64,
    /// Repair state of the vault.
    pub repair: Repair,
    /// Number of failed repairs, and the time of the last one.
    failed: (u32, Instant),
}

impl QuarantinedVault {
    fn new(differs_at: u64) -> QuarantinedVault {
        let now = Instant::now();
        QuarantinedVault { differs_at, repair: Repair::Due(now), failed: (0, now) }
    }

    /// True if an automatic repair is due. The first is due after `pause`. If it fails, a second is due after ten times
    /// as long, because another node may lead the shard by then.
    pub(super) fn is_due(&self, pause: Option<Duration>, now: Instant) -> bool {
        let Some(pause) = pause else { return false };
        let (failures, last) = self.failed;
        match self.repair {
            Repair::Due(since) => now.duration_since(since) >= pause,
            Repair::StillDiffers => failures == 1 && now.duration_since(last) >= 10 * pause,
            Repair::Requested | Repair::Running | Repair::SignedOther => false,
        }
    }
}

/// The vaults of this node that are in quarantine.
#[derive(Debug, Default)]
pub struct Quarantine {
    /// True once any vault has been quarantined since startup. Lets [`Quarantine::holds`], which every request
    /// calls, skip the lock.
    is_used: AtomicBool,
    vaults: RwLock<BTreeMap<VaultRef, QuarantinedVault>>,
}

impl Quarantine {
    /// Loads the durable list.
    pub fn load(reader: &StateReader) -> Result<Quarantine, QuarantineError> {
        let mut rows = Vec::new();
        let view = reader.view();
        let scanned = view.scan(Family::Meta, ROW_PREFIX, ROWS_END, &mut |key, value| {
            rows.push(read(key, value));
            true
        });
        scanned.map_err(|fault| QuarantineError(fault.to_string()))?;
        let vaults = rows.into_iter().collect::<Result<BTreeMap<_, _>, _>>();
        let vaults = vaults.map_err(|error| QuarantineError(error.to_string()))?;
        for (vault, size) in &vaults {
            warn!(%vault, size, "vault is in quarantine: its local history diverges from the signed one");
        }
        let is_used = AtomicBool::new(!vaults.is_empty());
        let vaults = vaults.into_iter().map(|(vault, size)| (vault, QuarantinedVault::new(size)));
        Ok(Quarantine { is_used, vaults: RwLock::new(vaults.collect()) })
    }

    /// True if the vault is in quarantine on this node.
    pub fn holds(&self, vault: VaultRef) -> bool {
        self.is_used.load(Ordering::Relaxed) && self.vaults.read().contains_key(&vault)
    }

    /// For a vault in quarantine, the log size at which the signed history differs.
    pub fn differs_at(&self, vault: VaultRef) -> Option<u64> {
        Some(self.vaults.read().get(&vault)?.differs_at)
    }

    /// Number of vaults in quarantine.
    pub fn count(&self) -> u64 {
        self.vaults.read().len() as u64
    }

    /// All quarantined vaults.
    pub fn vaults(&self) -> Vec<(VaultRef, QuarantinedVault)> {
        self.vaults.read().iter().map(|(vault, one)| (*vault, *one)).collect()
    }

    /// Requests a repair on behalf of an operator; after a failed attempt, only with `is_forced`. Returns the repair
    /// state, or `None` if the vault is not in quarantine.
    pub fn request_repair(&self, vault: VaultRef, is_forced: bool) -> Option<Repair> {
        let mut vaults = self.vaults.write();
        let repair = &mut vaults.get_mut(&vault)?.repair;
        match repair {
            Repair::Due(_) => *repair = Repair::Requested,
            Repair::StillDiffers | Repair::SignedOther if is_forced => *repair = Repair::Requested,
            _ => {}
        }
        Some(*repair)
    }

    /// Sets the vault's repair state.
    pub(super) fn set_repair(&self, vault: VaultRef, repair: Repair) {
        if let Some(one) = self.vaults.write().get_mut(&vault) {
            one.repair = repair;
            if repair == Repair::StillDiffers {
                one.failed = (one.failed.0 + 1, Instant::now());
            }
        }
    }

    /// Releases a vault from quarantine. A divergence that is detected concurrently is detected again at the next
    /// checkpoint.
    pub(super) async fn release(&self, shards: &ShardHandle, vault: VaultRef) {
        if persist(shards, vec![RowWrite { value: None, ..row(vault, 0) }]).await {
            self.vaults.write().remove(&vault);
        }
    }

    /// Quarantines a vault immediately and durably, because the signed history differs at `size` blocks.
    pub async fn add(&self, shards: &ShardHandle, vault: VaultRef, size: u64) {
        match self.vaults.write().entry(vault) {
            Entry::Occupied(_) => return,
            Entry::Vacant(entry) => {
                entry.insert(QuarantinedVault::new(size));
                self.is_used.store(true, Ordering::Relaxed);
            }
        }
        // If the node stops first, it detects the divergence again: the signed checkpoint is in the log.
        persist(shards, vec![row(vault, size)]).await;
    }
}

fn row(vault: VaultRef, size: u64) -> RowWrite {
    let mut value = Vec::new();
    let mut writer = Writer::new(&mut value);
    writer.u8(VERSION);
    writer.u64(size);
    let key = [ROW_PREFIX, &vault.to_bytes()].concat();
    RowWrite { family: Family::Meta, key, value: Some(value) }
}

fn read(key: &[u8], value: &[u8]) -> Result<(VaultRef, u64), DecodeError> {
    let mut reader = ByteReader::new(key);
    reader.take("quarantine prefix", ROW_PREFIX.len())?;
    let vault = VaultRef::from_prefix(reader.take("vault", VaultRef::LEN)?)
        .expect("the reader returned as many bytes as asked");
    reader.finish()?;
    let mut reader = ByteReader::versioned(value, VERSION, "quarantine version")?;
    let size = reader.u64("quarantine size")?;
    reader.finish()?;
    Ok((vault, size))
}

/// Transfers leadership of a shard to another voter, a different one each time, if this node leads it.
pub fn transfer_shard(shards: &ShardHandle, shard: ShardId) {
    if shards.leads(shard) {
        warn!(
            shard = shard.0,
            "transferring leadership: local vault history diverges from other replicas"
        );
        shards.give_up_lead(shard, (shards.monotonic_ms() / 1_000) as usize);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_repair_is_retried_on_request_only_if_forced() {
        let (quarantine, vault) = (Quarantine::default(), VaultRef::new(7, 1));
        assert_eq!(quarantine.request_repair(vault, true), None, "it is not in quarantine");
        quarantine.vaults.write().insert(vault, QuarantinedVault::new(9));
        assert_eq!(quarantine.request_repair(vault, false), Some(Repair::Requested));
        quarantine.set_repair(vault, Repair::Running);
        assert_eq!(quarantine.request_repair(vault, true), Some(Repair::Running), "once at a time");
        for failed in [Repair::StillDiffers, Repair::SignedOther] {
            quarantine.set_repair(vault, failed);
            assert_eq!(quarantine.request_repair(vault, false), Some(failed));
            assert_eq!(quarantine.request_repair(vault, true), Some(Repair::Requested));
        }
        assert_eq!(quarantine.differs_at(vault), Some(9));
    }

    #[test]
    fn automatic_repair_runs_twice_then_waits_for_operator() {
        let (begin, pause) = (Instant::now(), Duration::from_secs(30));
        let after = |seconds| begin + Duration::from_secs(seconds);
        let due = Repair::Due(begin);
        let mut vault = QuarantinedVault { differs_at: 9, repair: due, failed: (0, begin) };
        assert!(!vault.is_due(Some(pause), after(29)) && vault.is_due(Some(pause), after(30)));
        assert!(!vault.is_due(None, after(9999)), "operators may want to look first");
        (vault.repair, vault.failed) = (Repair::StillDiffers, (1, after(40)));
        assert!(!vault.is_due(Some(pause), after(339)) && vault.is_due(Some(pause), after(340)));
        vault.failed = (2, after(350));
        assert!(!vault.is_due(Some(pause), after(9999)));
        (vault.repair, vault.failed) = (Repair::SignedOther, (0, begin));
        assert!(!vault.is_due(Some(pause), after(9999)));
    }

    #[test]
    fn rows_round_trip_and_reject_corruption() {
        let vault = VaultRef::new(7, u64::MAX);
        let written = row(vault, 9);
        let value = written.value.expect("a value");
        assert!((ROW_PREFIX..ROWS_END).contains(&&written.key[..]));
        assert_eq!(read(&written.key, &value), Ok((vault, 9)));
        for end in 0..value.len() {
            assert!(read(&written.key, &value[..end]).is_err());
        }
        assert!(read(&written.key[..written.key.len() - 1], &value).is_err());
        assert!(read(&written.key, &[&value[..], &[0]].concat()).is_err());
        assert!(read(&written.key, &[&[2], &value[1..]].concat()).is_err());
    }
}
