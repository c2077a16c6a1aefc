//! Consistency check of a shard's rows, run after a snapshot installation and at the end of a run.
//!
//! An independent implementation of the production verification of received snapshots: everything that can be
//! recomputed is. It is read-only, and ignores rows with bad checksums, which other invariants cover.

use std::collections::{BTreeMap, BTreeSet};

use ledger_proof::tree::bits;
use ledger_proof::{
    BlockHeader, Frontier, PageReference, PageSummary, Record, SignedNote, TreeAnchor, hash,
    transaction,
};
use ledger_shard_core::apply::{Applier, ApplyConfig};
use ledger_shard_core::query;
use ledger_shard_core::rows::{
    LogNodeRow, OwnedRow, RetiredPage, SessionRow, ShardRow, TreeRow, VAULT_FAMILIES, VaultRow,
    VaultStatus, block_body_key, block_header_key, block_log_node_key, checkpoint_key, decode_body,
    decode_checkpoint, owned_row_key, split_history_key, split_latest, split_tree_key, vault_range,
};
use ledger_shard_core::view::Family;
use ledger_types::{Digest, ShardId, StateKey, VaultRef};

use crate::boot;
use crate::disk::Disk;
use crate::snapshots::owned_vaults;

/// The byte after the vault in a sessions key that marks an idempotency key.
const SESSION_KEY: u8 = 1;

/// Checks a shard's rows against each other and against its expected shard row. Returns the number of its vaults. If
/// `is_behind`, the shard still has to reapply entries, and the vaults that those release may already have their next
/// owner.
pub(crate) fn check(
    disk: &Disk,
    shard: ShardId,
    row: &ShardRow,
    is_behind: bool,
) -> Result<u64, String> {
    let found = boot::shard_row(disk, shard).map_err(|error| error.to_string())?;
    if found != *row {
        return Err(format!("the shard row is {found:?}, expected {row:?}"));
    }
    let conf = &row.conf_state;
    let lists = [&conf.voters, &conf.learners, &conf.voters_outgoing, &conf.learners_next];
    let lives = |id: &u64| row.replicas.iter().any(|replica| replica.replica_id.0 == *id);
    if let Some(id) = lists.into_iter().flatten().find(|id| !lives(id)) {
        return Err(format!("member {id} has no node"));
    }
    let mut vaults = owned_vaults(disk, shard).map_err(|error| error.to_string())?;
    vaults.retain(|vault| !is_behind || !has_later_owner(disk, shard, *vault));
    for &vault in &vaults {
        let checked = check_vault(disk, shard, vault);
        checked.map_err(|detail| format!("vault {vault}: {detail}"))?;
    }
    Ok(vaults.len() as u64)
}

/// A vault's entry in a shard's owned table.
fn owned_row(disk: &Disk, shard: ShardId, vault: VaultRef) -> Option<OwnedRow> {
    let line = only(disk, Family::Vaults, &owned_row_key(shard, vault));
    line.and_then(|line| OwnedRow::decode(line).ok())
}

/// True if another local shard has adopted a vault in a later epoch than the one in this shard's table.
fn has_later_owner(disk: &Disk, shard: ShardId, vault: VaultRef) -> bool {
    let line = owned_row(disk, shard, vault);
    query::stored_row(disk, vault).is_ok_and(|row| {
        row.owner != shard && line.is_some_and(|line| line.owner_epoch < row.owner_epoch)
    })
}

fn check_vault(disk: &Disk, shard: ShardId, vault: VaultRef) -> Result<(), String> {
    let row = query::stored_row(disk, vault).map_err(|error| error.to_string())?;
    let line = owned_row(disk, shard, vault);
    if row.owner != shard || line.is_none_or(|line| line.owner_epoch != row.owner_epoch) {
        return Err("the vault row has another owner or epoch".to_owned());
    }
    if row.status == VaultStatus::Purged {
        return check_purged(disk, vault, &row);
    }
    check_chain(disk, vault, &row)?;
    check_state(disk, vault, &row)?;
    check_history_and_sessions(disk, vault, &row)?;
    if disk.is_corrupt() { Ok(()) } else { check_pages(disk, vault, &row) }
}

