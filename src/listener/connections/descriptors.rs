//! Divides the process's file descriptor limit between the store and the listeners.
//!
//! The store has a reserved share, because failing to open a log file would make the process exit.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Maximum descriptors for the store.
const STORE_MAX: usize = 4096;
/// Maximum connections to the HTTP listener.
const HTTP_MAX: usize = 256;
/// Maximum descriptors for everything else: connections to other nodes, snapshots, log files.
const OTHERS_MAX: usize = 1024;

/// File descriptor budgets of the store and the listeners.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Descriptors {
    /// Descriptors reserved for the store's files.
    pub store: usize,
    /// Descriptors for connections to the gRPC listener.
    pub grpc: usize,
    /// Descriptors for connections to the HTTP listener.
    pub http: usize,
}

impl Descriptors {
    /// Splits a file descriptor limit into budgets.
    pub fn from_limit(limit: usize) -> Descriptors {
        let store = (limit / 2).min(STORE_MAX);
        let http = (limit / 16).min(HTTP_MAX);
        let others = (limit / 8).min(OTHERS_MAX);
        Descriptors { store, grpc: limit - store - http - others, http }
    }
}

/// Raises the soft limit to the hard one, and returns the limit then in force.
pub fn raise_limit() -> usize {
    let limit = getrlimit(Resource::Nofile);
    let raised = Rlimit { current: limit.maximum, maximum: limit.maximum };
    // This should not fail; if it does, the soft limit stays in force.
    let _ = setrlimit(Resource::Nofile, raised);
    let current = getrlimit(Resource::Nofile).current;
    current.and_then(|current| usize::try_from(current).ok()).unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn store_keeps_its_share_at_any_limit() {
        let of = |limit| {
            let Descriptors { store, grpc, http } = Descriptors::from_limit(limit);
            (store, grpc, http)
        };
        assert_eq!(of(1024), (512, 320, 64));
        assert_eq!(of(20_000), (4096, 14_624, 256));
        assert_eq!(of(1 << 20), (4096, (1 << 20) - 5376, 256));
    }

    #[test]
    fn soft_limit_is_raised_to_hard_limit() {
        let limit = raise_limit();
        let now = getrlimit(Resource::Nofile);
        assert_eq!(now.current, now.maximum);
        assert!(now.current.is_none_or(|current| current == limit as u64));
    }
}
