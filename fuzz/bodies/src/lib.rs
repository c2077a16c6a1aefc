//! Bodies of the fuzz targets: one function per decoder of untrusted bytes, and one that applies command sequences.
//!
//! Every decoder must return a value or a typed error without panicking, accept only the canonical encoding, and
//! round-trip. The bodies do no I/O and keep no state between inputs, so every failure is reproducible. Both the fuzzer
//! and this crate's tests run them; the tests replay the files in `fuzz/corpus/`.

mod checkpoints;
mod commands;
mod edge;
mod error;
mod log;
mod page_tokens;
mod proofs;
mod raft;
mod rows;
mod snapshots;
mod trust;
mod wire;

/// How a decoder responded to an input.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DecodeOutcome {
    /// The input was decoded.
    Accepted,
    /// A typed error was returned.
    Rejected,
}

/// One decoder, or a few related ones.
#[derive(Clone, Copy, Debug)]
pub struct Target {
    /// Name of the fuzz target and of its corpus.
    pub name: &'static str,
    /// Decodes an input and checks all properties. Panics if one is violated.
    pub run: fn(&[u8]) -> DecodeOutcome,
}

/// All targets, by name.
pub const TARGETS: &[Target] = &[
    Target { name: "appended_entry", run: raft::appended_entry },
    Target { name: "block_header", run: proofs::block_header },
    Target { name: "checkpoint", run: checkpoints::checkpoint },
    Target { name: "checkpoint_rows", run: checkpoints::rows },
    Target { name: "client_requests", run: wire::client_requests },
    Target { name: "command_sequence", run: commands::sequence },
    Target { name: "genesis", run: trust::genesis },
    Target { name: "key_proof", run: proofs::key_proof },
    Target { name: "list_proof", run: proofs::list_proof },
    Target { name: "log_entry", run: log::entry },
    Target { name: "message_elements", run: wire::message_elements },
    Target { name: "page_token", run: page_tokens::page_token },
    Target { name: "peer_frames", run: wire::peer_frames },
    Target { name: "raft_messages", run: raft::raft_messages },
    Target { name: "receipt", run: proofs::receipt },
    Target { name: "rows", run: rows::rows },
    Target { name: "saved_proof", run: trust::saved_proof },
    Target { name: "signed_note", run: checkpoints::signed_note },
    Target { name: "snapshot_manifest", run: snapshots::manifest },
    Target { name: "snapshot_records", run: snapshots::records },
    Target { name: "state_key", run: rows::state_key },
    Target { name: "system_entity", run: trust::system_entity },
    Target { name: "transaction", run: log::transaction },
    Target { name: "tree_page", run: proofs::tree_page },
    Target { name: "trust_bundle", run: trust::trust_bundle },
    Target { name: "verified_list", run: proofs::verified_list },
    Target { name: "verified_read", run: proofs::verified_read },
];

/// Runs the target of this name, for the fuzzer.
///
/// # Panics
///
/// If a property is violated, or the target does not exist.
pub fn run(name: &str, input: &[u8]) {
    let target = TARGETS.iter().find(|target| target.name == name);
    let target = target.expect("a fuzz target is named after its body");
    (target.run)(input);
}

/// Checks that an accepted input is the canonical encoding of its value, and that the value round-trips.
fn canonical<T, E>(
    input: &[u8],
    decode: impl Fn(&[u8]) -> Result<T, E>,
    encode: impl Fn(&T) -> Vec<u8>,
) -> DecodeOutcome
where
    T: PartialEq + std::fmt::Debug,
    E: std::fmt::Debug + std::fmt::Display,
{
    match decode(input) {
        Ok(value) => {
            let written = encode(&value);
            assert_eq!(written, input, "accepted a non-canonical encoding");
            let again = decode(&written).expect("the re-encoded value decodes");
            assert_eq!(again, value, "value does not round-trip");
            DecodeOutcome::Accepted
        }
        Err(error) => {
            assert!(!error.to_string().is_empty(), "error message is empty");
            DecodeOutcome::Rejected
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether the canonical-encoding check detects a bug in a test decoder for numbers below 100.
    fn is_caught(decode: fn(&[u8]) -> Result<u8, String>, encode: fn(&u8) -> Vec<u8>) -> bool {
        let inputs: [&[u8]; 4] = [&[7], &[7, 0], &[], &[200]];
        inputs
            .iter()
            .any(|input| std::panic::catch_unwind(|| canonical(input, decode, encode)).is_err())
    }

    fn good(input: &[u8]) -> Result<u8, String> {
        match input {
            [number @ 0..100] => Ok(*number),
            _ => Err("no number".to_owned()),
        }
    }

    #[test]
    fn canonical_check_catches_faulty_decoders() {
        assert!(!is_caught(good, |number| vec![*number]));
        assert!(is_caught(|input| good(&input[..input.len().min(1)]), |number| vec![*number]));
        assert!(is_caught(|input| Ok(input[0]), |number| vec![*number]));
        assert!(is_caught(|input| good(input).map_err(|_| String::new()), |number| vec![*number]));
        assert!(is_caught(good, |number| vec![*number, 0]));
    }

    #[test]
    fn target_names_are_sorted_and_unique() {
        assert!(TARGETS.is_sorted_by(|left, right| left.name < right.name));
    }
}
