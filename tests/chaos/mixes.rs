//! Fault kinds, and named mixes from which they are chosen at random by weight.

use rand::Rng as _;
use rand::rngs::StdRng;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Kind {
    /// SIGKILL of one node, and a restart a little later.
    Kill,
    /// SIGKILL of all nodes simultaneously.
    KillAll,
    /// SIGTERM of one node, and a restart.
    Restart,
    /// SIGSTOP of one node, SIGCONT later.
    Pause,
    /// One node can neither send nor receive.
    Isolate,
    /// One node can receive but not send.
    Mute,
    /// One node can send but not receive.
    Deafen,
    /// Two nodes cannot reach each other, but both reach the third.
    Bridge,
    /// One node is disconnected and reconnected several times.
    Flap,
    /// One node's connections break, and new ones are refused.
    Reject,
    /// One node's connections stay up but lose all data.
    HalfOpen,
    /// All messages are delayed.
    SlowLinks,
    /// The bandwidth of one node's links is low.
    NarrowLinks,
    /// Syncs on one node are slow.
    SlowDisk,
    /// One node's disk is full for a while.
    FullDisk,
    /// The disks of all nodes fill up together, and are freed together.
    FullDisks,
    /// All nodes lose power: unsynced data is lost.
    PowerCut,
    /// One node's wall clock jumps, and is corrected later.
    ClockStep,
    /// A leader is paused, and its successor's clock jumps by more than an hour before the clients retry.
    RetriedStep,
    /// Once all nodes report ready, one of them restarts with an empty disk.
    ReplaceDisk,
    Join,
    /// One node is decommissioned: its replicas move elsewhere and it exits.
    Leave,
    /// Once all nodes report ready, one of them is lost permanently, with its disk.
    Lose,
    /// One node is drained, then undrained.
    Drain,
    /// A shard moves some of its vaults to a new shard.
    Split,
    /// A shard moves all its vaults to another shard, and is removed.
    Merge,
    /// Some vaults move to another shard.
    Move,
}

impl Kind {
    /// Whether this fault needs a disk that can be filled and lose power.
    pub(crate) fn needs_disk(self) -> bool {
        matches!(self, Kind::FullDisk | Kind::FullDisks | Kind::PowerCut)
    }

    /// Whether this fault may start only while no other fault is active.
    pub(crate) fn begins_alone(self) -> bool {
        matches!(
            self,
            Kind::KillAll
                | Kind::PowerCut
                | Kind::Restart
                | Kind::ReplaceDisk
                | Kind::Lose
                | Kind::FullDisks
                | Kind::RetriedStep
        )
    }

    /// Whether this fault changes the set of nodes or shards, or moves vaults.
    pub(crate) fn is_elastic(self) -> bool {
        let is_of_nodes = matches!(self, Kind::Join | Kind::Leave | Kind::Lose | Kind::Drain);
        is_of_nodes || matches!(self, Kind::Split | Kind::Merge | Kind::Move)
    }

    /// Whether this fault skews a clock. At most one of the three clocks may be wrong at a time.
    pub(crate) fn affects_clocks(self) -> bool {
        matches!(self, Kind::ClockStep | Kind::RetriedStep)
    }
}

#[derive(Debug)]
pub(crate) struct Mix {
    pub(crate) name: &'static str,
    /// The possible faults with their weights.
    pub(crate) kinds: &'static [(Kind, u32)],
    /// True if a second fault may start while one is in progress.
    pub(crate) overlaps: bool,
}

