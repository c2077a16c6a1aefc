//! Measures how long writes stall during vault moves, across all rounds of a run.
//!
//! Statistics are printed periodically, so an interrupted run still reports them. They depend on the machine and never
//! fail a test.

use std::fmt;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::report::show;

const SHOWN_EVERY: Duration = Duration::from_secs(20);

/// Start and end time, in nanoseconds of the recorder's clock.
pub(crate) type Span = (u64, u64);

/// A completed vault move.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MoveSample {
    /// Time span of the move's last attempt, from request to response.
    pub(crate) span: Span,
    /// Time from recording the move in `_system` until its completion. Excludes the preceding dry run.
    pub(crate) recorded: Duration,
    /// A fault was active during the move, or a node had not yet recovered.
    pub(crate) is_disturbed: bool,
}

/// Measurements that a round has collected so far.
#[derive(Debug, Default)]
pub(crate) struct Measured {
    /// The writes of each writer, in order and without overlap.
    writes: Mutex<Vec<Vec<Span>>>,
    vault_moves: Mutex<Vec<MoveSample>>,
}

impl Measured {
    pub(crate) fn write(&self, writer: usize, span: Span) {
        let mut writes = self.writes.lock();
        if writes.len() <= writer {
            writes.resize_with(writer + 1, Vec::new);
        }
        writes[writer].push(span);
    }

    pub(crate) fn vault_move(&self, vault_move: MoveSample) {
        self.vault_moves.lock().push(vault_move);
    }

    pub(crate) fn vault_moves(&self) -> usize {
        self.vault_moves.lock().len()
    }
}

/// The duration of the longest write that overlaps a span. The writes are sorted and do not overlap each other.
fn longest_wait(writes: &[Span], from_ns: u64, to_ns: u64) -> u64 {
    let first = writes.partition_point(|(_, ended_ns)| *ended_ns <= from_ns);
    let during = writes[first..].iter().take_while(|(begun_ns, _)| *begun_ns < to_ns);
    during.map(|(begun_ns, ended_ns)| ended_ns - begun_ns).max().unwrap_or(0)
}

/// Median, 99th percentile and maximum.
fn summary(times_ns: &[u64]) -> String {
    let mut times_ns = times_ns.to_vec();
    times_ns.sort_unstable();
    if times_ns.is_empty() {
        return "none".to_owned();
    }
    // Nearest-rank percentile.
    let rank = |percent: usize| (times_ns.len() * percent).div_ceil(100);
    let at = |percent: usize| Duration::from_nanos(times_ns[rank(percent) - 1]);
    format!("p50 {:.1?}, p99 {:.1?}, longest {:.1?}", at(50), at(99), at(100))
}

/// Measured durations, in nanoseconds.
#[derive(Clone, Debug, Default)]
struct Figures {
    faults: u32,
    writes: Vec<u64>,
    /// The longest write during each move without a fault.
    pauses: Vec<u64>,
    /// The longest write during each move with a fault.
    disturbed_pauses: Vec<u64>,
    /// The total duration of each move without a fault.
    requests: Vec<u64>,
    /// The duration of each fault-free move, measured from when `_system` recorded it.
    records: Vec<u64>,
}

impl Figures {
    /// Returns these statistics combined with those of a round that had `faults` faults.
    fn with(&self, measured: &Measured, faults: u32) -> Figures {
        let mut figures = self.clone();
        figures.faults += faults;
        let writes = measured.writes.lock();
        figures
            .writes
            .extend(writes.iter().flatten().map(|(begun_ns, ended_ns)| ended_ns - begun_ns));
        for MoveSample { span, recorded, is_disturbed } in measured.vault_moves.lock().iter() {
            let waits = writes.iter().map(|writes| longest_wait(writes, span.0, span.1));
            let pause = waits.max().unwrap_or(0);
            if *is_disturbed {
                figures.disturbed_pauses.push(pause);
                continue;
            }
            figures.pauses.push(pause);
            figures.requests.push(span.1 - span.0);
            figures.records.push(u64::try_from(recorded.as_nanos()).unwrap_or(u64::MAX));
        }
        figures
    }

