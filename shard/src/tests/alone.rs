//! Tests for quorum recovery: one replica continues after the others are permanently lost.

use ledger_shard_core::command::finish_restore::FinishRestore;
use ledger_shard_core::entry::{EntryBuilder, EntryKind, LogEntry};
use ledger_shard_core::quorum_recovery::QuorumRecovery;
use ledger_shard_core::rows::{
    OwnedRow, OwnedState, PromiseRow, VaultStatus, encode_raft_entry, owned_row_key, promise_key,
    raft_entry_key,
};
use ledger_shard_core::view::RowWrite;
use ledger_types::Digest;

use super::running::{RunningCluster, wait_until, writes};
use super::*;
use crate::boot::log_end;
use crate::log_sink::stored_promise;

const SHARD: u64 = 1;
const SURVIVOR: u64 = 2;
const RECOVERY: QuorumRecovery = QuorumRecovery {
    shard: ShardId(SHARD),
    replica_id: ReplicaId(SURVIVOR),
    epoch: 2,
    log_epoch: 9,
};

/// Appends an entry to the log of a stopped node, as if the leader had crashed before committing it.
fn append(directory: &Path, command: &[u8]) {
    let store = open_store(directory);
    let end = log_end(&store, NodeId(SURVIVOR), ShardId(SHARD)).unwrap();
    let mut builder = EntryBuilder::new(ReplicaId(1), 1_700_000_000_000_000_000);
    builder.push(command);
    let (kind, data) = (EntryKind::Normal, builder.finish());
    let (index, term) = (end.index + 1, end.term);
    let entry = LogEntry { index, term, kind, data, checksum: None }.sealed(ShardId(SHARD));
    let (family, key) = (Family::Raft, raft_entry_key(ShardId(SHARD), index));
    store.write(&[RowWrite { family, key, value: Some(encode_raft_entry(&entry)) }]).unwrap();
    store.sync().unwrap();
}

/// Makes a stopped node unable to vote, as if it had lost log entries to corruption.
fn suspend_voting(directory: &Path) {
    let (store, shard) = (open_store(directory), ShardId(SHARD));
    let lost_term = log_end(&store, NodeId(SURVIVOR), shard).unwrap().term;
    let promise = PromiseRow { lost_term, ..stored_promise(&store, shard) };
    let (family, key) = (Family::Meta, promise_key(shard));
    store.write(&[RowWrite { family, key, value: Some(promise.encode()) }]).unwrap();
    store.sync().unwrap();
}

/// The vault that the test makes unreadable.
fn unreadable_vault() -> VaultRef {
    VaultRef::new(99, 1)
}

/// The vault in which only the entity with the key `worn` is corrupt.
fn partly_corrupt_vault() -> VaultRef {
    VaultRef::new(10, 50)
}

/// Adds the vault [`unreadable_vault`] to the shard of a stopped node, and corrupts [`partly_corrupt_vault`].
fn corrupt_vaults(directory: &Path) {
    let store = open_store(directory);
    let key = latest_key(partly_corrupt_vault(), StateKey::entity("worn").as_bytes());
    store.write(&[RowWrite { family: Family::Latest, key, value: Some(Vec::new()) }]).unwrap();
    let line = OwnedRow { owner_epoch: OwnerEpoch(1), state: OwnedState::Active };
    let rows = [
        (owned_row_key(ShardId(SHARD), unreadable_vault()), line.encode()),
        (vault_row_key(unreadable_vault()), b"damaged".to_vec()),
    ];
    let write = |(key, value)| RowWrite { family: Family::Vaults, key, value: Some(value) };
    store.write(&rows.map(write)).unwrap();
    store.sync().unwrap();
}

fn row_of(store: &Store, vault: VaultRef) -> VaultRow {
    let row = StoreView::live(store).get(Family::Vaults, &vault_row_key(vault)).unwrap();
    VaultRow::decode(&row.unwrap()).unwrap()
}

fn row(store: &Store) -> VaultRow {
    row_of(store, vault_of(SHARD))
}

