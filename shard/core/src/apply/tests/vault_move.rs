//! Ownership transfer of a vault between two shards on the same nodes.

use ledger_proof::ReadFault;
use ledger_types::{Digest, OwnerEpoch, ShardId, StateKey, VaultRef};

use super::harness::*;
use crate::apply::{ApplyFault, ApplyOutput, CommandResult};
use crate::command::CommandKind;
use crate::command::adopt_vault::{AdoptVault, ReleasedTip};
use crate::command::finish_restore::FinishRestore;
use crate::command::purge_vault::PurgeVault;
use crate::command::release_vault::ReleaseVault;
use crate::command::seal_vault::SealVault;
use crate::command::{CommittedWrite, WriteCommand, WriteResult};
use crate::effects::CommittedEntries;
use crate::entry::LogEntry;
use crate::rows::{
    OwnedRow, OwnedState, ShardRow, VaultStatus, owned_row_key, shard_row_key, vault_row_key,
};
use crate::view::{Family, MemoryRows, RowWrite, StateView};

/// A second shard. Batches are ordered by shard ID, so its entries precede those of [`SHARD`].
const OTHER: ShardId = ShardId(3);

/// A replica of both shards. It restarts after every entry.
struct Node {
    machine: Machine,
    /// The last index of the other shard's log.
    last_index: u64,
}

impl Node {
    fn new() -> Node {
        let mut machine = Machine::new();
        let row = ShardRow { applied_index: 5, applied_term: 5, ..ShardRow::default() };
        let (family, key) = (Family::Vaults, shard_row_key(OTHER));
        machine.rows.write([RowWrite { family, key, value: Some(row.encode()) }]);
        Node { machine, last_index: 5 }
    }

    fn entry(&mut self, shard: ShardId, commands: &[Vec<u8>]) -> CommittedEntries {
        let entry = match shard {
            SHARD => self.machine.entry(commands),
            _ => {
                self.last_index += 1;
                entry(self.last_index, self.machine.time_ns, commands)
            }
        };
        committed_entry(shard, entry)
    }

    fn batch(&mut self, batch: &[CommittedEntries]) -> Result<Vec<CommandResult>, ApplyFault> {
        let output = self.machine.try_committed(batch)?;
        self.machine.restart();
        Ok(output.replies.into_iter().map(|reply| reply.result).collect())
    }

    fn command(&mut self, shard: ShardId, command: Vec<u8>) -> CommandResult {
        let entry = self.entry(shard, &[command]);
        self.batch(&[entry]).expect("the entry applies").remove(0)
    }

    fn write(&mut self, shard: ShardId, epoch: u64, write: &WriteCommand) -> CommandResult {
        let epoch = OwnerEpoch(epoch);
        self.command(shard, command_at(vault(), epoch, CommandKind::Write, &write.encode()))
    }

    fn commit(&mut self, shard: ShardId, epoch: u64, write: &WriteCommand) -> CommittedWrite {
        match self.write(shard, epoch, write) {
            CommandResult::Write(result) => committed(result),
            other => panic!("not committed: {other:?}"),
        }
    }

    /// Returns the tip that a replica reports for the released vault.
    fn released_tip(&self) -> ReleasedTip {
        let row = self.machine.vault_row(vault());
        assert!(row.is_released);
        ReleasedTip { height: row.height, block_hash: row.block_hash }
    }

    fn ownership_row(&self, shard: ShardId) -> (u64, OwnedState) {
        let line = self.machine.rows.get(Family::Vaults, &owned_row_key(shard, vault())).unwrap();
        let line = OwnedRow::decode(&line.expect("the shard has had the vault")).unwrap();
        (line.owner_epoch.0, line.state)
    }
}

fn committed_entry(shard: ShardId, entry: LogEntry) -> CommittedEntries {
    CommittedEntries { shard, entries: vec![entry], members: Vec::new() }
}

fn release(epoch: u64) -> Vec<u8> {
    command_at(vault(), OwnerEpoch(epoch), CommandKind::ReleaseVault, &ReleaseVault.encode())
}

