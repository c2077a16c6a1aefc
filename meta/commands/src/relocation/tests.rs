//! Explores every order of events in a relocation, using the real commands: `_system` leader changes between any two
//! steps, delayed commands of former leaders, aborted ownership transfers, and node replacements.

use std::collections::BTreeSet;

use ledger_types::{Digest, NodeId};

use super::*;
use crate::ReleasedTip;
use crate::script::Script;
use crate::shards::VAULTS_PER_STEP;
use crate::vault_move::VaultMoveDecision;
use crate::{
    ChangeReplicas, DecideVaultMove, EndRelocation, EndVaultMove, FinishChange, SystemCommand,
};

/// Maximum number of faults injected in one run.
const FAULTS_MAX: u8 = 2;
/// Number of fault-free steps within which a relocation must end.
const STEPS_MAX: usize = 40;
/// A node without shards.
const SPARE: NodeId = NodeId(7);
const TIP: ReleasedTip = ReleasedTip { height: 1, block_hash: Digest::ZERO };

/// The state of `_system`, a former leader's command that may still arrive, and the remaining fault budget.
type World = (Script, Option<Vec<u8>>, u8);

fn shards(script: &Script) -> Vec<ShardEntity> {
    Draft::new(script, 0).list("shard/").expect("shards are well formed")
}

fn relocations(script: &Script) -> Vec<RelocationEntity> {
    Draft::new(script, 0).relocations().expect("relocations are well formed")
}

/// Returns the command that moves a shard's replicas to the given nodes.
fn change(shard: &ShardEntity, wanted: &[NodeId]) -> SystemCommand {
    let here = nodes_of(shard);
    let add = wanted.iter().copied().filter(|node| !here.contains(node)).collect();
    let leaving = shard.replicas.iter().filter(|replica| !wanted.contains(&replica.node));
    let remove = leaving.map(|replica| replica.replica_id).collect();
    let (shard, epoch) = (shard.id, shard.epoch);
    SystemCommand::ChangeReplicas(ChangeReplicas { shard, epoch, add, remove })
}

/// The next step of the leader of `_system` or of a shard, derived from the stored entities.
fn next_command(script: &Script) -> Option<SystemCommand> {
    let draft = Draft::new(script, 0);
    if let Some(record) = draft.vault_moves().expect("vault moves are well formed").pop() {
        let (source, id) = (record.source, record.id);
        return Some(match record.decision {
            VaultMoveDecision::Open => {
                let released = Some(vec![TIP; record.vaults.len()]);
                SystemCommand::DecideVaultMove(DecideVaultMove { source, id, released })
            }
            _ => SystemCommand::EndVaultMove(EndVaultMove { source, id }),
        });
    }
    let shards = shards(script);
    if let Some(shard) = shards.iter().find(|shard| shard.is_changing()) {
        let (shard, epoch) = (shard.id, shard.epoch);
        return Some(SystemCommand::FinishChange(FinishChange { shard, epoch }));
    }
    let relocation = relocations(script).pop()?;
    Some(match relocation.next_step(script).expect("its entities exist") {
        RelocationStep::VaultMove(begin) => SystemCommand::BeginVaultMove(begin),
        RelocationStep::Placement => {
            let neighbor = relocation.neighbor(script).expect("its entities exist");
            let find = |id| shards.iter().find(|shard| shard.id == id).expect("it exists");
            change(find(relocation.transit), &nodes_of(find(neighbor)))
        }
        RelocationStep::End => {
            SystemCommand::EndRelocation(EndRelocation { transit: relocation.transit })
        }
    })
}

/// The faults that can be injected in this state.
fn faults(script: &Script) -> Vec<SystemCommand> {
    let mut faults = Vec::new();
    for record in Draft::new(script, 0).vault_moves().expect("vault moves are well formed") {
        let (source, id) = (record.source, record.id);
        faults.push(SystemCommand::DecideVaultMove(DecideVaultMove { source, id, released: None }));
    }
    // A node of the source or of the target is lost, and the planner replaces its replica.
    for shard in shards(script).iter().filter(|shard| [ShardId(1), ShardId(2)].contains(&shard.id))
    {
        let nodes = nodes_of(shard);
        if !shard.is_changing() && !nodes.contains(&SPARE) {
            faults.push(change(shard, &[&nodes[1..], &[SPARE]].concat()));
        }
    }
    faults
}

fn successors(world: &World) -> Vec<World> {
    let (script, late, faults_left) = world;
    let after = |command: &SystemCommand| {
        let mut script = script.clone();
        script.command(command);
        script
    };
    let next = next_command(script);
    let mut worlds: Vec<World> =
        next.iter().map(|next| (after(next), late.clone(), *faults_left)).collect();
    if let Some(body) = late {
        let command = SystemCommand::decode(body).expect("it was encoded");
        worlds.push((after(&command), None, *faults_left));
    }
    if let Some(left) = faults_left.checked_sub(1) {
        worlds.extend(faults(script).iter().map(|fault| (after(fault), late.clone(), left)));
        // The leader fails while this command is in flight, and its successor proposes it again.
        if let (Some(next), None) = (&next, late) {
            worlds.push((script.clone(), Some(next.encode().expect("a legal command")), left));
        }
    }
    worlds
}