/// A command for an adopted vault would stop the shard if the vault's row has a stale owner epoch.
fn check_lost_adoption(all: &RunningCluster) {
    let (store, reader) = (all.store(SURVIVOR), all.reader(SURVIVOR));
    let (shard, vault) = (ShardId(SHARD), vault_of(SHARD));
    let OwnerEpoch(epoch) = row(store).owner_epoch;
    for (epoch, is_corrupt) in [(epoch, false), (epoch + 1, true), (epoch, false)] {
        let line = OwnedRow { owner_epoch: OwnerEpoch(epoch), state: OwnedState::Active };
        let (family, key) = (Family::Vaults, owned_row_key(shard, vault));
        store.write(&[RowWrite { family, key, value: Some(line.encode()) }]).unwrap();
        assert_eq!(reader.is_corrupt(shard, vault), is_corrupt);
    }
}

#[test]
fn quorum_recovery() {
    let mut all = RunningCluster::with(config(5));
    all.commit(&SHARDS.map(|shard| (shard, create_vault(shard))));
    all.commit(&[(SHARD, create(partly_corrupt_vault()))]);
    all.commit(&writes(0, 20));
    all.wait_until_quiescent();
    NODES.into_iter().for_each(|node| all.kill(node));
    let last = write(SHARD, 99, "last");
    append(&all.directory(SURVIVOR), &for_vault(unreadable_vault(), &last));
    append(&all.directory(SURVIVOR), &for_vault(partly_corrupt_vault(), &write(SHARD, 98, "worn")));
    append(&all.directory(SURVIVOR), &last);
    suspend_voting(&all.directory(SURVIVOR));
    corrupt_vaults(&all.directory(SURVIVOR));
    all.start_node(SURVIVOR);

    let handle = all.handle(SURVIVOR);
    // A request for a different replica is ignored, and repeated requests are idempotent.
    handle.recover_quorum(QuorumRecovery { replica_id: ReplicaId(99), ..RECOVERY });
    (0..3).for_each(|_| handle.recover_quorum(RECOVERY));
    wait_until("it leads", || all.leader(SHARD) == Some(SURVIVOR));
    let status = all.status(SURVIVOR, SHARD);
    assert_eq!((status.conf_state.voters.clone(), status.conf_state.epoch), (vec![SURVIVOR], 2));
    assert_eq!(all.leader(2), None, "other shards still lack a quorum");
    assert_eq!(entity(all.store(SURVIVOR), SHARD, "last"), Some(value_of("last")));
    let closed = row(all.store(SURVIVOR));
    assert_eq!((closed.status, closed.log_epoch), (VaultStatus::Recovering, 9));

    // An unreadable vault is left unchanged, and does not hide the others.
    let reader = all.reader(SURVIVOR);
    let rows = reader.owned_rows(ShardId(SHARD)).unwrap();
    let worn_row = row_of(all.store(SURVIVOR), partly_corrupt_vault());
    assert_eq!((worn_row.status, worn_row.height), (VaultStatus::Recovering, 0));
    assert_eq!(
        rows,
        [
            (vault_of(SHARD), Some(closed.clone())),
            (partly_corrupt_vault(), Some(worn_row)),
            (unreadable_vault(), None)
        ]
    );
    assert!(reader.is_corrupt(ShardId(SHARD), unreadable_vault()));
    check_lost_adoption(&all);
    assert_eq!(
        reader.released_rows().unwrap(),
        [(unreadable_vault(), None)],
        "it may be one of them"
    );
    drop(reader);

    // The quorum is lost again before the vault has its recovery block.
    handle.recover_quorum(QuorumRecovery { epoch: 3, log_epoch: 12, ..RECOVERY });
    wait_until("it leads again", || {
        row(all.store(SURVIVOR)).log_epoch == 12 && all.leader(SHARD) == Some(SURVIVOR)
    });
    let closed = row(all.store(SURVIVOR));
    assert_eq!(closed.status, VaultStatus::Recovering);

    let finish = FinishRestore {
        height: closed.height,
        block_hash: closed.block_hash,
        checkpoint_hash: Digest::ZERO,
        who: String::new(),
        why: String::new(),
    };
    all.commit(&[(SHARD, command(CommandKind::FinishRestore, vault_of(SHARD), &finish.encode()))]);
    all.commit(&[(SHARD, write(SHARD, 100, "after"))]);
    assert_eq!(row(all.store(SURVIVOR)).height, closed.height + 2);

    drop(handle);
    all.kill(SURVIVOR);
    all.start_node(SURVIVOR);
    all.handle(SURVIVOR).wake(ShardId(SHARD));
    all.commit(&[(SHARD, write(SHARD, 101, "later"))]);
}
