//! Handles the exit and restart of a decommissioned node.
//!
//! The store is deleted only if it holds no replica. A removed node that still has replicas was declared lost, and its
//! operator must decide what happens to the data.

use std::path::Path;

use ledger_shard::{Store, boot};
use tracing::{info, warn};

use super::NodeError;
use crate::cluster::bootstrap::BootstrapError;
use crate::membership::StateError;

/// Maps the exit of a removed node with an empty store: to success if it was removed while running, and to
/// [`NodeError::Retired`] if it was removed before it started.
pub(super) fn map_exit_result(
    ended: Result<(), NodeError>,
    store: &Store,
) -> Result<(), NodeError> {
    let is_empty = || match boot::is_empty(store) {
        Ok(is_empty) => is_empty,
        Err(error) => {
            warn!(%error, "failed to check for remaining replicas; keeping the data directory");
            false
        }
    };
    match ended {
        Err(NodeError::Peers(StateError::Removed { .. })) if is_empty() => {
            info!("node has left the cluster; if restarted, it joins as a new node");
            Ok(())
        }
        Err(NodeError::Bootstrap(BootstrapError::State(StateError::Removed { .. })))
            if is_empty() =>
        {
            Err(NodeError::Retired)
        }
        ended => ended,
    }
}

/// Deletes the store of a decommissioned node. The store must be closed.
pub(super) fn reset_store(data_dir: &Path) -> Result<(), NodeError> {
    info!("deleting empty store of decommissioned node; rejoining as a new node");
    Store::retire(data_dir).map_err(|source| NodeError::Store { path: data_dir.to_owned(), source })
}
