//! Peer liveness: which process currently represents each store, and when it last sent a message.
//!
//! This is soft state; the boot counters that must survive a restart have their own rows. The caller supplies the time.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use ledger_types::StoreId;

/// A store that sent nothing for this long counts as down. Longer than any election timeout, and than the keep-alive
/// timeout that detects a broken connection.
pub(crate) const SILENCE: Duration = Duration::from_secs(10);

/// How long a store must be unresponsive to count as lost: [`SILENCE`], unless a test shortens it.
pub(crate) fn gone_after() -> Duration {
    #[cfg(feature = "failpoints")]
    if let Some(silence) = crate::test_hooks::silence() {
        return silence;
    }
    SILENCE
}

/// How long `StillAlive` rejections must continue before they count as permanent. An earlier process of the same node
/// would have exceeded [`SILENCE`] by then.
pub(crate) const STILL_ALIVE_TIMEOUT: Duration = Duration::from_secs(20);
/// Rejections that are further apart than this do not count as continuous.
pub(crate) const STILL_ALIVE_GAP_MAX: Duration = Duration::from_secs(5);

/// Identifies the process that runs on a store and represents it to peers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Speaker {
    pub(crate) store: StoreId,
    /// How many times the store had been opened when the process started.
    pub(crate) boots: u64,
    /// Random ID of the process. It distinguishes two processes that run on copies of one data directory with equal
    /// boot counters.
    pub(crate) instance: [u8; 16],
}

struct LiveStore {
    speaker: Speaker,
    at: Instant,
    streams_open: usize,
}

/// The result of a handshake.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Introduction {
    /// The process represents its store from now on.
    Welcome,
    /// An earlier process of the store seems to be alive, but may be shutting down. Retry later.
    Wait,
    /// Another process represents the store, so this one runs on a copy.
    Copy,
}

/// The stores that have contacted this process.
pub(crate) struct LiveStores {
    began: Instant,
    received: BTreeMap<StoreId, LiveStore>,
}

impl LiveStores {
    /// Creates an empty table.
    pub(crate) fn new(now: Instant) -> LiveStores {
        LiveStores { began: now, received: BTreeMap::new() }
    }

    /// Handles a handshake.
    ///
    /// Two processes with equal boot counters run on copies of one store. The first one seen represents the store until
    /// it has been unresponsive for [`SILENCE`]. A higher counter means an ordinary restart, or a copy that was started
    /// later. The streams of a process that exited are closed or time out, so the later process must wait while one of
    /// them is open and active.
    pub(crate) fn introduce(&mut self, speaker: Speaker, now: Instant) -> Introduction {
        let mut streams_open = 0;
        if let Some(known) = self.received.get(&speaker.store) {
            let is_fresh = now.saturating_duration_since(known.at) < SILENCE;
            match speaker.boots.cmp(&known.speaker.boots) {
                _ if speaker.instance == known.speaker.instance => {
                    streams_open = known.streams_open;
                }
                Ordering::Less => return Introduction::Copy,
                Ordering::Equal if is_fresh => return Introduction::Copy,
                Ordering::Greater if is_fresh && known.streams_open > 0 => {
                    return Introduction::Wait;
                }
                Ordering::Equal | Ordering::Greater => {}
            }
        }
        self.received.insert(speaker.store, LiveStore { speaker, at: now, streams_open });
        Introduction::Welcome
    }

    /// Records that an admitted process has opened a stream.
    pub(crate) fn open(&mut self, speaker: Speaker) {
        if let Some(known) = self.received.get_mut(&speaker.store)
            && known.speaker == speaker
        {
            known.streams_open += 1;
        }
    }

    /// Records that a stream of the process has closed.
    pub(crate) fn close(&mut self, speaker: Speaker) {
        if let Some(known) = self.received.get_mut(&speaker.store)
            && known.speaker == speaker
        {
            known.streams_open = known.streams_open.saturating_sub(1);
        }
    }

