//! In-memory ring buffer of recent log lines, for operators who cannot read the process's standard error.
//!
//! The buffer is bounded in bytes. Readers hold the lock for one small batch at a time, so they do not stall logging.

use std::collections::VecDeque;
use std::sync::{Arc, LazyLock};
use std::time::{SystemTime, UNIX_EPOCH};

use parking_lot::Mutex;
use tracing::Level;

/// Capacity of the buffer in bytes, including the overhead of each line.
const KEPT_BYTES_MAX: usize = 8 << 20;
/// Overhead of a line's fields and its allocation, in bytes.
const LINE_EXTRA_BYTES: usize = 64;
/// Maximum length of a line in bytes. Longer lines are truncated.
const LINE_BYTES_MAX: usize = 16 << 10;
/// Number of lines that a reader copies per lock acquisition.
const BATCH_LINES: usize = 1_024;

/// In-memory log buffer of this process.
pub static PROCESS_LOG: LazyLock<LogMemory> = LazyLock::new(|| LogMemory::new(KEPT_BYTES_MAX));

/// A line of the log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct KeptLine {
    /// Sequence number, counted from 1 since the process started.
    pub number: u64,
    /// Time at which the line was logged, in Unix nanoseconds.
    pub unix_ns: u64,
    /// Log level.
    pub level: Level,
    /// The line as it was printed, without the trailing newline.
    pub text: String,
}

/// Selects the lines to read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LineFilter {
    /// Selects lines after this sequence number. A number that was not reached yet is from an earlier process, and
    /// counts as 0.
    pub after: u64,
    /// Selects lines logged at or after this time, in Unix nanoseconds.
    pub from_unix_ns: u64,
    /// Minimum severity of the selected lines.
    pub level_min: Level,
    /// Text that the selected lines must contain, ignoring case.
    pub contains: String,
}

/// One page of matching lines.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct LinePage {
    /// Matching log lines, oldest first.
    pub lines: Vec<Arc<KeptLine>>,
    /// Sequence number of the last line that was examined.
    pub last_number: u64,
    /// True if the end of the log was reached.
    pub is_last: bool,
}

/// A ring buffer of the newest log lines.
#[derive(Debug)]
pub struct LogMemory {
    bytes_max: usize,
    kept: Mutex<KeptLines>,
}

#[derive(Debug, Default)]
struct KeptLines {
    lines: VecDeque<Arc<KeptLine>>,
    bytes: usize,
    count: u64,
}

impl LogMemory {
    /// Creates an empty buffer with this capacity in bytes.
    pub fn new(bytes_max: usize) -> LogMemory {
        LogMemory { bytes_max, kept: Mutex::new(KeptLines::default()) }
    }

    /// Appends a line, and evicts the oldest ones if the buffer is full.
    pub fn keep(&self, level: Level, text: &str) {
        let since_1970 = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let unix_ns = u64::try_from(since_1970.as_nanos()).unwrap_or(u64::MAX);
        let text = text[..text.floor_char_boundary(LINE_BYTES_MAX)].to_owned();
        // Free the evicted lines after the lock is released.
        let mut dropped = Vec::new();
        let mut kept = self.kept.lock();
        kept.count += 1;
        kept.bytes += text.len() + LINE_EXTRA_BYTES;
        let number = kept.count;
        kept.lines.push_back(Arc::new(KeptLine { number, unix_ns, level, text }));
        while kept.bytes > self.bytes_max {
            let Some(oldest) = kept.lines.pop_front() else { break };
            kept.bytes -= oldest.text.len() + LINE_EXTRA_BYTES;
            dropped.push(oldest);
        }
        drop(kept);
    }

    /// Time of the oldest line, Unix nanoseconds; 0 if there is none.
    pub fn oldest_unix_ns(&self) -> u64 {
        self.kept.lock().lines.front().map_or(0, |line| line.unix_ns)
    }