/// Checks that a purged vault has no rows but its own, and that this one refers to none of the deleted ones.
fn check_purged(disk: &Disk, vault: VaultRef, row: &VaultRow) -> Result<(), String> {
    let (from, to) = vault_range(vault);
    let left = VAULT_FAMILIES.into_iter().find(|family| {
        let mut rows = disk.range(*family, &from, &to);
        rows.next().is_some()
    });
    if let Some(family) = left {
        return Err(format!("purged vault has rows in {}", family.name()));
    }
    let anchor = &row.tree_anchor;
    let is_bare = (anchor.height, anchor.leaf_count, anchor.root_page) == (row.height, 0, None)
        && row.session_rows == 0
        && row.history_floor > row.height;
    if is_bare { Ok(()) } else { Err(format!("purged vault has row {row:?}")) }
}

/// Checks that the chain of headers ends with the tip, that the block log matches the headers, and that every needed
/// body matches its header.
fn check_chain(disk: &Disk, vault: VaultRef, row: &VaultRow) -> Result<(), String> {
    let bodies_from = row.retention_floor.min(row.session_floor_height);
    let bodies_from = bodies_from.min(row.tree_anchor.height + 1).max(1);
    let (mut frontier, mut nodes) = (Frontier::new(), Vec::new());
    let (mut before, mut time_ns, mut rows) = (Digest::ZERO, 0, 0);
    let mut checkpoints = Vec::new();
    for height in 0..=row.height {
        let bytes = only(disk, Family::Blocks, &block_header_key(vault, height));
        let header = bytes.and_then(|bytes| BlockHeader::decode(bytes).ok());
        let (Some(bytes), Some(header)) = (bytes, header) else {
            return Err(format!("block {height} has no header"));
        };
        let follows = (header.vault, header.height, header.previous_hash)
            == (vault, height, before)
            && header.follows_in_time(time_ns);
        let state = (header.state_root, header.state_keys);
        let anchor = &row.tree_anchor;
        let is_anchored = height != anchor.height || state == (anchor.root, anchor.leaf_count);
        if !follows || !is_anchored {
            return Err(format!("block {height} breaks the chain: {header:?}"));
        }
        (before, time_ns) = (hash::leaf(bytes), header.timestamp_ns);
        frontier.append(before, |level, index, node| {
            if level > 0 {
                nodes.push((LogNodeRow { level, index }, node));
            }
        });
        let tip = (row.block_hash, row.state_root, row.state_keys, row.block_time_ns);
        if height == row.height && (before, state.0, state.1, time_ns) != tip {
            return Err(format!("block {height} is not the tip in the vault row"));
        }
        rows += 1 + check_body(disk, vault, &header, bodies_from)?;
        let key = checkpoint_key(vault, frontier.size());
        checkpoints.extend(only(disk, Family::Blocks, &key).map(|row| (row, frontier.clone())));
    }
    rows += checkpoints.len();
    let is_log = (frontier.size(), frontier.root()) == (row.log_size, row.log_root);
    let is_stored = |(place, node): &(LogNodeRow, Digest)| {
        only(disk, Family::Blocks, &block_log_node_key(vault, *place)) == Some(&node.0)
    };
    let (from, to) = vault_range(vault);
    let has_more = disk.range(Family::Blocks, &from, &to).count() > rows + nodes.len();
    if !is_log || row.tree_anchor.height > row.height || !nodes.iter().all(is_stored) || has_more {
        return Err("the block log does not match the headers".to_owned());
    }
    checkpoints.iter().try_for_each(|(row, log)| check_checkpoint(row, vault, log))
}

/// Checks that a signed checkpoint matches the log at its size.
fn check_checkpoint(row: &[u8], vault: VaultRef, log: &Frontier) -> Result<(), String> {
    let note = decode_checkpoint(row).ok().and_then(|note| SignedNote::parse(note).ok());
    let checkpoint = note.and_then(|note| note.checkpoint().ok());
    let found = checkpoint.map(|one| (one.origin.vault, one.size, one.root));
    match found == Some((vault, log.size(), log.root())) {
        true => Ok(()),
        false => Err(format!("the checkpoint over {} blocks is {found:?}", log.size())),
    }
}

