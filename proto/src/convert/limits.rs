//! The limits as returned by `GetServerInfo`.

use ledger_types::limits;

use crate::v1;

/// Returns every limit that applies to requests. Each field is named after its constant, so the code is generated
/// (`build/shapes.rs`).
#[allow(clippy::unnecessary_cast, reason = "some limits are lengths, others are of 64 bits")]
pub fn wire_limits() -> v1::Limits {
    include!(concat!(env!("OUT_DIR"), "/limits.rs"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_limit_is_reported() {
        let reported = wire_limits();
        assert_eq!(reported.value_bytes_max, 1_048_576);
        assert_eq!((reported.cluster_nodes_max, reported.joins_per_second_max), (1_000, 1));
        let reported = format!("{reported:?}");
        for line in include_str!("../../../types/src/limits.rs").lines() {
            let constant = line.strip_prefix("pub const ").and_then(|line| line.split_once(':'));
            let Some((constant, _)) = constant else { continue };
            let field = format!(" {}: ", constant.to_lowercase().replace("response_", "answer_"));
            assert!(reported.contains(&field), "message Limits lacks {constant}");
        }
    }
}
