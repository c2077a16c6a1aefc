//! Feature levels: versions of the rules under which log entries are proposed and applied.

/// The highest feature level that this build supports.
pub const FEATURE_LEVEL: u16 = ELASTIC_LEVEL;
/// The lowest feature level of a cluster, even if its metadata has a lower one: every build that can be in a cluster
/// with this one supports it. Entries of lower levels are still applied, but no longer proposed.
pub const FEATURE_LEVEL_MIN: u16 = TIME_LEVEL;
/// The feature level from which a vault's time can be corrected, idempotency keys age by blocks as well as by time, and
/// deleting an expired entity is reported as such.
pub const TIME_LEVEL: u16 = 2;
/// The feature level that enables elasticity: changing several members of a shard at once, moving vaults between
/// shards, spreading new vaults over several shards, and restoring vaults from snapshots.
pub const ELASTIC_LEVEL: u16 = 3;