/// Checks a block's body. Returns 1, or 0 if an old block has none.
fn check_body(
    disk: &Disk,
    vault: VaultRef,
    header: &BlockHeader,
    needed_from: u64,
) -> Result<usize, String> {
    let height = header.height;
    let Some(body) = only(disk, Family::Blocks, &block_body_key(vault, height)) else {
        return match height < needed_from {
            true => Ok(0),
            false => Err(format!("block {height} has no body")),
        };
    };
    let transactions = decode_body(body).map_err(|error| error.to_string())?;
    let leaves: Vec<Digest> =
        transactions.iter().map(|bytes| transaction::tx_leaf(bytes)).collect();
    match (transaction::tx_root(&leaves), leaves.len())
        == (header.tx_root, header.tx_count as usize)
    {
        true => Ok(1),
        false => Err(format!("the body of block {height} does not match its header")),
    }
}

/// Checks that the state rows hash to the tip's state root.
fn check_state(disk: &Disk, vault: VaultRef, row: &VaultRow) -> Result<(), String> {
    let (from, to) = vault_range(vault);
    let mut leaves = Vec::new();
    for (key, value) in disk.range(Family::Latest, &from, &to) {
        let key = &key[VaultRef::LEN..];
        let split = split_latest(value).and_then(|(record, value)| {
            let decoded = Record::decode(record).ok()?;
            (decoded.value_hash == hash::plain(value)).then_some((record, decoded))
        });
        let Some((record, decoded)) = split.filter(|_| StateKey::from_bytes(key).is_some()) else {
            return Err(format!("the row of {key:x?} is invalid"));
        };
        if decoded.modified_height > row.height {
            return Err(format!("the row of {key:x?} is from a later block"));
        }
        leaves.push((key, hash::state_leaf(key, &hash::plain(record))));
    }
    let found = (state_root(&leaves), leaves.len() as u64);
    let named = (row.state_root, row.state_keys);
    match found == named {
        true => Ok(()),
        false => Err(format!("its rows have root and count {found:?}, expected {named:?}")),
    }
}

/// The root over leaves in ascending key order: splits them at the first bit in which any keys differ.
fn state_root(leaves: &[(&[u8], Digest)]) -> Digest {
    match leaves {
        [] => hash::empty_root(),
        [(_, leaf)] => *leaf,
        [(first, _), .., (last, _)] => {
            let bit = bits::first_difference(first, last).expect("keys of rows differ");
            let right = leaves.partition_point(|(key, _)| bits::side(key, bit) == 0);
            let (left, right) = leaves.split_at(right);
            hash::branch(bit, &state_root(left), &state_root(right))
        }
    }
}

/// Checks that rows of history and sessions belong to existing blocks, and that their number is right.
fn check_history_and_sessions(disk: &Disk, vault: VaultRef, row: &VaultRow) -> Result<(), String> {
    let (from, to) = vault_range(vault);
    for (key, value) in disk.range(Family::History, &from, &to) {
        let superseded = split_history_key(key).map(|(_, superseded, _)| superseded);
        let record = Record::decode(value).ok();
        let is_right = superseded.zip(record).is_some_and(|(superseded, record)| {
            superseded <= row.height && record.modified_height < superseded
        });
        if !is_right {
            return Err(format!("a history row is invalid: {key:x?}"));
        }
    }
    let sessions = disk.range(Family::Sessions, &from, &to);
    let keys = sessions.filter(|(key, _)| key.get(VaultRef::LEN) == Some(&SESSION_KEY));
    let mut count = 0;
    for (_, value) in keys {
        count += 1;
        if SessionRow::decode(value).map_or(true, |session| session.height > row.height) {
            return Err("a session refers to no block".to_owned());
        }
    }
    match count == row.session_rows {
        true => Ok(()),
        false => {
            Err(format!("found {count} sessions, but the vault row counts {}", row.session_rows))
        }
    }
}

