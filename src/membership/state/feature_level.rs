//! The stored copy of the cluster's feature level, which keeps a build that does not support it from starting.

use ledger_proof::encoding::Reader;

use super::PeerState;
use crate::membership::record::{ROW_FEATURE_LEVEL, StateError, read_row};

impl PeerState {
    /// Errors if this build does not support the stored feature level.
    pub(crate) fn check_feature_level(&self) -> Result<(), StateError> {
        let decode = |value: &[u8]| Reader::new(value).u32("feature level");
        let level = read_row(&*self.rows, ROW_FEATURE_LEVEL, "feature level", decode)?;
        self.check_knows(level.unwrap_or(0))
    }

    /// Stores the cluster's feature level. Stops the node if its build does not support it.
    pub(crate) fn remember_feature_level(&self, level: u32) -> Result<(), StateError> {
        self.put(ROW_FEATURE_LEVEL, &level.to_be_bytes())?;
        self.check_knows(level).inspect_err(|error| self.record_fatal_error(error))
    }

    /// Errors if this build does not support the cluster's feature level.
    fn check_knows(&self, cluster: u32) -> Result<(), StateError> {
        let known = self.local.feature_level;
        if cluster <= known { Ok(()) } else { Err(StateError::FeatureLevel { cluster, known }) }
    }
}
