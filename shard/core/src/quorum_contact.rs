//! Quorum contact: the last time at which a replica is known to have applied everything that its shard had committed.
//!
//! Receiving messages from a leader does not prove that: the leader may have lost its quorum, and the replica may be
//! unable to apply what it receives. A ReadIndex request (Raft thesis, section 6.4) does, once its index is applied. So
//! consumers that need a replica to be current *probe* it with such a request, and all of them share one probe. A shard
//! without consumers is never probed. Any other proof, such as a leader lease, can be recorded with
//! [`QuorumContact::confirm`].
//!
//! All times are milliseconds of the node's monotonic clock, not ticks, so that a paused process sees its contact age.

use crate::CoreConfig;

/// Lower bound of the probe interval. With very short ticks, scheduling delays would otherwise count as a partition.
const PROBE_INTERVAL_MS_MIN: u64 = 500;
/// Contact is fresh for this many probe intervals.
const FRESH_INTERVALS: u64 = 2;
/// Probes may fail for this many intervals before contact is lost. Covers an election that takes several rounds.
const GRACE_INTERVALS: u64 = 3;

/// The intervals and timeouts of quorum contact.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ContactLimits {
    /// Probe interval while quorum contact is fresh: the longest election timeout.
    pub probe_interval_ms: u64,
    /// Probe interval while quorum contact is not fresh: the leader's heartbeat interval.
    pub retry_interval_ms: u64,
}

impl ContactLimits {
    /// The limits that follow from the Raft timers.
    pub fn of(config: &CoreConfig) -> ContactLimits {
        let election_timeout_ms_max = 2 * config.election_ticks as u64 * config.tick_ms;
        ContactLimits {
            probe_interval_ms: election_timeout_ms_max.max(PROBE_INTERVAL_MS_MIN),
            retry_interval_ms: config.heartbeat_ticks as u64 * config.tick_ms,
        }
    }

    /// How long a replica may lack a leader or a successful probe before an election can no longer explain it.
    pub fn grace_ms(self) -> u64 {
        GRACE_INTERVALS * self.probe_interval_ms
    }

    /// Time since the last confirmation after which contact counts as lost under continuous probing.
    pub fn lost_after_ms(self) -> u64 {
        self.fresh_ms() + self.grace_ms()
    }

    fn fresh_ms(self) -> u64 {
        FRESH_INTERVALS * self.probe_interval_ms
    }
}

/// The quorum contact of one replica, and the state of its probe.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct QuorumContact {
    confirmed_ms: Option<u64>,
    probed_ms: Option<u64>,
    is_probing: bool,
}

impl QuorumContact {
    /// Everything committed before this time is applied locally. `None` if that was never confirmed.
    pub fn confirmed_ms(self) -> Option<u64> {
        self.confirmed_ms
    }

    /// Records proof that everything committed before `time_ms` is applied locally.
    pub fn confirm(&mut self, time_ms: u64) {
        self.confirmed_ms = self.confirmed_ms.max(Some(time_ms));
    }

    /// True if the caller must send a probe now, and call [`QuorumContact::end_probe`] with its result. At most one is
    /// outstanding, so probes do not pile up behind a stalled state machine.
    pub fn begin_probe(&mut self, now_ms: u64, limits: ContactLimits) -> bool {
        let is_due = !self.is_probing
            && !is_within(self.confirmed_ms, now_ms, limits.probe_interval_ms / 2)
            && !is_within(self.probed_ms, now_ms, limits.retry_interval_ms / 2);
        if is_due {
            (self.probed_ms, self.is_probing) = (Some(now_ms), true);
        }
        is_due
    }

    /// Records the result of the outstanding probe. A success proves contact as of the time when it was sent.
    pub fn end_probe(&mut self, is_confirmed: bool) {
        self.is_probing = false;
        if let Some(probed_ms) = self.probed_ms.filter(|_| is_confirmed) {
            self.confirm(probed_ms);
        }
    }
}

/// The state of quorum contact, as seen by a consumer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ContactState {
    /// The replica is current, so the consumer may send heartbeats.
    Fresh,
    /// Contact is not confirmed, as during an election. Heartbeats are withheld.
    Unconfirmed,
    /// Probes have failed for longer than an election takes. The consumer must turn to another replica.
    Lost,
}

/// Tracks quorum contact for one consumer, such as a watch.
///
/// Stale contact alone is not lost contact: no probe may have been sent, because the process was paused or the consumer
/// was blocked. The grace period therefore starts when the consumer notices.
#[derive(Clone, Copy, Debug)]
pub struct ContactMonitor {
    limits: ContactLimits,
    unconfirmed_since_ms: Option<u64>,
}

