//! Cluster time: the current time as agreed by a majority of node clocks, so that one faulty clock cannot decide it.
//!
//! The node keeps the latest measurement of each peer's clock, derives the majority time from them, and detects when
//! its own clock is skewed. It never trusts a single clock while peers are available. Clock readings are passed in by
//! the caller.
//!
//! Each clock is stored as an offset from the local *monotonic* clock, which does not jump. A wall clock jump, on this
//! node or a peer, is therefore detected immediately instead of with the next message.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use ledger_types::NodeId;

use crate::effects::Now;

/// Maximum number of peer clocks to track.
const NODES_MAX: usize = 64;
/// Maximum age of a measurement used to decide whether this node's own clock is wrong.
const FRESH_MS: u64 = 5_000;
/// Maximum age of a peer's clock offset measurement in the cluster time estimate. Tolerates brief outages.
const KNOWN_MS: u64 = 60_000;
/// Age after which a clock measurement is replaced even by a less precise one.
const EXACT_MS: u64 = 1_000;
/// The local time is used if it is within this distance of the majority time, so that time advances smoothly.
const OWN_DISTANCE_MAX_NS: i128 = 500_000_000;
/// Maximum spread between clocks that count as agreeing.
const SPREAD_MAX_NS: i128 = 10_000_000_000;
const MILLISECOND_NS: i128 = 1_000_000;

/// Member count used until the node knows its shards. No majority can reach it, so no time counts as agreed.
pub const MEMBERS_UNKNOWN: usize = usize::MAX;

/// A node's clock as measured by one message exchange.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Measurement {
    /// The node's wall clock minus this node's monotonic one.
    offset_ns: i128,
    /// Measurement uncertainty: half the round-trip time.
    error_ns: i128,
    at_ms: u64,
}

/// The clocks of this node and its peers.
#[derive(Clone, Debug)]
pub struct ClusterClock {
    /// Number of nodes of which a majority must have been measured.
    members: usize,
    measured: BTreeMap<NodeId, Measurement>,
    /// The last time that a majority agreed on, as an offset from the monotonic clock.
    agreed_offset_ns: Option<i128>,
    is_off: bool,
}

impl ClusterClock {
    /// Creates a clock without measurements. `members` is the number of replicas per shard, or [`MEMBERS_UNKNOWN`].
    pub fn new(members: usize) -> ClusterClock {
        let (measured, agreed_offset_ns) = (BTreeMap::new(), None);
        ClusterClock { members, measured, agreed_offset_ns, is_off: false }
    }

    /// Sets the number of replicas per shard.
    pub fn set_members(&mut self, members: usize) {
        self.members = members;
    }

    /// Records that a node's clock showed `peer_wall_ns` in a response received at `now`, `round_trip_ns` after the
    /// request. 0 means that the node does not report its time.
    pub fn note(&mut self, node: NodeId, peer_wall_ns: u64, round_trip_ns: u64, now: Now) {
        if peer_wall_ns == 0 {
            return;
        }
        let error_ns = i128::from(round_trip_ns / 2);
        let offset_ns = offset(peer_wall_ns, now.monotonic_ms) + error_ns;
        let new = Measurement { offset_ns, error_ns, at_ms: now.monotonic_ms };
        let known = self.measured.get(&node).copied();
        let is_better = known.is_none_or(|known| {
            error_ns <= known.error_ns || now.monotonic_ms.saturating_sub(known.at_ms) > EXACT_MS
        });
        if is_better && (known.is_some() || self.measured.len() < NODES_MAX) {
            self.measured.insert(node, new);
        }
    }

    /// Drops the clocks of nodes that left the cluster. A machine that rejoined with a new node ID must not count
    /// twice.
    pub fn retain(&mut self, is_member: impl Fn(NodeId) -> bool) {
        self.measured.retain(|node, _| is_member(*node));
    }

    /// Returns the skew of each recently measured peer in nanoseconds. Positive means ahead of the local clock.
    pub fn skews_ns(&self, now: Now) -> Vec<(NodeId, i128)> {
        let own = offset(now.wall_ns, now.monotonic_ms);
        let fresh = self.contacted_within(FRESH_MS, now);
        fresh.map(|(node, one)| (node, one.offset_ns - own)).collect()
    }