fn adopt(epoch: u64, released: Option<ReleasedTip>) -> Vec<u8> {
    let body = AdoptVault { released, log_epoch: 0 }.encode();
    command_at(vault(), OwnerEpoch(epoch), CommandKind::AdoptVault, &body)
}

fn wrong_shard(epoch: u64) -> CommandResult {
    CommandResult::WrongShard { owner_epoch: Some(OwnerEpoch(epoch)) }
}

#[test]
fn vault_move_preserves_chain_keys_sequences_and_proofs() {
    let mut node = Node::new();
    let first = keyed(1, &[set("a", "1"), relate("doc:1", "owner", "user:x")]);
    let reply = node.commit(SHARD, 1, &first);
    let counting = |sequence| WriteCommand {
        client: "counter".to_owned(),
        ..numbered(sequence, &[set("b", &sequence.to_string())])
    };
    node.commit(SHARD, 1, &counting(1));
    let (mut owner, mut next) = (SHARD, OTHER);
    for epoch in 2..=4 {
        let before = node.machine.vault_row(vault());
        // Each command is retried, as after a lost response.
        for _ in 0..2 {
            assert_eq!(node.command(owner, release(epoch - 1)), CommandResult::VaultReleased);
        }
        let tip = node.released_tip();
        assert_eq!((tip.height, tip.block_hash), (before.height, before.block_hash));
        let late = write(&[set("late", "x")]);
        assert_eq!(node.write(owner, epoch - 1, &late), wrong_shard(epoch));
        assert_eq!(node.released_tip(), tip, "late writes do not change the confirmed tip");
        for _ in 0..2 {
            assert_eq!(node.command(next, adopt(epoch, Some(tip))), CommandResult::VaultAdopted);
        }
        (owner, next) = (next, owner);
        for late_epoch in [epoch - 1, epoch] {
            assert_eq!(node.write(next, late_epoch, &late), wrong_shard(epoch));
        }
        assert_eq!(node.command(next, release(epoch - 1)), CommandResult::VaultReleased);
        assert_eq!((node.ownership_row(owner), node.ownership_row(next)), {
            ((epoch, OwnedState::Active), (epoch, OwnedState::Released))
        });
        // A retry of the first write returns the original result.
        let again = node.commit(owner, epoch, &first);
        let expected = (reply.tx_id, reply.height, true);
        assert_eq!((again.tx_id, again.height, again.repeated), expected);
        assert_eq!(node.commit(owner, epoch, &counting(epoch)).sequence, epoch);
        let duplicate = CommandResult::Write(WriteResult::SequenceDuplicate { last: epoch });
        assert_eq!(node.write(owner, epoch, &counting(epoch)), duplicate);
        let row = node.machine.vault_row(vault());
        assert_eq!(row.height, before.height + 1);
        assert_eq!(node.machine.header(vault(), row.height).shard, owner.0);
    }
    node.machine.check(vault());
    assert_eq!(node.machine.replay(vault()).0, []);
    let (keys, rows) = ([StateKey::entity("a")], &node.machine.rows);
    assert!(node.machine.applier.prove(vault(), &keys, None, rows).is_ok());
}

#[test]
fn shard_takes_vault_back_before_or_after_release() {
    for is_released in [true, false] {
        let mut node = Node::new();
        node.commit(SHARD, 1, &keyed(1, &[set("a", "1")]));
        if is_released {
            assert_eq!(node.command(SHARD, release(1)), CommandResult::VaultReleased);
        }
        assert_eq!(node.command(SHARD, adopt(3, None)), CommandResult::VaultAdopted);
        assert_eq!(node.command(SHARD, release(1)), wrong_shard(3), "a late release");
        assert_eq!(node.write(SHARD, 1, &keyed(2, &[set("a", "2")])), wrong_shard(3));
        node.commit(SHARD, 3, &keyed(2, &[set("a", "2")]));
        node.machine.check(vault());
        assert_eq!(node.machine.replay(vault()).0, []);
    }
}

