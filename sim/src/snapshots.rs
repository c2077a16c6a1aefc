//! Snapshots between nodes: created from one view, fetched in steps, verified, and installed with a marker.
//!
//! Follows the same rules as production: vaults that are equally new locally are kept, a partially replaced vault has
//! no row, and a crash between any two steps is repaired at the next startup.

use std::collections::BTreeSet;
use std::rc::Rc;

use ledger_proof::{ReadFault, Record, hash};
use ledger_shard_core::effects::{
    CreateSnapshot, Effects, Input, InstallSnapshot, Role, SnapshotPhase,
};
use ledger_shard_core::key_values::key_value_header;
use ledger_shard_core::rows::{
    LocalState, OwnedRow, OwnedState, PromiseRow, VAULT_FAMILIES, VaultRow, encode_hard_state,
    owned_row_key, owned_rows_range, prefix_end, promise_key, raft_entry_range,
    raft_hard_state_key, raft_local_key, shard_row_key, split_latest, split_vault_row_key,
    vault_range, vault_row_key,
};
use ledger_shard_core::snapshot::{SnapshotFile, SnapshotId, SnapshotManifest};
use ledger_shard_core::view::{Family, RowWrite, StateView};
use ledger_types::{OwnerEpoch, ReplicaId, ShardId, VaultRef};

use crate::boot::{self, delete, put};
use crate::disk::Disk;
use crate::installation::{Installation, Kind, Marker, Plan};
use crate::node::Node;
use crate::recompute;
use crate::sabotage::Sabotage;
use crate::setup::CLUSTER;
use crate::world::{Work, World};

/// Prefix of the keys of installation markers.
pub(crate) const MARKER_PREFIX: &[u8] = b"install/";
/// Maximum number of steps of a transfer.
const FETCH_STEPS_MAX: u64 = 8;
/// Number of steps without a response after which a transfer fails.
const FETCH_MISSES_MAX: u32 = 10;

/// Keys and values in key order.
type Rows = Vec<(Vec<u8>, Vec<u8>)>;

/// A snapshot: its manifest, and its rows by column family.
pub(crate) struct SnapshotCopy {
    pub(crate) manifest: SnapshotManifest,
    rows: Vec<(Family, Rows)>,
}

/// A snapshot transfer in progress.
pub(crate) struct Transfer {
    number: u64,
    manifest: Box<SnapshotManifest>,
    steps_left: u64,
    misses: u32,
}

impl World {
    /// Schedules the snapshot work of a step.
    pub(crate) fn queue_snapshots(&mut self, place: usize, effects: &mut Effects) {
        for wanted in effects.snapshots.drain(..) {
            self.slow_work(place, Work::CreateSnapshot(wanted));
        }
        for wanted in effects.snapshot_fetches.drain(..) {
            self.snapshots_made += 1;
            let (number, shard) = (self.snapshots_made, wanted.manifest.shard);
            let steps_left = self.disks.within(1, FETCH_STEPS_MAX);
            self.slow_work(place, Work::Fetch { shard, number });
            let Some(process) = &mut self.nodes[place].process else { return };
            let manifest = wanted.manifest;
            process.fetching.insert(shard, Transfer { number, manifest, steps_left, misses: 0 });
        }
        let node = &mut self.nodes[place];
        let Some(process) = &mut node.process else { return };
        for id in effects.releases.drain(..) {
            process.outgoing.remove(&id);
        }
        for (shard, id) in effects.discards.drain(..) {
            if node.incoming.get(&shard).is_some_and(|cut| cut.manifest.id == id) {
                node.incoming.remove(&shard);
            }
        }
    }

    /// Schedules the next step of a snapshot or a destruction.
    pub(crate) fn slow_work(&mut self, place: usize, work: Work) {
        let wait_us = self.snapshot_wait();
        self.work_after(place, wait_us, work);
    }

    fn snapshot_wait(&mut self) -> u64 {
        let longest = if self.network.is_healed { 20_000 } else { self.swarm.snapshot_us };
        1 + self.disks.below(longest)
    }

    fn snapshot_fails(&mut self) -> bool {
        let share = if self.network.is_healed { 0 } else { self.swarm.snapshot_fails };
        self.disks.hits(share)
    }

