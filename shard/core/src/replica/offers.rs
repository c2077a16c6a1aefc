//! Leader-side tracking of snapshot offers to members that need entries older than the log.
//!
//! Each offer has a state and timeouts, and determines how large the log may grow meanwhile: the entries after a
//! snapshot must still exist when it is installed, or the member immediately needs another one. This module does not
//! depend on raft-rs; the replica reports each offer's result to it.

use std::collections::BTreeMap;
use std::mem;

use crate::snapshot::{SnapshotId, SnapshotManifest};

/// Ticks without a message from the receiver after which a snapshot transfer has failed.
const IDLE_TICKS_MAX: u32 = 200;
/// Ticks without progress after which a snapshot transfer is canceled even if its receiver is live, so that it cannot
/// pin the log forever; a large one gets more time for its installation.
const STILL_TICKS_MAX: u32 = 24_000;
/// The slowest tolerated installation rate, in bytes per tick.
const BYTES_PER_TICK_MIN: u64 = 16 * 1024;
/// Stricter snapshot transfer timeout and minimum rate, used while the log is over its size limit.
const CROWDED_TICKS_MAX: u32 = 1_200;
const CROWDED_BYTES_PER_TICK_MIN: u64 = 256 * 1024;
/// Maximum number of times that the same files are offered before new ones are created.
const ATTEMPTS_MAX: u32 = 30;

/// How large the log may become while a member gets a snapshot and the entries after it, in bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct LogSizeLimits {
    /// Log size up to which writes are not throttled.
    pub(super) free: u64,
    /// The log should not grow beyond this size.
    pub(super) full: u64,
}

/// State of a snapshot offer from the leader to one member.
#[derive(Debug)]
pub(super) enum Offer {
    /// Raft needs a snapshot; its files will be requested at the end of the step.
    Wanted,
    /// The files are being created. Nothing above this index may be truncated meanwhile.
    Creating { floor: u64 },
    /// The snapshot files exist and can be offered.
    Ready(Files),
    /// Raft has offered the snapshot to the member.
    Sent { files: Files, idle_ticks: u32 },
    /// The member has installed the snapshot, and is catching up from the log.
    Following { matched: u64, idle_ticks: u32, room: LogSizeLimits },
}

#[derive(Debug)]
pub(super) struct Files {
    manifest: Box<SnapshotManifest>,
    attempts: u32,
    /// Ticks since the receiver last made progress.
    still_ticks: u32,
    /// Snapshot bytes transferred to the receiver so far.
    sent_bytes: u64,
    /// Size of the log when the files were created.
    log_bytes: u64,
}

impl Files {
    /// The log may grow by the size of the snapshot plus the reserve: half of that in proportion to the transferred
    /// bytes, and a quarter each before and after the transfer.
    fn room(&self, reserve: u64) -> LogSizeLimits {
        let bytes = self.manifest.bytes();
        let growth = reserve.saturating_add(bytes);
        let sent = u128::from(self.sent_bytes.min(bytes));
        let share = u128::from(growth / 2) * sent / u128::from(bytes.max(1));
        let with_bytes = u64::try_from(share).expect("at most half of the growth");
        LogSizeLimits {
            free: self.log_bytes.saturating_add(growth / 4 + with_bytes),
            full: self.log_bytes.saturating_add(growth),
        }
    }

    /// True if the offer of these files has timed out. The timeout is shorter while the log is over its limit, and
    /// shortest if the transfer has not started, because a newer snapshot then costs the receiver nothing.
    fn is_over(&self, log: &Log) -> bool {
        let bytes = self.manifest.bytes();
        let ticks_max = match (log.bytes >= self.room(log.reserve).free, self.sent_bytes) {
            (true, 0) => u64::from(IDLE_TICKS_MAX),
            (true, _) => u64::from(CROWDED_TICKS_MAX) + bytes / CROWDED_BYTES_PER_TICK_MIN,
            (false, _) => u64::from(STILL_TICKS_MAX) + bytes / BYTES_PER_TICK_MIN,
        };
        u64::from(self.still_ticks) > ticks_max
    }
}

/// The shard's log at a tick.
#[derive(Clone, Copy, Debug)]
pub(super) struct Log {
    pub(super) bytes: u64,
    /// Bytes by which the log may grow for any snapshot, however small.
    pub(super) reserve: u64,
    /// A member whose matched index has reached this value counts as caught up.
    pub(super) level_from: u64,
}

/// All snapshot offers of a shard, by the member's replica ID.
#[derive(Debug, Default)]
pub(super) struct Offers {
    pub(super) offers: BTreeMap<u64, Offer>,
    /// Members with an intact log but a corrupt state, with the lowest useful snapshot index.
    pub(super) repairs: BTreeMap<u64, u64>,
    pub(super) releases: Vec<SnapshotId>,
}

