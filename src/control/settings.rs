//! Derives the settings of the controllers from the node's configuration and the cluster's genesis.

use std::time::Duration;

use ledger_meta::commands::{BootstrapCluster, InitialMember};
use ledger_meta::controllers::ControllerSettings;

use crate::cluster::feature_level;
use crate::cluster::planner::plan_interval;
use crate::config::Config;
use crate::membership::GenesisPromise;

/// The settings of this node's controllers.
pub fn controller_settings(config: &Config, genesis: &GenesisPromise) -> ControllerSettings {
    let initial_members = genesis.initial_members().iter().map(|member| InitialMember {
        name: member.name.clone(),
        store_id: member.store,
        address: member.address.clone(),
        public_key: member.public_key,
        zone: member.zone.clone(),
    });
    let bootstrap = BootstrapCluster {
        cluster: genesis.cluster(),
        domain: genesis.domain().to_owned(),
        bootstrapped_at_ns: genesis.bootstrapped_at_ns(),
        feature_level: feature_level::known().into(),
        replication_factor: u8::try_from(config.replication_factor)
            .expect("the setting is at most 7"),
        data_shards: config.shards,
        threshold: config.note_threshold,
        initial_members: initial_members.collect(),
    };
    let tick = Duration::from_millis(config.tick_ms);
    ControllerSettings { bootstrap, tick, plan_interval: plan_interval() }
}