    /// Creates a snapshot and reports it to the core.
    pub(crate) fn cut(&mut self, place: usize, wanted: &CreateSnapshot) {
        self.snapshots_made += 1;
        let mut id = [0; 16];
        id[8..].copy_from_slice(&self.snapshots_made.to_be_bytes());
        let fails = self.snapshot_fails();
        let node = &mut self.nodes[place];
        let lies = self.options.sabotage == Some(Sabotage::WrongSnapshotRow);
        let cut = if fails { None } else { cut_rows(&node.disk, wanted, SnapshotId(id), lies) };
        let is_corrupt = cut.is_none() && !fails && self.has_corrupt_state(place, wanted.shard);
        let node = &mut self.nodes[place];
        let manifest = cut.as_ref().map(|cut| Box::new(cut.manifest.clone()));
        let process = node.process.as_mut().expect("cuts of a running process");
        match cut {
            Some(cut) => {
                self.counts.snapshots_created += 1;
                process.outgoing.insert(cut.manifest.id, Rc::new(cut));
            }
            None => self.counts.snapshots_failed += 1,
        }
        let (shard, to) = (wanted.shard, wanted.to.replica_id);
        if is_corrupt {
            // Another replica can create it, and repair this one.
            self.unreadable(place, shard);
        }
        self.give(place, Input::SnapshotCreated { shard, to, manifest });
    }

    /// Takes one step of a transfer.
    pub(crate) fn fetch_step(&mut self, place: usize, shard: ShardId, number: u64) {
        let process = self.nodes[place].process.as_ref().expect("checked by the caller");
        let Some(fetching) = process.fetching.get(&shard) else { return };
        if fetching.number != number {
            return;
        }
        let (id, sender) = (fetching.manifest.id, fetching.manifest.sender.node);
        let from = self.places.get(&sender).copied().filter(|&from| {
            let is_open = self.network.is_open(from, place) && self.network.is_open(place, from);
            is_open && self.nodes[from].pauses == 0
        });
        let held = from.and_then(|from| {
            let sender = self.nodes[from].process.as_ref()?;
            Some((from, sender.outgoing.get(&id)?.clone()))
        });
        let (wait_us, fails) = (self.snapshot_wait(), self.snapshot_fails());
        let process = self.nodes[place].process.as_mut().expect("just seen");
        let fetching = process.fetching.get_mut(&shard).expect("just seen");
        let Some((from, cut)) = held else {
            fetching.misses += 1;
            if fetching.misses > FETCH_MISSES_MAX {
                return self.end_fetch(place, shard, None);
            }
            return self.work_after(place, wait_us, Work::Fetch { shard, number });
        };
        fetching.steps_left -= 1;
        process.placement.snapshot_steps += 1;
        if fetching.steps_left == 0 {
            // A failed transfer returns bytes that do not match the manifest, which is how it is detected.
            let verified = cut.matches(&fetching.manifest, fails).then_some(cut);
            return self.end_fetch(place, shard, verified);
        }
        // As if every step but the last fetched some of the files.
        let files = fetching.manifest.files.len() as u64;
        let brought = u32::try_from(files.saturating_sub(fetching.steps_left)).expect("few files");
        self.work_after(place, wait_us, Work::Fetch { shard, number });
        self.give(from, Input::SnapshotProgress { shard, id, place: (brought, 0) });
    }

    fn end_fetch(&mut self, place: usize, shard: ShardId, cut: Option<Rc<SnapshotCopy>>) {
        let node = &mut self.nodes[place];
        let process = node.process.as_mut().expect("checked by the caller");
        let fetching = process.fetching.remove(&shard).expect("the transfer is in progress");
        let (id, verified) = (fetching.manifest.id, cut.is_some());
        if let Some(cut) = cut {
            node.incoming.insert(shard, cut);
        } else {
            self.counts.snapshots_failed += 1;
        }
        self.give(place, Input::SnapshotFetched { shard, id, verified });
    }

