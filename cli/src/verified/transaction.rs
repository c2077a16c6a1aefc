//! Output of a verified transaction, for `receipt` and `verify`.

use ledger_client::VerifiedTransaction;
use ledger_proof::display;
use serde::Serialize;

use super::{Context, Provenance, vault_text};
use crate::output::{self, Format};
use crate::time::Timestamp;

#[derive(Serialize)]
struct Receipt<'a> {
    #[serde(flatten)]
    provenance: Provenance,
    index: u32,
    transactions: u32,
    tx_id: String,
    client: &'a str,
    actor: &'a str,
    sequence: u64,
    time: Timestamp,
    operations: &'a [String],
}

/// Shows a verified receipt, and which signatures it has.
pub(crate) fn show(format: Format, checked: &VerifiedTransaction, context: &Context) {
    let (block, transaction) = (&checked.proved.block, &checked.proved.transaction);
    let operations: Vec<String> = transaction.operations.iter().map(display::operation).collect();
    let query = checked.query().to_string();
    let json = Receipt {
        provenance: context.provenance(&query, block),
        index: checked.index,
        transactions: block.header.tx_count,
        tx_id: transaction.tx_id.to_string(),
        client: &transaction.client,
        actor: &transaction.actor,
        sequence: transaction.assigned_sequence,
        time: Timestamp::from_nanos(transaction.timestamp_ns),
        operations: &operations,
    };
    let mut facts = vec![
        ("query", query),
        ("vault", vault_text(checked.vault, context.namespace_name.as_deref())),
        ("block", block.header.height.to_string()),
        ("block time", block.header.time()),
        ("transaction", transaction.tx_id.to_string()),
        ("index", format!("{} of {}", checked.index, block.header.tx_count)),
        ("client", transaction.client.clone()),
    ];
    facts.extend(operations.iter().map(|text| ("operation", text.clone())));
    facts.push(("verified", context.signatures(block.counted.keys, block.counted.oldest_time)));
    output::facts(format, &facts, &json);
}