    /// Reads matching lines, up to `bytes_max` in total. Returns at least one line if any matches.
    pub fn read(&self, filter: &LineFilter, bytes_max: usize) -> LinePage {
        let wanted = filter.contains.to_lowercase();
        let passes = |line: &KeptLine| {
            line.unix_ns >= filter.from_unix_ns
                && line.level <= filter.level_min
                && (wanted.is_empty() || line.text.to_lowercase().contains(&wanted))
        };
        let is_reached = filter.after <= self.kept.lock().count;
        let last_number = if is_reached { filter.after } else { 0 };
        let mut page = LinePage { last_number, ..LinePage::default() };
        let mut bytes = 0;
        loop {
            let step = self.after(page.last_number);
            if step.is_empty() {
                page.is_last = true;
                return page;
            }
            for line in step {
                if passes(&line) {
                    bytes += line.text.len() + LINE_EXTRA_BYTES;
                    if bytes > bytes_max && !page.lines.is_empty() {
                        return page;
                    }
                    page.lines.push(line.clone());
                }
                page.last_number = line.number;
            }
        }
    }

    /// The next batch of lines after this sequence number.
    fn after(&self, number: u64) -> Vec<Arc<KeptLine>> {
        let kept = self.kept.lock();
        let begin = kept.lines.partition_point(|line| line.number <= number);
        kept.lines.range(begin..).take(BATCH_LINES).cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn everything() -> LineFilter {
        LineFilter { after: 0, from_unix_ns: 0, level_min: Level::TRACE, contains: String::new() }
    }

    fn texts(page: &LinePage) -> Vec<&str> {
        page.lines.iter().map(|line| line.text.as_str()).collect()
    }

    #[test]
    fn buffer_evicts_oldest_lines_and_keeps_numbering() {
        let log = LogMemory::new(3 * (LINE_EXTRA_BYTES + 1));
        for text in ["a", "b", "c", "d", "e"] {
            log.keep(Level::INFO, text);
        }
        let page = log.read(&everything(), usize::MAX);
        assert_eq!((texts(&page), page.last_number, page.is_last), (vec!["c", "d", "e"], 5, true));
        assert_eq!(log.oldest_unix_ns(), page.lines[0].unix_ns);
        // A line that exceeds the capacity empties the buffer.
        log.keep(Level::INFO, &"x".repeat(1_000));
        assert_eq!(log.read(&everything(), usize::MAX).lines, []);
        assert_eq!(log.oldest_unix_ns(), 0);
    }

    #[test]
    fn read_pages_without_gaps_and_applies_filters() {
        let log = LogMemory::new(1 << 20);
        let count = 3 * BATCH_LINES;
        for number in 0..count {
            let level = if number % 10 == 0 { Level::WARN } else { Level::INFO };
            log.keep(level, &format!("Line {number}."));
        }
        let (mut filter, mut seen, mut pages) = (everything(), Vec::new(), 0);
        loop {
            let page = log.read(&filter, 10_000);
            seen.extend(texts(&page).into_iter().map(str::to_owned));
            (filter.after, pages) = (page.last_number, pages + 1);
            if page.is_last {
                break;
            }
        }
        assert!(pages > 5, "{pages}");
        assert_eq!(seen, (0..count).map(|number| format!("Line {number}.")).collect::<Vec<_>>());

        let warnings = LineFilter { level_min: Level::WARN, ..everything() };
        assert_eq!(log.read(&warnings, usize::MAX).lines.len(), count.div_ceil(10));
        let one = LineFilter { contains: "lINE 77.".to_owned(), ..everything() };
        assert_eq!(texts(&log.read(&one, 0)), ["Line 77."], "one line always fits");
        let before_restart = LineFilter { after: 1 << 40, ..everything() };
        assert_eq!(texts(&log.read(&before_restart, 0)), ["Line 0."], "reading goes on");
        let later = LineFilter { from_unix_ns: u64::MAX, ..everything() };
        assert_eq!(log.read(&later, usize::MAX).lines, []);
    }

    #[test]
    fn long_line_is_truncated_at_char_boundary() {
        let log = LogMemory::new(1 << 20);
        log.keep(Level::ERROR, &"ü".repeat(LINE_BYTES_MAX));
        log.keep(Level::ERROR, &format!("a{}", "ü".repeat(LINE_BYTES_MAX)));
        let lengths = log.read(&everything(), usize::MAX);
        let lengths: Vec<usize> = lengths.lines.iter().map(|line| line.text.len()).collect();
        assert_eq!(lengths, [LINE_BYTES_MAX, LINE_BYTES_MAX - 1]);
    }
}