    /// Starts the installation, after everything before it was written and applied.
    pub(crate) fn begin_install(&mut self, place: usize, wanted: InstallSnapshot) {
        let shard = wanted.manifest.shard;
        // Applying the preceding entries may have found a corrupt row, which stops the process.
        let node = &mut self.nodes[place];
        let Some(process) = &mut node.process else { return };
        let is_corrupt = process.corrupt.contains_key(&shard);
        if is_corrupt {
            let applied = process.core.status(shard).map_or(0, |status| status.applied);
            let last = node.replaced.entry(shard).or_default();
            *last = applied.max(*last);
        }
        process.installing.insert(shard, Installation::new(wanted, is_corrupt));
        self.slow_work(place, Work::Install { shard, step: 0 });
    }

    /// Takes one step of an installation: marker, rows, end.
    pub(crate) fn install_step(&mut self, place: usize, shard: ShardId, step: u8) {
        if step == 0 && !self.may_change_rows(place, shard) {
            return self.slow_work(place, Work::Install { shard, step });
        }
        let node = &mut self.nodes[place];
        let process = node.process.as_ref().expect("checked by the caller");
        let mut installation =
            process.installing.get(&shard).expect("the installation is in progress").clone();
        let InstallSnapshot { manifest, replica_id, hard_state, .. } = &installation.wanted;
        let Some(cut) = node.incoming.get(&shard).filter(|cut| cut.manifest.id == manifest.id)
        else {
            return self.fail("install", format!("node {place}: the files of {shard} are gone"));
        };
        let cut = cut.clone();
        let kind = installation.kind;
        if step == 0 {
            match Plan::new(&node.disk, &cut, kind) {
                Ok(plan) => installation.plan = plan,
                // Local rows are corrupt: retry with a full replacement.
                Err(_) => installation.kind = Kind::Everything,
            }
        }
        let is_planned = installation.kind == kind;
        if is_planned {
            let marker = Marker { kind, replica_id: *replica_id, hard_state: *hard_state };
            run_step(node, &cut, &marker, &installation.plan, step);
        }
        let process = node.process.as_mut().expect("still running");
        if step < 2 {
            let left = installation.plan.left.clone();
            process.installing.insert(shard, installation);
            if step == 0 {
                // The shards that own the skipped corrupt vaults need a repair too.
                left.into_iter().for_each(|owner| self.unreadable(place, owner));
            }
            if step == 1 && self.install_fails() {
                return self.not_installed(place, shard);
            }
            let step = step + u8::from(is_planned);
            return self.slow_work(place, Work::Install { shard, step });
        }
        process.changing = None;
        process.installing.remove(&shard);
        node.incoming.remove(&shard);
        self.counts.snapshots_installed += 1;
        let row = &manifest.row;
        if !installation.wanted.keeps_log {
            self.check_in_time(manifest, *replica_id);
        }
        self.report(|| format!("node {place} shard {shard} installed {}", row.applied_index));
        self.check_installed(place, manifest, &installation.plan);
        self.installed(place, &installation);
    }

    /// Resumes installations that a crash interrupted. Returns false if the disk is corrupt.
    pub(crate) fn finish_installs(&mut self, place: usize) -> bool {
        let node = &mut self.nodes[place];
        let (from, to) = (MARKER_PREFIX.to_vec(), prefix_end(MARKER_PREFIX));
        let mut marked = Vec::new();
        let scanned = node.disk.scan(Family::Meta, &from, &to, &mut |key, value| {
            marked.push((key.to_vec(), value.to_vec()));
            true
        });
        if scanned.is_err() {
            return false;
        }
        for (key, value) in marked {
            let node = &mut self.nodes[place];
            let shard = key[MARKER_PREFIX.len()..].try_into().expect("a marker names a shard");
            let shard = ShardId(u64::from_be_bytes(shard));
            let marker = Marker::decode(&value);
            if node.broken_installs.contains(&shard) {
                continue;
            }
            let Some(cut) = node.incoming.get(&shard).cloned() else {
                self.fail("install", format!("node {place}: the files of {shard} are gone"));
                return false;
            };
            node.incoming.remove(&shard);
            let Ok(plan) = Plan::new(&node.disk, &cut, marker.kind) else {
                // Local rows are corrupt. The replica is stopped until it gets another snapshot.
                node.broken_installs.insert(shard);
                continue;
            };
            (0..3).for_each(|step| run_step(node, &cut, &marker, &plan, step));
            self.counts.snapshots_resumed += 1;
            if marker.kind == Kind::State {
                let index = cut.manifest.row.applied_index;
                self.checker.state_replaced(marker.replica_id, index);
            }
            self.check_installed(place, &cut.manifest, &plan);
        }
        true
    }

