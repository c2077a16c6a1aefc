//! Tests for receiving snapshots: chunk order, broken connections, restarts and competing receivers.

use super::super::files::file_path;
use super::*;

#[test]
fn receive_resumes_after_disconnect_and_restart() {
    let (_source, outgoing, manifest) = offered();
    let node = Node::added();
    let snapshots = node.snapshots();
    let mut staging = snapshots.receive(&manifest).unwrap();
    assert_eq!(staging.next(), Some((0, 0)));
    // Stop the transfer in the middle of a later file.
    while staging.next().is_some_and(|(file, offset)| file == 0 || offset == 0) {
        assert!(!transfer(&outgoing, &mut staging, 1));
    }
    let (next, bytes) = (staging.next().unwrap(), staging.bytes());
    drop(staging);
    let mut staging = snapshots.receive(&manifest).unwrap();
    assert_eq!((staging.next(), staging.bytes()), (Some(next), bytes));
    assert!(!transfer(&outgoing, &mut staging, 3));
    let next = staging.next();
    drop((staging, snapshots));
    let snapshots = node.snapshots();
    let mut staging = snapshots.receive(&manifest).unwrap();
    assert_eq!(staging.next(), next);
    assert!(transfer(&outgoing, &mut staging, usize::MAX));
    staging.finish().unwrap();
    assert_eq!(node.metrics.snapshot().snapshot_bytes_in, manifest.bytes());
}

#[test]
fn receive_verifies_bytes_from_before_restart() {
    let (_source, outgoing, manifest) = offered();
    let node = Node::added();
    let snapshots = node.snapshots();
    let mut staging = snapshots.receive(&manifest).unwrap();
    while staging.next().is_some_and(|(file, offset)| (file, offset) < (2, 1)) {
        assert!(!transfer(&outgoing, &mut staging, 1));
    }
    drop((staging, snapshots));
    let directory = incoming_directory(node.directory.path(), manifest.id);
    let spoil = |file: u32| {
        let path = file_path(&directory, file);
        let mut bytes = fs::read(&path).unwrap();
        bytes[7] ^= 1;
        fs::write(&path, bytes).unwrap();
    };
    spoil(1);
    spoil(2);
    let snapshots = node.snapshots();
    let mut staging = snapshots.receive(&manifest).unwrap();
    // Corruption in the partial file is detected when it is complete, and the file is truncated.
    let error = loop {
        let (file, offset) = staging.next().unwrap();
        let bytes = outgoing.read_chunk(manifest.id, file, offset, 5000).unwrap();
        if let Err(error) = staging.write(file, offset, &bytes, &hash::plain(&bytes)) {
            break error;
        }
    };
    assert!(matches!(error, SnapshotError::FileDigest { file: 2 }), "{error}");
    assert_eq!(staging.next(), Some((2, 0)));
    assert!(transfer(&outgoing, &mut staging, usize::MAX));
    // Corruption in the complete file is detected by the final verification.
    let error = staging.finish().unwrap_err();
    assert!(matches!(error, SnapshotError::FileDigest { file: 1 }), "{error}");
    let mut staging = snapshots.receive(&manifest).unwrap();
    assert_eq!(staging.next(), Some((1, 0)));
    assert!(transfer(&outgoing, &mut staging, usize::MAX));
    staging.finish().unwrap();
    assert_eq!(node.metrics.snapshot().snapshots_rejected, 1);
}

