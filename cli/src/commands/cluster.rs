//! `cluster`: membership of the metadata shard, the feature level, and cluster-wide settings.

use clap::Args;
use ledger_proto::v1;
use serde::Serialize;

use crate::args::{GlobalOptions, NoOptions, YesOption};
use crate::failure::Failure;
use crate::move_plan::show_plan;
use crate::status::SystemMembers;
use crate::survey::{self, NodeStatusResult};
use crate::{confirm, output, session};

const MEMBER_COLUMNS: &[&str] = &["node id", "address", "role", "leader"];

commands! {
    ClusterCommand {
        /// Show the cluster's members.
        ["ledger-cli cluster info"]
        Info(NoOptions) => info,
        /// Finalize an upgrade after every node runs the new release. Downgrading is impossible afterwards.
        ["ledger-cli cluster raise-feature-level"]
        RaiseFeatureLevel(YesOption) => raise_feature_level,
        /// Change cluster-wide settings.
        #[command(subcommand)]
        Set(SetCommand) => SetCommand::run,
    }
}

commands! {
    SetCommand {
        /// Set the number of replicas of each data shard. Replicas are added or removed in the background.
        ["ledger-cli cluster set replication-factor 5 --dry-run"]
        ReplicationFactor(FactorOptions) => set_replication_factor,
    }
}

#[derive(Args, Debug)]
pub(crate) struct FactorOptions {
    /// Number of replicas per data shard: 1, 3, 5 or 7.
    factor: u32,
    /// Show the plan without changing anything.
    #[arg(long)]
    dry_run: bool,
}

async fn set_replication_factor(
    options: &FactorOptions,
    global: &GlobalOptions,
) -> Result<(), Failure> {
    let client = session::connect(global).await?;
    let plan = client.set_replication_factor(options.factor, options.dry_run).await?;
    show_plan(global.format(), &plan);
    Ok(())
}

async fn info(_: &NoOptions, global: &GlobalOptions) -> Result<(), Failure> {
    let client = session::connect(global).await?;
    let json = SystemMembers::from_proto(&client.cluster_info().await?);
    let rows = json.members.iter().map(|member| {
        let leader = if member.leader { "yes" } else { "" };
        vec![
            member.node.to_string(),
            member.address.clone(),
            member.role.clone(),
            leader.to_owned(),
        ]
    });
    output::rows(global.format(), MEMBER_COLUMNS, rows.collect(), &json);
    Ok(())
}

/// False if some node does not support a higher feature level, in which case raising it is a no-op. A node that timed
/// out here may still respond when the level is raised.
fn can_raise_feature_level(replies: &[NodeStatusResult]) -> bool {
    let can = |node: &v1::NodeSummary| node.known_feature_level > node.feature_level;
    replies.iter().all(|reply| reply.node().is_none_or(can))
}

#[derive(Serialize)]
struct FeatureLevelOutput {
    feature_level: u32,
}

/// Raises the cluster's feature level to the highest that all nodes support, and prints it.
async fn raise_feature_level(options: &YesOption, global: &GlobalOptions) -> Result<(), Failure> {
    if !options.yes && can_raise_feature_level(&survey::query_all_nodes(global).await?.1) {
        let what = "this makes a downgrade to the previous release impossible";
        confirm::irreversible(what, "Finalize the upgrade?")?;
    }
    let level = session::connect(global).await?.raise_feature_level().await?;
    let json = FeatureLevelOutput { feature_level: level };
    output::facts(global.format(), &[("feature level", level.to_string())], &json);
    Ok(())
}
