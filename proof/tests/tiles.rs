//! Checks tiles with the reader of `tlog_tiles`: the log that it reconstructs from our files must be ours.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::cell::RefCell;
use std::sync::LazyLock;

use crate::fixture::Nodes;
use ledger_proof::block_log::{self, Frontier};
use ledger_proof::rfc9162::{verify_consistency, verify_inclusion};
use ledger_proof::{LogNodes as _, LogResource, Tile, TileError, hash};
use ledger_types::Digest;
use proptest::prelude::*;
use tlog_tiles::{
    Error, Hash, TileHashReader, TileReader, check_record, check_tree, prove_record, prove_tree,
    tree_hash,
};

/// Tiles of three levels: the third begins with entry 65,536.
const SIZE_MAX: u64 = 70_000;
const HEIGHT: u8 = 8;

fn leaf(number: u64) -> Digest {
    hash::leaf(&number.to_be_bytes())
}

/// The longest log; every shorter one is a prefix of it.
static LOG: LazyLock<Nodes> = LazyLock::new(|| {
    let (mut nodes, mut frontier) = (Nodes::default(), Frontier::new());
    for number in 0..SIZE_MAX {
        nodes.append(&mut frontier, leaf(number));
    }
    nodes
});

/// Files of the log at one size, as a monitor fetches them: by path, bytes only.
struct Files {
    size: u64,
    /// Path of a tile whose first hash is corrupted.
    corrupt: Option<String>,
    fetched: RefCell<Vec<String>>,
}

impl Files {
    fn of(size: u64) -> Files {
        Files { size, corrupt: None, fetched: RefCell::new(Vec::new()) }
    }

    fn get(&self, path: &str) -> Vec<u8> {
        let LogResource::Hashes(tile) = LogResource::parse(path).unwrap() else { panic!("{path}") };
        let mut bytes = tile.hashes(self.size, &*LOG).unwrap();
        if self.corrupt.as_deref() == Some(path) {
            bytes[0] ^= 1;
        }
        self.fetched.borrow_mut().push(path.to_owned());
        bytes
    }
}

/// The path in our layout, where all tiles have the same height and paths omit it.
fn our_path(tile: &tlog_tiles::Tile) -> String {
    tile.path().replacen("tile/8/", "tile/", 1)
}

impl TileReader for Files {
    fn height(&self) -> u8 {
        HEIGHT
    }

    fn read_tiles(&self, tiles: &[tlog_tiles::Tile]) -> Result<Vec<Vec<u8>>, Error> {
        Ok(tiles.iter().map(|tile| self.get(&our_path(tile))).collect())
    }

    fn save_tiles(&self, _: &[tlog_tiles::Tile], _: &[Vec<u8>]) {}
}

fn root(size: u64) -> Digest {
    block_log::root_at(size, &*LOG).unwrap()
}

fn ours(hashes: &[Hash]) -> Vec<Digest> {
    hashes.iter().map(|hash| Digest(hash.0)).collect()
}

/// Checks the root, an inclusion proof and a consistency proof, all built from tiles, with both implementations.
fn assert_monitored(size: u64, index: u64, old_size: u64) {
    let files = Files::of(size);
    let root = root(size);
    // The reader checks the loaded tiles against the given root.
    let reader = TileHashReader::new(size, Hash(root.0), &files);
    assert_eq!(tree_hash(size, &reader).unwrap(), Hash(root.0));

    let path = prove_record(size, index, &reader).unwrap();
    check_record(&path, size, Hash(root.0), index, Hash(leaf(index).0)).unwrap();
    assert_eq!(verify_inclusion(&leaf(index), index, size, &ours(&path), &root), Ok(()));
    assert_eq!(ours(&path), block_log::inclusion_path(index, size, &*LOG).unwrap());

    let old_root = self::root(old_size);
    let path = prove_tree(size, old_size, &reader).unwrap();
    check_tree(&path, size, Hash(root.0), old_size, Hash(old_root.0)).unwrap();
    let verified = verify_consistency(old_size, &old_root, size, &root, &ours(&path));
    assert_eq!(verified, Ok(()));
    assert!(!files.fetched.borrow().is_empty());
}

#[test]
fn tiles_reconstruct_log_at_boundary_sizes() {
    for edge in [1, 2, 255, 256, 257, 511, 512, 65_535, 65_536, 65_537, 65_791, 65_792, SIZE_MAX] {
        for (index, old_size) in [(0, 1), (edge - 1, edge), (edge / 2, edge / 2 + 1)] {
            assert_monitored(edge, index, old_size);
        }
    }
}