#[test]
fn receive_rejects_misplaced_or_invalid_chunks() {
    let (_source, outgoing, manifest) = offered();
    let node = Node::added();
    let snapshots = node.snapshots();
    let mut staging = snapshots.receive(&manifest).unwrap();
    let bytes = outgoing.read_chunk(manifest.id, 0, 0, 100).unwrap();
    let digest = hash::plain(&bytes);
    for (file, offset) in [(0, 1), (1, 0), (99, 0)] {
        let error = staging.write(file, offset, &bytes, &digest).unwrap_err();
        assert!(matches!(error, SnapshotError::UnexpectedOffset { .. }), "{error}");
    }
    let error = staging.write(0, 0, &bytes, &hash::plain(b"other")).unwrap_err();
    assert!(matches!(error, SnapshotError::ChunkDigest { .. }), "{error}");
    let long = vec![0; manifest.files[0].bytes as usize + 1];
    for wrong in [&long[..], &[]] {
        let error = staging.write(0, 0, wrong, &hash::plain(wrong)).unwrap_err();
        assert!(matches!(error, SnapshotError::ChunkLength { .. }), "{error}");
    }
    staging.write(0, 0, &bytes, &digest).unwrap();
    assert_eq!(staging.next(), Some((0, 100)));
    let error = staging.finish().unwrap_err();
    assert!(matches!(error, SnapshotError::Incomplete { file: 0, offset: 100 }), "{error}");
}

#[test]
fn newer_receiver_supersedes_older_one() {
    let source = source();
    let outgoing = source.snapshots();
    let (first, second) = (create_small(&source, &outgoing), create_small(&source, &outgoing));
    let node = Node::added();
    let snapshots = node.snapshots();
    let mut old = snapshots.receive(&first).unwrap();
    assert!(!transfer(&outgoing, &mut old, 4));
    let mut new = snapshots.receive(&second).unwrap();
    let directory = |one: &SnapshotManifest| incoming_directory(node.directory.path(), one.id);
    assert!(!directory(&first).exists() && directory(&second).exists());
    let (file, offset) = old.next().unwrap();
    let bytes = outgoing.read_chunk(first.id, file, offset, 100).unwrap();
    let error = old.write(file, offset, &bytes, &hash::plain(&bytes)).unwrap_err();
    assert!(matches!(error, SnapshotError::Replaced(SHARD)), "{error}");
    assert!(matches!(old.finish().unwrap_err(), SnapshotError::Replaced(SHARD)));
    assert!(transfer(&outgoing, &mut new, usize::MAX));
    // Receiving the same snapshot again also supersedes the earlier receiver, but keeps its data.
    let again = snapshots.receive(&second).unwrap();
    assert!(matches!(new.finish().unwrap_err(), SnapshotError::Replaced(SHARD)));
    assert!(snapshots.begin_install(&second).is_err(), "it is not verified yet");
    assert_eq!(again.next(), None);
    again.finish().unwrap();
    snapshots.begin_install(&second).unwrap();
    assert!(matches!(snapshots.receive(&first).unwrap_err(), SnapshotError::Installing(SHARD)));
    assert_eq!(snapshots.discard(SHARD, second.id), None, "it is being installed");
    let path = snapshots.end_install(SHARD, second.id);
    assert_eq!(path, directory(&second));
    snapshots.receive(&first).unwrap();
    assert_eq!(snapshots.discard(SHARD, second.id), None, "not what the shard receives");
    assert_eq!(snapshots.discard(SHARD, first.id), Some(directory(&first)));
}

#[test]
fn unresumable_snapshots_are_removed_at_startup() {
    let (_source, outgoing, manifest) = offered();
    let node = Node::added();
    let mut staging = node.snapshots().receive(&manifest).unwrap();
    assert!(!transfer(&outgoing, &mut staging, 4));
    drop(staging);
    let kept = incoming_directory(node.directory.path(), manifest.id);
    let without = incoming_directory(node.directory.path(), SnapshotId([1; 16]));
    fs::create_dir_all(&without).unwrap();
    let corrupt = incoming_directory(node.directory.path(), SnapshotId([2; 16]));
    fs::create_dir_all(&corrupt).unwrap();
    fs::write(corrupt.join("manifest"), b"no manifest").unwrap();
    let misplaced = incoming_directory(node.directory.path(), SnapshotId([5; 16]));
    copy_directory(&kept, &misplaced);
    let snapshots = node.snapshots();
    assert!(kept.exists() && !without.exists() && !corrupt.exists() && !misplaced.exists());
    assert!(snapshots.receive(&manifest).unwrap().bytes() > 0);
}