#[test]
fn shard_that_lost_quorum_adopts_vaults_as_recovering() {
    for takes_back in [true, false] {
        let mut node = Node::new();
        node.commit(SHARD, 1, &keyed(1, &[set("a", "1")]));
        node.command(SHARD, release(1));
        let (owner, epoch, released) = match takes_back {
            true => (SHARD, 3, None),
            false => (OTHER, 2, Some(node.released_tip())),
        };
        let body = AdoptVault { released, log_epoch: 9 }.encode();
        let adopt = command_at(vault(), OwnerEpoch(epoch), CommandKind::AdoptVault, &body);
        for _ in 0..2 {
            assert_eq!(node.command(owner, adopt.clone()), CommandResult::VaultAdopted);
        }
        let row = node.machine.vault_row(vault());
        assert_eq!((row.owner, row.status, row.log_epoch), (owner, VaultStatus::Recovering, 9));
        let late = write(&[set("a", "2")]);
        assert_eq!(node.write(owner, epoch, &late), CommandResult::VaultRestoring);
        let finish = FinishRestore {
            height: row.height,
            block_hash: row.block_hash,
            checkpoint_hash: Digest::ZERO,
            who: String::new(),
            why: String::new(),
        };
        let (kind, body) = (CommandKind::FinishRestore, finish.encode());
        let opened = node.command(owner, command_at(vault(), OwnerEpoch(epoch), kind, &body));
        assert!(matches!(opened, CommandResult::Restored(Ok(_))), "{opened:?}");
        assert_eq!(node.machine.vault_row(vault()).status, VaultStatus::Active);
        node.commit(owner, epoch, &late);
        node.machine.check(vault());
    }
}

#[test]
fn replica_that_missed_release_readopts_only_after_applying_it() {
    let mut node = Node::new();
    node.commit(SHARD, 1, &keyed(1, &[set("a", "1")]));
    let (family, key) = (Family::Vaults, owned_row_key(SHARD, vault()));
    let missed = node.machine.rows.get(family, &key).unwrap();
    assert_eq!(node.command(SHARD, release(1)), CommandResult::VaultReleased);
    let taken = adopt(2, Some(node.released_tip()));
    assert_eq!(node.command(OTHER, taken), CommandResult::VaultAdopted);
    assert_eq!(node.command(OTHER, release(2)), CommandResult::VaultReleased);
    // The vault's row arrived in a snapshot of the other shard; this shard's table is unchanged.
    node.machine.rows.write([RowWrite { family, key, value: missed }]);
    let back = adopt(3, Some(node.released_tip()));
    assert_eq!(node.command(SHARD, back.clone()), wrong_shard(1));
    assert_eq!(node.command(SHARD, release(1)), CommandResult::VaultReleased);
    assert_eq!(node.command(SHARD, back), CommandResult::VaultAdopted);
    assert_eq!(node.ownership_row(SHARD), (3, OwnedState::Active));
}

/// A view in which some rows are unreadable.
struct Corrupt<'a> {
    rows: &'a MemoryRows,
    /// All rows of this vault are unreadable, except those in the shards' ownership tables.
    vault: VaultRef,
}

impl StateView for Corrupt<'_> {
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Vec<u8>>, ReadFault> {
        let is_corrupt = key == vault_row_key(self.vault)
            || family != Family::Vaults && key.starts_with(&self.vault.to_bytes());
        match is_corrupt {
            true => Err(ReadFault::Corrupt { what: "a block is damaged" }),
            false => self.rows.get(family, key),
        }
    }

    fn scan(
        &self,
        family: Family,
        start: &[u8],
        end: &[u8],
        visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), ReadFault> {
        self.rows.scan(family, start, end, visit)
    }
}