    /// While a leader keeps a snapshot for a member, its log must retain the entries after it. Otherwise the member
    /// would immediately need another snapshot, and never catch up if snapshots are slower than writes. Ignores former
    /// members, and logs that were corrupt.
    fn check_in_time(&mut self, manifest: &SnapshotManifest, receiver: ReplicaId) {
        let Some(&sender) = self.places.get(&manifest.sender.node) else { return };
        let Some(process) = &self.nodes[sender].process else { return };
        let Some(status) = process.core.status(manifest.shard) else { return };
        let is_member = status.members.iter().any(|one| one.replica.replica_id == receiver);
        let is_kept = process.outgoing.contains_key(&manifest.id) && status.role == Role::Leader;
        let (index, first) = (manifest.row.applied_index, status.first_index);
        let is_lost = self.nodes[sender].logs_lost.get(&manifest.shard) > Some(&index);
        if is_kept && is_member && first > index + 1 && !is_lost {
            let detail = format!("shard {}: snapshot {index}, log from {first}", manifest.shard);
            self.fail("log retained for snapshot", detail);
        }
    }

    /// Checks that the installed rows match the manifest and each other.
    fn check_installed(&mut self, place: usize, manifest: &SnapshotManifest, plan: &Plan) {
        // Vaults that were newer locally are kept, and one of their rows may be corrupt.
        let is_corrupt = !plan.left.is_empty() || self.has_corrupt_state(place, manifest.shard);
        if self.options.is_blind || is_corrupt {
            return;
        }
        match recompute::check(&self.nodes[place].disk, manifest.shard, &manifest.row, true) {
            Ok(vaults) => self.counts.vaults_recomputed += vaults,
            Err(detail) => {
                let detail = format!("node {place}, shard {}: {detail}", manifest.shard);
                self.fail("installed rows", detail);
            }
        }
    }

    /// True if a shard's rows must not be read now.
    pub(crate) fn is_installing(&self, place: usize, shard: ShardId) -> bool {
        let status = self.nodes[place].status(shard);
        status.is_some_and(|status| status.snapshot == SnapshotPhase::Installing)
    }
}

impl SnapshotCopy {
    /// True if the received rows match the manifest.
    fn matches(&self, manifest: &SnapshotManifest, is_changed_on_the_way: bool) -> bool {
        if self.rows.len() != manifest.files.len() {
            return false;
        }
        self.rows.iter().zip(&manifest.files).all(|((family, rows), file)| {
            let mut bytes = records(rows);
            if is_changed_on_the_way && let Some(byte) = bytes.last_mut() {
                *byte ^= 1;
            }
            *family == file.family && hash::plain(&bytes) == file.digest
        })
    }

    /// The rows of one column family, in order.
    pub(crate) fn family(&self, family: Family) -> impl Iterator<Item = &(Vec<u8>, Vec<u8>)> {
        let rows = self.rows.iter().filter(move |(of, _)| *of == family);
        rows.flat_map(|(_, rows)| rows)
    }
}

fn records(rows: &[(Vec<u8>, Vec<u8>)]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for (key, value) in rows {
        bytes.extend_from_slice(&key_value_header(key.len(), value.len()));
        bytes.extend_from_slice(key);
        bytes.extend_from_slice(value);
    }
    bytes
}

/// The vaults of a shard, in order.
pub(crate) fn owned_vaults(disk: &Disk, shard: ShardId) -> Result<Vec<VaultRef>, ReadFault> {
    Ok(owned_lines(disk, shard)?.into_iter().map(|(vault, _)| vault).collect())
}

