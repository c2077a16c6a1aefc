//! Exponential backoff between leadership transfers to the preferred voter.
//!
//! The preferred voter may have its own reason not to lead that this replica does not know, such as a membership change
//! that removes it. The two then transfer leadership back and forth, and no leader stays long enough to finish
//! anything. So the backoff doubles whenever another transfer follows soon.

/// Maximum number of times that the backoff doubles.
const DOUBLINGS_MAX: u32 = 5;
/// The backoff is reset after this many backoff periods without a transfer.
const BACKOFF_RESET_PERIODS: u32 = 8;

#[derive(Clone, Copy, Debug)]
pub(super) struct TransferBackoff {
    /// Ticks since the last transfer; `u32::MAX` before the first one.
    ticks: u32,
    doublings: u32,
}

impl Default for TransferBackoff {
    fn default() -> TransferBackoff {
        TransferBackoff { ticks: u32::MAX, doublings: 0 }
    }
}

impl TransferBackoff {
    /// Counts a tick, whether or not this replica leads.
    pub(super) fn tick(&mut self) {
        self.ticks = self.ticks.saturating_add(1);
    }

    /// Counts the ticks that passed while the replica was quiesced.
    pub(super) fn skip(&mut self, ticks: u64) {
        self.ticks = self.ticks.saturating_add(u32::try_from(ticks).unwrap_or(u32::MAX));
    }

    /// True if the backoff has elapsed. The initial backoff is `shortest` ticks.
    pub(super) fn is_over(&self, shortest: u32) -> bool {
        self.ticks >= self.length(shortest)
    }

    /// Records a leadership transfer to the preferred voter, and starts the next backoff.
    pub(super) fn begin(&mut self, shortest: u32) {
        let is_soon = self.ticks < self.length(shortest).saturating_mul(BACKOFF_RESET_PERIODS);
        self.doublings = if is_soon { (self.doublings + 1).min(DOUBLINGS_MAX) } else { 0 };
        self.ticks = 0;
    }

    fn length(&self, shortest: u32) -> u32 {
        shortest.saturating_mul(1 << self.doublings)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the ticks before each of the next transfers, if leadership always comes back immediately.
    fn backoff_ticks(rest: &mut TransferBackoff, times: usize) -> Vec<u32> {
        let next = |_| {
            let mut ticks = 0;
            while !rest.is_over(40) {
                rest.tick();
                ticks += 1;
            }
            rest.begin(40);
            ticks
        };
        (0..times).map(next).collect()
    }

    #[test]
    fn backoff_doubles_on_repeated_transfers_and_resets_when_idle() {
        let mut rest = TransferBackoff::default();
        assert_eq!(backoff_ticks(&mut rest, 9), [0, 40, 80, 160, 320, 640, 1280, 1280, 1280]);
        (0..8 * 1280).for_each(|_| rest.tick());
        assert_eq!(backoff_ticks(&mut rest, 3), [0, 40, 80]);
    }
}