    fn vault_moves(&self) -> usize {
        self.pauses.len() + self.disturbed_pauses.len()
    }
}

impl fmt::Display for Figures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Figures { writes, pauses, disturbed_pauses, requests, records, .. } = self;
        writeln!(f, "  pauses of {} without a fault: {}", pauses.len(), summary(pauses))?;
        writeln!(
            f,
            "  of {} during faults: {}",
            disturbed_pauses.len(),
            summary(disturbed_pauses)
        )?;
        writeln!(f, "  all writes: {}", summary(writes))?;
        writeln!(f, "  total time of moves without a fault: {}", summary(requests))?;
        write!(f, "  excluding the dry run: {}", summary(records))
    }
}

pub(crate) struct Progress {
    begun: Instant,
    shown_at: Instant,
    wanted: usize,
    /// Statistics of the finished rounds.
    figures: Figures,
}

impl Progress {
    /// Starts tracking a run of `wanted` moves.
    pub(crate) fn begin(wanted: usize) -> Progress {
        let now = Instant::now();
        Progress { begun: now, shown_at: now, wanted, figures: Figures::default() }
    }

    /// Prints the statistics so far, unless they were printed recently. `faults` counts the faults of the current
    /// round.
    pub(crate) fn show(&mut self, measured: &Measured, faults: u32) {
        if self.shown_at.elapsed() >= SHOWN_EVERY {
            self.show_now(&self.figures.with(measured, faults));
            self.shown_at = Instant::now();
        }
    }

    /// Adds a finished round and prints the statistics.
    pub(crate) fn add(&mut self, measured: &Measured, faults: u32) {
        self.figures = self.figures.with(measured, faults);
        self.show_now(&self.figures);
        self.shown_at = Instant::now();
    }

    fn show_now(&self, figures: &Figures) {
        let (done, faults, time) = (figures.vault_moves(), figures.faults, self.begun.elapsed());
        let wanted = self.wanted;
        show(format_args!(
            "{done} of {wanted} vault moves after {time:.0?}, {faults} faults\n{figures}"
        ));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pause_is_longest_write_overlapping_a_move() {
        let writes = [(0, 10), (10, 90), (90, 100), (100, 140)];
        assert_eq!(longest_wait(&writes, 91, 99), 10);
        assert_eq!(longest_wait(&writes, 50, 95), 80);
        assert_eq!(longest_wait(&writes, 90, 100), 10, "adjacent writes do not overlap the span");
        assert_eq!(longest_wait(&writes, 140, 200), 0);
        assert_eq!(longest_wait(&[], 0, 1), 0);
    }

    #[test]
    fn summary_reports_percentiles() {
        let times_ns: Vec<u64> = (1..=200).rev().map(|ms| ms * 1_000_000).collect();
        assert_eq!(summary(&times_ns), "p50 100.0ms, p99 198.0ms, longest 200.0ms");
        assert_eq!(summary(&[2, 1]), "p50 1.0ns, p99 2.0ns, longest 2.0ns");
        assert_eq!(summary(&[]), "none");
    }

    #[test]
    fn figures_accumulate_rounds_and_separate_faulty_moves() {
        let measured = Measured::default();
        for (writer, span) in [(1, (0, 30)), (0, (0, 10)), (0, (10, 20)), (1, (30, 35))] {
            measured.write(writer, span);
        }
        for (span, is_disturbed) in [((5, 9), false), ((31, 39), true)] {
            measured.vault_move(MoveSample {
                span,
                recorded: Duration::from_nanos(3),
                is_disturbed,
            });
        }
        let figures = Figures::default().with(&measured, 2).with(&measured, 1);
        assert_eq!((figures.vault_moves(), figures.faults, figures.writes.len()), (4, 3, 8));
        assert_eq!((figures.pauses, figures.disturbed_pauses), (vec![30, 30], vec![5, 5]));
        assert_eq!((figures.requests, figures.records), (vec![4, 4], vec![3, 3]));
    }
}
