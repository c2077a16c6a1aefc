//! `checkpoint`: shows a vault's latest checkpoint, and verifies that its log is append-only.

use std::path::PathBuf;

use clap::Args;
use serde::Serialize;

use crate::args::{GlobalOptions, OverwriteOption, VaultChoice};
use crate::failure::Failure;
use crate::time::Timestamp;
use crate::{files, output, verified};

const QUERY: &str = "newest checkpoint";

#[derive(Args, Debug)]
#[command(mut_arg("overwrite", |option| option.requires("save_note")))]
pub(crate) struct CheckpointOptions {
    #[command(flatten)]
    vault: VaultChoice,
    /// Save the signed checkpoint to a file, as a C2SP signed note for witnesses and other clients.
    #[arg(long, value_name = "FILE")]
    save_note: Option<PathBuf>,
    #[command(flatten)]
    overwrite: OverwriteOption,
}

#[derive(Serialize)]
struct CheckpointReport {
    query: &'static str,
    vault: String,
    namespace_name: Option<String>,
    height: u64,
    block_time: Option<String>,
    origin: String,
    size: u64,
    root: String,
    /// Size of the previously stored checkpoint.
    extends: Option<u64>,
    signers: usize,
    signed_at: Timestamp,
    verified: bool,
}

/// Fetches a checkpoint, verifies that it extends the stored one, and stores it.
pub(crate) async fn run(
    options: &CheckpointOptions,
    global: &GlobalOptions,
) -> Result<(), Failure> {
    let session = verified::open(global, &options.vault).await?;
    let (client, vault) = (&session.client, session.vault);
    let checked = client.extend_checkpoint(vault).await?;
    let checkpoint = &checked.checkpoint;
    let height = checkpoint.size.saturating_sub(1);
    let block_time = client.verified_header(vault, height).await?.map(|header| header.time());
    if let Some(path) = &options.save_note {
        files::write(path, &checkpoint.note, options.overwrite.if_exists())
            .map_err(|error| Failure::file(path, &error))?;
    }
    let context = session.context().await?;
    let json = CheckpointReport {
        query: QUERY,
        vault: vault.to_string(),
        namespace_name: context.namespace_name.clone(),
        height,
        block_time: block_time.clone(),
        origin: checkpoint.origin.to_string(),
        size: checkpoint.size,
        root: checkpoint.root.to_string(),
        extends: checked.extended_from,
        signers: checked.signers,
        signed_at: Timestamp::from_seconds(checked.signed_at),
        verified: true,
    };
    let extends = match checked.extended_from {
        Some(size) => format!("the previous checkpoint of {size} blocks"),
        None => "nothing: no previous checkpoint is stored".to_owned(),
    };
    let facts = [
        ("query", QUERY.to_owned()),
        ("vault", verified::vault_text(vault, context.namespace_name.as_deref())),
        ("block", height.to_string()),
        ("block time", block_time.unwrap_or_else(|| "unknown".to_owned())),
        ("origin", checkpoint.origin.to_string()),
        ("blocks", checkpoint.size.to_string()),
        ("root", checkpoint.root.to_string()),
        ("extends", extends),
        ("verified", context.signatures(checked.signers, checked.signed_at)),
    ];
    output::facts(global.format(), &facts, &json);
    Ok(())
}
