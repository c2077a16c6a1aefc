//! Builds the report that the web page displays for a proof, as pairs of field name and text.
//!
//! The content of a proof is reported only after it has been verified.

use ledger_proof::display::{self, rfc3339};
use ledger_proof::{
    SavedProof, TimeRule, TrustBundle, VerifiedBlock, VerifiedProof, VerifiedValue, hash,
};
use ledger_types::printable;

/// A name and its value. Some names repeat.
type Field = (&'static str, String);

/// Maximum keys, items or operations listed in a report. The total count is always reported.
const FIELDS_MAX: usize = 100;
/// Maximum value length that is reported without truncation, in bytes.
const VALUE_BYTES_SHOWN: usize = 256;

/// Checks a saved proof with a trust bundle at a Unix time, or at any time if that is 0. Reports the bundle first, then
/// either `rejected` with the reason, or what the proof proves. Without a proof it reports the bundle alone.
pub(super) fn report_on(trust: &[u8], proof: &[u8], now: u64) -> Vec<Field> {
    let bundle = match TrustBundle::decode(trust) {
        Ok(bundle) => bundle,
        Err(error) => return vec![("refused", format!("the trust file is malformed: {error}"))],
    };
    let voters = bundle.voters.len();
    let mut fields = vec![
        ("domain", bundle.domain.clone()),
        ("bundle", bundle.sequence.to_string()),
        ("fingerprint", hash::plain(trust).to_string()),
        ("expires", bundle.expires_at.to_string()),
        ("trusted", voters.to_string()),
        ("required", bundle.required(voters).to_string()),
    ];
    if proof.is_empty() {
        return fields;
    }
    let times = if now == 0 { TimeRule::Any } else { TimeRule::Now(now) };
    let checked = SavedProof::decode(proof).and_then(|proof| proof.verify(&bundle, times));
    match checked {
        Ok(checked) => report_proved(&checked, &mut fields),
        Err(error) => fields.push(("refused", error.to_string())),
    }
    fields
}

fn report_proved(checked: &VerifiedProof, fields: &mut Vec<Field>) {
    fields.push(("query", checked.query().to_string()));
    report_block(checked.block(), fields);
    match checked {
        VerifiedProof::Values(values) => {
            fields.push(("keys", values.keys.len().to_string()));
            let replies = values.keys.iter().zip(&values.proved.values);
            for (key, value) in replies.take(FIELDS_MAX) {
                fields.push(("key", display::key(key.as_bytes())));
                fields.push(match value {
                    VerifiedValue::Present { value, .. } => ("present", value_text(value)),
                    VerifiedValue::Expired { .. } => ("expired", String::new()),
                    VerifiedValue::Absent => ("absent", String::new()),
                });
            }
        }
        VerifiedProof::Transaction(transaction) => {
            let made = &transaction.proved.transaction;
            fields.push(("transaction", hex::encode(made.tx_id.0)));
            fields.push(("operations", made.operations.len().to_string()));
            let operations = made.operations.iter().take(FIELDS_MAX);
            fields.extend(operations.map(|applied| ("operation", display::operation(applied))));
        }
        VerifiedProof::List(list) => {
            fields.push(("items", list.items.len().to_string()));
            for item in list.items.iter().take(FIELDS_MAX) {
                fields.push(("key", display::key(&item.key)));
                fields.push(("present", value_text(&item.value)));
            }
        }
    }
}

fn report_block(block: &VerifiedBlock, fields: &mut Vec<Field>) {
    let header = &block.header;
    fields.extend([
        ("vault", header.vault.to_string()),
        ("height", header.height.to_string()),
        ("block", header.block_hash().to_string()),
        ("state", header.state_root.to_string()),
        ("entries", header.state_keys.to_string()),
        ("transactions", header.tx_count.to_string()),
        ("time", header.time()),
        ("log", block.checkpoint.root.to_string()),
        ("size", block.checkpoint.size.to_string()),
        ("signers", block.counted.keys.to_string()),
        ("signed", rfc3339(block.counted.oldest_time)),
    ]);
}

/// Formats a value as text if it is valid UTF-8, otherwise as hexadecimal. Long values are truncated.
fn value_text(value: &[u8]) -> String {
    let shown = &value[..value.len().min(VALUE_BYTES_SHOWN)];
    let text = match std::str::from_utf8(shown) {
        Ok(text) => text.to_owned(),
        // Truncation split the last character.
        Err(error) if error.error_len().is_none() && shown.len() < value.len() => {
            String::from_utf8_lossy(&shown[..error.valid_up_to()]).into_owned()
        }
        Err(_) => hex::encode(shown),
    };
    let text = printable(&text).into_owned();
    if shown.len() < value.len() { format!("{text}… ({} bytes)", value.len()) } else { text }
}

#[cfg(test)]
mod tests {
    use ledger_proof::Threshold;
    use ledger_proof::trust::BundleVoter;
    use ledger_types::NodeId;

    use super::*;

    fn bundle() -> Vec<u8> {
        let voter = |node: u8| BundleVoter {
            node: NodeId(node.into()),
            name: format!("n{node}"),
            public_key: [node; 32],
        };
        let bundle = TrustBundle {
            domain: "a.ledger".to_owned(),
            sequence: 3,
            issued_at: 1,
            expires_at: 2,
            system_log_epoch: 0,
            threshold: Threshold::Majority,
            floor: 1,
            max_age_seconds: 60,
            skew_seconds: 5,
            voters: [1, 2, 3].map(voter).to_vec(),
        };
        bundle.encode()
    }

    #[test]
    fn report_includes_bundle_fingerprint() {
        let trust = bundle();
        let fields = report_on(&trust, &[], 9);
        let value =
            |wanted: &str| fields.iter().find(|(name, _)| *name == wanted).map(|one| &one.1);
        assert_eq!(value("fingerprint"), Some(&hash::plain(&trust).to_string()));
        assert_eq!(value("required").map(String::as_str), Some("2"));
        assert_eq!(value("refused"), None);
    }

    #[test]
    fn report_explains_malformed_input() {
        let rejection = |trust: &[u8], proof: &[u8]| match report_on(trust, proof, 0).pop() {
            Some(("refused", why)) => why,
            other => panic!("{other:?}"),
        };
        assert!(rejection(b"x", b"").starts_with("the trust file is malformed: "));
        assert!(rejection(&bundle(), b"x").starts_with("malformed saved proof: "));
    }

    #[test]
    fn value_text_is_escaped_and_truncated() {
        assert_eq!(value_text("blå".as_bytes()), "blå");
        assert_eq!(value_text(&[0xff, 1]), "ff01");
        let long = value_text("å".repeat(200).as_bytes());
        assert_eq!(long, format!("{}… (400 bytes)", "å".repeat(128)));
        let cut = value_text(format!("a{}", "å".repeat(200)).as_bytes());
        assert_eq!(cut, format!("a{}… (401 bytes)", "å".repeat(127)));
        assert_eq!(value_text("a\u{202e}".as_bytes()), r"a\u{202e}");
    }
}
