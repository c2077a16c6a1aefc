//! The cluster's feature level: the version of the rules under which log entries are proposed and applied.
//!
//! An operator raises it once all nodes support the next level, so that two releases can run side by side during a
//! rolling upgrade. It has the role of the cluster version in etcd. A node never proposes above the level in the
//! metadata, and a new command or rule may be used only once [`of_cluster`] has reached its level.

use std::sync::Arc;
use std::time::Duration;

use ledger_proof::system_entity::{CLUSTER_KEY, ClusterEntity, SystemEntity as _};
use ledger_router::Directory;
use ledger_shard::{FEATURE_LEVEL, FEATURE_LEVEL_MIN};
use tracing::{error, info, warn};

use super::ClusterAccess;
use crate::membership::PeerState;

/// Delay before an unconfirmed level is checked with the voters of `_system` again.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// The highest feature level that this node supports: that of its build, unless a test simulates another build.
pub fn known() -> u16 {
    #[cfg(feature = "failpoints")]
    if let Some(level) = crate::test_hooks::feature_level() {
        return level;
    }
    FEATURE_LEVEL
}

/// The cluster's feature level, according to the cached metadata.
pub fn of_cluster(directory: &Directory) -> u32 {
    level_of(directory.cluster().as_deref())
}

fn level_of(cluster: Option<&ClusterEntity>) -> u32 {
    cluster.map_or(0, |cluster| cluster.feature_level).max(FEATURE_LEVEL_MIN.into())
}

/// Applies changes of the cluster's level for as long as the node runs.
pub async fn run(access: ClusterAccess, peers: Arc<PeerState>) {
    let mut revisions = access.directory.subscribe();
    let mut followed = u32::from(FEATURE_LEVEL_MIN);
    loop {
        let cluster = access.directory.copy.cluster();
        let level = level_of(cluster.as_deref());
        if level != followed {
            // Without a replica of `_system`, the level is only one peer's claim. Entries of a level that other nodes
            // do not support would stop the shards that this node leads.
            let is_confirmed = match &cluster {
                Some(cluster) => access.confirms(CLUSTER_KEY, &cluster.encode()).await,
                None => false,
            };
            if !is_confirmed {
                tokio::time::sleep(RETRY_PAUSE).await;
                continue;
            }
            info!(feature_level = level, before = followed, "cluster feature level changed");
            follow(&access, &peers, level);
            followed = level;
        }
        if revisions.changed().await.is_err() {
            return;
        }
    }
}

/// Proposes under this level from now on. If the build does not support it, the node stops, but only if it has its own
/// replica of `_system`: metadata from a single peer could be wrong.
fn follow(access: &ClusterAccess, peers: &PeerState, level: u32) {
    if access.directory.copy.holds_all_vaults()
        && let Err(error) = peers.remember_feature_level(level)
    {
        warn!(%error, "failed to persist or apply the cluster feature level");
    }
    match u16::try_from(level) {
        Ok(level) if level <= known() => access.shards.set_feature_level(level),
        _ => error!(
            feature_level = level,
            known = known(),
            "cluster feature level is not supported by this build; upgrade this node"
        ),
    }
}

#[cfg(test)]
mod tests {
    use ledger_router::{EntityChange, VaultScope};
    use ledger_types::ClusterId;

    use super::*;

    #[test]
    fn feature_level_defaults_to_minimum() {
        let directory = Directory::new(VaultScope::All);
        let min = u32::from(FEATURE_LEVEL_MIN);
        assert_eq!(of_cluster(&directory), min, "the metadata is still empty");
        for (revision, recorded, level) in [(1, min, min), (2, min + 1, min + 1)] {
            let id = ClusterId([1; 16]);
            let domain = "test.ledger".to_owned();
            let cluster = ClusterEntity { id, domain, feature_level: recorded };
            let change =
                EntityChange { key: CLUSTER_KEY.to_owned(), value: Some(cluster.encode()) };
            assert_eq!(directory.replace(revision, &[change]), Ok(true));
            assert_eq!(of_cluster(&directory), level, "the metadata has level {recorded}");
        }
    }
}
