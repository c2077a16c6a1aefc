//! `checkpoint`: verifies that a vault's log only grew, and shows its newest checkpoint.

use std::path::PathBuf;

use clap::Args;
use serde_json::json;

use crate::args::{GlobalOptions, OverwriteOption, VaultChoice};
use crate::commands::get::{age, needed};
use crate::failure::Failure;
use crate::{files, output, session};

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

/// Fetches a checkpoint, verifies that it contains the stored one, and stores it.
pub(crate) async fn run(
    options: &CheckpointOptions,
    global: &GlobalOptions,
) -> Result<(), Failure> {
    let (client, vault) = session::open(global, &options.vault).await?;
    let checked = client.extend_checkpoint(vault).await?;
    let checkpoint = &checked.checkpoint;
    if let Some(path) = &options.save_note {
        files::write(path, &checkpoint.note, options.overwrite.if_exists())
            .map_err(|error| Failure::file(path, &error))?;
    }
    let bundle = client.trust_bundle().await?;
    let rule = needed(&bundle);
    let json = json!({
        "origin": checkpoint.origin.to_string(),
        "size": checkpoint.size,
        "root": checkpoint.root.to_string(),
        "extends": checked.extended_from,
        "signers": checked.signers,
        "signed_at": checked.signed_at,
        "verified": true,
    });
    let extends = match checked.extended_from {
        Some(size) => format!("the {size} blocks known before"),
        None => "nothing: this is the first one known".to_owned(),
    };
    let verified =
        format!("{} voters signed ({rule}), {}", checked.signers, age(checked.signed_at));
    let facts = [
        ("origin", checkpoint.origin.to_string()),
        ("blocks", checkpoint.size.to_string()),
        ("root", checkpoint.root.to_string()),
        ("extends", extends),
        ("verified", verified),
    ];
    output::facts(global.format(), &facts, &json);
    Ok(())
}
