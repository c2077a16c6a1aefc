//! `_system` commands: one transaction each, and each sees the earlier ones of its entry.

use ledger_meta_commands::{
    BootstrapCluster, CreateNamespace, CreateShards, CreateVault, EntityView, InitialMember,
    Retention, SystemCommand, SystemResult,
};
use ledger_proof::{EntryPosition, Record, hash};
use ledger_types::{
    ClusterId, Dedup, Digest, NamespaceId, Operation, OwnerEpoch, ShardId, StateKey, StoreId,
    VaultRef,
};

use super::harness::{delete, entry, set};
use crate::apply::block::BlockBuilder;
use crate::apply::loaded_vault::LoadedVault;
use crate::apply::vault_batch::VaultBatch;
use crate::apply::{Applier, ApplyOutput, CommandResult, genesis_rows};
use crate::command::CommandKind;
use crate::command::system::BatchEntities;
use crate::effects::CommittedEntries;
use crate::entry::Command;
use crate::entry::TimeTrust;
use crate::query::{EntityQuery, PageLimits, block, entities};
use crate::rows::{ShardRow, latest_key, shard_row_key};
use crate::view::{Family, MemoryRows, RowWrite};

const POSITION: EntryPosition = EntryPosition { shard: 0, term: 5, index: 5, timestamp_ns: 77 };

fn bootstrapped_rows() -> MemoryRows {
    let mut rows = MemoryRows::default();
    let row = ShardRow { applied_index: 5, applied_term: 5, ..ShardRow::default() };
    let (family, key) = (Family::Vaults, shard_row_key(ShardId::SYSTEM));
    rows.write([RowWrite { family, key, value: Some(row.encode()) }]);
    rows.write(genesis_rows(VaultRef::SYSTEM, OwnerEpoch(1), POSITION));
    rows
}

fn bootstrap() -> SystemCommand {
    let member = InitialMember {
        name: "a".to_owned(),
        store_id: StoreId([b'a'; 16]),
        public_key: [b'a'; 32],
        address: "a:1".to_owned(),
        zone: String::new(),
    };
    SystemCommand::BootstrapCluster(BootstrapCluster {
        cluster: ClusterId([0xc1; 16]),
        bootstrapped_at_ns: 1_700_000_000_000_000_000,
        feature_level: 1,
        replication_factor: 3,
        data_shards: 8,
        threshold: ledger_proof::Threshold::Majority,
        domain: "test.ledger".to_owned(),
        initial_members: vec![member],
    })
}

fn commands() -> Vec<Vec<u8>> {
    let namespace = |name: &str| {
        SystemCommand::CreateNamespace(CreateNamespace { name: name.to_owned(), shard: None })
    };
    let vault =
        CreateVault { namespace: NamespaceId(1), vault: None, retention: Retention::KEEP_ALL };
    let all = [
        bootstrap(),
        bootstrap(),
        SystemCommand::CreateShards(CreateShards { count: 2, replication_factor: 3 }),
        namespace("a"),
        namespace("b"),
        namespace("a"),
        SystemCommand::CreateVault(vault),
    ];
    let command = |command: &SystemCommand| {
        let body = command.encode().unwrap();
        let kind = CommandKind::System as u8;
        let (vault, owner_epoch) = (VaultRef::SYSTEM, OwnerEpoch(1));
        Command { kind, vault, owner_epoch, body: &body }.encode()
    };
    all.iter().map(command).collect()
}

/// Applies entries with the given commands; returns the rows and the results.
fn run(entries: &[&[Vec<u8>]]) -> (MemoryRows, Vec<CommandResult>) {
    let mut rows = bootstrapped_rows();
    let mut applier = Applier::new(Default::default());
    let mut replies = Vec::new();
    for (index, commands) in (6u64..).zip(entries) {
        let entries = vec![entry(index, 1_700_000_000_000_000_000, commands)];
        let mut output = ApplyOutput::default();
        let committed = [CommittedEntries { shard: ShardId::SYSTEM, entries, members: Vec::new() }];
        applier.apply(&committed, &rows, &mut output).unwrap();
        rows.write(output.rows);
        applier.written();
        replies.extend(output.replies.into_iter().map(|reply| reply.result));
    }
    (rows, replies)
}

/// `_system` after the same commands, once in a single block and once in one block per command.
pub(super) fn directories() -> [MemoryRows; 2] {
    let commands = commands();
    let one_by_one: Vec<&[Vec<u8>]> = commands.chunks(1).collect();
    [run(&[&commands]).0, run(&one_by_one).0]
}

