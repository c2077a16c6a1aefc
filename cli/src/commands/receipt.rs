//! `receipt`: shows a transaction and verifies its inclusion proof.

use std::path::PathBuf;

use clap::Args;
use ledger_client::VerifiedTransaction;
use ledger_proof::TransactionChoice;
use ledger_types::TxId;

use crate::args::{GlobalOptions, VaultChoice};
use crate::failure::Failure;
use crate::{names, verified};

#[derive(Args, Debug)]
pub(crate) struct ReceiptOptions {
    #[command(flatten)]
    vault: VaultChoice,
    /// Height of the block that contains the transaction, as shown by `put`.
    #[arg(long)]
    height: u64,
    /// Transaction ID, 32 hexadecimal digits.
    #[arg(long, value_name = "ID", required_unless_present = "index", value_parser = names::transaction)]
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
        verified::save_proof(&receipt.saved_proof(), path)?;
    }
    let checked = VerifiedTransaction { vault, index: receipt.index(), proved: receipt.proved };
    verified::transaction::show(global.format(), &checked, &session.context().await?);
    Ok(())
}
