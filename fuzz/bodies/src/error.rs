//! The two errors that page tokens can return.

/// The reason why a page token is rejected.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Failure {
    /// The token belongs to another cluster or another query.
    PageToken,
    /// The token is too long.
    Limit {},
}

impl Failure {
    /// The error for an exceeded limit.
    pub(crate) fn limit(_: &str, _: &str, len: usize, max: usize) -> Failure {
        assert!(len > max, "reported a limit that was not exceeded");
        Failure::Limit {}
    }
}
