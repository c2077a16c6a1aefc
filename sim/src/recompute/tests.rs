//! Intact shards pass; a wrong, missing or extra row of any kind is found.

use ledger_proof::{Checkpoint, NodeKey, Origin};
use ledger_shard_core::rows::{
    encode_checkpoint, session_key, shard_row_key, tree_anchor_key, tree_page_key, vault_row_key,
};
use ledger_shard_core::view::RowWrite;

use super::*;
use crate::world::World;

const SHARD: ShardId = ShardId(1);

/// A member's disk, its shard row, and a vault with rows in every column family.
struct HealthyVault {
    disk: Disk,
    row: ShardRow,
    vault: VaultRef,
    state: VaultRow,
}

fn whole() -> HealthyVault {
    let mut world = World::ended();
    let place = world.member_places(SHARD)[0];
    let disk = std::mem::take(&mut world.nodes[place].disk);
    let row = boot::shard_row(&disk, SHARD).expect("a member has its row");
    let vault = world.busiest_vault(SHARD);
    let state = query::vault_row(&disk, vault).expect("it is there");
    HealthyVault { disk, row, vault, state }
}

impl HealthyVault {
    fn check(&self) -> Result<u64, String> {
        check(&self.disk, SHARD, &self.row, false)
    }

    fn rows(&self, family: Family) -> Vec<(Vec<u8>, Vec<u8>)> {
        let (from, to) = vault_range(self.vault);
        let rows = self.disk.range(family, &from, &to);
        rows.map(|(key, value)| (key.to_vec(), value.to_vec())).collect()
    }

    fn write(&mut self, family: Family, key: &[u8], value: Option<Vec<u8>>) {
        self.disk.write_flushed([RowWrite { family, key: key.to_vec(), value }]);
    }

    /// The check reports `words` while a row is replaced by a wrong one, and passes once it is restored.
    #[track_caller]
    fn finds(&mut self, family: Family, key: &[u8], wrong: Option<Vec<u8>>, words: &str) {
        let right = only(&self.disk, family, key).map(<[u8]>::to_vec);
        assert_ne!(right, wrong, "another row");
        self.write(family, key, wrong);
        let found = self.check().expect_err("a wrong row is found");
        assert!(found.contains(words), "{found:?} instead of {words:?}");
        self.write(family, key, right);
        assert!(self.check().is_ok());
    }
}

/// The same bytes, with one changed inside a page's first hash or an anchor's height.
fn bent_early(value: &[u8]) -> Option<Vec<u8>> {
    let mut value = value.to_vec();
    value[8] ^= 1;
    Some(value)
}

/// The same bytes, with the last one changed.
fn bent(value: &[u8]) -> Option<Vec<u8>> {
    let mut value = value.to_vec();
    *value.last_mut().expect("rows have bytes") ^= 1;
    Some(value)
}

#[test]
fn shards_of_healthy_run_pass() {
    let world = World::ended();
    let mut vaults = 0;
    for shard in &world.metadata.shards {
        for place in world.member_places(shard.id) {
            let disk = &world.nodes[place].disk;
            let row = boot::shard_row(disk, shard.id).expect("a member has its row");
            vaults += check(disk, shard.id, &row, false).expect("it held");
        }
    }
    assert!(vaults >= 6, "{vaults}");
}

#[test]
fn wrong_state_is_found() {
    let mut whole = whole();
    let rows = whole.rows(Family::Latest);
    let has_value = |(_, row): &&(Vec<u8>, Vec<u8>)| {
        split_latest(row).is_some_and(|(_, value)| !value.is_empty())
    };
    let (key, row) = rows.iter().find(has_value).expect("an entity");
    whole.finds(Family::Latest, key, bent(row), "is invalid");
    let (record, value) = split_latest(row).expect("it is well-formed");
    let mut record = Record::decode(record).expect("it is well-formed");
    let other = [value, b"!"].concat();
    record.value_hash = hash::plain(&other);
    let right_by_itself = [&record.encode()[..], &other].concat();
    whole.finds(Family::Latest, key, Some(right_by_itself), "have root");
    record.value_hash = hash::plain(value);
    record.modified_height = whole.state.height + 1;
    let later = [&record.encode()[..], value].concat();
    whole.finds(Family::Latest, key, Some(later), "from a later block");
    whole.finds(Family::Latest, key, None, "have root");
    let one_more = [key.as_slice(), b"x"].concat();
    whole.finds(Family::Latest, &one_more, Some(row.clone()), "have root");
}