fn owners(script: &Script) -> Vec<ShardId> {
    let owner = |vault: u64| {
        let key = vault_key(VaultRef::new(1, vault));
        Draft::new(script, 0).expect::<VaultEntity>(&key).expect("vaults stay").shard
    };
    vec![owner(0), owner(1), owner(2)]
}

/// Runs the remaining steps, and asserts that the vault reaches the target and nothing is left behind.
fn assert_ends(world: &World) {
    let mut script = world.0.clone();
    for _ in 0..STEPS_MAX {
        let Some(command) = next_command(&script) else {
            assert_eq!(owners(&script), [1, 2, 2].map(ShardId));
            let left: Vec<u64> = shards(&script).iter().map(|shard| shard.id.0).collect();
            assert_eq!(left, [0, 1, 2], "the transit shard is removed");
            return;
        };
        script.command(&command);
    }
    panic!("it does not end; next: {:?}", next_command(&script));
}

#[test]
fn relocation_completes_under_faults_and_vaults_always_have_an_owner() {
    let mut script = Script::new(FAR_SHARDS);
    script.run("register g store=g  => node 7 created");
    script.run("relocate 1 2 1/2    => relocation by shard 3");
    let mut open: Vec<World> = vec![(script, None, FAULTS_MAX)];
    let mut seen: BTreeSet<World> = open.iter().cloned().collect();
    while let Some(world) = open.pop() {
        let there: Vec<ShardId> = shards(&world.0).iter().map(|shard| shard.id).collect();
        assert!(owners(&world.0).iter().all(|owner| there.contains(owner)), "an owner exists");
        assert_ends(&world);
        for next in successors(&world) {
            if seen.insert(next.clone()) {
                open.push(next);
            }
        }
    }
    assert!(seen.len() > 500, "{} worlds are too few to mean anything", seen.len());
}

#[test]
fn relocation_record_encoding_is_stable() {
    let record = RelocationEntity {
        transit: ShardId(3),
        source: ShardId(1),
        target: ShardId(2),
        pause_max_ms: 100,
        vaults: vec![VaultRef::new(6, 7)],
    };
    let bytes = record.encode();
    let text: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
    let shards = "000000000000000300000000000000010000000000000002";
    let vault = "00000000000000060000000000000007";
    assert_eq!(text, format!("01{shards}000000640001{vault}"));
    assert_eq!(RelocationEntity::decode(&bytes), Ok(record));
    assert!(RelocationEntity::decode(&bytes[..bytes.len() - 1]).is_err());
    assert_eq!(relocation_key(ShardId(3)), "relocation/3");
}

/// Shard 1 is on nodes 1 to 3, shard 2 on nodes 4 to 6, and a vault is on each.
const FAR_SHARDS: &str = "found a b c d e f    => founded
     shards 2 factor=3    => 2 shards, new: 1 2
     get shard/1          => shard 1 epoch 1: 1000@1 1001@2 1002@3
     get shard/2          => shard 2 epoch 1: 1003@4 1004@5 1005@6
     namespace acme on=1  => namespace 1 on shard 1
     active 1/0 epoch=1   => active 1/0 epoch 1
     vault 1              => vault 1/1 on 2 epoch 1 pending created
     active 1/1 epoch=1   => active 1/1 epoch 1
     vault 1              => vault 1/2 on 1 epoch 1 pending created
     active 1/2 epoch=1   => active 1/2 epoch 1";

#[test]
fn relocation_reserves_its_transit_shard() {
    let mut script = Script::new(FAR_SHARDS);
    script.run(
        "relocate 1 2 1/2         => relocation by shard 3
         relocate 1 2 1/2         => relocation by shard 3, nothing changed
         get relocation/3         => 1 by 3 to 2: 1/2
         get shard/3              => shard 3 epoch 1: 1006@1 1007@2 1008@3
         vault 1 id=9             => vault 1/9 on 2 epoch 1 pending created
         namespace beta on=3      => refused: shard 3 is reserved for a vault move in progress
         sibling 1                => shard 4 created
         begin 1 4 1/2            => refused: vault 1/2 is moving to another shard
         begin 1 3 1/0            => refused: shard 3 is reserved for a vault move in progress
         begin 1 3 1/0 1/2        => refused: shard 3 is reserved for a vault move in progress
         begin 4 3 1/7            => refused: shard 3 is reserved for a vault move in progress
         close 3                  => refused: shard 3 is reserved for a vault move in progress
         begin 1 4 1/0            => move 1
         decide 1 id=1 heights=1  => goes to 4
         end 1 id=1               => move 1 ended",
    );
}

