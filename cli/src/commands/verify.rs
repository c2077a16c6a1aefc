//! `verify`: checks a saved proof against a trust bundle, offline.

use std::path::PathBuf;

use clap::Args;
use ledger_client::{ClientError, SavedProof, VerifiedProof};
use ledger_proof::{TimeRule, TrustBundle};

use crate::args::GlobalOptions;
use crate::failure::Failure;
use crate::verified::{self, Context};
use crate::{files, session, time};

/// Maximum size of a proof file, in bytes.
const FILE_BYTES_MAX: u64 = 64 * 1024 * 1024;

#[derive(Args, Debug)]
pub(crate) struct VerifyOptions {
    /// Proof file, written by `get`, `list` or `receipt` with --save-proof.
    file: PathBuf,
    /// Also require recent signatures. By default, the signing time is shown but not checked.
    #[arg(long)]
    fresh: bool,
}

pub(crate) async fn run(options: &VerifyOptions, global: &GlobalOptions) -> Result<(), Failure> {
    let bundle = session::bundle_from_files(global)?;
    let path = &options.file;
    let bytes = files::read(path, FILE_BYTES_MAX).map_err(|error| Failure::file(path, &error))?;
    let now = time::unix_time()?.as_secs();
    let times = if options.fresh { TimeRule::Now(now) } else { TimeRule::Any };
    let checked = SavedProof::decode(&bytes)
        .and_then(|proof| proof.verify(&bundle, times))
        .map_err(|error| Failure::from(ClientError::from(error)))?;
    let context = Context { namespace_name: None, rule: rule(&bundle, now) };
    match &checked {
        VerifiedProof::Values(values) => verified::values::show(global.format(), values, &context),
        VerifiedProof::Transaction(transaction) => {
            verified::transaction::show(global.format(), transaction, &context);
        }
        VerifiedProof::List(items) => verified::items::show_saved(global.format(), items, &context),
    }
    Ok(())
}

fn rule(bundle: &TrustBundle, now: u64) -> String {
    let expired = if now > bundle.expires_at { ", which has EXPIRED" } else { "" };
    format!("under trust bundle {} of {}{expired}", bundle.sequence, bundle.domain)
}