#[test]
fn corruption_in_moved_vault_does_not_stop_source_shard() {
    let mut node = Node::new();
    node.commit(SHARD, 1, &keyed(1, &[set("a", "1")]));
    let late = node.entry(SHARD, &[command(vault(), &keyed(2, &[set("a", "2")]))]);
    let corrupt_apply = |node: &mut Node, entry: &CommittedEntries| {
        let machine = &mut node.machine;
        let view = Corrupt { rows: &machine.rows, vault: vault() };
        let mut output = ApplyOutput::default();
        let applied = machine.applier.apply(std::slice::from_ref(entry), &view, &mut output);
        machine.restart();
        applied.map(|()| output)
    };
    assert!(corrupt_apply(&mut node, &late).is_err(), "it has the vault");
    node.batch(&[late]).unwrap();
    node.command(SHARD, release(1));
    let adoption = adopt(2, Some(node.released_tip()));
    node.command(OTHER, adoption);
    let write = command(vault(), &keyed(3, &[set("a", "3")]));
    let late = node.entry(SHARD, &[write, release(1), release(0)]);
    let output = corrupt_apply(&mut node, &late).unwrap();
    let results: Vec<_> = output.replies.into_iter().map(|reply| reply.result).collect();
    assert_eq!(node.batch(&[late]), Ok(results), "a healthy replica returns the same results");
    let theirs = command_at(
        vault(),
        OwnerEpoch(2),
        CommandKind::Write,
        &keyed(4, &[set("a", "4")]).encode(),
    );
    let theirs = node.entry(OTHER, &[theirs]);
    assert!(corrupt_apply(&mut node, &theirs).is_err(), "the new owner must read the vault");
}

#[test]
fn adopted_vault_that_survives_owner_rebuild_reenters_ownership_table() {
    let mut node = Node::new();
    node.commit(SHARD, 1, &keyed(1, &[set("a", "1")]));
    node.command(SHARD, release(1));
    let before = node.machine.rows.clone();
    let adoption = adopt(2, Some(node.released_tip()));
    let entry = node.entry(OTHER, &[adoption]);
    assert_eq!(node.batch(std::slice::from_ref(&entry)), Ok(vec![CommandResult::VaultAdopted]));
    let after = node.machine.rows.clone();
    for key in [shard_row_key(OTHER), owned_row_key(OTHER, vault())] {
        let (family, value) = (Family::Vaults, before.get(Family::Vaults, &key).unwrap());
        node.machine.rows.write([RowWrite { family, key, value }]);
    }
    assert_eq!(node.batch(&[entry]), Ok(vec![]));
    assert_eq!(node.machine.rows, after);
}

#[test]
fn unassigned_owner_epochs_are_rejected() {
    let mut node = Node::new();
    let unknown = CommandResult::WrongShard { owner_epoch: None };
    assert_eq!(node.command(OTHER, release(1)), CommandResult::UnknownVault);
    assert_eq!(node.command(OTHER, adopt(3, None)), unknown, "it never had the vault");
    assert_eq!(node.write(OTHER, 1, &write(&[set("a", "1")])), unknown);
    assert_eq!(node.command(SHARD, release(2)), wrong_shard(1));
    assert_eq!(
        node.command(SHARD, adopt(2, None)),
        wrong_shard(1),
        "epoch 2 belongs to the next owner"
    );
    node.command(SHARD, release(1));
    assert_eq!(node.command(SHARD, adopt(4, None)), wrong_shard(2));
    node.command(SHARD, adopt(3, None));
    node.commit(SHARD, 3, &write(&[set("a", "1")]));
}

#[test]
fn adoption_without_released_state_stops_replica_without_changes() {
    let mut node = Node::new();
    node.commit(SHARD, 1, &keyed(1, &[set("a", "1")]));
    let row = node.machine.vault_row(vault());
    let tip = ReleasedTip { height: row.height, block_hash: row.block_hash };
    let entry = node.entry(OTHER, &[adopt(2, Some(tip))]);
    let fault =
        node.batch(std::slice::from_ref(&entry)).expect_err("the vault is not released locally");
    assert!(matches!(fault, ApplyFault::Read(_)), "{fault:?}");
    node.machine.restart();
    assert_eq!(node.machine.vault_row(vault()), row);
    node.command(SHARD, release(1));
    let behind = ReleasedTip { height: tip.height - 1, ..tip };
    let other = committed_entry(OTHER, super::harness::entry(6, 0, &[adopt(2, Some(behind))]));
    assert!(node.batch(&[other]).is_err(), "the local state differs from the confirmed tip");
    node.machine.restart();
    assert_eq!(node.batch(&[entry]), Ok(vec![CommandResult::VaultAdopted]));
}