    /// Re-evaluates whether the local clock is skewed. It is if more than half of the recently measured nodes, counting
    /// this one, certainly differ from it by more than `max_ns`. While it is skewed, the threshold is halved
    /// (hysteresis).
    ///
    /// The previous result is kept if there are no measurements or if there is a tie: this node may be in contact with
    /// only one peer, which leads all shards. With two nodes it is impossible to tell which clock is wrong, so neither
    /// is marked.
    pub fn evaluate(&mut self, max_ns: u64, now: Now) -> bool {
        let own = offset(now.wall_ns, now.monotonic_ms);
        let limit = if self.is_off { max_ns / 2 } else { max_ns };
        let (mut received, mut differing) = (0, 0);
        for (_, one) in self.contacted_within(FRESH_MS, now) {
            let distance_ns = (one.offset_ns - own).abs() - one.error_ns;
            received += 1;
            differing += usize::from(distance_ns > i128::from(limit));
        }
        self.is_off = match (differing * 2).cmp(&(received + 1)) {
            _ if received == 0 => self.is_off,
            Ordering::Greater => true,
            Ordering::Equal => self.is_off,
            Ordering::Less => false,
        };
        self.is_off
    }

    /// True if the last evaluation found the local clock skewed.
    pub fn is_off(&self) -> bool {
        self.is_off
    }

    /// Returns the time in Unix nanoseconds for irreversible actions. `None` unless a majority of clocks agrees and the
    /// local clock, which reads `own`, is not skewed.
    pub fn agreed_ns(&mut self, own: Now) -> Option<u64> {
        let now = self.time(own);
        (now.is_agreed && !self.is_off).then_some(now.wall_ns)
    }

    /// Returns the cluster time: `own`, the local reading, unless a majority of clocks contradicts it.
    ///
    /// `is_agreed` is false while too few nodes have been measured or no majority agrees. In that case the clock
    /// nearest to the last agreed time is used or, if there was none, the earliest plausible time. `is_guess` is true
    /// if no time was ever agreed and too few nodes have been measured, since all of them may be wrong.
    pub fn time(&mut self, own: Now) -> Now {
        let own_offset = offset(own.wall_ns, own.monotonic_ms);
        let clocks = self.clocks(own_offset, own);
        let count = self.members.max(clocks.len()) / 2 + 1;
        let majority = majority(&clocks, count);
        let is_agreed = majority.is_some_and(|range| agree(&clocks, count, range));
        let is_guess = majority.is_none() && self.agreed_offset_ns.is_none();
        let time_offset = match (majority, self.agreed_offset_ns) {
            (Some((earliest, latest)), _) if is_agreed => {
                let is_near = own_offset >= earliest - OWN_DISTANCE_MAX_NS
                    && own_offset <= latest + OWN_DISTANCE_MAX_NS;
                if is_near { own_offset } else { own_offset.clamp(earliest, latest) }
            }
            (_, Some(agreed)) => {
                let offsets = clocks.iter().map(|(low, high)| low + (high - low) / 2);
                let nearest = offsets.min_by_key(|offset| offset.abs_diff(agreed));
                // If no clock is near, extrapolate the last agreed time with the monotonic clock.
                let is_near = |offset: &i128| (offset - agreed).abs() <= SPREAD_MAX_NS;
                nearest.filter(is_near).unwrap_or(agreed)
            }
            (Some((earliest, _)), None) => earliest,
            // Too few clocks for a majority. This is possible because a smaller shard can elect a leader with fewer
            // voters.
            (None, None) => clocks.iter().map(|(low, _)| *low).min().unwrap_or(own_offset),
        };
        if is_agreed || self.agreed_offset_ns.is_some() {
            self.agreed_offset_ns = Some(time_offset);
        }
        // Use this node's wall clock exactly if it was chosen: the monotonic one is coarser.
        let wall_ns = match time_offset == own_offset {
            true => own.wall_ns,
            false => {
                let time_ns = time_offset + monotonic_ns(own.monotonic_ms);
                u64::try_from(time_ns.max(0)).unwrap_or(u64::MAX)
            }
        };
        Now { monotonic_ms: own.monotonic_ms, wall_ns, is_agreed, is_guess }
    }

