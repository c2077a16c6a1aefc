//! The machine on which the benchmark runs: its processor, its disk, and the CPU time of processes. Linux only.

use std::path::Path;
use std::time::{Duration, SystemTime};
use std::{fmt, fs};

use tempfile::TempDir;

use crate::Failure;

/// The unit of times in `/proc`: `USER_HZ` is 100 on x86-64 and ARM64.
const CLOCK_TICK: Duration = Duration::from_millis(10);
const TMPFS_MAGIC: rustix::fs::FsWord = 0x0102_1994;

pub(crate) struct Processor {
    name: String,
    pub(crate) has_sha: bool,
}

impl Processor {
    pub(crate) fn detect() -> Result<Processor, Failure> {
        let info = fs::read_to_string("/proc/cpuinfo")?;
        let model = info.lines().find_map(|line| line.strip_prefix("model name")?.split_once(':'));
        Ok(Processor {
            name: model.map_or(std::env::consts::ARCH, |(_, name)| name.trim()).to_owned(),
            has_sha: info.split_whitespace().any(|flag| matches!(flag, "sha_ni" | "sha2")),
        })
    }
}

impl fmt::Display for Processor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let with = if self.has_sha { "with" } else { "without" };
        write!(f, "{}, {} cores, {with} SHA instructions", self.name, cores())
    }
}

pub(crate) fn cores() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

/// The date in UTC, as in 2026-12-26.
pub(crate) fn today() -> String {
    humantime::format_rfc3339(SystemTime::now()).to_string()[..10].to_owned()
}

/// User and system time that these processes have used, with all their threads.
pub(crate) fn cpu_time(pids: &[u32]) -> Result<Duration, Failure> {
    let mut total = Duration::ZERO;
    for pid in pids {
        let stat = fs::read_to_string(format!("/proc/{pid}/stat"))?;
        // The second field is the command in parentheses, which may contain spaces. Fields 14 and 15 are the times.
        let (_, fields) = stat.rsplit_once(')').ok_or("malformed /proc/PID/stat")?;
        for ticks in fields.split_whitespace().skip(11).take(2) {
            total += CLOCK_TICK * ticks.parse::<u32>()?;
        }
    }
    Ok(total)
}

/// Creates a temporary directory in `parent`, after flushing the previous run's dirty data to disk. Fails if `parent`
/// is on an in-memory file system, where fsync costs nothing.
pub(crate) fn data_directory(parent: &Path) -> Result<TempDir, Failure> {
    let name = parent.display();
    let handle =
        fs::File::open(parent).map_err(|error| format!("failed to open {name}: {error}"))?;
    if rustix::fs::fstatfs(&handle)?.f_type == TMPFS_MAGIC {
        return Err(format!("{name} is on tmpfs; set --directory to a directory on a disk").into());
    }
    rustix::fs::syncfs(&handle)?;
    Ok(TempDir::with_prefix_in("peers-", parent)?)
}