#[test]
fn owner_stops_on_row_of_earlier_owner() {
    let mut node = Node::new();
    node.commit(SHARD, 1, &keyed(1, &[set("a", "1")]));
    node.command(SHARD, release(1));
    let (family, key) = (Family::Vaults, vault_row_key(vault()));
    let earlier = node.machine.rows.get(family, &key).unwrap();
    let tip = node.released_tip();
    assert_eq!(node.command(OTHER, adopt(2, Some(tip))), CommandResult::VaultAdopted);
    node.machine.rows.write([RowWrite { family, key, value: earlier }]);
    let body = write(&[set("a", "2")]).encode();
    let put = command_at(vault(), OwnerEpoch(2), CommandKind::Write, &body);
    for command in [put, release(2)] {
        let entry = node.entry(OTHER, &[command]);
        let fault = node.batch(&[entry]).expect_err("other replicas apply it");
        assert!(matches!(fault, ApplyFault::Read(_)), "{fault:?}");
        node.machine.restart();
        node.last_index -= 1;
    }
}

#[test]
fn release_includes_earlier_writes_of_its_entry_in_last_block() {
    let mut node = Node::new();
    let put = |key| command(vault(), &write(&[set(key, "1")]));
    let entry = node.entry(SHARD, &[put("a"), release(1), put("b")]);
    let results = node.batch(&[entry]).unwrap();
    assert!(matches!(results[0], CommandResult::Write(WriteResult::Committed(_))));
    assert_eq!(results[1..], [CommandResult::VaultReleased, wrong_shard(2)]);
    let tip = node.released_tip();
    assert_eq!(tip.height, 1);
    let put = command_at(vault(), OwnerEpoch(2), CommandKind::Write, &{
        write(&[set("c", "1")]).encode()
    });
    let entry = node.entry(OTHER, &[put.clone(), adopt(2, Some(tip)), put]);
    let results = node.batch(&[entry]).unwrap();
    assert_eq!(
        results[..2],
        [CommandResult::WrongShard { owner_epoch: None }, CommandResult::VaultAdopted]
    );
    assert!(matches!(results[2], CommandResult::Write(WriteResult::Committed(_))));
    node.machine.check(vault());
}

#[test]
fn deleted_and_purged_vaults_move_too() {
    let mut node = Node::new();
    node.commit(SHARD, 1, &keyed(1, &[set("a", "1")]));
    let at = |epoch, kind, body: &[u8]| command_at(vault(), OwnerEpoch(epoch), kind, body);
    node.command(SHARD, at(1, CommandKind::SealVault, &SealVault.encode()));
    node.command(SHARD, release(1));
    assert_eq!(
        node.command(OTHER, adopt(2, Some(node.released_tip()))),
        CommandResult::VaultAdopted
    );
    let purge = PurgeVault.encode();
    assert_eq!(node.command(SHARD, at(1, CommandKind::PurgeVault, &purge)), wrong_shard(2));
    let purged = node.command(OTHER, at(2, CommandKind::PurgeVault, &purge));
    assert_eq!(purged, CommandResult::VaultPurged);
    node.command(OTHER, release(2));
    assert_eq!(
        node.command(SHARD, adopt(3, Some(node.released_tip()))),
        CommandResult::VaultAdopted
    );
    let row = node.machine.vault_row(vault());
    assert_eq!((row.owner, row.owner_epoch.0, row.status), (SHARD, 3, VaultStatus::Purged));
}
