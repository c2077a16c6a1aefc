//! The rest after a leader has given the lead to the preferred voter.
//!
//! Owns how long that is. The preferred voter may have a reason of its own not to lead, which this replica does not
//! know, such as a change of members that removes it. Each then gives the lead to the other, and no leader stays long
//! enough to finish anything. So the rest doubles if the lead is soon to be given again.

/// The rest doubles at most so often.
const DOUBLINGS_MAX: u32 = 5;
/// The lead is given again soon if fewer than so many rests have passed.
const RESTS_SOON: u32 = 8;

#[derive(Clone, Copy, Debug)]
pub(super) struct PreferenceRest {
    /// Ticks since the lead was given; the maximum before the first time.
    ticks: u32,
    doublings: u32,
}

impl Default for PreferenceRest {
    fn default() -> PreferenceRest {
        PreferenceRest { ticks: u32::MAX, doublings: 0 }
    }
}

impl PreferenceRest {
    /// Counts a tick, whoever leads.
    pub(super) fn tick(&mut self) {
        self.ticks = self.ticks.saturating_add(1);
    }

    /// Counts the ticks that passed while the replica was quiesced.
    pub(super) fn skip(&mut self, ticks: u64) {
        self.ticks = self.ticks.saturating_add(u32::try_from(ticks).unwrap_or(u32::MAX));
    }

    /// True if the lead may be given; the first rest lasts `shortest` ticks.
    pub(super) fn is_over(&self, shortest: u32) -> bool {
        self.ticks >= self.length(shortest)
    }

    /// The lead is given to the preferred voter.
    pub(super) fn begin(&mut self, shortest: u32) {
        let is_soon = self.ticks < self.length(shortest).saturating_mul(RESTS_SOON);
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

    /// Ticks until each of the next times that the lead is given, if it always comes back at once.
    fn rests(rest: &mut PreferenceRest, times: usize) -> Vec<u32> {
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
    fn the_rest_grows_while_the_lead_comes_back_and_is_short_again_after_a_quiet_time() {
        let mut rest = PreferenceRest::default();
        assert_eq!(rests(&mut rest, 9), [0, 40, 80, 160, 320, 640, 1280, 1280, 1280]);
        (0..8 * 1280).for_each(|_| rest.tick());
        assert_eq!(rests(&mut rest, 3), [0, 40, 80]);
    }
}
