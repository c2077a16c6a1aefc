//! Detects the memory available to this process, and derives default cache sizes from it.
//!
//! Detection reads the machine's total memory and the cgroup limits. It never fails: if the size is unknown, the caches
//! get their minimum sizes.

use std::path::{Path, PathBuf};

const MIB: u64 = 1 << 20;
/// Memory reserved for the process itself, for Raft and for the queues between threads.
const RESERVED_BYTES: u64 = 320 * MIB;

/// Divisor of the available memory that gives the default request budget, and the minimum budget in bytes.
const REQUESTS_PART: u64 = 8;
const REQUESTS_MIN: u64 = 64 << 20;

/// Returns the memory available to this process in bytes: the machine's total, capped by the limits of its cgroup and
/// all parent cgroups. Returns 0 if unknown.
pub fn available_bytes() -> u64 {
    let total = read("/proc/meminfo").and_then(|text| total_bytes(&text)).unwrap_or(0);
    let own = read("/proc/self/cgroup").unwrap_or_default();
    let files = limit_files(&own);
    let limits = files.iter().filter_map(|file| read(file)?.trim().parse::<u64>().ok());
    limits.fold(total, u64::min)
}

/// Default size of the tree cache in bytes: two fifths of the unreserved memory. With 2 GiB, it holds ten million keys.
pub(super) fn default_tree_cache_bytes(memory_bytes: u64) -> usize {
    addressable((unreserved_bytes(memory_bytes) / 5 * 2).max(64 * MIB))
}

/// Default size of RocksDB's block cache in bytes. It is small because the kernel's page cache backs it.
pub(super) fn default_block_cache_bytes(memory_bytes: u64) -> usize {
    addressable((unreserved_bytes(memory_bytes) / 8).max(32 * MIB))
}

/// Default size of all memtables in bytes. Larger ones gain little and lengthen recovery.
pub(super) fn default_write_buffer_bytes(memory_bytes: u64) -> usize {
    addressable((unreserved_bytes(memory_bytes) / 12).clamp(32 * MIB, 128 * MIB))
}

fn unreserved_bytes(memory_bytes: u64) -> u64 {
    memory_bytes.saturating_sub(RESERVED_BYTES)
}

fn addressable(bytes: u64) -> usize {
    usize::try_from(whole_mebibytes(bytes)).unwrap_or(usize::MAX)
}

/// Rounds down to whole MiB, so that `config print` shows a default exactly and legibly.
fn whole_mebibytes(bytes: u64) -> u64 {
    bytes / MIB * MIB
}

/// Default memory for client requests in bytes, on a machine with this much memory.
pub(super) fn default_request_bytes(memory_bytes: u64) -> u64 {
    whole_mebibytes(memory_bytes / REQUESTS_PART).max(REQUESTS_MIN)
}

fn read(path: impl AsRef<Path>) -> Option<String> {
    std::fs::read_to_string(path).ok()
}

fn total_bytes(meminfo: &str) -> Option<u64> {
    let line = meminfo.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    let kibibytes: u64 = line.trim().strip_suffix("kB")?.trim().parse().ok()?;
    Some(kibibytes * 1024)
}

/// The limit files of a process in these cgroups (v1 or v2), including those of parent cgroups and the root, which a
/// container sees as its own.
fn limit_files(own: &str) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for line in own.lines() {
        let mut parts = line.splitn(3, ':').skip(1);
        let (Some(controllers), Some(group)) = (parts.next(), parts.next()) else { continue };
        let (root, name) = match controllers {
            "" => ("/sys/fs/cgroup", "memory.max"),
            _ if controllers.split(',').any(|one| one == "memory") => {
                ("/sys/fs/cgroup/memory", "memory.limit_in_bytes")
            }
            _ => continue,
        };
        let group = Path::new(group.trim_start_matches('/'));
        files.extend(group.ancestors().map(|part| Path::new(root).join(part).join(name)));
    }
    files
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn total_memory_is_read_from_meminfo() {
        let text = "MemFree:  1 kB\nMemTotal:       24576 kB\n";
        assert_eq!(total_bytes(text), Some(24 << 20));
        assert_eq!(total_bytes("MemTotal: many"), None);
        assert!(available_bytes() > 0, "the available memory is known on this system");
    }

    #[test]
    fn limit_files_include_parent_cgroups() {
        let files = limit_files("0::/pods/one\n");
        let expected = ["pods/one/memory.max", "pods/memory.max", "memory.max"];
        assert_eq!(files, expected.map(|file| Path::new("/sys/fs/cgroup").join(file)));
        let files = limit_files("5:cpu,memory:/a\n4:pids:/a\nnonsense\n");
        let expected = ["a/memory.limit_in_bytes", "memory.limit_in_bytes"];
        assert_eq!(files, expected.map(|file| Path::new("/sys/fs/cgroup/memory").join(file)));
    }

    #[test]
    fn default_budgets_fit_available_memory() {
        for memory in [512 * MIB, 2 << 30, 64 << 30] {
            let stores =
                [default_tree_cache_bytes, default_block_cache_bytes, default_write_buffer_bytes];
            let total = stores.iter().map(|of| of(memory) as u64).sum::<u64>()
                + default_request_bytes(memory);
            assert!((memory / 3..memory * 3 / 4).contains(&total), "{total} of {memory} bytes");
        }
        assert!(default_tree_cache_bytes(2 << 30) > 10_000_000 * 70);
        assert_eq!(default_tree_cache_bytes(0), 64 << 20, "the memory is unknown");
        for (memory, requests) in [(0, 64), (256 << 20, 64), (2 << 30, 256)] {
            assert_eq!(default_request_bytes(memory), requests << 20);
        }
    }
}