/// Checks that every key is reachable from the stored tree pages and the blocks above their anchor. `disk` must have no
/// corrupt rows.
fn check_pages(disk: &Disk, vault: VaultRef, row: &VaultRow) -> Result<(), String> {
    let (from, to) = vault_range(vault);
    let latest = disk.range(Family::Latest, &from, &to);
    let keys = latest.filter_map(|(key, _)| StateKey::from_bytes(&key[VaultRef::LEN..]));
    let keys: Vec<StateKey> = keys.collect();
    let proof = Applier::new(ApplyConfig::default()).prove(vault, &keys, None, disk);
    let proof = proof.map_err(|error| format!("its tree cannot be opened: {error}"))?;
    if proof.keys.iter().any(|key| key.value.is_none()) {
        return Err("its tree lacks a key of its rows".to_owned());
    }
    check_versions(disk, vault, row)
}

/// Pages by ID and flush height.
type Pages<'a> = BTreeMap<(u64, u64), &'a [u8]>;

/// Checks that the tree column family holds exactly the anchors, the pages of their trees, and a retirement row for
/// each page that an anchor has and the next one does not.
fn check_versions(disk: &Disk, vault: VaultRef, row: &VaultRow) -> Result<(), String> {
    let (from, to) = vault_range(vault);
    let (mut pages, mut anchors, mut retired) = (Pages::new(), Vec::new(), BTreeSet::new());
    for (key, value) in disk.range(Family::Tree, &from, &to) {
        match split_tree_key(key) {
            Some(TreeRow::Page { id, height }) => drop(pages.insert((id, height), value)),
            Some(TreeRow::Retired(page)) if value.is_empty() => drop(retired.insert(page)),
            Some(TreeRow::Anchor { height }) => {
                let anchor = TreeAnchor::decode(value).ok();
                let anchor = anchor.filter(|anchor| anchor.height == height);
                anchors.push(anchor.ok_or("an anchor of its tree is invalid")?);
            }
            _ => return Err(format!("a row of its tree is invalid: {key:x?}")),
        }
    }
    anchors.push(row.tree_anchor.clone());
    let (mut all, mut gone, mut before) = (BTreeSet::new(), BTreeSet::new(), None);
    for anchor in &anchors {
        let header = only(disk, Family::Blocks, &block_header_key(vault, anchor.height));
        let header = header.and_then(|bytes| BlockHeader::decode(bytes).ok());
        let state = header.map(|header| (header.state_root, header.state_keys));
        if state != Some((anchor.root, anchor.leaf_count)) {
            return Err(format!("its tree at height {} does not match the block", anchor.height));
        }
        let reached = reach(&pages, anchor)?;
        if let Some((height, old)) = before.replace((anchor.height, reached.clone())) {
            let retired_height = anchor.height;
            if height >= retired_height {
                return Err("the last anchor of its tree is not the newest".to_owned());
            }
            let lost = old.difference(&reached);
            gone.extend(lost.map(|&(id, height)| RetiredPage { retired_height, id, height }));
        }
        all.extend(reached);
    }
    match pages.keys().eq(&all) && retired == gone {
        true => Ok(()),
        false => Err("its tree has unreachable pages or wrong retirement rows".to_owned()),
    }
}

/// The pages of an anchor's tree.
fn reach(pages: &Pages<'_>, anchor: &TreeAnchor) -> Result<BTreeSet<(u64, u64)>, String> {
    let mut reached = BTreeSet::new();
    let mut waiting = Vec::new();
    if let Some((id, height)) = anchor.root_page {
        let TreeAnchor { root, leaf_count, .. } = *anchor;
        waiting.push(PageReference { id, height, root, leaf_count });
    }
    while let Some(page) = waiting.pop() {
        let place = (page.id, page.height);
        let bytes = pages.get(&place).ok_or("its tree lacks a page")?;
        let found = PageSummary::read(bytes).map_err(|error| format!("its tree: {error}"))?;
        if (found.root, found.leaf_count) != (page.root, page.leaf_count) {
            return Err("its tree has a page with the wrong root".to_owned());
        }
        if page.height > anchor.height {
            return Err("a page is from a later block".to_owned());
        }
        reached.insert(place);
        waiting.extend(found.pages);
    }
    Ok(reached)
}

/// The value of a row, even a corrupt one.
fn only<'a>(disk: &'a Disk, family: Family, key: &[u8]) -> Option<&'a [u8]> {
    let end = [key, &[0]].concat();
    disk.range(family, key, &end).next().map(|(_, value)| value)
}

#[cfg(test)]
mod tests;