#[test]
fn wrong_blocks_are_found() {
    let mut whole = whole();
    let (vault, tip) = (whole.vault, whole.state.height);
    let header = |height| block_header_key(vault, height);
    let body = |height| block_body_key(vault, height);
    let row = |whole: &HealthyVault, key: &[u8]| {
        only(&whole.disk, Family::Blocks, key).expect("it is there").to_vec()
    };
    assert!(tip > 4, "there are blocks");
    let decoded = |whole: &HealthyVault, height| {
        let header = BlockHeader::decode(&row(whole, &header(height)));
        header.expect("it is well-formed")
    };
    let of_another_term = |whole: &HealthyVault, height| {
        let header = decoded(whole, height);
        BlockHeader { term: header.term + 1, ..header }.encode().to_vec()
    };
    let wrong = of_another_term(&whole, 3);
    whole.finds(Family::Blocks, &header(3), Some(wrong), "block 4 breaks the chain");
    let wrong = row(&whole, &header(2));
    whole.finds(Family::Blocks, &header(3), Some(wrong), "block 3 breaks the chain");
    let wrong = of_another_term(&whole, tip);
    whole.finds(Family::Blocks, &header(tip), Some(wrong), "is not the tip");
    let anchor = whole.state.tree_anchor.height;
    let other = BlockHeader { state_root: Digest([7; 32]), ..decoded(&whole, anchor) };
    let (wrong, words) = (other.encode().to_vec(), format!("block {anchor} breaks the chain"));
    whole.finds(Family::Blocks, &header(anchor), Some(wrong), &words);
    whole.finds(Family::Blocks, &header(1), None, "block 1 has no header");
    whole.finds(Family::Blocks, &body(tip), None, "has no body");
    let wrong = row(&whole, &body(tip - 1));
    whole.finds(Family::Blocks, &body(tip), Some(wrong), "does not match its header");
    let node = block_log_node_key(vault, LogNodeRow { level: 1, index: 0 });
    let wrong = bent(&row(&whole, &node));
    whole.finds(Family::Blocks, &node, wrong, "block log");
    whole.finds(Family::Blocks, &node, None, "block log");
    let foreign = block_log_node_key(vault, LogNodeRow { level: 40, index: 0 });
    whole.finds(Family::Blocks, &foreign, Some(vec![0; 32]), "block log");
}

#[test]
fn checkpoints_of_different_log_are_found() {
    let mut whole = whole();
    let vault = whole.vault;
    let row = |size, root| {
        let origin = Origin { domain: "sim.example".to_owned(), vault, log_epoch: 0 };
        let checkpoint = Checkpoint { origin, size, root };
        let line = NodeKey::from_seed(&[1; 32]).cosign(&checkpoint, "node", 1);
        encode_checkpoint(&SignedNote::new(&checkpoint, vec![line]).encode())
    };
    let root = query::log_root(&whole.disk, vault, 3).expect("it has had that size");
    let earlier = query::log_root(&whole.disk, vault, 2).expect("it has had that size");
    let key = checkpoint_key(vault, 3);
    let words = "the checkpoint over 3 blocks";
    whole.finds(Family::Blocks, &key, Some(row(3, earlier)), words);
    whole.finds(Family::Blocks, &key, Some(row(2, root)), words);
    whole.finds(Family::Blocks, &key, Some(b"no note".to_vec()), words);
    whole.write(Family::Blocks, &key, Some(row(3, root)));
    assert!(whole.check().is_ok(), "a checkpoint of the actual log is valid");
}

#[test]
fn wrong_history_sessions_and_pages_are_found() {
    let mut whole = whole();
    let (vault, tip) = (whole.vault, whole.state.height);
    let (mut key, row) = whole.rows(Family::History).remove(0);
    let height_at = key.len() - 12;
    key[height_at..height_at + 8].copy_from_slice(&(tip + 1).to_be_bytes());
    whole.finds(Family::History, &key, Some(row), "history");
    let sessions = whole.rows(Family::Sessions);
    let (key, _) = sessions.iter().find(|(key, _)| key[16] == SESSION_KEY).expect("a session");
    whole.finds(Family::Sessions, key, None, "sessions");
    let later = SessionRow::decode(&sessions[0].1).map(|row| SessionRow { height: tip + 1, ..row });
    let later = later.expect("it is well-formed").encode();
    whole.finds(Family::Sessions, key, Some(later.clone()), "a session refers to no block");
    let one_more = session_key(vault, "nobody", &[7; 16]);
    whole.finds(Family::Sessions, &one_more, Some(later), "a session refers to no block");
}

