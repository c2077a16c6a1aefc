//! Finds expired entities, and deleted vaults that are due for a purge.
//!
//! These queries are read-only. An expired entity is hidden from reads immediately, but stays in the state until its
//! removal is proposed.

use ledger_proof::{ReadFault, Record};
use ledger_types::{StateKey, VaultRef};

use super::{QueryError, vault_row};
use crate::rows::{VaultRow, VaultStatus, latest_key, prefix_end, split_latest};
use crate::view::{Family, StateView, try_scan};

/// True if a vault was deleted at least `retention_ns` before `now_ns`, so that its data may be purged.
pub fn is_purge_due(row: &VaultRow, retention_ns: u64, now_ns: u64) -> bool {
    row.status == VaultStatus::Deleted && now_ns.saturating_sub(row.deleted_at_ns) >= retention_ns
}

/// Result of a scan of a vault's entities.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Expiry {
    /// Keys of entities that have expired and the Unix second at which each did, in key order.
    pub expired: Vec<(String, u64)>,
    /// The Unix second at which the next unlisted entity expires, or expired if not all are listed.
    pub soonest: Option<u64>,
}

/// Limits of one step of a scan.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct StepLimits {
    /// Maximum number of entities to read.
    pub rows_max: usize,
    /// Bytes of rows after which the step ends; its first row is always read.
    pub bytes_max: usize,
    /// Maximum number of expired entities to return.
    pub found_max: usize,
}

/// Result of one step of a scan.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ExpiryStep {
    /// Keys of entities that have expired and the Unix second at which each did, in key order.
    pub expired: Vec<(String, u64)>,
    /// The last key that was read, if there may be more after it.
    pub next: Option<String>,
}

/// Scans the entities at the vault's tip after the key `after`, within the limits, for those that expire at or before
/// `time_s`. Fails if the vault is not stored locally or a row is malformed.
pub fn expiry_step(
    view: &dyn StateView,
    vault: VaultRef,
    after: Option<&str>,
    time_s: u64,
    limits: StepLimits,
) -> Result<ExpiryStep, QueryError> {
    vault_row(view, vault)?;
    let entities = StateKey::entity_prefix("");
    let mut from = latest_key(vault, &StateKey::entity_prefix(after.unwrap_or_default()));
    if after.is_some() {
        from.push(0);
    }
    let end = prefix_end(&latest_key(vault, &entities));
    let (mut step, mut rows, mut bytes) = (ExpiryStep::default(), 0, 0);
    try_scan(view, Family::Latest, &from, &end, |key, row| {
        let key = StateKey::as_entity(&key[VaultRef::LEN..]).ok_or_else(malformed)?;
        let record = record_of(row)?;
        (rows, bytes) = (rows + 1, bytes + row.len());
        if record.is_expired(time_s) {
            step.expired.push((key.to_owned(), record.expires_at));
        }
        if rows >= limits.rows_max
            || bytes >= limits.bytes_max
            || step.expired.len() >= limits.found_max
        {
            step.next = Some(key.to_owned());
        }
        Ok(step.next.is_none())
    })?;
    Ok(step)
}

/// Returns at most `max` entities at the vault's tip that expire at or before `time_s`. Reads every entity of the
/// vault. Fails if the vault is not stored locally or a row is malformed.
pub fn expiry(
    view: &dyn StateView,
    vault: VaultRef,
    time_s: u64,
    max: usize,
) -> Result<Expiry, QueryError> {
    vault_row(view, vault)?;
    let from = latest_key(vault, &StateKey::entity_prefix(""));
    let mut found = Expiry::default();
    try_scan(view, Family::Latest, &from, &prefix_end(&from), |key, row| {
        let record = record_of(row)?;
        if record.is_expired(time_s) && found.expired.len() < max {
            let key = StateKey::as_entity(&key[VaultRef::LEN..]).ok_or_else(malformed)?;
            found.expired.push((key.to_owned(), record.expires_at));
        } else if record.expires_at != 0 {
            let soonest = found.soonest.get_or_insert(record.expires_at);
            *soonest = record.expires_at.min(*soonest);
        }
        Ok(true)
    })?;
    Ok(found)
}

