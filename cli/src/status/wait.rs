//! A delay of replica placement, as reported by the leader of `_system`.

use ledger_proto::v1;
use serde::Serialize;

/// A condition that delays replica placement.
#[derive(Debug, Serialize)]
pub(crate) struct Wait {
    /// The stable name of the reason, such as `NODE_WARMUP`.
    pub(crate) reason: String,
    pub(crate) description: String,
    /// `None` if the wait ends with an event instead of a timeout.
    remaining_seconds: Option<u64>,
}

impl Wait {
    pub(crate) fn from_proto(wait: &v1::PlacementWait) -> Wait {
        let v1::PlacementWait { reason, description, remaining_seconds } = wait.clone();
        Wait { reason, description, remaining_seconds }
    }

    /// One line with the reason and the remaining time.
    pub(crate) fn text(&self) -> String {
        let remaining = match self.remaining_seconds {
            None => String::new(),
            Some(seconds @ ..60) => format!(" {seconds} s"),
            Some(seconds) => format!(" {} min {} s", seconds / 60, seconds % 60),
        };
        format!("placement waits{remaining}: {}", self.description)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_shows_remaining_time_if_known() {
        let text = |remaining_seconds| {
            Wait { reason: String::new(), description: "why".to_owned(), remaining_seconds }.text()
        };
        assert_eq!(text(None), "placement waits: why");
        assert_eq!(text(Some(59)), "placement waits 59 s: why");
        assert_eq!(text(Some(290)), "placement waits 4 min 50 s: why");
    }
}
