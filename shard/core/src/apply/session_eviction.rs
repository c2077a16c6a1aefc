//! Evicts old idempotency keys after a block is sealed.
//!
//! Eviction depends only on the order and timestamps of blocks, so all replicas agree on the remaining keys.

use ledger_proof::ReadFault;
use ledger_types::Dedup;

use super::vault_batch::VaultBatch;
use crate::stored::stored_transactions;
use crate::view::StateView;

/// Maximum number of blocks whose idempotency keys one new block evicts by age.
const AGED_BLOCKS_PER_BLOCK: u32 = 8;
/// A key is kept for at least this many blocks, unless there are too many keys: the time between two blocks counts as
/// at most the retention divided by this. A clock that jumps therefore cannot expire keys early.
const RETENTION_BLOCKS_MIN: u64 = 60;

/// Retention limits for a vault's idempotency keys. Must be equal on all replicas.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct SessionLimits {
    /// Time after which an idempotency key expires.
    pub retention_ns: u64,
    /// Number of rows above which the oldest are evicted.
    pub rows_max: u64,
}

impl SessionLimits {
    /// Caps the time between two blocks that counts towards the expiry of idempotency keys.
    fn counted_ns(self, passed_ns: u64) -> u64 {
        passed_ns.min(self.retention_ns.div_ceil(RETENTION_BLOCKS_MIN))
    }
}

/// Evicts the idempotency keys of old blocks after a block was sealed, `passed_ns` after the previous one.
pub(super) fn evict_keys(
    batch: &mut VaultBatch,
    limits: SessionLimits,
    passed_ns: u64,
    view: &dyn StateView,
) -> Result<(), ReadFault> {
    let row = &mut batch.state_mut().row;
    if row.session_floor_height < row.height {
        row.session_age_ns = row.session_age_ns.saturating_add(limits.counted_ns(passed_ns));
    }
    let mut aged_blocks = 0..AGED_BLOCKS_PER_BLOCK;
    loop {
        let state = batch.state_mut();
        if state.row.session_rows == 0 {
            (state.row.session_floor_height, state.session_floor_time_ns) =
                (state.row.log_size, None);
            state.row.session_age_ns = 0;
            return Ok(());
        }
        let floor = state.row.session_floor_height;
        if floor > state.row.height {
            return Err(ReadFault::Corrupt {
                what: "vault counts more session rows than its blocks contain",
            });
        }
        if state.row.session_rows <= limits.rows_max {
            let is_aged = state.row.session_age_ns >= limits.retention_ns;
            if !is_aged || aged_blocks.next().is_none() {
                return Ok(());
            }
        }
        let forgotten = forget_block(batch, floor, view)?;
        let row = &mut batch.state_mut().row;
        row.session_rows = row.session_rows.checked_sub(forgotten).ok_or(ReadFault::Corrupt {
            what: "vault counts fewer session rows than its blocks contain",
        })?;
        raise_session_floor(batch, limits, view)?;
    }
}

/// Advances the session floor by one block, and subtracts the capped time between the two blocks from the session age.
fn raise_session_floor(
    batch: &mut VaultBatch,
    limits: SessionLimits,
    view: &dyn StateView,
) -> Result<(), ReadFault> {
    let row = &batch.state_mut().row;
    let is_counted = row.session_age_ns > 0 && row.session_floor_height < row.height;
    let before_ns = if is_counted { Some(floor_time_ns(batch, view)?) } else { None };
    let state = batch.state_mut();
    state.row.session_floor_height = state.row.session_floor_height.saturating_add(1);
    state.session_floor_time_ns = None;
    if let Some(before_ns) = before_ns {
        let between_ns = floor_time_ns(batch, view)?.saturating_sub(before_ns);
        let row = &mut batch.state_mut().row;
        row.session_age_ns = row.session_age_ns.saturating_sub(limits.counted_ns(between_ns));
    }
    Ok(())
}

/// Returns the time of the oldest block whose idempotency keys are kept (the session floor).
fn floor_time_ns(batch: &mut VaultBatch, view: &dyn StateView) -> Result<u64, ReadFault> {
    let state = batch.state_mut();
    if let Some(time_ns) = state.session_floor_time_ns {
        return Ok(time_ns);
    }
    let floor = state.row.session_floor_height;
    let time_ns = batch.header(floor, view)?.timestamp_ns;
    batch.state_mut().session_floor_time_ns = Some(time_ns);
    Ok(time_ns)
}

/// Removes the idempotency keys of a block and returns their number.
fn forget_block(
    batch: &mut VaultBatch,
    height: u64,
    view: &dyn StateView,
) -> Result<u64, ReadFault> {
    let body = batch.body(height, view)?.into_owned();
    let mut forgotten = 0_u64;
    for transaction in stored_transactions(&body)? {
        if let Dedup::IdempotencyKey(key) = transaction.dedup {
            let row = batch.sessions.key_row(&transaction.client, &key);
            batch.sessions.set(row, None);
            forgotten = forgotten.saturating_add(1);
        }
    }
    Ok(forgotten)
}
