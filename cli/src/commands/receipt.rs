//! `receipt`: shows a transaction and verifies its inclusion proof.

use std::path::PathBuf;

use clap::Args;
use ledger_client::VerifiedTransaction;
use ledger_proof::{TransactionChoice, display};
use ledger_types::TxId;
use serde_json::json;

use crate::args::{GlobalOptions, VaultChoice};
use crate::commands::get::save;
use crate::failure::Failure;
use crate::output::Format;
use crate::verified::{self, Context};
use crate::{names, output};

#[derive(Args, Debug)]
pub(crate) struct ReceiptOptions {
    #[command(flatten)]
    vault: VaultChoice,
    /// Height of the block that contains the transaction, as shown by `put`.
    #[arg(long)]
    height: u64,
    /// Transaction ID, 32 hexadecimal digits.
    #[arg(long, required_unless_present = "index", value_parser = names::transaction)]
    tx: Option<TxId>,
    /// Index of the transaction in the block, starting at 0.
    #[arg(long, conflicts_with = "tx")]
    index: Option<u32>,
    /// Save the receipt to a file for `verify`.
    #[arg(long, value_name = "FILE")]
    save_proof: Option<PathBuf>,
}

pub(crate) async fn run(options: &ReceiptOptions, global: &GlobalOptions) -> Result<(), Failure> {
    let transaction = match (options.tx, options.index) {
        (Some(tx_id), _) => TransactionChoice::Id(tx_id),
        (None, Some(index)) => TransactionChoice::Index(index),
        (None, None) => return Err(Failure::failed("specify --tx or --index")),
    };
    let session = verified::open(global, &options.vault).await?;
    let vault = session.vault;
    let receipt = session.client.receipt(vault, options.height, transaction).await?;
    if let Some(path) = &options.save_proof {
        save(&receipt.saved_proof(), path)?;
    }
    let checked = VerifiedTransaction { vault, index: receipt.index(), proved: receipt.proved };
    show(global.format(), &checked, &session.context().await?);
    Ok(())
}

/// Shows a verified receipt, and which signatures it has.
pub(crate) fn show(format: Format, checked: &VerifiedTransaction, context: &Context) {
    let (block, transaction) = (&checked.proved.block, &checked.proved.transaction);
    let operations: Vec<String> = transaction.operations.iter().map(display::operation).collect();
    let query = checked.query().to_string();
    let mut json = context.json(&query, block);
    json["index"] = json!(checked.index);
    json["transactions"] = json!(block.header.tx_count);
    json["tx_id"] = json!(transaction.tx_id.to_string());
    json["client"] = json!(transaction.client);
    json["actor"] = json!(transaction.actor);
    json["sequence"] = json!(transaction.assigned_sequence);
    json["time"] = json!(transaction.timestamp_ns / 1_000_000_000);
    json["operations"] = json!(operations);
    let mut facts = vec![
        ("query", query),
        ("vault", verified::vault_text(checked.vault, context.namespace_name.as_deref())),
        ("block", block.header.height.to_string()),
        ("block time", block.header.time()),
        ("transaction", transaction.tx_id.to_string()),
        ("index", format!("{} of {}", checked.index, block.header.tx_count)),
        ("client", transaction.client.clone()),
    ];
    facts.extend(operations.into_iter().map(|text| ("operation", text)));
    facts.push(("verified", context.signatures(block.counted.keys, block.counted.oldest_time)));
    output::facts(format, &facts, &json);
}
