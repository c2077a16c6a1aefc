//! Vault snapshots: files with one vault's content at one height, written on request.
//!
//! They are stored under `vault-snapshots` in the data directory, in the same line format as an export. The content is
//! streamed page by page from a consistent view, without blocking the shard. The snapshots of a purged vault are
//! deleted.

mod files;

use std::io::{self, Write};
use std::path::{Path, PathBuf};

use ledger_client::{VaultSnapshotManifest, item_lines};
use ledger_shard::{
    ContentCursor, ContentPage, ContentQuery, QueryError, StateReader, StateView, VaultRow,
    VaultStatus, query,
};
use ledger_types::{Digest, VaultRef};
use thiserror::Error;
use tracing::{info, warn};

use files::{Files, SnapshotWriter};

/// Snapshots kept per vault: those with the greatest heights.
pub const KEPT_PER_VAULT: usize = 3;

/// Why a snapshot failed. Nothing of it is left on the disk.
#[derive(Debug, Error)]
#[allow(missing_docs, reason = "the error messages document the fields")]
pub enum VaultSnapshotError {
    /// The vault cannot be read locally.
    #[error(transparent)]
    Query(#[from] QueryError),
    #[error("the vault was deleted")]
    Deleted,
    #[error("the snapshot was cancelled")]
    Stopped,
    #[error("not enough disk space for a snapshot: {free} bytes are free, and {min} are reserved")]
    DiskSpace { free: u64, min: u64 },
    #[error("failed to {doing} {}: {source}", path.display())]
    File { doing: &'static str, path: PathBuf, source: io::Error },
}

/// The origin of a snapshot, as recorded in its manifest.
#[derive(Clone, Copy, Debug)]
pub struct Writer<'a> {
    /// Domain of the cluster that wrote the snapshot.
    pub cluster: &'a str,
    /// Name of the node that wrote the snapshot.
    pub node: &'a str,
}

/// A complete and durable snapshot.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct VaultSnapshot {
    /// Block height of the snapshot.
    pub height: u64,
    /// State root of the vault at the snapshot's height.
    pub state_root: Digest,
    /// The absolute path of the file. Its manifest is next to it.
    pub path: PathBuf,
}

/// The snapshots of vaults in a data directory.
#[derive(Debug)]
pub struct VaultSnapshots {
    files: Files,
}

impl VaultSnapshots {
    /// Opens the snapshots in a data directory, and removes unfinished ones of an earlier process.
    pub fn open(data_dir: &Path) -> VaultSnapshots {
        let files = Files::new(data_dir, files::reserve_bytes);
        match files.remove_leftovers() {
            Ok(0) => {}
            Ok(count) => info!(count, "removed incomplete vault snapshot files"),
            // Leftover files only use disk space, and the next start retries their removal.
            Err(error) => warn!(%error, "failed to remove incomplete vault snapshot files"),
        }
        VaultSnapshots { files }
    }

    /// Writes a vault's content at its local tip, from a consistent view that blocks no writer. An existing snapshot of
    /// the same block is reused, because its bytes would be identical. Blocking and slow. `go_on` is called every few
    /// thousand items; if it returns false, the snapshot is cancelled and leaves no files.
    pub fn create(
        &self,
        reader: &StateReader,
        vault: VaultRef,
        writer: Writer<'_>,
        go_on: &dyn Fn() -> bool,
    ) -> Result<VaultSnapshot, VaultSnapshotError> {
        let view = reader.view();
        // Check `go_on` after taking the view, so that the caller's preconditions hold for this view.
        if !go_on() {
            return Err(VaultSnapshotError::Stopped);
        }
        let row = query::stored_row(&view, vault)?;
        check_alive(&row)?;
        let path = self.files.path(vault, row.height);
        let (height, state_root) = (row.height, row.state_root);
        let snapshot = VaultSnapshot { height, state_root, path };
        if has_snapshot_of(&snapshot.path, &row) {
            return Ok(snapshot);
        }
        let mut growing = self.files.grow(vault, row.height, go_on)?;
        let counts = write_content(&view, vault, height, &mut growing)?;
        let written = growing.finish()?;
        let manifest = VaultSnapshotManifest {
            cluster: writer.cluster.to_owned(),
            vault: vault.to_string(),
            height,
            block_hash: row.block_hash.to_string(),
            state_root: row.state_root.to_string(),
            block_time_ns: row.block_time_ns,
            entities: counts.entities,
            relationships: counts.relationships,
            node: writer.node.to_owned(),
            ..VaultSnapshotManifest::of(written.measure())
        };
        // The view does not show whether the vault was purged meanwhile.
        let is_wanted = || {
            check_alive(&reader.tip(vault)?)?;
            if go_on() { Ok(()) } else { Err(VaultSnapshotError::Stopped) }
        };
        self.files.publish(written, &manifest, &is_wanted)?;
        Ok(snapshot)
    }

    /// Removes the files of locally purged vaults. Anything that cannot be removed or checked now is left to the next
    /// call.
    pub fn remove_purged(&self, reader: &StateReader) {
        let is_purged = |vault| {
            let row = reader.tip(vault);
            row.is_ok_and(|row| row.status == VaultStatus::Purged)
        };
        match self.files.remove_vaults(&is_purged) {
            Ok(removed) => {
                for vault in removed {
                    info!(%vault, "removed snapshots of purged vault");
                }
            }
            Err(error) => warn!(%error, "failed to remove snapshots of purged vaults"),
        }
    }
}

fn check_alive(row: &VaultRow) -> Result<(), VaultSnapshotError> {
    if row.status.is_deleted() { Err(VaultSnapshotError::Deleted) } else { Ok(()) }
}

/// True if a snapshot of the vault's tip block already exists at `path`.
fn has_snapshot_of(path: &Path, row: &VaultRow) -> bool {
    let Ok(Some(manifest)) = VaultSnapshotManifest::beside(path) else { return false };
    let is_long_enough = path.metadata().is_ok_and(|file| file.len() == manifest.bytes);
    is_long_enough && manifest.block_hash == row.block_hash.to_string()
}

/// Numbers of items written.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
struct Counts {
    entities: u64,
    relationships: u64,
}

/// Writes a vault's whole content from the view, in which its tip is at `height`.
fn write_content(
    view: &dyn StateView,
    vault: VaultRef,
    height: u64,
    out: &mut SnapshotWriter<'_>,
) -> Result<Counts, VaultSnapshotError> {
    // Evaluate expiry at the block's time, so that all snapshots of a block are identical on every node.
    let time_s = query::read_time_s(view, vault, Some(height), 0)?;
    let query = ContentQuery { vault, height, time_s, with_relationships: true };
    let (mut counts, mut next) = (Counts::default(), Some(ContentCursor::Entities(None)));
    while let Some(cursor) = next {
        let (page, after) = query::content(view, query, &cursor)?;
        match &page {
            ContentPage::Entities(items) => counts.entities += items.len() as u64,
            ContentPage::Relationships(items) => counts.relationships += items.len() as u64,
        }
        out.page(|out| write_page(out, &page))?;
        next = after;
    }
    Ok(counts)
}

fn write_page(out: &mut impl Write, page: &ContentPage) -> io::Result<()> {
    match page {
        ContentPage::Entities(items) => items.iter().try_for_each(|one| {
            item_lines::write_entity(out, &one.key, &one.value, one.expires_at)
        }),
        ContentPage::Relationships(items) => items.iter().try_for_each(|one| {
            item_lines::write_relationship(out, &one.resource, &one.relation, &one.subject)
        }),
    }
}