    /// The possible range of each clock's offset, including this node's own.
    fn clocks(&self, own_offset: i128, now: Now) -> Vec<(i128, i128)> {
        let span = |one: Measurement| {
            let error_ns = one.error_ns + MILLISECOND_NS;
            (one.offset_ns - error_ns, one.offset_ns + error_ns)
        };
        let others = self.contacted_within(KNOWN_MS, now).map(|(_, one)| span(one));
        others.chain([(own_offset, own_offset)]).collect()
    }

    fn contacted_within(&self, ms: u64, now: Now) -> impl Iterator<Item = (NodeId, Measurement)> {
        let is_new = move |one: &Measurement| now.monotonic_ms.saturating_sub(one.at_ms) <= ms;
        let measured = self.measured.iter().map(|(node, one)| (*node, *one));
        measured.filter(move |(_, one)| is_new(one))
    }
}

/// Returns the interval that a majority of clocks supports: `count` clocks have reached its start, and `count` have not
/// passed its end. `None` if there are fewer clocks. `count` must be more than half of them.
fn majority(clocks: &[(i128, i128)], count: usize) -> Option<(i128, i128)> {
    let mut reached: Vec<i128> = clocks.iter().map(|(low, _)| *low).collect();
    let mut not_passed: Vec<i128> = clocks.iter().map(|(_, high)| *high).collect();
    reached.sort_unstable_by(|left, right| right.cmp(left));
    not_passed.sort_unstable();
    let (earliest, latest) = (*reached.get(count - 1)?, *not_passed.get(count - 1)?);
    assert!(earliest <= latest, "any two majorities intersect");
    Some((earliest, latest))
}

/// True if `count` clocks agree on the time in `range`, as returned by [`majority`]. A narrow range is not enough: if
/// three clocks all differ, the range is that of the median, and neither of the others agrees.
fn agree(clocks: &[(i128, i128)], count: usize, range: (i128, i128)) -> bool {
    let (earliest, latest) = range;
    let near = clocks
        .iter()
        .filter(|(low, high)| *low >= latest - SPREAD_MAX_NS && *high <= earliest + SPREAD_MAX_NS);
    latest - earliest <= SPREAD_MAX_NS && near.count() >= count
}

fn monotonic_ns(monotonic_ms: u64) -> i128 {
    i128::from(monotonic_ms) * MILLISECOND_NS
}