impl Offers {
    /// True if there are no snapshot transfers, repairs or files to release.
    pub(super) fn is_idle(&self) -> bool {
        self.offers.is_empty() && self.repairs.is_empty() && self.releases.is_empty()
    }

    /// Records that a member reported a corrupt state.
    pub(super) fn want_repair(&mut self, to: u64, index_min: u64) {
        self.repairs.insert(to, index_min);
        let offer = self.offers.entry(to).or_insert(Offer::Wanted);
        if matches!(offer, Offer::Following { .. }) {
            *offer = Offer::Wanted;
        }
    }

    /// A member reports that its state is intact. `is_awaited` is true while raft waits for the result of the member's
    /// offer, which must then stay: only a tick reports that result.
    pub(super) fn end_repair(&mut self, to: u64, is_awaited: bool) {
        if self.repairs.remove(&to).is_some() && !is_awaited {
            self.end(to);
        }
    }

    /// True if the member's state is corrupt.
    pub(super) fn is_repair(&self, to: u64) -> bool {
        self.repairs.contains_key(&to)
    }

    /// Starts the snapshot transfers that are ready for members with a corrupt state. They bypass Raft, which sees no
    /// need for them.
    pub(super) fn take_repairs(&mut self) -> Vec<(u64, SnapshotManifest)> {
        let is_ready = |to: &u64| matches!(self.offers.get(to), Some(Offer::Ready(_)));
        let ready = self.repairs.iter().map(|(&to, &index_min)| (to, index_min));
        let ready: Vec<(u64, u64)> = ready.filter(|(to, _)| is_ready(to)).collect();
        let take = |(to, index_min)| Some((to, self.take_ready_snapshot(to, index_min)?));
        ready.into_iter().filter_map(take).collect()
    }

    /// Raft wants to send a snapshot at `index_min` or later: returns one that is ready, or records the request.
    pub(super) fn take_ready_snapshot(
        &mut self,
        to: u64,
        index_min: u64,
    ) -> Option<SnapshotManifest> {
        let offer = self.offers.entry(to).or_insert(Offer::Wanted);
        let mut files = match mem::replace(offer, Offer::Wanted) {
            Offer::Ready(files) => files,
            // Raft requests a snapshot again only after it has abandoned the previous one.
            Offer::Sent { files, .. } => files,
            // The member again needs truncated entries, or its state is corrupt.
            Offer::Following { .. } => return None,
            waiting @ (Offer::Wanted | Offer::Creating { .. }) => {
                *offer = waiting;
                return None;
            }
        };
        if files.manifest.row.applied_index < index_min || files.attempts >= ATTEMPTS_MAX {
            self.releases.push(files.manifest.id);
            return None;
        }
        let copy = (*files.manifest).clone();
        files.attempts += 1;
        *offer = Offer::Sent { files, idle_ticks: 0 };
        Some(copy)
    }

    /// The members for which files must be created now, at or above `applied`.
    pub(super) fn begin_snapshots(&mut self, applied: u64) -> Vec<u64> {
        let mut begun = Vec::new();
        for (&to, offer) in &mut self.offers {
            let is_late = self.repairs.get(&to).is_none_or(|&index_min| index_min <= applied);
            if matches!(offer, Offer::Wanted) && is_late {
                *offer = Offer::Creating { floor: applied };
                begun.push(to);
            }
        }
        begun
    }

    /// Snapshot creation finished; `log_bytes` is the current log size. Files that are no longer needed are released.
    pub(super) fn created(
        &mut self,
        to: u64,
        manifest: Option<Box<SnapshotManifest>>,
        log_bytes: u64,
    ) {
        let is_waiting = matches!(self.offers.get(&to), Some(Offer::Creating { .. }));
        match manifest {
            Some(manifest) if is_waiting => {
                let (attempts, still_ticks, sent_bytes) = (0, 0, 0);
                let files = Files { manifest, attempts, still_ticks, sent_bytes, log_bytes };
                self.offers.insert(to, Offer::Ready(files));
            }
            Some(manifest) => self.releases.push(manifest.id),
            None if is_waiting => drop(self.offers.remove(&to)),
            None => {}
        }
    }

    /// The receiver is alive, and has everything up to an offset in a file.
    pub(super) fn progress(&mut self, id: SnapshotId, file: u32, offset: u64) {
        for offer in self.offers.values_mut() {
            if let Offer::Sent { files, idle_ticks } = offer
                && files.manifest.id == id
            {
                *idle_ticks = 0;
                let whole = files.manifest.files.iter().take(file as usize);
                let sent_bytes = whole.map(|file| file.bytes).sum::<u64>().saturating_add(offset);
                if sent_bytes > files.sent_bytes {
                    (files.sent_bytes, files.still_ticks) = (sent_bytes, 0);
                }
            }
        }
    }

