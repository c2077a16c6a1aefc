//! Invariants of Raft membership changes, from one configuration to the next. They are independent of how members are
//! chosen.

use std::collections::BTreeSet;

use ledger_shard_core::effects::{ConfState, MembershipUpdate};
use ledger_types::ShardId;

use super::CheckResult;

/// The newest committed configuration of a shard, and the replicas that were removed before it.
#[derive(Default)]
pub(super) struct MemberHistory {
    pub(super) index: u64,
    pub(super) conf: Option<ConfState>,
    left: BTreeSet<u64>,
}

impl MemberHistory {
    /// Checks a committed membership change, the first time that any replica applies it.
    pub(super) fn changed(&mut self, shard: ShardId, update: &MembershipUpdate) -> CheckResult {
        if update.index <= self.index {
            return Ok(());
        }
        self.index = update.index;
        let next = &update.conf_state;
        let Some(before) = self.conf.replace(next.clone()) else { return Ok(()) };
        let members = members_of(next);
        if let Some(back) = members.intersection(&self.left).next() {
            let detail = format!("shard {shard}: replica {back} is in {next:?}");
            return Err(("removed replicas never rejoin", detail));
        }
        self.left.extend(members_of(&before).difference(&members));
        if next.epoch < before.epoch {
            let detail = format!("shard {shard}: {before:?}, then {next:?}");
            return Err(("monotonic membership epoch", detail));
        }
        let voters = |conf: &ConfState| [conf.voters.clone(), conf.voters_outgoing.clone()];
        let sets = voters(&before);
        let share = |one: &Vec<u64>| voters(next).iter().any(|other| always_share(one, other));
        if sets.iter().any(share) {
            return Ok(());
        }
        let detail = format!("shard {shard}: {before:?}, then {next:?}");
        Err(("quorums intersect", detail))
    }
}

fn members_of(conf: &ConfState) -> BTreeSet<u64> {
    let lists = [&conf.voters, &conf.voters_outgoing, &conf.learners, &conf.learners_next];
    lists.into_iter().flatten().copied().collect()
}

/// True if every quorum of one set intersects every quorum of the other. A joint configuration needs a quorum of both
/// halves, so one such pair of halves is enough.
fn always_share(one: &[u64], other: &[u64]) -> bool {
    let all: BTreeSet<u64> = one.iter().chain(other).copied().collect();
    let majority = |set: &[u64]| set.len() / 2 + 1;
    !one.is_empty() && !other.is_empty() && majority(one) + majority(other) > all.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn outcome(confs: &[(&[u64], &[u64], u64)]) -> &'static str {
        let mut history = MemberHistory::default();
        for (place, (voters, voters_outgoing, epoch)) in confs.iter().enumerate() {
            let (voters, voters_outgoing) = (voters.to_vec(), voters_outgoing.to_vec());
            let conf = ConfState { voters, voters_outgoing, epoch: *epoch, ..ConfState::default() };
            let index = place as u64 + 1;
            let update = MembershipUpdate { index, conf_state: conf, replicas: Vec::new() };
            if let Err((name, _)) = history.changed(ShardId(1), &update) {
                return name;
            }
        }
        ""
    }

    #[test]
    fn replacing_voters_requires_joint_configuration() {
        let (old, new): (&[u64], &[u64]) = (&[1, 2, 3], &[4, 5, 6]);
        assert_eq!(outcome(&[(old, &[], 1), (new, old, 2), (new, &[], 2)]), "");
        assert_eq!(outcome(&[(old, &[], 1), (new, &[], 2)]), "quorums intersect");
        assert_eq!(outcome(&[(old, &[], 1), (&[1, 2, 4], &[], 2)]), "quorums intersect");
        assert_eq!(outcome(&[(old, &[], 1), (&[1, 2, 3, 4], &[], 2)]), "");
    }

    #[test]
    fn removed_replicas_stay_out_and_epochs_increase() {
        let back: &[(&[u64], &[u64], u64)] = &[(&[1, 2, 3], &[], 1), (&[1, 2], &[], 2)];
        assert_eq!(outcome(back), "");
        let again = [back, &[(&[1, 2, 3], &[], 3)]].concat();
        assert_eq!(outcome(&again), "removed replicas never rejoin");
        assert_eq!(outcome(&[back, &[(&[1, 2], &[], 1)]].concat()), "monotonic membership epoch");
    }
}
