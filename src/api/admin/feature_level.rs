//! `RaiseFeatureLevel`: raises the cluster's feature level after an upgrade.
//!
//! The command is proposed only if every node supports the new level, because the replicas of any other node would stop
//! at the first entry of that level.

use std::sync::Arc;

use ledger_meta::commands::{RaiseFeatureLevel, SystemCommand, SystemResult};
use ledger_proof::system_entity::NodeEntity;
use ledger_proto::method;
use ledger_proto::v1;
use ledger_types::VaultRef;
use tokio::task::JoinSet;
use tonic::{Request, Response};

use super::metadata_change::change_directory;
use crate::api::service::Api;
use crate::cluster::bootstrap::probe::known_level_of;
use crate::cluster::feature_level::{known, of_cluster};
use crate::context::NodeContext;
use crate::error::Failure;
use crate::routing::{Call, Owner};

impl Api {
    pub(crate) async fn raise_feature_level(
        &self,
        request: Request<v1::RaiseFeatureLevelRequest>,
    ) -> Result<Response<v1::RaiseFeatureLevelResponse>, Failure> {
        let (call, message) = Call::begin(&self.slot, request)?;
        let local = |owner| raise_locally(&call, owner);
        // The change is idempotent, so it can be forwarded and retried like a read.
        call.serve(method::RAISE_FEATURE_LEVEL, VaultRef::SYSTEM, message, local).await
    }
}

async fn raise_locally(
    call: &Call,
    owner: Owner,
) -> Result<v1::RaiseFeatureLevelResponse, Failure> {
    let nodes = known_levels(&call.context).await;
    let known = nodes.iter().map(|(node, level)| (node.name.as_str(), *level));
    let current = of_cluster(&call.context.directory.copy);
    let Some(level) = next_level(current, &known.collect::<Vec<_>>())? else {
        return Ok(v1::RaiseFeatureLevelResponse { feature_level: current });
    };
    let known_by = nodes.iter().map(|(node, _)| node.id).collect();
    let command = SystemCommand::RaiseFeatureLevel(RaiseFeatureLevel { level, known_by });
    match change_directory(call, owner, &command).await {
        Ok(SystemResult::FeatureLevelRaised { level: feature_level }) => {
            Ok(v1::RaiseFeatureLevelResponse { feature_level })
        }
        Ok(_) => Err(Failure::Internal("RaiseFeatureLevel returned the result of another command")),
        Err(Failure::OutcomeUnknown) => {
            Err(Failure::not_ready("the feature level change is not confirmed; retry the request"))
        }
        Err(failure) => Err(failure),
    }
}

/// Queries every node for the highest feature level that it supports; `None` for a node that does not respond.
async fn known_levels(context: &NodeContext) -> Vec<(Arc<NodeEntity>, Option<u8>)> {
    let mut requested = JoinSet::new();
    for node in context.directory.members() {
        let peers = context.peers.clone();
        let is_own = node.id == context.identity.node;
        requested.spawn(async move {
            let level = match is_own {
                true => Some(known().into()),
                false => known_level_of(&peers, &node).await,
            };
            // Entries store their level in one byte.
            let level = level.map(|level| u8::try_from(level).unwrap_or(u8::MAX));
            (node, level)
        });
    }
    let mut levels = requested.join_all().await;
    levels.sort_by_key(|(node, _)| node.id);
    levels
}

/// Returns the highest level that any node supports; `None` if the cluster already has it. Errors with the names of the
/// nodes that do not support it or did not respond.
fn next_level(current: u32, known: &[(&str, Option<u8>)]) -> Result<Option<u8>, Failure> {
    let newest = known.iter().filter_map(|(_, level)| *level).max();
    let Some(level) = newest.filter(|level| u32::from(*level) > current) else { return Ok(None) };
    let behind = known.iter().filter(|(_, known)| *known != Some(level));
    let nodes: Vec<&str> = behind.map(|(name, _)| *name).collect();
    match nodes[..] {
        [] => Ok(Some(level)),
        _ => Err(Failure::FeatureLevelUnknown { level, nodes: nodes.join(", ") }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn next_level_requires_support_by_every_node() {
        let next = |known: &[(&str, Option<u8>)]| {
            next_level(2, known).map_err(|failure| failure.to_string())
        };
        assert_eq!(next(&[("a", Some(2)), ("b", Some(2)), ("c", None)]), Ok(None));
        assert_eq!(next(&[("a", Some(3)), ("b", Some(3))]), Ok(Some(3)));
        assert_eq!(next(&[("a", Some(4)), ("b", Some(4))]), Ok(Some(4)), "releases may be skipped");
        let rejected = next(&[("a", Some(3)), ("b", Some(2)), ("c", None)]).unwrap_err();
        assert!(rejected.contains("level 3") && rejected.contains("b, c"), "{rejected}");
    }
}
