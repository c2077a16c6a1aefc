//! The current keys and their root, superseded records, and idempotency keys.
//!
//! Owns the comparison of every stored key with its record, and of their root with the tip. Must never read the stored
//! tree: the root is computed from the keys alone.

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
            let what = "the stored keys do not have the root or number that the tip commits to";
            self.issue(self.row.height, IssueKind::StateRoot, what)?;
        }
        Ok(())
    }

    /// Checks one key and adds it to the root. False if its record cannot be read.
    fn key(&mut self, key: &[u8], value: &[u8], root: &mut StateRoot) -> Result<bool, Halt> {
        let tip = self.row.height;
        let split = split_latest(value).filter(|_| StateKey::from_bytes(key).is_some());
        let Some((record, value)) = split else {
            self.issue(tip, IssueKind::Unreadable, "a stored key or its record is malformed")?;
            return Ok(false);
        };
        let decoded = match Record::decode(record) {
            Ok(decoded) => decoded,
            Err(error) => {
                self.unreadable(tip, "a record", &error)?;
                return Ok(false);
            }
        };
        let height = decoded.modified_height.min(tip);
        if decoded.value_hash != hash::plain(value) {
            let what = "a value is not the one that its record commits to";
            self.issue(height, IssueKind::Record, what)?;
        }
        if decoded.modified_height > tip {
            self.issue(tip, IssueKind::Record, "a record is of a block after the tip")?;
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
                self.issue(
                    tip,
                    IssueKind::Unreadable,
                    "the key of an earlier record is malformed",
                )?;
                continue;
            };
            match Record::decode(&value) {
                Ok(record) if superseded <= tip && record.modified_height < superseded => {}
                Ok(_) => {
                    let what = "an earlier record is of no earlier block than its successor";
                    self.issue(superseded.min(tip), IssueKind::Record, what)?;
                }
                Err(error) => self.unreadable(superseded.min(tip), "an earlier record", &error)?,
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
                        let what = "an idempotency key is of a block after the tip";
                        self.issue(tip, IssueKind::Session, what)?;
                    }
                }
                // No sequence of writes gets there.
                Ok(SessionsRow::Client(client)) if client.last_sequence == u64::MAX => {
                    self.issue(tip, IssueKind::Session, "a client has no sequence number left")?;
                }
                Ok(SessionsRow::Client(_)) => {}
                Err(error) => self.unreadable(tip, "a client's row", &error)?,
            }
        }
        if keys != self.row.session_rows {
            let what = "the vault has more or fewer idempotency keys than its row names";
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
