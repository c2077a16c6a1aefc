//! Applies commands to `_system`: commits the plan of a metadata command as one transaction in `_system`'s own chain.
//!
//! The commands themselves are defined in [`ledger_meta_commands`].

use ledger_meta_commands::{CommandPlan, EntityView, SystemCommand, plan};
use ledger_proof::encoding::DecodeError;
use ledger_proof::{ReadFault, Transaction, hash};
use ledger_types::{Dedup, StateKey, TxId, VaultRef};

use super::result::CommandResult;
use super::{CommandContext, ReplicatedCommand, Scope};
use crate::apply::output::ApplyFault;
use crate::apply::slots::LiveRow;
use crate::apply::vault_batch::VaultBatch;
use crate::rows::{latest_key, prefix_end, split_latest};
use crate::view::{Family, StateView, try_scan};

/// The client name in `_system`'s own transactions.
pub(super) const SYSTEM_CLIENT: &str = "_system";

impl ReplicatedCommand for SystemCommand {
    const SCOPE: Scope = Scope { data: false, system: true, ..Scope::DATA };

    /// The raw body. It is decoded only at apply, so that a command addressed to another vault is rejected undecoded.
    type Prepared = Vec<u8>;

    fn first_level(body: &[u8]) -> u16 {
        SystemCommand::first_level(body)
    }

    fn adds_data(&self) -> bool {
        SystemCommand::adds_data(self)
    }

    fn prepare(body: &[u8], _: &mut VaultBatch) -> Result<Vec<u8>, DecodeError> {
        Ok(body.to_vec())
    }

    fn apply(body: Vec<u8>, context: &mut CommandContext<'_>) -> Result<CommandResult, ApplyFault> {
        commit(&body, context)
    }
}

/// Commits the plan of a command as one transaction; a plan without operations commits nothing.
#[expect(clippy::expect_used, reason = "a draft makes no conditional operations")]
fn commit(body: &[u8], context: &mut CommandContext<'_>) -> Result<CommandResult, ApplyFault> {
    let (view, tx_id) = (context.view, own_tx_id(context));
    let (batch, block) = context.block();
    let CommandPlan { operations, result } =
        plan(body, block.time_ns(), &BatchEntities { batch, view })?;
    if !operations.is_empty() {
        let targets: Vec<_> =
            operations.iter().map(|operation| batch.slots.target(operation)).collect();
        batch.load(view)?;
        let operations = block
            .execute(&mut batch.slots, operations, &targets)
            .expect("metadata operations have no conditions");
        block.push(&Transaction {
            tx_id,
            client: SYSTEM_CLIENT.to_owned(),
            dedup: Dedup::None,
            assigned_sequence: 0,
            actor: String::new(),
            timestamp_ns: block.entry_time_ns(),
            operations,
        });
    }
    Ok(CommandResult::System(result))
}

/// Derives the ID of a system-generated transaction from the log position of its command.
#[expect(clippy::expect_used, reason = "both lengths are constants")]
pub(super) fn own_tx_id(context: &CommandContext<'_>) -> TxId {
    let mut place = [0; 20];
    place[..8].copy_from_slice(&context.entry.shard.to_be_bytes());
    place[8..16].copy_from_slice(&context.entry.index.to_be_bytes());
    place[16..].copy_from_slice(&context.position.to_be_bytes());
    let digest = hash::plain(&place);
    TxId(*digest.0.first_chunk().expect("a digest is longer than an id"))
}

/// The entities of `_system` as a command of a batch sees them: the store, overlaid with what the batch has changed. Loads no
/// row into the batch.
pub(crate) struct BatchEntities<'a> {
    /// The vault of `_system`.
    pub batch: &'a VaultBatch,
    pub view: &'a dyn StateView,
}

impl EntityView for BatchEntities<'_> {
    fn get(&self, key: &str) -> Result<Option<Vec<u8>>, ReadFault> {
        let key = StateKey::entity(key);
        if let Some(live) = self.batch.slots.loaded(&key) {
            return Ok(live.map(|live| live.value().to_vec()));
        }
        let row = self.view.get(Family::Latest, &latest_key(self.batch.vault(), key.as_bytes()))?;
        row.map(|row| Ok(value_of(&row)?.to_vec())).transpose()
    }

    fn scan(
        &self,
        prefix: &str,
        visit: &mut dyn FnMut(&str, &[u8]) -> bool,
    ) -> Result<(), ReadFault> {
        self.scan_after(prefix, "", visit)
    }

    fn scan_after(
        &self,
        prefix: &str,
        after: &str,
        visit: &mut dyn FnMut(&str, &[u8]) -> bool,
    ) -> Result<(), ReadFault> {
        let (prefix, after) = (StateKey::entity(prefix), StateKey::entity(after));
        let changed = self.batch.slots.loaded_from(&prefix);
        let mut changed = changed.filter(|(key, _)| **key > after).peekable();
        let [all, from] = [&prefix, std::cmp::max(&prefix, &after)]
            .map(|key| latest_key(self.batch.vault(), key.as_bytes()));
        let mut wanted = true;
        let malformed = || ReadFault::Corrupt { what: "malformed entity state key" };
        // Deleted entities have no value, and are skipped.
        let mut offer = |key: &[u8], value: Option<&[u8]>| -> Result<bool, ReadFault> {
            let key = StateKey::as_entity(key).ok_or_else(malformed)?;
            Ok(value.is_none_or(|value| visit(key, value)))
        };
        try_scan(self.view, Family::Latest, &from, &prefix_end(&all), |key, row| {
            let key = key.get(VaultRef::LEN..).ok_or_else(malformed)?;
            if key == after.as_bytes() {
                return Ok(true);
            }
            while let Some((earlier, live)) = changed.next_if(|(of, _)| of.as_bytes() < key) {
                wanted = offer(earlier.as_bytes(), live.map(LiveRow::value))?;
                if !wanted {
                    return Ok(false);
                }
            }
            wanted = match changed.next_if(|(of, _)| of.as_bytes() == key) {
                Some((_, live)) => offer(key, live.map(LiveRow::value))?,
                None => offer(key, Some(value_of(row)?))?,
            };
            Ok(wanted)
        })?;
        while wanted && let Some((key, live)) = changed.next() {
            wanted = offer(key.as_bytes(), live.map(LiveRow::value))?;
        }
        Ok(())
    }
}

fn value_of(row: &[u8]) -> Result<&[u8], ReadFault> {
    let (_, value) = split_latest(row)
        .ok_or(ReadFault::Corrupt { what: "latest row does not start with a record" })?;
    Ok(value)
}