pub(crate) const MIXES: &[Mix] = &[
    Mix {
        name: "kill",
        kinds: &[(Kind::Kill, 5), (Kind::KillAll, 2), (Kind::Restart, 2)],
        overlaps: false,
    },
    Mix { name: "pause", kinds: &[(Kind::Pause, 1)], overlaps: false },
    Mix {
        name: "partition",
        kinds: &[
            (Kind::Isolate, 3),
            (Kind::Mute, 2),
            (Kind::Deafen, 2),
            (Kind::Bridge, 2),
            (Kind::Flap, 1),
            (Kind::Reject, 1),
            (Kind::HalfOpen, 2),
        ],
        overlaps: false,
    },
    Mix {
        name: "slow",
        kinds: &[(Kind::SlowLinks, 2), (Kind::NarrowLinks, 1), (Kind::Pause, 1)],
        overlaps: true,
    },
    Mix {
        name: "disk",
        kinds: &[
            (Kind::SlowDisk, 2),
            (Kind::FullDisk, 2),
            (Kind::FullDisks, 1),
            (Kind::PowerCut, 2),
        ],
        overlaps: false,
    },
    Mix {
        name: "replace",
        kinds: &[(Kind::ReplaceDisk, 3), (Kind::Kill, 1), (Kind::Pause, 1)],
        overlaps: false,
    },
    Mix {
        name: "clock",
        kinds: &[(Kind::ClockStep, 3), (Kind::RetriedStep, 2), (Kind::Kill, 1)],
        overlaps: true,
    },
    // Not part of the `all` mix: a permanently lost node plus a replaced disk is more than a shard tolerates.
    Mix {
        name: "elastic",
        kinds: &[
            (Kind::Join, 5),
            (Kind::Leave, 2),
            (Kind::Lose, 1),
            (Kind::Drain, 2),
            (Kind::Split, 2),
            (Kind::Merge, 2),
            (Kind::Move, 4),
            (Kind::Kill, 3),
            (Kind::Restart, 1),
            (Kind::Pause, 2),
            (Kind::Isolate, 2),
            (Kind::Bridge, 1),
            (Kind::HalfOpen, 1),
        ],
        overlaps: true,
    },
    Mix {
        name: "all",
        kinds: &[
            (Kind::Kill, 3),
            (Kind::KillAll, 1),
            (Kind::Restart, 1),
            (Kind::Pause, 3),
            (Kind::Isolate, 2),
            (Kind::Mute, 2),
            (Kind::Deafen, 2),
            (Kind::Bridge, 2),
            (Kind::Flap, 1),
            (Kind::Reject, 1),
            (Kind::HalfOpen, 1),
            (Kind::SlowLinks, 2),
            (Kind::NarrowLinks, 1),
            (Kind::SlowDisk, 2),
            (Kind::FullDisk, 1),
            (Kind::FullDisks, 1),
            (Kind::PowerCut, 1),
            (Kind::ClockStep, 2),
            (Kind::RetriedStep, 1),
            (Kind::ReplaceDisk, 1),
        ],
        overlaps: true,
    },
];

impl Mix {
    pub(crate) fn by_name(name: &str) -> Option<&'static Mix> {
        MIXES.iter().find(|mix| mix.name == name)
    }

    pub(crate) fn has(&self, kind: Kind) -> bool {
        self.kinds.iter().any(|(other, _)| *other == kind)
    }

    /// True if the mix changes membership or shards.
    pub(crate) fn is_elastic(&self) -> bool {
        self.kinds.iter().any(|(kind, _)| kind.is_elastic())
    }

    /// Picks a kind by weight from those that `may` allows.
    pub(crate) fn draw(&self, random: &mut StdRng, may: impl Fn(Kind) -> bool) -> Option<Kind> {
        let possible: Vec<_> = self.kinds.iter().filter(|(kind, _)| may(*kind)).collect();
        let total: u32 = possible.iter().map(|(_, weight)| weight).sum();
        if total == 0 {
            return None;
        }
        let mut left = random.random_range(0..total);
        for (kind, weight) in possible {
            match left.checked_sub(*weight) {
                Some(rest) => left = rest,
                None => return Some(*kind),
            }
        }
        unreachable!("the weights add up to the total")
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng as _;

    use super::*;

    #[test]
    fn mix_picks_exactly_the_allowed_kinds() {
        let all = Mix::by_name("all").unwrap();
        let mut random = StdRng::seed_from_u64(1);
        let mut drawn = std::collections::BTreeSet::new();
        for _ in 0..1_000 {
            drawn.extend(all.draw(&mut random, |kind| !kind.needs_disk()));
        }
        let expected = all.kinds.iter().map(|(kind, _)| *kind).filter(|kind| !kind.needs_disk());
        assert_eq!(drawn, expected.collect());
        assert_eq!(all.draw(&mut random, |_| false), None);
    }

    #[test]
    fn mix_all_contains_every_non_elastic_fault() {
        let all = Mix::by_name("all").unwrap();
        for (kind, weight) in MIXES.iter().flat_map(|mix| mix.kinds) {
            assert!((kind.is_elastic() || all.has(*kind)) && *weight > 0, "{kind:?}");
        }
    }
}