impl ContactMonitor {
    /// Creates a monitor whose grace period has not started.
    pub fn new(limits: ContactLimits) -> ContactMonitor {
        ContactMonitor { limits, unconfirmed_since_ms: None }
    }

    /// The state at `now_ms`, given [`QuorumContact::confirmed_ms`].
    pub fn check(&mut self, confirmed_ms: Option<u64>, now_ms: u64) -> ContactState {
        if is_within(confirmed_ms, now_ms, self.limits.fresh_ms()) {
            self.unconfirmed_since_ms = None;
            return ContactState::Fresh;
        }
        // A probe that succeeded in the meantime restarts the grace period, even if it is no longer fresh.
        let since_ms = self.unconfirmed_since_ms.filter(|since| confirmed_ms < Some(*since));
        let since_ms = *self.unconfirmed_since_ms.insert(since_ms.unwrap_or(now_ms));
        match is_within(Some(since_ms), now_ms, self.limits.grace_ms()) {
            true => ContactState::Unconfirmed,
            false => ContactState::Lost,
        }
    }

    /// How long the consumer may wait before its next check.
    pub fn check_interval_ms(&self) -> u64 {
        match self.unconfirmed_since_ms {
            None => self.limits.probe_interval_ms,
            Some(_) => self.limits.retry_interval_ms,
        }
    }
}

fn is_within(time_ms: Option<u64>, now_ms: u64, age_ms_max: u64) -> bool {
    time_ms.is_some_and(|time_ms| now_ms.saturating_sub(time_ms) < age_ms_max)
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use super::ContactState::{Fresh, Lost, Unconfirmed};
    use super::*;

    fn limits() -> ContactLimits {
        ContactLimits::of(&CoreConfig::default())
    }

    /// The state changes that a consumer sees in 20 s, if probes fail during `outage_ms`.
    fn transitions(outage_ms: Range<u64>) -> Vec<(u64, ContactState)> {
        let (mut contact, mut monitor) = (QuorumContact::default(), ContactMonitor::new(limits()));
        contact.confirm(0);
        let (mut now_ms, mut seen) = (0, Vec::new());
        while now_ms < 20_000 {
            seen.push((now_ms, monitor.check(contact.confirmed_ms(), now_ms)));
            if contact.begin_probe(now_ms, limits()) {
                contact.end_probe(!outage_ms.contains(&now_ms));
            }
            now_ms += monitor.check_interval_ms();
        }
        seen.dedup_by_key(|(_, state)| *state);
        seen
    }

    #[test]
    fn contact_stays_fresh_while_probes_succeed() {
        assert_eq!(transitions(0..0), [(0, Fresh)]);
    }

    #[test]
    fn contact_survives_an_election() {
        assert_eq!(transitions(4_500..7_500), [(0, Fresh), (6_000, Unconfirmed), (7_600, Fresh)]);
    }

    #[test]
    fn contact_is_lost_in_a_partition() {
        let lost_ms = 4_000 + limits().lost_after_ms();
        let expected = [(0, Fresh), (6_000, Unconfirmed), (lost_ms, Lost)];
        assert_eq!(transitions(4_500..u64::MAX), expected);
    }

    #[test]
    fn monitor_grants_a_grace_period_after_a_pause() {
        let mut monitor = ContactMonitor::new(limits());
        assert_eq!(monitor.check(Some(0), 100), Fresh);
        assert_eq!(monitor.check(Some(0), 60_000), Unconfirmed);
        // The probe succeeds, and then the consumer blocks again.
        assert_eq!(monitor.check(Some(60_000), 90_000), Unconfirmed);
        assert_eq!(monitor.check(Some(60_000), 93_000), Lost);
    }

    #[test]
    fn probe_is_shared_and_proves_contact_as_of_its_start() {
        let mut contact = QuorumContact::default();
        assert!(contact.begin_probe(1_000, limits()));
        assert!(!contact.begin_probe(9_000, limits()), "the state machine is stalled");
        contact.end_probe(true);
        assert_eq!(contact.confirmed_ms(), Some(1_000));
        assert!(contact.begin_probe(9_000, limits()));
        contact.end_probe(false);
        assert!(!contact.begin_probe(9_001, limits()), "failures are not retried in a busy loop");
        contact.confirm(9_900);
        assert!(!contact.begin_probe(10_000, limits()), "other proof replaces the probe");
    }
}
