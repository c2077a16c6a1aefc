//! Methods that return verifiable responses, and the checkpoints and trust bundles needed to verify them.

pub(crate) mod log_files;
pub(crate) mod queue;
pub(crate) mod receipts;
pub(crate) mod trust;
pub(crate) mod verified;
pub(crate) mod verified_list;
