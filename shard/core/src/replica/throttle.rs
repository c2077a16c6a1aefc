//! Write throttling during snapshot transfers.
//!
//! While a member receives a snapshot, the closer the log gets to its limit, the longer writes wait. So the snapshot is
//! still usable when it is installed, however fast clients write. Throttling never stops writes completely, and does
//! not apply for a member that makes no progress.

use raft::StateRole;

use super::RaftReplica;
use super::offers::LogSizeLimits;

/// Under full load, the log would fill its remaining capacity in this many ticks, so it slows down as it fills.
const TICKS_TO_FILL: u64 = 1_200;
/// Bytes by which the log may always grow per tick.
const BYTES_PER_TICK_MIN: u64 = 1024;
/// Burst size: unused bytes accumulate for at most this many ticks.
const TICKS_SAVED: u64 = 20;

/// Write throttle: a token bucket for how much the log may grow.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) enum Throttle {
    /// Not throttled.
    #[default]
    Unlimited,
    /// The log may grow by this many bytes until the next tick. Negative if a large entry overdrew the budget.
    Limited { bytes: i64 },
}

impl Throttle {
    /// The budget of the next tick, for a log of this size.
    pub(super) fn next(self, log_bytes: u64, room: Option<LogSizeLimits>) -> Throttle {
        let Some(room) = room.filter(|room| log_bytes >= room.free) else {
            return Throttle::Unlimited;
        };
        let share = room.full.saturating_sub(log_bytes) / TICKS_TO_FILL;
        let share = share.clamp(BYTES_PER_TICK_MIN, 1 << 40) as i64;
        let left = match self {
            Throttle::Unlimited => 0,
            Throttle::Limited { bytes } => bytes,
        };
        Throttle::Limited { bytes: (left + share).min(share * TICKS_SAVED as i64) }
    }

    /// True if another entry may be started now.
    pub(super) fn has_room(self) -> bool {
        match self {
            Throttle::Unlimited => true,
            Throttle::Limited { bytes } => bytes > 0,
        }
    }

    /// Charges an appended entry against the budget.
    pub(super) fn spend(&mut self, entry_bytes: usize) {
        if let Throttle::Limited { bytes } = self {
            *bytes -= entry_bytes as i64;
        }
    }
}

impl RaftReplica {
    /// Advances the write throttle by one tick.
    pub(super) fn tick_throttle(&mut self) {
        let store = self.raw.store();
        let offers = store.offers.borrow();
        let room = match self.raw.raft.state {
            StateRole::Leader => offers.room(self.log_reserve()),
            _ => None,
        };
        self.throttle = self.throttle.next(store.cache.log_bytes(), room);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn throttle_slows_log_growth_but_never_stops_it() {
        let room = LogSizeLimits { free: 750 << 20, full: 1000 << 20 };
        let mut throttle = Throttle::default().next(room.free - 1, Some(room));
        assert_eq!(throttle, Throttle::Unlimited);
        assert_eq!(throttle.next(u64::MAX, None), Throttle::Unlimited, "nobody gets a snapshot");
        // Clients write as much as they may, in entries of 200 kB, for an hour.
        let (mut log_bytes, mut by_minute) = (room.free, vec![room.free]);
        for tick in 1..=72_000 {
            throttle = throttle.next(log_bytes, Some(room));
            while throttle.has_room() {
                throttle.spend(200_000);
                log_bytes += 200_000;
            }
            if tick % 1_200 == 0 {
                by_minute.push(log_bytes);
            }
        }
        let grown: Vec<u64> = by_minute.windows(2).map(|pair| pair[1] - pair[0]).collect();
        assert!(grown[0] > 100 << 20, "the first minute: {}", grown[0]);
        assert!(grown[4] < 10 << 20, "the fifth: {}", grown[4]);
        assert!(grown.iter().all(|bytes| *bytes >= 1_000_000), "{grown:?}");
        assert!(log_bytes < room.full + (100 << 20), "{log_bytes}");
    }
}
