//! Proof phase of the demo: an inclusion proof, a non-inclusion proof, and a proof with one corrupt byte. Only values
//! that the SDK has verified are shown.

use std::time::{Duration, UNIX_EPOCH};

use ledger_client::{Client, ClientError, SavedProof, VerifiedGet, VerifiedOptions};
use ledger_proof::block_log::HEADER_LEN;
use ledger_proof::{TimeRule, TrustBundle, VerifiedValue};
use ledger_types::{StateKey, VaultRef};

use super::error::DemoError;
use super::report::{Reporter, milliseconds};
use super::scan::FileGrants;

/// Number of verifications to take the median time of.
const CHECKS: usize = 21;
/// A user without any relationships, for the proof of absence.
const UNKNOWN_USER: &str = "user:unknown";
/// Offset of the corrupt byte from the end of the proof. It falls inside the key's record.
const WRONG_BYTE_FROM_END: usize = 60;

/// Sizes of the proofs and time to verify them.
#[derive(Clone, Copy, Debug)]
pub(super) struct ProofsReport {
    pub(super) present_bytes: usize,
    pub(super) absent_bytes: usize,
    /// Median time of a verification.
    pub(super) verify_time: Duration,
}

/// Verifies one present and one absent relationship, and shows that a corrupt proof is rejected.
pub(super) async fn run(
    client: &Client,
    vaults: &[VaultRef],
    files: &[FileGrants],
    reporter: &mut Reporter,
) -> Result<ProofsReport, DemoError> {
    let file = files.first().ok_or_else(|| DemoError::failed("nothing was loaded"))?;
    let vault = vaults[file.vault_index(vaults.len())];
    let options = VerifiedOptions::linearizable();

    reporter.step("Prove that a relationship exists");
    let key = StateKey::by_resource(&file.resource, "owner", &file.owner);
    let present = client.verified_get(vault, std::slice::from_ref(&key), options).await?;
    let what = format!("{}#owner@{}", file.resource, file.owner);
    expect(&present, true, &what)?;
    reporter.fact(format_args!("{what} in vault {vault}"));
    let bundle = client.trust_bundle().await?;
    print_checks(&present, &bundle, reporter);

    reporter.step("Prove that a relationship does not exist");
    let absent_key = StateKey::by_resource(&file.resource, "owner", UNKNOWN_USER);
    let absent = client.verified_get(vault, &[absent_key], options).await?;
    let what = format!("{}#owner@{UNKNOWN_USER}", file.resource);
    expect(&absent, false, &what)?;
    reporter.fact(&what);
    reporter.passed(format_args!(
        "proved absent with {} bytes: the key's path in the state tree ends without it",
        absent.proof_bytes
    ));

    reject_corrupt_proof(&present.saved_proof(), &bundle, reporter)?;

    let mut times = Vec::with_capacity(CHECKS);
    for _ in 0..CHECKS {
        let reply = client.verified_get(vault, std::slice::from_ref(&key), options).await?;
        times.push(reply.check_time);
    }
    times.sort_unstable();
    Ok(ProofsReport {
        present_bytes: present.proof_bytes,
        absent_bytes: absent.proof_bytes,
        verify_time: times[CHECKS / 2],
    })
}

fn expect(reply: &VerifiedGet, present: bool, what: &str) -> Result<(), DemoError> {
    let found = match reply.values() {
        [VerifiedValue::Present { .. }] if present => return Ok(()),
        [VerifiedValue::Absent] if !present => return Ok(()),
        [VerifiedValue::Present { .. }] => "present",
        [VerifiedValue::Absent] => "absent",
        _ => "neither present nor absent",
    };
    Err(DemoError::failed(format!("{what} is proved to be {found}")))
}

/// Prints the client's checks, in their order.
fn print_checks(reply: &VerifiedGet, bundle: &TrustBundle, reporter: &mut Reporter) {
    let block = &reply.proved.block;
    let checkpoint = &block.checkpoint;
    let (header, size) = (&block.header, checkpoint.size);
    reporter.passed(format_args!("the signed checkpoint belongs to the log {}", checkpoint.origin));
    reporter.passed(format_args!(
        "{} voters of the vault's shard signed it (trust bundle {}: {:?}), and the signatures are fresh",
        block.counted.keys, bundle.sequence, bundle.threshold
    ));
    reporter.passed("it is consistent with every checkpoint that this client has seen");
    reporter.passed(format_args!(
        "the header of block {} ({}) is in that log of {size} blocks",
        header.height,
        header.time()
    ));
    let root = header.state_root.to_string();
    reporter.passed(format_args!(
        "the record is in the state with root {}… and {} keys",
        &root[..16],
        header.state_keys
    ));
    if let [VerifiedValue::Present { record, .. }] = reply.values() {
        reporter.passed(format_args!(
            "the value matches its commitment; the record was created in block {}",
            record.created_height
        ));
    }
    reporter.passed("the client stored the checkpoint on disk before it returned the result");
    reporter.fact(format_args!(
        "{} bytes (checkpoint {}, header {HEADER_LEN}, paths and record {}), checked in {}",
        reply.proof_bytes,
        checkpoint.note.len(),
        reply.proof_bytes.saturating_sub(checkpoint.note.len() + HEADER_LEN),
        milliseconds(reply.check_time)
    ));
}

/// Saves the proof and verifies it offline, then again with one byte changed.
fn reject_corrupt_proof(
    proof: &SavedProof,
    bundle: &TrustBundle,
    reporter: &mut Reporter,
) -> Result<(), DemoError> {
    reporter.step("Change one byte of that proof");
    let now = UNIX_EPOCH
        .elapsed()
        .map_err(|_| DemoError::failed("the system clock is set before 1970"))?
        .as_secs();
    let check = |bytes: &[u8]| {
        SavedProof::decode(bytes).and_then(|proof| proof.verify(bundle, TimeRule::Now(now)))
    };
    let mut bytes = proof.encode();
    check(&bytes).map_err(ClientError::from)?;
    reporter.passed(format_args!(
        "unchanged, its {} bytes verify offline (including the proofs of the voter set)",
        bytes.len()
    ));
    let offset = bytes.len().checked_sub(WRONG_BYTE_FROM_END);
    let offset = offset.ok_or_else(|| DemoError::failed("the proof is too short"))?;
    bytes[offset] ^= 0x01;
    match check(&bytes) {
        Ok(_) => Err(DemoError::failed("a proof with one corrupt byte was accepted")),
        Err(error) => {
            reporter.passed(format_args!("with byte {offset} changed it is rejected: {error}"));
            Ok(())
        }
    }
}