fn malformed() -> ReadFault {
    ReadFault::Corrupt { what: "malformed entity row" }
}

fn record_of(row: &[u8]) -> Result<Record, ReadFault> {
    let (record, _) = split_latest(row).ok_or_else(malformed)?;
    Record::decode(record).map_err(|_| malformed())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::apply::tests_harness::{Machine, START_S, relate, set, set_until, vault};

    #[test]
    fn expiry_returns_limited_keys_and_next_expiry_time() {
        let mut machine = Machine::new();
        let later = START_S + 100;
        machine.commit(&[
            set("a", "for ever"),
            set_until("b", "1", later),
            set_until("c", "2", later + 50),
            set_until("d", "3", later + 10),
            relate("document:1", "viewer", "user:1"),
        ]);
        let scan = |time_s, max| expiry(&machine.rows, vault(), time_s, max).expect("it is here");
        let expired = |keys: &[(&str, u64)]| -> Vec<(String, u64)> {
            keys.iter().map(|(key, at)| ((*key).to_owned(), *at)).collect()
        };
        let found = scan(later - 1, 9);
        assert_eq!(found, Expiry { expired: Vec::new(), soonest: Some(later) });
        let found = scan(later + 10, 9);
        let both = expired(&[("b", later), ("d", later + 10)]);
        assert_eq!(found, Expiry { expired: both, soonest: Some(later + 50) });
        let found = scan(later + 10, 1);
        let first = expired(&[("b", later)]);
        assert_eq!(found, Expiry { expired: first, soonest: Some(later + 10) });
        assert_eq!(scan(later + 50, 9).soonest, None);
        let elsewhere = expiry(&machine.rows, VaultRef::new(1, 9), later, 9);
        assert!(matches!(elsewhere, Err(QueryError::UnknownVault)), "{elsewhere:?}");
    }

    #[test]
    fn expiry_step_finds_each_expired_entity_once_for_any_limit() {
        const COUNT: u64 = 40;
        let mut machine = Machine::new();
        let later = START_S + 100;
        // Names that are prefixes of each other; every third one never expires.
        let entity = |number: u64| match number % 3 {
            0 => set(&"k".repeat(number as usize + 1), "for ever"),
            _ => set_until(&"k".repeat(number as usize + 1), "1", later + number),
        };
        machine.commit(&(0..COUNT).map(entity).collect::<Vec<_>>());
        machine.commit(&[relate("document:1", "viewer", "user:1")]);
        let time_s = later + COUNT / 2;
        let all = expiry(&machine.rows, vault(), time_s, usize::MAX).expect("it is here");
        assert!(all.expired.len() > 10 && all.soonest.is_some(), "some have expired, some not");
        for (rows_max, bytes_max, found_max) in
            [(1, 1 << 20, 9), (7, 1 << 20, 9), (100, 1, 9), (100, 1 << 20, 1), (100, 1 << 20, 99)]
        {
            let limits = StepLimits { rows_max, bytes_max, found_max };
            let (mut found, mut after, mut steps) = (Vec::new(), None::<String>, 0);
            loop {
                let after_key = after.as_deref();
                let step = expiry_step(&machine.rows, vault(), after_key, time_s, limits);
                let step = step.expect("it is here");
                assert!(step.expired.len() <= found_max);
                found.extend(step.expired);
                steps += 1;
                if step.next.is_none() {
                    break;
                }
                assert!(step.next > after, "each step makes progress");
                after = step.next;
            }
            assert_eq!(found, all.expired, "{limits:?}");
            assert_eq!(steps == 1, rows_max > 99 && bytes_max > 1 && found_max > 1, "{limits:?}");
        }
    }
}
