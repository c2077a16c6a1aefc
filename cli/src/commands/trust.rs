//! `trust`: exports and shows trust bundles, which list the public keys that signatures are verified against.

use std::io::ErrorKind;
use std::path::PathBuf;

use clap::Args;
use ledger_proof::{Threshold, TrustBundle};
use serde::Serialize;

use crate::args::{GlobalOptions, OverwriteOption};
use crate::failure::Failure;
use crate::time::Timestamp;
use crate::{files, output, session, stdio};

commands! {
    TrustCommand {
        /// Write the cluster's trust bundle to a file for verifiers.
        ["ledger-cli trust export cluster.trust"]
        Export(TrustExportOptions) => export,
        /// Show a trust bundle file.
        ["ledger-cli trust show cluster.trust"]
        Show(TrustShowOptions) => show_file,
    }
}

#[derive(Args, Debug)]
pub(crate) struct TrustExportOptions {
    /// Output file.
    file: PathBuf,
    #[command(flatten)]
    overwrite: OverwriteOption,
}

#[derive(Args, Debug)]
pub(crate) struct TrustShowOptions {
    /// Trust bundle file.
    file: PathBuf,
}

async fn export(options: &TrustExportOptions, global: &GlobalOptions) -> Result<(), Failure> {
    let bundle = session::connect(global).await?.trust_bundle().await?;
    let path = &options.file;
    let result = match files::write(path, &bundle.encode(), options.overwrite.if_exists()) {
        Ok(()) => format!("written to {}", path.display()),
        Err(error) if error.kind() != ErrorKind::AlreadyExists => {
            return Err(Failure::file(path, &error));
        }
        Err(_) if session::read_trust_file(path).is_ok_and(|existing| existing == *bundle) => {
            format!("{} is up to date", path.display())
        }
        Err(error) => {
            let advice = "with different content; use --overwrite to replace it";
            return Err(Failure::failed(format!("{}: {error} {advice}", path.display())));
        }
    };
    show(global, &bundle);
    stdio::complain(result);
    Ok(())
}

async fn show_file(options: &TrustShowOptions, global: &GlobalOptions) -> Result<(), Failure> {
    show(global, &session::read_trust_file(&options.file)?);
    Ok(())
}

#[derive(Serialize)]
struct BundleReport<'a> {
    domain: &'a str,
    sequence: u64,
    issued_at: Timestamp,
    expires_at: Timestamp,
    threshold: String,
    floor: u16,
    max_age_seconds: u64,
    skew_seconds: u64,
    voters: &'a [String],
}

fn show(global: &GlobalOptions, bundle: &TrustBundle) {
    let threshold = match bundle.threshold {
        Threshold::Majority => "majority".to_owned(),
        Threshold::Fixed(count) => count.to_string(),
    };
    let voters: Vec<String> = bundle
        .voters
        .iter()
        .map(|voter| format!("{} {}", voter.name, hex::encode(voter.public_key)))
        .collect();
    let json = BundleReport {
        domain: &bundle.domain,
        sequence: bundle.sequence,
        issued_at: Timestamp::from_seconds(bundle.issued_at),
        expires_at: Timestamp::from_seconds(bundle.expires_at),
        threshold: threshold.clone(),
        floor: bundle.floor,
        max_age_seconds: bundle.max_age_seconds,
        skew_seconds: bundle.skew_seconds,
        voters: &voters,
    };
    let facts = [
        ("domain", bundle.domain.clone()),
        ("sequence", bundle.sequence.to_string()),
        ("expires at", json.expires_at.to_string()),
        ("threshold", threshold),
        ("floor", bundle.floor.to_string()),
        ("max age", format!("{} s", bundle.max_age_seconds)),
        ("voters", voters.join(", ")),
    ];
    output::facts(global.format(), &facts, &json);
}
