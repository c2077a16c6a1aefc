//! Prints the state keys of a relationship in hexadecimal, as they appear in proofs:
//!
//! `cargo run -p ledger-types --example state_key doc:plan viewer user:alice`

#![expect(clippy::print_stdout, clippy::disallowed_methods, reason = "a command-line example")]

use ledger_types::StateKey;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [resource, relation, subject] = arguments.as_slice() else {
        return Err("usage: state_key RESOURCE RELATION SUBJECT".into());
    };
    StateKey::check_relationship(resource, relation, subject)?;
    for (index, key) in [
        ("by resource", StateKey::by_resource(resource, relation, subject)),
        ("by subject", StateKey::by_subject(resource, relation, subject)),
    ] {
        let hex: String = key.as_bytes().iter().map(|byte| format!("{byte:02x}")).collect();
        println!("{index}: {hex}");
    }
    Ok(())
}
