//! Tests of load-based splitting: when hot shards are split, and that splitting terminates.

use ledger_types::{ShardWrites, choose_share};
use proptest::prelude::*;

use super::*;

impl Cluster {
    /// Adds a shard whose vaults have these writes per second.
    fn add_busy_shard(&mut self, nodes: &[u64], writes: &[u64]) -> ShardId {
        let shard = self.add_shard(nodes, 0, writes.iter().sum());
        let vaults = (1..).map(|vault| VaultRef::new(shard.0 + 1, vault));
        self.vaults.insert(shard, vaults.zip(writes.iter().copied()).collect());
        shard
    }

    /// Executes a planned split, as the node does. Returns the new shard.
    fn split(&mut self, hot: &ShardLoad) -> ShardId {
        let vaults = self.vaults.remove(&hot.shard).expect("a split shard has vaults");
        let names: Vec<VaultRef> = vaults.iter().map(|(vault, _)| *vault).collect();
        let writes = ShardWrites { total: hot.writes_per_second, busiest: &hot.busiest_vaults };
        let chosen = choose_share(&names, writes, 2);
        assert!(!chosen.is_empty() && chosen.len() < names.len(), "{hot:?}: {chosen:?}");
        let sibling = self.add_shard(&self.voters(hot.shard.0), 0, 0);
        let (gone, stay): (Vec<_>, Vec<_>) =
            vaults.into_iter().partition(|(vault, _)| chosen.contains(vault));
        for (shard, vaults) in [(hot.shard, stay), (sibling, gone)] {
            self.loads.insert(shard, (0, vaults.iter().map(|(_, writes)| writes).sum()));
            self.vaults.insert(shard, vaults);
        }
        self.reports.restart_cooldown(self.now, hot.shard);
        sibling
    }

    fn planned_split(&self) -> Option<u64> {
        self.plan().split.map(|hot| hot.shard.0)
    }

    /// Executes plans and splits until the cluster converges. Returns the shards that were split.
    fn run_with_splits(&mut self) -> Vec<u64> {
        let mut split = Vec::new();
        for _ in 0..ROUNDS_MAX {
            self.run();
            self.wait(630);
            let plan = self.plan();
            let is_led = |(shard, voter): (&ShardId, &Voter)| self.leaders[shard] == voter.node;
            let is_settled = plan.changes.is_empty() && plan.preferred.iter().all(is_led);
            match plan.split {
                Some(hot) => {
                    split.push(hot.shard.0);
                    self.split(&hot);
                    self.wait(630);
                }
                None if is_settled => return split,
                None => {}
            }
        }
        panic!("splits do not end: {split:?}");
    }

    /// The highest write rate that any node leads.
    fn most_led(&self) -> u64 {
        self.reports.led(self.now).values().map(|(_, writes)| *writes).max().unwrap_or(0)
    }
}

/// `_system` and one data shard on three nodes, whose vaults take these writes.
fn one_busy_shard(writes: &[u64]) -> Cluster {
    let mut cluster = Cluster::new(&["", "", ""]);
    cluster.add_shard(&[1, 2, 3], 0, 0);
    cluster.add_busy_shard(&[1, 2, 3], writes);
    cluster.settings.split_writes = Some(500);
    cluster
}

#[test]
fn split_repeats_until_no_node_benefits() {
    let mut cluster = one_busy_shard(&[400, 300, 200, 100]);
    cluster.wait(590);
    assert_eq!(cluster.planned_split(), None, "it has not led for long enough");
    cluster.wait(110);
    assert_eq!(cluster.planned_split(), Some(1));
    cluster.settings.split_writes = None;
    assert_eq!(cluster.planned_split(), None, "splits are disabled");
    cluster.settings.split_writes = Some(1001);
    assert_eq!(cluster.planned_split(), None, "it takes fewer writes");
    cluster.settings.split_writes = Some(500);
    assert_eq!(cluster.most_led(), 1000);
    assert_eq!(cluster.run_with_splits(), [1, 1]);
    assert_eq!(cluster.most_led(), 500, "each part has its own node");
    assert_eq!(cluster.run_with_splits(), [0; 0]);
}

#[test]
fn split_starts_cooldown_of_both_shards() {
    let mut cluster = one_busy_shard(&[500, 500, 500, 500]);
    cluster.wait(700);
    let hot = cluster.plan().split.expect("it is hot");
    cluster.split(&hot);
    // The five-minute average still includes the writes from before the split.
    cluster.loads.insert(ShardId(1), (0, 2000));
    for _ in 0..39 {
        cluster.wait(15);
        assert_eq!(cluster.planned_split(), None);
    }
    cluster.wait(630);
    assert!(cluster.planned_split().is_some());
}