#[test]
fn wrong_pages_and_anchors_are_found() {
    let mut whole = whole();
    let (vault, newest) = (whole.vault, whole.state.tree_anchor.height);
    let rows = whole.rows(Family::Tree);
    let last = |wanted: fn(&TreeRow) -> bool| {
        let is_wanted = |(key, _): &&(Vec<u8>, Vec<u8>)| {
            wanted(&split_tree_key(key).expect("a row of the tree family"))
        };
        rows.iter().rev().find(is_wanted).expect("there is one").clone()
    };
    let (key, page) = last(|row| matches!(row, TreeRow::Page { .. }));
    whole.finds(Family::Tree, &key, bent_early(&page), "its tree");
    whole.finds(Family::Tree, &key, None, "its tree");
    let orphan = tree_page_key(vault, 1 << 40, newest);
    whole.finds(Family::Tree, &orphan, Some(page.clone()), "unreachable pages");
    whole.finds(Family::Tree, &[&key[..], &[0]].concat(), Some(page), "is invalid");
    // Not the first anchor: without it there would only be less history, which is valid.
    let (key, anchor) = last(|row| matches!(row, TreeRow::Anchor { .. }));
    whole.finds(Family::Tree, &key, bent_early(&anchor), "its tree");
    whole.finds(Family::Tree, &key, None, "its tree");
    let later = TreeAnchor { height: newest, ..whole.state.tree_anchor.clone() };
    let key = tree_anchor_key(vault, newest);
    whole.finds(Family::Tree, &key, Some(later.encode()), "not the newest");
    let (key, _) = last(|row| matches!(row, TreeRow::Retired(_)));
    whole.finds(Family::Tree, &key, None, "wrong retirement rows");
    whole.finds(Family::Tree, &key, Some(vec![1]), "is invalid");
}

#[test]
fn wrong_tables_are_found() {
    let mut whole = whole();
    let (vault, state) = (whole.vault, whole.state.clone());
    let key = vault_row_key(vault);
    let mut other = state.clone();
    other.owner = ShardId(2);
    whole.finds(Family::Vaults, &key, Some(other.encode()), "another owner or epoch");
    let mut other = state.clone();
    other.owner_epoch.0 += 1;
    whole.finds(Family::Vaults, &key, Some(other.encode()), "another owner or epoch");
    let mut other = state.clone();
    other.session_rows += 1;
    whole.finds(Family::Vaults, &key, Some(other.encode()), "vault row counts");
    let mut other = state;
    other.log_root = Digest::ZERO;
    whole.finds(Family::Vaults, &key, Some(other.encode()), "block log");
    let mut other = whole.row.clone();
    other.applied_index += 1;
    whole.finds(Family::Vaults, &shard_row_key(SHARD), Some(other.encode()), "shard row is");
    // The rows and the snapshot agree on a table that lacks a member.
    whole.row.replicas.clear();
    let table = Some(whole.row.encode());
    whole.write(Family::Vaults, &shard_row_key(SHARD), table);
    let found = whole.check().expect_err("a member without a node is found");
    assert!(found.contains("has no node"), "{found}");
}

#[test]
fn later_owner_is_allowed_only_for_lagging_shard() {
    let mut whole = whole();
    let key = vault_row_key(whole.vault);
    let vaults = whole.check().expect("it is whole");
    let mut other = whole.state.clone();
    other.owner = ShardId(2);
    whole.write(Family::Vaults, &key, Some(other.encode()));
    let behind = |whole: &HealthyVault| check(&whole.disk, SHARD, &whole.row, true);
    assert!(behind(&whole).is_err(), "the epoch is this shard's");
    other.owner_epoch.0 += 1;
    whole.write(Family::Vaults, &key, Some(other.encode()));
    assert_eq!(behind(&whole), Ok(vaults - 1));
    assert!(whole.check().is_err(), "nothing follows that could release it");
}

#[test]
fn purged_vault_has_only_its_vault_row() {
    let mut whole = whole();
    let (key, row) = (vault_row_key(whole.vault), whole.state.clone());
    whole.finds(Family::Vaults, &key, Some(row.purged().encode()), "purged vault has rows in");
    for family in VAULT_FAMILIES {
        for (key, _) in whole.rows(family) {
            whole.write(family, &key, None);
        }
    }
    assert!(whole.check().is_err(), "a vault that is not purged misses its rows");
    whole.write(Family::Vaults, &key, Some(row.purged().encode()));
    assert!(whole.check().is_ok());
    let bare = row.purged();
    for wrong in [
        VaultRow { session_rows: 1, ..bare.clone() },
        VaultRow { history_floor: bare.height, ..bare.clone() },
        VaultRow { tree_anchor: row.tree_anchor.clone(), ..bare },
    ] {
        whole.finds(Family::Vaults, &key, Some(wrong.encode()), "purged vault has row Vault");
    }
}