/// The vaults of a shard, in order, each with its ownership epoch.
pub(crate) fn owned_lines(
    disk: &Disk,
    shard: ShardId,
) -> Result<Vec<(VaultRef, OwnerEpoch)>, ReadFault> {
    let mut lines = Vec::new();
    let (from, to) = owned_rows_range(shard);
    disk.scan(Family::Vaults, &from, &to, &mut |key, value| {
        let owned = OwnedRow::decode(value).expect("rows are well-formed");
        if owned.state == OwnedState::Active {
            let vault =
                VaultRef::from_prefix(&key[9..]).expect("an owned table key contains a vault");
            lines.push((vault, owned.owner_epoch));
        }
        true
    })?;
    Ok(lines)
}

/// The vaults in a shard's snapshots: those that it owns, and those that it has released and no local shard has
/// adopted.
fn stored_vaults(disk: &Disk, shard: ShardId) -> Result<Vec<VaultRef>, ReadFault> {
    let mut vaults = Vec::new();
    let (from, to) = owned_rows_range(shard);
    for (key, _) in disk.range(Family::Vaults, &from, &to) {
        let vault = VaultRef::from_prefix(&key[9..]).expect("an owned table key contains a vault");
        let row = disk.get(Family::Vaults, &vault_row_key(vault))?;
        let row = row.map(|row| VaultRow::decode(&row).expect("rows are well-formed"));
        if row.is_some_and(|row| row.owner == shard) {
            vaults.push(vault);
        }
    }
    Ok(vaults)
}

/// The current rows of a shard; `None` if one is corrupt or the receiver is not a member.
fn cut_rows(
    disk: &Disk,
    wanted: &CreateSnapshot,
    id: SnapshotId,
    lies: bool,
) -> Option<SnapshotCopy> {
    let shard = wanted.shard;
    let row = boot::shard_row(disk, shard).ok()?;
    let conf = &row.conf_state;
    let lists = [&conf.voters, &conf.learners, &conf.voters_outgoing, &conf.learners_next];
    if !lists.iter().any(|ids| ids.contains(&wanted.to.replica_id.0)) {
        return None;
    }
    let read = |family, (from, to): (Vec<u8>, Vec<u8>)| {
        let mut rows = Vec::new();
        let scanned = disk.scan(family, &from, &to, &mut |key, value| {
            rows.push((key.to_vec(), value.to_vec()));
            true
        });
        scanned.ok().map(|()| rows)
    };
    let vaults = stored_vaults(disk, shard).ok()?;
    // A vault has a later local owner: the table is from an older state, whose log has not been replayed yet.
    if owned_vaults(disk, shard).ok()?.iter().any(|vault| !vaults.contains(vault)) {
        return None;
    }
    let mut tables = vec![(shard_row_key(shard), row.encode())];
    for &vault in &vaults {
        let key = vault_row_key(vault);
        let value = disk.get(Family::Vaults, &key).ok()??;
        tables.push((key, value));
    }
    tables.extend(read(Family::Vaults, owned_rows_range(shard))?);
    let mut rows = vec![(Family::Vaults, tables)];
    for family in VAULT_FAMILIES {
        let mut all = Vec::new();
        for &vault in &vaults {
            all.extend(read(family, vault_range(vault))?);
        }
        rows.push((family, all));
    }
    if lies && shard != ShardId::SYSTEM {
        falsify(&mut rows);
    }
    let file = |(family, rows): &(Family, Rows)| {
        let bytes = records(rows);
        let (count, digest) = (rows.len() as u64, hash::plain(&bytes));
        SnapshotFile { family: *family, rows: count, bytes: bytes.len() as u64, digest }
    };
    let files = rows.iter().map(file).collect();
    let (cluster, sender) = (CLUSTER, wanted.from);
    Some(SnapshotCopy {
        manifest: SnapshotManifest { id, cluster, shard, sender, row, files },
        rows,
    })
}

/// A deliberate bug: changes the value of an entity and the hash in its record, so that the row is consistent in
/// itself.
fn falsify(rows: &mut [(Family, Rows)]) {
    let latest = rows.iter_mut().filter(|(family, _)| *family == Family::Latest);
    for (_, row) in latest.flat_map(|(_, rows)| rows) {
        let (record, value) = split_latest(row).expect("rows are well-formed");
        if !value.is_empty() {
            let mut record = Record::decode(record).expect("rows are well-formed");
            let value = [value, b"!"].concat();
            record.value_hash = hash::plain(&value);
            *row = [&record.encode()[..], &value].concat();
            return;
        }
    }
}