#[test]
fn relocation_rejects_invalid_shards_and_vaults() {
    let mut script = Script::new(FAR_SHARDS);
    script.run(
        "relocate 1 9 1/2  => refused: shard 9 is not a data shard of this cluster
         relocate 1 0 1/2  => refused: shard 0 is not a data shard of this cluster
         relocate 1 1 1/2  => refused: the vaults already belong to shard 1
         relocate 2 1 1/2  => refused: vault 1/2 belongs to shard 1
         relocate 1 2 1/7  => refused: vault 1/7 does not exist
         relocate 1 2 1/2  => relocation by shard 3
         relocate 1 3 1/0  => refused: shard 3 is reserved for a vault move in progress
         relocate 1 2 1/0 1/2  => refused: vault 1/2 is moving to another shard
         sibling 1         => shard 4 created
         relocate 1 4 1/2  => refused: vault 1/2 is moving to another shard
         close 2           => refused: shard 2 is reserved for a vault move in progress
         begin 1 4 1/0     => move 1
         relocate 1 2 1/0  => refused: vault 1/0 is moving to another shard
         decide 1 id=1     => stays on 1
         end 1 id=1        => move 1 ended
         change 2 epoch=1 add=1 remove=1003  => shard 2 epoch 2 adds 1012
         relocate 1 2 1/0  => refused: shard 2 has a membership change in progress
         relocate 2 1 1/1  => refused: shard 2 has a membership change in progress",
    );
}

#[test]
fn relocation_count_is_limited() {
    let mut script = Script::new(FAR_SHARDS);
    for number in 2..=34 {
        script.run(&format!(
            "namespace n{number} on=1   => namespace {number} on shard 1
             active {number}/0 epoch=1  => active {number}/0 epoch 1"
        ));
    }
    for number in 2..=33 {
        let transit = number + 1;
        script.run(&format!("relocate 1 2 {number}/0 => relocation by shard {transit}"));
    }
    script.run(
        "relocate 1 2 34/0  => refused: too many vault moves in progress (limit 32); retry later
         stop 3             => relocation by shard 3 ended
         relocate 1 2 34/0  => relocation by shard 35",
    );
}

#[test]
fn relocation_record_stays_until_vault_scan_completes() {
    let mut script = Script::new(FAR_SHARDS);
    script.run("relocate 1 2 1/2  => relocation by shard 3");
    let elsewhere = script.value("vault/1/1").expect("a vault");
    let elsewhere = VaultEntity::decode(elsewhere).expect("a vault");
    for number in 10..10 + VAULTS_PER_STEP as u64 {
        let vault = VaultRef::new(2, number);
        script.put(&vault_key(vault), &VaultEntity { vault, ..elsewhere.clone() });
    }
    script.run(
        "stop 3            => shard 3 is being closed
         get relocation/3  => 1 by 3 to 2: 1/2
         stop 3            => relocation by shard 3 ended
         get shard/3       => none",
    );
}

#[test]
fn relocation_end_leaves_vaults_on_current_shard() {
    let mut script = Script::new(FAR_SHARDS);
    script.run(
        "relocate 1 2 1/2         => relocation by shard 3
         stop 3                   => relocation by shard 3 ended
         stop 3                   => relocation by shard 3 ended, nothing changed
         get shard/3              => none
         get tombstone/3/1006     => 1006 of shard 3 was on node 1
         relocate 1 2 1/2         => relocation by shard 4
         begin 1 4 1/2            => move 1
         stop 4                   => refused: shard 4 has an ownership transfer in progress
         decide 1 id=1 heights=1  => goes to 4
         end 1 id=1               => move 1 ended
         keys shard-by-load/      => shard-by-load/00000000000000000001/00000000000000000001 shard-by-load/00000000000000000001/00000000000000000002
         stop 4                   => relocation by shard 4 ended
         get vault/1/2            => vault 1/2 on 4 epoch 2 Active
         get shard/4              => shard 4 epoch 1: 1009@1 1010@2 1011@3
         get shard-vaults/4       => 1 vaults
         keys shard-by-load/      => shard-by-load/00000000000000000001/00000000000000000001 shard-by-load/00000000000000000001/00000000000000000002 shard-by-load/00000000000000000001/00000000000000000004
         begin 4 1 1/2            => move 2",
    );
}

#[test]
fn relocation_moves_deleted_vaults_and_removes_transit_shard() {
    let mut script = Script::new(FAR_SHARDS);
    script.run(
        "relocate 1 2 1/0 1/2         => relocation by shard 3
         begin 1 3 1/0 1/2            => move 1
         decide 1 id=1 heights=1,1    => goes to 3
         end 1 id=1                   => move 1 ended
         delete-vault 1/2             => vault 1/2 deleted
         deleted 1/2 epoch=2          => ended 1/2
         change 3 epoch=1 add=4,5,6 remove=1006,1007,1008  => shard 3 epoch 2 adds 1009 1010 1011
         finish 3 epoch=2             => shard 3 epoch 3 is settled
         begin 3 2 1/0 1/2            => move 2
         decide 3 id=2 heights=1,1    => goes to 2
         end 3 id=2                   => move 2 ended
         get shard-vaults/2           => 2 vaults
         stop 3                       => relocation by shard 3 ended
         get shard/3                  => none
         keys shard-vaults/           => shard-vaults/1 shard-vaults/2",
    );
}