/// A wall clock's offset from the monotonic one.
fn offset(wall_ns: u64, monotonic_ms: u64) -> i128 {
    i128::from(wall_ns) - monotonic_ns(monotonic_ms)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: i64 = 1_000_000;
    const HOUR_MS: i64 = 3_600_000;
    const YEARS_MS: i64 = 10 * 365 * 24 * HOUR_MS;
    /// True Unix milliseconds when the monotonic clock shows 0.
    const START_MS: i64 = 1_800_000_000_000;
    const MAX_NS: u64 = 500_000_000;

    /// The reading of a node's clocks whose wall clock is ahead by `ahead_ms`.
    fn at(monotonic_ms: u64, ahead_ms: i64) -> Now {
        let wall_ms = START_MS + monotonic_ms.cast_signed() + ahead_ms;
        Now { monotonic_ms, wall_ns: (wall_ms * MS).cast_unsigned(), ..Now::default() }
    }

    /// Records clocks that are `ahead_ms` ahead of the true time, measured within `round_trip_ms`.
    fn note(clock: &mut ClusterClock, ahead_ms: &[i64], round_trip_ms: i64, monotonic_ms: u64) {
        for (node, ahead_ms) in (1..).zip(ahead_ms) {
            // The response left half a round trip ago.
            let wall_ns = at(monotonic_ms, ahead_ms - round_trip_ms / 2).wall_ns;
            let round_trip_ns = (round_trip_ms * MS).cast_unsigned();
            clock.note(NodeId(node), wall_ns, round_trip_ns, at(monotonic_ms, 0));
        }
    }

    fn received(members: usize, ahead_ms: &[i64]) -> ClusterClock {
        let mut clock = ClusterClock::new(members);
        note(&mut clock, ahead_ms, 2, 1_000);
        clock
    }

    /// By how many milliseconds the result is ahead of the true time, and whether a majority agrees.
    fn reported(clock: &mut ClusterClock, monotonic_ms: u64, own_ahead_ms: i64) -> (i64, bool) {
        let time = clock.time(at(monotonic_ms, own_ahead_ms));
        let ahead_ns = time.wall_ns.cast_signed() - at(monotonic_ms, 0).wall_ns.cast_signed();
        ((ahead_ns + MS / 2).div_euclid(MS), time.is_agreed)
    }

    /// Whether [`reported`] is correct except for message delay.
    fn reports_true_time(clock: &mut ClusterClock, monotonic_ms: u64, own_ahead_ms: i64) -> bool {
        let (ahead_ms, is_agreed) = reported(clock, monotonic_ms, own_ahead_ms);
        is_agreed && ahead_ms.abs() <= 5
    }

    #[test]
    fn cluster_time_ignores_one_faulty_clock() {
        for wrong in [2 * HOUR_MS, YEARS_MS, -2 * HOUR_MS, -YEARS_MS] {
            let mut clock = received(3, &[0, 0]);
            assert!(reports_true_time(&mut clock, 1_000, 0));
            assert!(reports_true_time(&mut clock, 1_001, wrong), "its own clock jumps by {wrong}");
            assert!(reports_true_time(&mut clock, 1_002, 0), "and back");
            assert!(
                reports_true_time(&mut received(3, &[0, wrong]), 1_000, 0),
                "a peer's clock is wrong"
            );
            assert!(
                reports_true_time(&mut received(5, &[0, wrong, 0, 0]), 1_000, wrong),
                "two of five are"
            );
            // One of three nodes is down, and the agreed time keeps advancing.
            let mut clock = received(3, &[0]);
            assert!(reports_true_time(&mut clock, 1_000, 0));
            let (ahead_ms, is_agreed) = reported(&mut clock, 60_000, wrong);
            assert!(ahead_ms.abs() <= 5 && !is_agreed, "{ahead_ms}");
        }
        // Small differences are ignored, so that time advances evenly.
        assert_eq!(reported(&mut received(3, &[0, 0]), 1_000, 400), (400, true));
        assert_eq!(reported(&mut received(3, &[-300, 300]), 1_000, -400), (-400, true));
    }

    #[test]
    fn cluster_time_without_majority_is_earliest_and_not_agreed() {
        let day_ms = 24 * HOUR_MS;
        // After a start, one other node of three was measured.
        assert_eq!(reported(&mut received(3, &[40 * day_ms]), 1_000, 0), (0, false));
        let (ahead_ms, is_agreed) = reported(&mut received(3, &[0]), 1_000, 40 * day_ms);
        assert!(ahead_ms.abs() <= 5 && !is_agreed);
        assert!(!reported(&mut received(2, &[40 * day_ms]), 1_000, 0).1, "one of two is wrong");
        assert!(!reported(&mut received(3, &[]), 1_000, 0).1, "nobody was heard");
        let (ahead_ms, is_agreed) = reported(&mut received(5, &[0]), 1_000, day_ms);
        assert!(ahead_ms.abs() <= 5 && !is_agreed, "too few were, and one is wrong");
        assert!(
            !reported(&mut received(3, &[-day_ms, day_ms, 9 * day_ms]), 1_000, 0).1,
            "all differ"
        );
        assert_eq!(reported(&mut received(1, &[]), 1_000, day_ms), (day_ms, true), "a node alone");
        // Right after a start, before the node knows its shards, its own clock must not count as agreed on.
        let mut clock = received(MEMBERS_UNKNOWN, &[]);
        assert_eq!(reported(&mut clock, 1_000, day_ms), (day_ms, false));
        clock.set_members(3);
        note(&mut clock, &[0], 2, 1_000);
        let (ahead_ms, is_agreed) = reported(&mut clock, 1_000, day_ms);
        assert!(ahead_ms.abs() <= 5 && !is_agreed);
        // Measuring the third clock reveals which clock is skewed.
        let mut clock = received(3, &[0]);
        reported(&mut clock, 1_000, 40 * day_ms);
        note(&mut clock, &[0, 0], 2, 1_100);
        assert!(reports_true_time(&mut clock, 1_100, 40 * day_ms));
        // A node without a recent measurement no longer counts.
        let mut clock = received(3, &[0, 0]);
        assert!(reports_true_time(&mut clock, 1_000 + KNOWN_MS, 0));
        let (ahead_ms, is_agreed) = reported(&mut clock, 1_001 + KNOWN_MS, YEARS_MS);
        assert!(ahead_ms.abs() <= 5 && !is_agreed);
    }

    #[test]
    fn cluster_time_is_estimate_until_majority_is_measured() {
        // Two of five clocks have the same skew, and one of them has measured only the other since it started.
        let mut clock = received(5, &[YEARS_MS]);
        let is_guess = |clock: &mut ClusterClock, ms| clock.time(at(ms, YEARS_MS)).is_guess;
        assert!(is_guess(&mut clock, 1_000));
        note(&mut clock, &[YEARS_MS, 0], 2, 1_100);
        assert!(!is_guess(&mut clock, 1_100), "one of three is right");
        assert!(
            reported(&mut clock, 1_100, YEARS_MS).0 <= 5,
            "the time is not later than the correct clock's"
        );
        note(&mut clock, &[YEARS_MS, 0, 0, 0], 2, 1_200);
        assert!(reports_true_time(&mut clock, 1_200, YEARS_MS));
        let later = 1_201 + KNOWN_MS;
        assert!(!is_guess(&mut clock, later), "the agreed time advances without new measurements");
        assert!(is_guess(&mut received(MEMBERS_UNKNOWN, &[0, 0, 0, 0]), 1_000));
        assert!(!is_guess(&mut received(1, &[]), 1_000), "a single node is its own majority");
    }

    #[test]
    fn cluster_time_does_not_treat_median_as_agreed() {
        let mut clock = received(3, &[HOUR_MS, YEARS_MS]);
        assert!(!reported(&mut clock, 1_000, 0).1, "all three differ");
        assert_eq!(clock.agreed_ns(at(1_000, 0)), None, "irreversible actions must wait");
        // The node gets a larger shard: two of its five clocks are wrong, and none of them was agreed on before.
        clock.set_members(5);
        note(&mut clock, &[HOUR_MS, YEARS_MS, 0], 2, 1_100);
        assert_eq!(reported(&mut clock, 1_100, 0), (0, false));
        note(&mut clock, &[HOUR_MS, YEARS_MS, 0, 0], 2, 1_200);
        assert!(reports_true_time(&mut clock, 1_200, 0));
    }

    #[test]
    fn replaced_node_does_not_count_twice() {
        // The same machine under three node IDs, and one healthy peer.
        let mut clock = received(3, &[HOUR_MS, HOUR_MS, HOUR_MS, 0]);
        assert!(!reports_true_time(&mut clock.clone(), 1_000, 0));
        clock.retain(|node| node.0 >= 3);
        assert!(reports_true_time(&mut clock, 1_000, 0) && !clock.evaluate(MAX_NS, at(1_000, 0)));
    }

    fn is_off(ahead_ms: &[i64], round_trip_ms: i64) -> bool {
        let mut clock = ClusterClock::new(3);
        note(&mut clock, ahead_ms, round_trip_ms, 1_000);
        clock.evaluate(MAX_NS, at(1_000, 0))
    }

    #[test]
    fn skew_is_detected_when_majority_disagrees() {
        assert!(!is_off(&[], 2), "a node alone");
        assert!(!is_off(&[9_000], 2), "one of two is wrong, and nobody knows which");
        assert!(!is_off(&[0, 9_000], 2), "the other one is");
        assert!(is_off(&[9_000, 9_000], 2) && is_off(&[-9_000, -9_000], 2));
        // The measurement error is up to half of the 2 ms round trip.
        assert!(!is_off(&[501, -501], 2) && is_off(&[502, 503], 2) && is_off(&[-502, 503], 2));
        assert!(!is_off(&[9_000, 9_000, 0, 0], 2), "two of five");
        assert!(is_off(&[9_000, 9_000, 9_000, 0], 2), "three of five");
        assert!(!is_off(&[2_000, 2_000], 4_000), "the messages may have taken that long");
        assert!(is_off(&[9_000, 9_000], 4_000));
        let mut clock = received(3, &[0, 0]);
        assert!(
            !clock.evaluate(MAX_NS, at(1_000, 0)) && clock.evaluate(MAX_NS, at(1_001, HOUR_MS))
        );
    }

    #[test]
    fn skew_verdict_persists_without_measurements_and_has_hysteresis() {
        let mut clock = received(3, &[9_000, 9_000]);
        assert!(clock.evaluate(MAX_NS, at(1_000, 0)) && clock.is_off());
        let later = at(61_000, 0);
        assert!(clock.evaluate(MAX_NS, later), "nobody was heard since");
        assert!(clock.skews_ns(later).is_empty());
        for (ahead_ms, is_off) in [([400, 400], true), ([100, 400], false), ([400, 400], false)] {
            note(&mut clock, &ahead_ms, 2, 61_000);
            assert_eq!((clock.evaluate(MAX_NS, later), clock.is_off()), (is_off, is_off));
        }
        let skews: Vec<i128> =
            clock.skews_ns(later).iter().map(|(_, skew)| skew / MILLISECOND_NS).collect();
        assert_eq!(skews, [400, 400]);
    }

    #[test]
    fn skew_verdict_persists_with_only_one_peer_measured() {
        let mut clock = received(3, &[9_000, 9_000]);
        assert!(clock.evaluate(MAX_NS, at(1_000, 0)));
        // The other peer leads no shard, so this node sends it no messages.
        note(&mut clock, &[9_000], 2, 61_000);
        assert!(clock.evaluate(MAX_NS, at(61_000, 0)));
        note(&mut clock, &[0], 2, 62_001);
        assert!(!clock.evaluate(MAX_NS, at(62_001, 0)), "the clock was corrected");
        note(&mut clock, &[9_000], 2, 63_002);
        assert!(
            !clock.evaluate(MAX_NS, at(63_002, 0)),
            "one of two is wrong, and nobody knows which"
        );
    }

    #[test]
    fn precise_measurement_briefly_outranks_newer_imprecise_one() {
        let mut clock = received(3, &[10]);
        let skew = |clock: &ClusterClock, now| clock.skews_ns(at(now, 0))[0].1 / MILLISECOND_NS;
        note(&mut clock, &[70], 200, 1_000);
        assert_eq!(skew(&clock, 1_000), 10);
        note(&mut clock, &[20], 2, 1_000);
        assert_eq!(skew(&clock, 1_000), 20, "as exact, and newer");
        let later = 1_001 + EXACT_MS;
        note(&mut clock, &[70], 200, later);
        assert_eq!(skew(&clock, later), 70);
        // A node that does not report its time is ignored.
        clock.note(NodeId(1), 0, 0, at(later, 0));
        assert_eq!(skew(&clock, later), 70);
    }

    #[test]
    fn extreme_clock_values_do_not_panic() {
        let mut clock = ClusterClock::new(3);
        for wall_ns in [1, u64::MAX] {
            for round_trip_ns in [0, u64::MAX] {
                let now = Now { monotonic_ms: u64::MAX, wall_ns, ..Now::default() };
                clock.note(NodeId(1), u64::MAX - wall_ns + 1, round_trip_ns, now);
                clock.note(NodeId(2), wall_ns, round_trip_ns, Now::default());
                clock.evaluate(MAX_NS, now);
                clock.time(now);
                clock.time(Now::default());
                clock.skews_ns(now);
            }
        }
    }
}