/// Runs one step of an installation. Each step is idempotent.
fn run_step(node: &mut Node, cut: &SnapshotCopy, marker: &Marker, plan: &Plan, step: u8) {
    let Plan { taken, dropped, .. } = plan;
    let vaults: Vec<VaultRef> = taken.iter().chain(dropped).copied().collect();
    let shard = cut.manifest.shard;
    match step {
        0 => {
            let mut rows = vec![put(Family::Meta, Marker::key(shard), marker.encode())];
            rows.extend(vaults.iter().map(|&vault| delete(Family::Vaults, vault_row_key(vault))));
            for (key, value) in cut.family(Family::Vaults) {
                if let Some(vault) = split_vault_row_key(key).filter(|one| taken.contains(one)) {
                    let row = VaultRow::decode(value).expect("rows are well-formed");
                    let line = OwnedRow { owner_epoch: row.owner_epoch, state: OwnedState::Active };
                    rows.push(put(Family::Vaults, owned_row_key(shard, vault), line.encode()));
                }
            }
            node.disk.write(rows);
            node.disk.sync();
        }
        1 => {
            for family in VAULT_FAMILIES {
                let mut rows = Vec::new();
                for &vault in &vaults {
                    let (from, to) = vault_range(vault);
                    let old = node.disk.range(family, &from, &to);
                    rows.extend(old.map(|(key, _)| delete(family, key.to_vec())));
                }
                let is_taken = |key: &[u8]| {
                    VaultRef::from_prefix(key).is_some_and(|vault| taken.contains(&vault))
                };
                let new = cut.family(family).filter(|(key, _)| is_taken(key));
                rows.extend(new.map(|(key, value)| put(family, key.clone(), value.clone())));
                node.disk.write_flushed(rows);
            }
        }
        _ => {
            node.disk.write(last_rows(&node.disk, cut, marker, taken));
            node.disk.sync();
        }
    }
    if let Some(process) = &mut node.process
        && step != 1
    {
        process.applier.forget(shard, &vaults);
    }
}

/// The rows of the last step, written atomically: the vaults appear, and the log begins after the snapshot.
fn last_rows(
    disk: &Disk,
    cut: &SnapshotCopy,
    marker: &Marker,
    taken: &BTreeSet<VaultRef>,
) -> Vec<RowWrite> {
    let shard = cut.manifest.shard;
    let (from, to) = owned_rows_range(shard);
    let owned = disk.range(Family::Vaults, &from, &to);
    let mut rows: Vec<RowWrite> =
        owned.map(|(key, _)| delete(Family::Vaults, key.to_vec())).collect();
    for (key, value) in cut.family(Family::Vaults) {
        if split_vault_row_key(key).is_none_or(|vault| taken.contains(&vault)) {
            rows.push(put(Family::Vaults, key.clone(), value.clone()));
        }
    }
    rows.push(delete(Family::Meta, Marker::key(shard)));
    if marker.kind == Kind::State {
        return rows;
    }
    let (from, to) = raft_entry_range(shard, 0, u64::MAX);
    let log = disk.range(Family::Raft, &from, &to);
    rows.extend(log.map(|(key, _)| delete(Family::Raft, key.to_vec())));
    let row = &cut.manifest.row;
    let local = LocalState {
        truncated_index: row.applied_index,
        truncated_term: row.applied_term,
        replica_id: marker.replica_id,
    };
    rows.push(put(Family::Raft, raft_local_key(shard), local.encode()));
    let hard_state = encode_hard_state(&marker.hard_state);
    rows.push(put(Family::Raft, raft_hard_state_key(shard), hard_state));
    let before = boot::stored_promise(disk, shard);
    let promise = PromiseRow { term: before.term.max(marker.hard_state.term), ..before };
    rows.push(put(Family::Meta, promise_key(shard), promise.encode()));
    rows
}
