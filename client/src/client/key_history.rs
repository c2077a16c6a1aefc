//! Verified version history of a key, from newest to oldest.
//!
//! Every record contains the hash of its predecessor. A version is returned only if its successor commits to it.

use ledger_proof::{BlockHeader, Record, VerifiedBlock, VerifiedValue};
use ledger_types::{StateKey, VaultRef};

use super::Client;
use crate::error::{ClientError, VerificationError};
use crate::reason::Reason;
use crate::verifier::proof_request::VerifiedOptions;

/// A version of a key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct KeyVersion {
    /// The version's record.
    pub record: Record,
    /// The value; `None` if it had expired when it was replaced or, for the newest version, has expired by now.
    pub value: Option<Vec<u8>>,
    /// Block height at which this version was proved.
    pub proved_at: u64,
    /// Header of the block that wrote this version; `None` if a node reports that the height was pruned.
    pub header: Option<BlockHeader>,
}

/// The reason why a key's history ends.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum HistoryEnd {
    /// The key does not exist at the height where the history starts.
    Absent,
    /// The oldest version returned is the one that created the key. If the key was deleted and created again, earlier
    /// versions have histories of their own.
    Created,
    /// The requested number of versions was reached.
    Limit,
    /// A node reports, without proof, that states below height `floor` were pruned.
    NotKept {
        /// The lowest readable height, as reported by the server.
        floor: Option<u64>,
    },
}

/// A key's versions.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct KeyHistory {
    /// State key that the history belongs to.
    pub key: StateKey,
    /// The block at which the history starts.
    pub block: VerifiedBlock,
    /// The versions, the newest first.
    pub versions: Vec<KeyVersion>,
    /// The reason why the history ends.
    pub end: HistoryEnd,
}

impl Client {
    /// Proves the versions of a key one by one, from the newest (or that at a height) back to the one that created it,
    /// at most `versions_max`. Each is read at the height before the next one.
    pub async fn key_history(
        &self,
        vault: VaultRef,
        key: &StateKey,
        versions_max: usize,
        from: VerifiedOptions,
    ) -> Result<KeyHistory, ClientError> {
        let keys = std::slice::from_ref(key);
        let mut read = self.verified_get(vault, keys, from).await?.proved;
        let block = read.block.clone();
        let mut versions: Vec<KeyVersion> = Vec::new();
        let end = loop {
            let proved_at = read.block.header.height;
            let found = match read.values.pop() {
                Some(VerifiedValue::Present { record, value }) => Some((record, Some(value))),
                Some(VerifiedValue::Expired { record }) => Some((record, None)),
                Some(VerifiedValue::Absent) | None => None,
            };
            if let Some(next) = versions.last() {
                check_link(key, next, found.as_ref().map(|(record, _)| record), proved_at)?;
            }
            let Some((record, value)) = found else { break HistoryEnd::Absent };
            if versions_max == 0 {
                break HistoryEnd::Limit;
            }
            let header = match record.modified_height {
                height if height == proved_at => Some(read.block.header),
                height => self.verified_header(vault, height).await?,
            };
            versions.push(KeyVersion { record, value, proved_at, header });
            let is_first = record.modified_height == record.created_height;
            let before = record.modified_height.checked_sub(1).filter(|_| !is_first);
            let Some(before) = before else { break HistoryEnd::Created };
            if versions.len() >= versions_max {
                break HistoryEnd::Limit;
            }
            read = match self.verified_get(vault, keys, VerifiedOptions::at_height(before)).await {
                Ok(reply) => reply.proved,
                Err(error) if is_not_kept(&error) => {
                    break HistoryEnd::NotKept { floor: reported_floor(&error) };
                }
                Err(error) => return Err(error),
            };
        };
        Ok(KeyHistory { key: key.clone(), block, versions, end })
    }
}

/// Checks that a version's `previous_record_hash` matches the record proved at the preceding height.
fn check_link(
    key: &StateKey,
    next: &KeyVersion,
    found: Option<&Record>,
    height: u64,
) -> Result<(), VerificationError> {
    if found.is_some_and(|record| record.hash() == next.record.previous_record_hash) {
        return Ok(());
    }
    let key = format!("{key:?}");
    let later = next.record.modified_height;
    Err(VerificationError::BrokenHistory { key, height, later })
}

fn is_not_kept(error: &ClientError) -> bool {
    error.reason() == Some(&Reason::HeightUnavailable)
}

fn reported_floor(error: &ClientError) -> Option<u64> {
    let ClientError::Server(error) = error else { return None };
    error.metadata.get("floor")?.parse().ok()
}

#[cfg(test)]
mod tests {
    use ledger_types::Digest;

    use super::*;

    fn record(modified_height: u64, previous_record_hash: Digest) -> Record {
        Record {
            created_height: 1,
            modified_height,
            modified_tx: 0,
            expires_at: 0,
            previous_record_hash,
            value_hash: Digest([7; 32]),
        }
    }

    #[test]
    fn key_history_rejects_version_not_committed_by_successor() {
        let key = StateKey::entity("k");
        let first = record(1, Digest::ZERO);
        let second = record(5, first.hash());
        let next = KeyVersion { record: second, value: None, proved_at: 9, header: None };
        assert!(check_link(&key, &next, Some(&first), 4).is_ok());
        let other = record(2, Digest::ZERO);
        for found in [None, Some(&other), Some(&second)] {
            let rejected = check_link(&key, &next, found, 4).unwrap_err();
            let VerificationError::BrokenHistory { height: 4, later: 5, .. } = rejected else {
                panic!("{rejected}")
            };
        }
    }
}