    /// Records a message from an admitted process. Returns false if another process has replaced it.
    pub(crate) fn receive(&mut self, speaker: Speaker, now: Instant) -> bool {
        match self.received.get_mut(&speaker.store) {
            Some(known) if known.speaker == speaker => {
                known.at = now;
                true
            }
            _ => false,
        }
    }

    /// Time since the last message from a store, or since the start of this process if there was none.
    pub(crate) fn unresponsive_for(&self, store: StoreId, now: Instant) -> Duration {
        let last = self.received.get(&store).map_or(self.began, |received| received.at);
        now.saturating_duration_since(last)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STORE: StoreId = StoreId([7; 16]);

    fn speaker(boots: u64, instance: u8) -> Speaker {
        Speaker { store: STORE, boots, instance: [instance; 16] }
    }

    #[test]
    fn equal_boot_counter_is_rejected_while_first_process_is_alive() {
        let begin = Instant::now();
        let at = |seconds| begin + Duration::from_secs(seconds);
        let mut live = LiveStores::new(begin);
        assert_eq!(live.introduce(speaker(3, 1), at(0)), Introduction::Welcome);
        assert_eq!(live.introduce(speaker(3, 1), at(1)), Introduction::Welcome, "on each stream");
        assert_eq!(live.introduce(speaker(3, 2), at(2)), Introduction::Copy);
        assert!(live.receive(speaker(3, 1), at(9)));
        assert_eq!(live.introduce(speaker(3, 2), at(18)), Introduction::Copy, "heard 9 s ago");
        assert!(!live.receive(speaker(3, 2), at(18)), "a rejected process is not tracked");
        assert_eq!(live.introduce(speaker(3, 2), at(19)), Introduction::Welcome);
        assert_eq!(
            live.introduce(speaker(3, 1), at(20)),
            Introduction::Copy,
            "the other way round"
        );
        assert!(!live.receive(speaker(3, 1), at(20)));
    }

    #[test]
    fn higher_boot_counter_waits_for_earlier_streams_to_close_or_time_out() {
        let begin = Instant::now();
        let at = |seconds| begin + Duration::from_secs(seconds);
        let (old, new) = (speaker(3, 1), speaker(4, 2));
        let with_streams = || {
            let mut live = LiveStores::new(begin);
            assert_eq!(live.introduce(old, at(0)), Introduction::Welcome);
            live.open(old);
            assert_eq!(live.introduce(old, at(0)), Introduction::Welcome);
            live.open(old);
            live
        };
        let mut live = with_streams();
        assert_eq!(live.introduce(new, at(1)), Introduction::Wait);
        live.close(old);
        assert_eq!(live.introduce(new, at(1)), Introduction::Wait, "the other lane is open");
        live.close(old);
        assert_eq!(live.introduce(new, at(1)), Introduction::Welcome, "an ordinary restart");
        assert!(!live.receive(old, at(1)));
        assert_eq!(live.introduce(old, at(100)), Introduction::Copy, "an earlier start never");

        let mut live = with_streams();
        assert!(live.receive(old, at(8)));
        assert_eq!(live.introduce(new, at(17)), Introduction::Wait, "it is alive");
        assert_eq!(live.introduce(new, at(18)), Introduction::Welcome, "it lost its power");
        live.open(new);
        live.close(old);
        assert_eq!(live.introduce(speaker(5, 3), at(18)), Introduction::Wait, "new's is open");
    }

    #[test]
    fn silence_is_measured_from_process_start() {
        let begin = Instant::now();
        let mut live = LiveStores::new(begin);
        let later = begin + Duration::from_secs(4);
        assert_eq!(live.unresponsive_for(STORE, later), Duration::from_secs(4));
        assert!(!live.receive(speaker(3, 1), later), "no handshake yet");
        assert_eq!(live.unresponsive_for(STORE, later), Duration::from_secs(4));
        assert_eq!(live.introduce(speaker(3, 1), later), Introduction::Welcome);
        assert_eq!(live.unresponsive_for(STORE, later), Duration::ZERO);
        assert_eq!(
            live.unresponsive_for(STORE, begin),
            Duration::ZERO,
            "times out of order do no harm"
        );
    }
}
