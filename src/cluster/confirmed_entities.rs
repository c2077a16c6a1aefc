//! Cache of the metadata values that a quorum of `_system` has confirmed, and of the newest verified voters.
//!
//! `signed_metadata` sends the requests and fills this cache.

use std::collections::BTreeMap;

use ledger_proof::TrustBundle;
use parking_lot::Mutex;

use crate::membership::GenesisPromise;

/// Maximum number of cached values. The cache is cleared when it is full.
const CONFIRMED_MAX: usize = 4_096;

/// Metadata values that a quorum of `_system` has confirmed.
pub struct ConfirmedEntities {
    /// The cluster's genesis. Its initial members are the root of trust for all later voters.
    pub genesis: GenesisPromise,
    /// The newest verified trust bundle, fetched on demand. Locked during a confirmation, so that concurrent callers do
    /// not send duplicate requests.
    pub(super) voters: tokio::sync::Mutex<Option<TrustBundle>>,
    /// The last confirmed value of each key.
    values: Mutex<BTreeMap<String, Vec<u8>>>,
}

impl ConfirmedEntities {
    /// Creates an empty cache for the cluster with this genesis.
    pub fn new(genesis: GenesisPromise) -> ConfirmedEntities {
        ConfirmedEntities {
            genesis,
            voters: tokio::sync::Mutex::default(),
            values: Mutex::default(),
        }
    }

    /// True if a quorum of `_system` has already confirmed this value.
    pub fn knows(&self, key: &str, value: &[u8]) -> bool {
        self.values.lock().get(key).is_some_and(|confirmed| confirmed == value)
    }

    pub(super) fn remember(&self, key: &str, value: &[u8]) {
        let mut values = self.values.lock();
        if values.len() >= CONFIRMED_MAX {
            values.clear();
        }
        values.insert(key.to_owned(), value.to_vec());
    }
}