#[test]
fn system_commands_in_one_entry_see_earlier_ones() {
    let commands = commands();
    let (together, replies) = run(&[&commands]);
    let one_by_one: Vec<&[Vec<u8>]> = commands.chunks(1).collect();
    let (separate, separate_responses) = run(&one_by_one);
    assert_eq!(replies, separate_responses);
    for place in [1, 5] {
        let reply = &replies[place];
        assert!(matches!(reply, CommandResult::System(SystemResult::Rejected(_))), "{reply:?}");
    }
    let query = EntityQuery {
        vault: VaultRef::SYSTEM,
        prefix: "",
        at_height: None,
        time_s: 0,
        include_expired: false,
    };
    let (bytes_max, rows_max) = (1 << 20, usize::MAX);
    let limits = PageLimits { after: None, items_max: 1000, bytes_max, rows_max };
    let all = |rows: &MemoryRows| {
        let items = entities(rows, query, limits).unwrap().items.into_iter();
        items.map(|entity| (entity.key, entity.value)).collect::<Vec<_>>()
    };
    assert!(all(&together).len() > 8);
    assert_eq!(all(&together), all(&separate));
    let one = block(&together, VaultRef::SYSTEM, 1).unwrap();
    assert_eq!(one.transactions.len(), 5, "a rejected command produces no transaction");
    let (first, _) = &one.transactions[0];
    assert_eq!((first.client.as_str(), first.dedup), ("_system", Dedup::None));
    let mut ids: Vec<_> =
        one.transactions.iter().map(|(transaction, _)| transaction.tx_id).collect();
    ids.dedup();
    assert_eq!(ids.len(), 5);
    let separate_tip = block(&separate, VaultRef::SYSTEM, 5).unwrap();
    assert_eq!(separate_tip.header.index, 12, "entries without effect make no block");
}

#[test]
fn scan_merges_store_with_batch_changes_in_order() {
    let mut rows = bootstrapped_rows();
    let run = |rows: &MemoryRows, operations: &[Operation]| {
        let mut batch = VaultBatch::new(VaultRef::SYSTEM);
        batch.set_state(LoadedVault::load(VaultRef::SYSTEM, rows).unwrap());
        let targets: Vec<_> =
            operations.iter().map(|operation| batch.slots.target(operation)).collect();
        batch.load(rows).unwrap();
        let block = BlockBuilder::new(&batch, POSITION, TimeTrust::default());
        block.execute(&mut batch.slots, operations.to_vec(), &targets).unwrap();
        batch
    };
    for key in ["p/b", "p/d", "p/f", "p/h", "q/a"] {
        let record = Record {
            created_height: 0,
            modified_height: 0,
            modified_tx: 0,
            expires_at: 0,
            previous_record_hash: Digest::ZERO,
            value_hash: hash::plain(b"old"),
        };
        let key = latest_key(VaultRef::SYSTEM, StateKey::entity(key).as_bytes());
        let value = Some([&record.encode()[..], b"old"].concat());
        rows.write([RowWrite { family: Family::Latest, key, value }]);
    }
    let changes =
        [set("p/a", "new"), set("p/d", "new"), delete("p/e"), delete("p/h"), set("p/i", "new")];
    let batch = run(&rows, &changes);
    let view = BatchEntities { batch: &batch, view: &rows };
    let scan = |limit: usize| {
        let mut seen = Vec::new();
        let visit = &mut |key: &str, value: &[u8]| {
            seen.push(format!("{key}={}", String::from_utf8_lossy(value)));
            seen.len() < limit
        };
        view.scan("p/", visit).unwrap();
        seen
    };
    let all = ["p/a=new", "p/b=old", "p/d=new", "p/f=old", "p/i=new"];
    for limit in 1..=all.len() {
        assert_eq!(scan(limit), all[..limit], "it stops when asked to");
    }
    for (place, line) in all.iter().enumerate() {
        let (after, mut seen) = (&line[..3], Vec::new());
        let visit = &mut |key: &str, _: &[u8]| {
            seen.push(key.to_owned());
            true
        };
        view.scan_after("p/", after, visit).unwrap();
        let rest: Vec<&str> = all[place + 1..].iter().map(|line| &line[..3]).collect();
        assert_eq!(seen, rest, "after {after}");
    }
    assert_eq!(view.get("p/a").unwrap().as_deref(), Some(&b"new"[..]));
    assert_eq!(view.get("p/b").unwrap().as_deref(), Some(&b"old"[..]));
    assert_eq!(view.get("p/e").unwrap(), None);
    assert_eq!(view.get("p/h").unwrap(), None);
}