#[test]
fn split_is_skipped_if_it_relieves_no_node() {
    let mut cluster = one_busy_shard(&[900, 50, 50]);
    cluster.wait(700);
    let load = cluster.reports.load(ShardId(1));
    assert_eq!(load.dominant_vault(), Some(VaultRef::new(2, 1)));
    assert_eq!(cluster.planned_split(), None, "one vault dominates");

    let mut cluster = one_busy_shard(&[500, 500]);
    cluster.vaults.clear();
    cluster.wait(700);
    assert_eq!(cluster.planned_split(), None, "nothing is known about its vaults");

    let mut cluster = one_busy_shard(&[500, 500]);
    cluster.down.insert(NodeId(3));
    cluster.wait(700);
    assert_eq!(cluster.planned_split(), None, "a node could not confirm");

    let mut cluster = one_busy_shard(&[500, 500]);
    cluster.add_busy_shard(&[2, 1, 3], &[500, 500]);
    cluster.add_busy_shard(&[3, 1, 2], &[500, 500]);
    cluster.wait(700);
    assert_eq!(cluster.planned_split(), None, "all nodes are equally busy");

    let mut cluster = one_busy_shard(&[500, 500]);
    for _ in 0..48 {
        cluster.add_shard(&[2, 1, 3], 0, 0);
    }
    cluster.wait(700);
    assert_eq!(cluster.planned_split(), None, "there are many shards already");
}

#[test]
fn shard_is_hot_if_it_dominates_busy_node() {
    let mut settings = one_busy_shard(&[]).settings;
    settings.split_writes = None;
    assert!(settings.is_hot(200, 399) && !settings.is_hot(200, 400) && !settings.is_hot(199, 199));
    settings.split_writes = Some(5000);
    assert!(settings.is_hot(200, 200), "it is shown before it is split");
    settings.split_writes = Some(10);
    assert!(settings.is_hot(10, 10) && !settings.is_hot(9, 9));
}

#[test]
fn report_with_extreme_values_is_harmless() {
    let mut cluster = one_busy_shard(&[500, 500]);
    cluster.add_shard(&[1, 2, 3], 0, 0);
    cluster.wait(700);
    let vaults = (0..1000).map(|vault| (VaultRef::new(1, vault), u64::MAX));
    let absurd = |shard| ShardLoad {
        shard: ShardId(shard),
        term: u64::MAX,
        bytes: u64::MAX,
        writes_per_second: u64::MAX,
        reads_per_second: u64::MAX,
        busiest_vaults: vaults.clone().collect(),
    };
    let led = (0..3).map(absurd).collect();
    let report = NodeReport { led, ..cluster.short_report(NodeId(2)) };
    cluster.reports.receive(cluster.now, report);
    cluster.plan();
    assert!(cluster.reports.load(ShardId(1)).busiest_vaults.len() <= BUSIEST_VAULTS_MAX);
    assert_eq!(cluster.reports.led(cluster.now)[&NodeId(2)].0, 3);
    cluster.wait(30);
    let leader = cluster.reports.leader(cluster.now, ShardId(1)).map(|(node, _)| node);
    assert_eq!(leader, Some(NodeId(1)), "the false term is forgotten with its node's silence");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// Each split separates vaults permanently, so there are fewer splits than vaults, however the loads change.
    #[test]
    fn split_terminates(
        shards in prop::collection::vec(
            (0u64..6, prop::collection::vec(0u64..2000, 1..12)),
            1..6,
        ),
        nodes in 3usize..7,
        changes in prop::collection::vec(prop::collection::vec(50u64..150, 12), 0..4),
    ) {
        let mut cluster = Cluster::new(&vec![""; nodes]);
        cluster.settings.split_writes = Some(300);
        cluster.add_shard(&[1, 2, 3], 0, 0);
        let count: usize = shards.iter().map(|(_, vaults)| vaults.len()).sum();
        for (first, vaults) in &shards {
            let node = |index| (first + index) % nodes as u64 + 1;
            cluster.add_busy_shard(&[node(0), node(1), node(2)], vaults);
        }
        cluster.wait(700);
        let mut splits = cluster.run_with_splits();
        prop_assert_eq!(cluster.run_with_splits(), Vec::<u64>::new());
        for percents in &changes {
            for (shard, vaults) in &mut cluster.vaults {
                for ((_, writes), percent) in vaults.iter_mut().zip(percents) {
                    *writes = *writes * percent / 100;
                }
                let sum = vaults.iter().map(|(_, writes)| writes).sum();
                cluster.loads.insert(*shard, (0, sum));
            }
            cluster.wait(630);
            splits.extend(cluster.run_with_splits());
        }
        prop_assert!(splits.len() + shards.len() <= count, "{:?}", splits);
    }
}