    /// Ticks every snapshot transfer. `matched` returns a member's matched index; `None` if it has left the shard.
    /// Returns the members that did not respond: raft must be informed that their snapshots failed.
    pub(super) fn tick(&mut self, log: &Log, matched: impl Fn(u64) -> Option<u64>) -> Vec<u64> {
        let (mut failed, mut ended) = (Vec::new(), Vec::new());
        for (&to, offer) in &mut self.offers {
            let Some(matched) = matched(to) else {
                ended.push(to);
                continue;
            };
            let (files, idle) = match offer {
                Offer::Wanted | Offer::Creating { .. } => continue,
                Offer::Following { matched: before, idle_ticks, .. } => {
                    *idle_ticks = if matched > *before { 0 } else { *idle_ticks + 1 };
                    *before = matched;
                    if matched >= log.level_from || *idle_ticks > IDLE_TICKS_MAX {
                        ended.push(to);
                    }
                    continue;
                }
                Offer::Ready(files) => (files, None),
                Offer::Sent { files, idle_ticks } => (files, Some(idle_ticks)),
            };
            files.still_ticks += 1;
            // A corrupt member already has the whole log, so wait until it reports that its state is intact.
            let is_repair = self.repairs.contains_key(&to);
            if !is_repair && matched >= files.manifest.row.applied_index {
                self.releases.push(files.manifest.id);
                let room = files.room(log.reserve);
                *offer = Offer::Following { matched, idle_ticks: 0, room };
                continue;
            }
            let is_over = files.is_over(log);
            if is_over {
                // Do not offer these files again: the next request gets a newer snapshot.
                files.attempts = ATTEMPTS_MAX;
            }
            match idle {
                None if is_over => ended.push(to),
                None => {}
                Some(idle) => {
                    *idle += 1;
                    if is_over || *idle > IDLE_TICKS_MAX {
                        failed.push(to);
                    }
                }
            }
        }
        for to in ended {
            self.end(to);
        }
        for to in &failed {
            // These files may be offered again.
            if let Some(Offer::Sent { files, .. }) = self.offers.remove(to) {
                self.offers.insert(*to, Offer::Ready(files));
            }
        }
        failed
    }

    fn end(&mut self, to: u64) {
        match self.offers.remove(&to) {
            Some(Offer::Ready(files) | Offer::Sent { files, .. }) => {
                self.releases.push(files.manifest.id);
            }
            Some(Offer::Wanted | Offer::Creating { .. } | Offer::Following { .. }) | None => {}
        }
    }

    /// Cancels all pending snapshot transfers, because only a leader sends snapshots.
    pub(super) fn clear(&mut self) {
        self.repairs.clear();
        for to in self.offers.keys().copied().collect::<Vec<_>>() {
            self.end(to);
        }
    }

    /// Files that became unnecessary since the last call.
    pub(super) fn take_releases(&mut self) -> Vec<SnapshotId> {
        mem::take(&mut self.releases)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.offers.is_empty()
    }

    /// Index from which the member will need the log once it has installed its snapshot.
    pub(super) fn floor(&self, to: u64) -> Option<u64> {
        match self.offers.get(&to)? {
            Offer::Wanted => None,
            Offer::Creating { floor } => Some(*floor),
            Offer::Ready(files) | Offer::Sent { files, .. } => {
                Some(files.manifest.row.applied_index)
            }
            Offer::Following { matched, .. } => Some(*matched),
        }
    }

    /// The lowest index from which any member will need the log once it has installed its snapshot; `u64::MAX` if there
    /// are no offers.
    pub(super) fn lowest_floor(&self) -> u64 {
        let floors = self.offers.keys().filter_map(|&to| self.floor(to));
        floors.min().unwrap_or(u64::MAX)
    }

    /// How large the log may become for the members that are currently receiving a snapshot; `None` if there are none.
    /// A member that has not started yet gets a newer snapshot instead.
    pub(super) fn room(&self, reserve: u64) -> Option<LogSizeLimits> {
        let rooms = self.offers.values().filter_map(|offer| match offer {
            Offer::Sent { files, .. } if files.sent_bytes > 0 => Some(files.room(reserve)),
            Offer::Following { room, .. } => Some(*room),
            _ => None,
        });
        rooms.min_by_key(|room| room.free)
    }

    /// Index of the snapshot offered to the member; 0 for none.
    pub(super) fn sent_index(&self, to: u64) -> u64 {
        match self.offers.get(&to) {
            Some(Offer::Sent { files, .. }) => files.manifest.row.applied_index,
            _ => 0,
        }
    }
}

#[cfg(test)]
mod tests;