#[test]
fn tile_corruption_is_detected() {
    let size = 66_000;
    for corrupt in ["tile/2/000.p/1", "tile/1/000", "tile/1/001.p/1", "tile/0/007"] {
        let mut files = Files::of(size);
        files.corrupt = Some(corrupt.to_owned());
        let (root, index) = (Hash(root(size).0), 7 * 256 + 9);
        let reader = TileHashReader::new(size, root, &files);
        // The reader does not compare every tile with the one above; the proof detects the rest.
        let checked = prove_record(size, index, &reader)
            .and_then(|path| check_record(&path, size, root, index, Hash(leaf(index).0)));
        assert!(checked.is_err(), "{corrupt}");
    }
}

#[test]
fn tiles_exist_exactly_for_log_size() {
    for size in [1, 255, 256, 300, 65_536, SIZE_MAX] {
        for theirs in tlog_tiles::Tile::new_tiles(HEIGHT, 0, size) {
            let resource = LogResource::parse(&our_path(&theirs)).unwrap();
            let tile = resource.tile().unwrap();
            assert!(tile.is_in(size), "{tile:?} of {size}");
            let width = usize::try_from(theirs.width()).unwrap();
            assert_eq!(tile.hashes(size, &*LOG).unwrap().len(), width * 32);
            let wider = Tile::new(tile.level(), tile.index(), tile.width() + 1);
            let next = Tile::new(tile.level(), tile.index() + 1, 1);
            if !tile.is_full() {
                assert!(!wider.unwrap().is_in(size), "{wider:?} of {size}");
                assert!(!next.unwrap().is_in(size), "{next:?} of {size}");
            }
        }
    }
}

#[test]
fn entry_bundles_match_their_tiles() {
    let data = |number: u64| vec![number as u8; number as usize * 3];
    let (mut nodes, mut frontier) = (Nodes::default(), Frontier::new());
    for number in 0..300 {
        nodes.append(&mut frontier, hash::leaf(&data(number)));
    }
    let read = |number| Ok(data(number));
    let tile = |level, index, width| Tile::new(level, index, width).unwrap();
    for (tile, numbers) in
        [(tile(0, 0, 256), 0..256u64), (tile(0, 1, 44), 256..300), (tile(0, 1, 3), 256..259)]
    {
        let entry = |number| [&(number as u16 * 3).to_be_bytes(), &data(number)[..]].concat();
        let expected: Vec<u8> = numbers.clone().flat_map(entry).collect();
        assert_eq!(tile.entries(300, read), Ok(expected));
        let hashes: Vec<u8> = numbers.flat_map(|number| hash::leaf(&data(number)).0).collect();
        assert_eq!(tile.hashes(300, &nodes), Ok(hashes));
    }
    let beyond = tile(0, 1, 45);
    assert_eq!(beyond.hashes(300, &nodes), Err(TileError::BeyondLog { size: 300 }));
    assert_eq!(beyond.entries(300, read), Err(TileError::BeyondLog { size: 300 }));
    let above = nodes.node(8, 0).unwrap().0.to_vec();
    assert_eq!(tile(1, 0, 1).hashes(300, &nodes), Ok(above));
    let one = tile(0, 0, 1);
    assert!(one.entries(1, |_| Ok(vec![0; 65_535])).is_ok());
    let too_long = one.entries(1, |_| Ok(vec![0; 65_536]));
    assert!(matches!(too_long, Err(TileError::Fault(_))), "{too_long:?}");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn tiles_reconstruct_log_of_any_size(
        (size, index, old_size) in (1..=SIZE_MAX).prop_flat_map(|size| (Just(size), 0..size, 1..=size))
    ) {
        assert_monitored(size, index, old_size);
    }
}

proptest! {
    #[test]
    fn tile_paths_match_tlog_tiles_crate(level in 0u8..64, index: u64, width in 1u16..=256, bits in 0u32..64) {
        let index = index >> bits;
        let theirs = tlog_tiles::Tile::new(HEIGHT, level, index, u32::from(width), false);
        let tile = Tile::new(level, index, width).unwrap();
        let path = LogResource::Hashes(tile).to_string();
        prop_assert_eq!(&path, &our_path(&theirs));
        prop_assert_eq!(LogResource::parse(&path), Ok(LogResource::Hashes(tile)));
        prop_assert_eq!(tlog_tiles::Tile::from_path(&path.replacen("tile/", "tile/8/", 1)).unwrap(), theirs);
    }

    /// A path-like string is either rejected or in canonical form.
    #[test]
    fn tile_path_parser_accepts_only_canonical_form(path in "(tile/)?(0|00|1|63|64|entries)/(x0{0,2}[0-9]{1,3}/){0,7}x?[0-9]{2,4}(\\.p/[0-9]{1,4})?/?") {
        if let Ok(resource) = LogResource::parse(&path) {
            prop_assert_eq!(resource.to_string(), path);
        }
    }
}
