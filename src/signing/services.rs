//! The signing components of a node and their shared state.
//!
//! There must be exactly one instance per node, so that all signatures pass the same checks.

use std::sync::Arc;

use ledger_proof::NodeKey;

use super::changes::Changes;
use super::checkpoints::Checkpoints;
use super::quarantine::{Quarantine, QuarantineError};
use super::read_rounds::RecentReadRounds;
use super::signer::Signer;
use crate::cluster::ClusterAccess;
use crate::shards::block_feed::BlockFeed;

/// The components that sign checkpoints and detect divergence between this node's history and that of its peers.
pub struct SigningServices {
    /// Handles to this node's shards, the metadata cache and peers.
    pub access: ClusterAccess,
    /// Signs with this node's key.
    pub signer: Signer,
    /// Creates and caches signed checkpoints.
    pub checkpoints: Checkpoints,
    /// Vaults whose local history diverges from what a quorum signed.
    pub quarantine: Quarantine,
    /// Recent ReadIndex rounds, whose start times cosignatures carry.
    pub read_rounds: RecentReadRounds,
    /// Changes that the signed history does not cover yet.
    pub changes: Arc<Changes>,
    /// Notifies of new blocks.
    pub blocks: Arc<BlockFeed>,
}

impl SigningServices {
    /// Creates the services of a node with this key. Errors if the quarantine list cannot be read.
    pub fn new(
        access: ClusterAccess,
        key: Arc<NodeKey>,
        changes: Arc<Changes>,
        blocks: Arc<BlockFeed>,
    ) -> Result<Arc<SigningServices>, QuarantineError> {
        let signer = Signer::new(&access.identity, key, &access.shards, &access.reader);
        let quarantine = Quarantine::load(&access.reader)?;
        let (checkpoints, read_rounds) = (Checkpoints::default(), RecentReadRounds::default());
        let services = SigningServices {
            access,
            signer,
            checkpoints,
            quarantine,
            read_rounds,
            changes,
            blocks,
        };
        Ok(Arc::new(services))
    }
}
