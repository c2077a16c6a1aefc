//! Tests of leader hints: ordering by term, and suspected leaders.

use super::*;

/// Runs `learn TERM LEADER` and `suspect NODE` lines on one shard; `-` is an unknown leader. After each line the
/// hint must equal the part behind the arrow.
fn run(script: &str) {
    let hints = LeaderHints::new();
    let shard = ShardId(4);
    for line in script.lines().map(str::trim).filter(|line| !line.is_empty()) {
        let (step, expected) = line.split_once("=>").expect("step => hint");
        let words: Vec<&str> = step.split_whitespace().collect();
        match words[..] {
            ["learn", term, leader] => {
                let leader = leader.parse().ok().map(NodeId);
                let (before, count) = (hints.get(shard), hints.changes());
                let changed = hints.learn(shard, term.parse().expect("a term"), leader);
                assert_eq!(changed, before != hints.get(shard), "{line}");
                assert_eq!(hints.changes(), count + u64::from(changed), "{line}");
            }
            ["suspect", node] => hints.suspect(shard, NodeId(node.parse().expect("a node"))),
            _ => panic!("unknown step: {line}"),
        }
        let hint = hints.get(shard).expect("every script begins by learning");
        let leader = hint.leader.map_or("-".to_owned(), |node| node.to_string());
        assert_eq!(format!("term {} leader {leader}", hint.term), expected.trim(), "{line}");
    }
}

#[test]
fn hint_is_never_replaced_by_older_term() {
    run("learn 7 2 => term 7 leader 2
         learn 6 3 => term 7 leader 2
         learn 7 - => term 7 leader 2
         learn 7 2 => term 7 leader 2
         learn 8 - => term 8 leader -
         learn 7 2 => term 8 leader -
         learn 8 1 => term 8 leader 1
         learn 9 3 => term 9 leader 3");
}

#[test]
fn hint_of_suspected_leader_is_dropped_until_relearned() {
    run("learn 7 2  => term 7 leader 2
         suspect 3  => term 7 leader 2
         suspect 2  => term 7 leader -
         learn 6 2  => term 7 leader -
         learn 7 2  => term 7 leader 2");
}

#[test]
fn suspected_shards_are_reported_once() {
    let hints = LeaderHints::new();
    for shard in [1, 2] {
        hints.learn(ShardId(shard), 5, Some(NodeId(shard)));
        hints.suspect(ShardId(shard), NodeId(2));
    }
    assert_eq!(Vec::from_iter(hints.take_suspected()), [ShardId(2)]);
    assert!(hints.take_suspected().is_empty());
}

#[test]
fn hints_are_independent_per_shard() {
    let hints = LeaderHints::new();
    assert!(hints.learn(ShardId(1), 5, Some(NodeId(1))));
    assert!(hints.learn(ShardId(2), 3, Some(NodeId(2))));
    assert_eq!(hints.leader(ShardId(1)), Some(NodeId(1)));
    assert_eq!(hints.leader(ShardId(2)), Some(NodeId(2)));
    assert_eq!(hints.leader(ShardId(3)), None);
    assert_eq!(hints.all().len(), 2);
}
