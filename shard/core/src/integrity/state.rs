//! Checks a vault's current keys and their root, its history records, and its sessions.
//!
//! Every stored value is compared with its record. The state root is computed from the keys alone, without reading the
//! stored tree, and compared with the tip.

use ledger_proof::tree::bits;
use ledger_proof::{Record, hash};
use ledger_types::{Digest, StateKey, VaultRef};

use super::{Check, Halt, IssueKind};
use crate::rows::{SessionsRow, decode_sessions_row, split_history_key, split_latest};
use crate::view::Family;

impl Check<'_> {
    /// Checks every current key.
    pub(super) fn state(&mut self) -> Result<(), Halt> {
        let mut rows = self.rows_of(Family::Latest);
        let (mut root, mut keys) = (StateRoot::default(), 0u64);
        while let Some((key, value)) = rows.next()? {
            self.step()?;
            self.count(Family::Latest);
            keys += 1;
            if !self.key(&key[VaultRef::LEN..], &value, &mut root)? {
                // The root cannot be computed without every key's record.
                return Ok(());
            }
        }
        if (keys, root.finish()) != (self.row.state_keys, self.row.state_root) {
            let what = "root or count of the stored keys does not match the tip";
            self.issue(self.row.height, IssueKind::StateRoot, what)?;
        }
        Ok(())
    }

    /// Checks one key and adds it to the root. False if its record cannot be read.
    fn key(&mut self, key: &[u8], value: &[u8], root: &mut StateRoot) -> Result<bool, Halt> {
        let tip = self.row.height;
        let split = split_latest(value).filter(|_| StateKey::from_bytes(key).is_some());
        let Some((record, value)) = split else {
            self.issue(tip, IssueKind::Unreadable, "malformed state key or record")?;
            return Ok(false);
        };
        let decoded = match Record::decode(record) {
            Ok(decoded) => decoded,
            Err(error) => {
                self.unreadable(tip, "failed to decode record", &error)?;
                return Ok(false);
            }
        };
        let height = decoded.modified_height.min(tip);
        if decoded.value_hash != hash::plain(value) {
            let what = "value does not match the hash in its record";
            self.issue(height, IssueKind::Record, what)?;
        }
        if decoded.modified_height > tip {
            self.issue(tip, IssueKind::Record, "record refers to a block beyond the tip")?;
        }
        root.push(key, hash::plain(record));
        Ok(true)
    }

    /// Checks every superseded record.
    pub(super) fn history(&mut self) -> Result<(), Halt> {
        let tip = self.row.height;
        let mut rows = self.rows_of(Family::History);
        while let Some((key, value)) = rows.next()? {
            self.step()?;
            self.count(Family::History);
            let Some((_, superseded, _)) = split_history_key(&key) else {
                self.issue(tip, IssueKind::Unreadable, "malformed history key")?;
                continue;
            };
            match Record::decode(&value) {
                Ok(record) if superseded <= tip && record.modified_height < superseded => {}
                Ok(_) => {
                    let what = "history record has an invalid height range";
                    self.issue(superseded.min(tip), IssueKind::Record, what)?;
                }
                Err(error) => {
                    self.unreadable(superseded.min(tip), "failed to decode history record", &error)?
                }
            }
        }
        Ok(())
    }

    /// Checks clients' sequences and idempotency keys.
    pub(super) fn sessions(&mut self) -> Result<(), Halt> {
        let tip = self.row.height;
        let mut rows = self.rows_of(Family::Sessions);
        let mut keys = 0;
        while let Some((key, value)) = rows.next()? {
            self.step()?;
            self.count(Family::Sessions);
            match decode_sessions_row(&key, &value) {
                Ok(SessionsRow::Key(session)) => {
                    keys += 1;
                    if session.height > tip {
                        let what = "idempotency key refers to a block beyond the tip";
                        self.issue(tip, IssueKind::Session, what)?;
                    }
                }
                // No realistic sequence of writes reaches this value.
                Ok(SessionsRow::Client(client)) if client.last_sequence == u64::MAX => {
                    self.issue(
                        tip,
                        IssueKind::Session,
                        "client has exhausted its sequence numbers",
                    )?;
                }
                Ok(SessionsRow::Client(_)) => {}
                Err(error) => self.unreadable(tip, "failed to decode session row", &error)?,
            }
        }
        if keys != self.row.session_rows {
            let what = "number of idempotency keys does not match the vault row";
            self.issue(tip, IssueKind::Session, what)?;
        }
        Ok(())
    }
}

/// Computes the state tree's root from keys in ascending order with a stack of subtrees that wait for their right side,
/// so that memory depends on the length of a key and not on the number of keys.
#[derive(Clone, Default, Debug)]
struct StateRoot {
    /// Bits at which subtrees split, ascending, with the hashes of their left sides.
    waiting: Vec<(u16, Digest)>,
    last: Option<(Box<[u8]>, Digest)>,
}

impl StateRoot {
    /// Adds the next key, which must be above all previous ones, with the hash of its record.
    fn push(&mut self, key: &[u8], record_hash: Digest) {
        let leaf = hash::state_leaf(key, &record_hash);
        if let Some((before, mut left)) = self.last.take() {
            let bit = bits::first_difference(&before, key).expect("keys were found to ascend");
            while let Some((above, first)) = self.waiting.pop_if(|(above, _)| *above > bit) {
                left = hash::branch(above, &first, &left);
            }
            self.waiting.push((bit, left));
        }
        self.last = Some((key.into(), leaf));
    }

    /// The root of the added keys.
    fn finish(mut self) -> Digest {
        let Some((_, mut right)) = self.last else { return hash::empty_root() };
        while let Some((bit, left)) = self.waiting.pop() {
            right = hash::branch(bit, &left, &right);
        }
        right
    }
}
