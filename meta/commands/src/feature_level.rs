//! Feature levels: versions of the rules under which log entries are proposed and applied.
//!
//! This build supports a single level. A release that adds a command or changes how one is applied raises
//! [`FEATURE_LEVEL`], and keeps the old behavior for entries of lower levels, down to [`FEATURE_LEVEL_MIN`].

/// The highest feature level that this build supports.
pub const FEATURE_LEVEL: u16 = 3;
/// The lowest feature level that this build supports. Levels 1 and 2 were never released.
pub const FEATURE_LEVEL_MIN: u16 = 3;
