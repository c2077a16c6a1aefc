//! Proposes a client's command to a shard that this node leads, and converts the outcome.
//!
//! A proposal counts against its namespace's in-flight quota until it is applied or rejected. If the deadline expires
//! first, the outcome is unknown.

use ledger_shard::{Command, CommandKind, CommandResult, ProposeOutcome, Rejection};
use tokio::sync::oneshot;

use super::call::Call;
use super::ownership::Owner;
use crate::error::Failure;
use crate::limits::admission::NAMESPACE_IN_FLIGHT_BYTES_MAX;

impl Call {
    /// Proposes a command to a shard that this node leads, and waits until it is applied. Rejections that are not
    /// specific to the command, such as a wrong shard, are returned as errors.
    pub(crate) async fn propose(
        &self,
        owner: Owner,
        kind: CommandKind,
        body: &[u8],
    ) -> Result<CommandResult, Failure> {
        let (sender, applied) = oneshot::channel();
        // A send error means that the caller stopped waiting.
        self.propose_then(owner, kind, body, move |outcome| drop(sender.send(outcome)))?;
        let outcome = tokio::time::timeout(self.deadline.remaining(), applied).await;
        // Once proposed, the command may still be applied after the deadline.
        let outcome = outcome.ok().and_then(Result::ok).unwrap_or(Err(Rejection::OutcomeUnknown));
        self.result_of(owner, outcome)
    }

    /// Proposes a command without waiting. `completed` is called once, on a thread that must not block; pass its
    /// argument to [`Call::result_of`]. On error, nothing was proposed.
    pub(crate) fn propose_then(
        &self,
        owner: Owner,
        kind: CommandKind,
        body: &[u8],
        completed: impl FnOnce(ProposeOutcome) + Send + 'static,
    ) -> Result<(), Failure> {
        self.deadline.check()?;
        let Owner { vault, shard, epoch: owner_epoch } = owner;
        let command = Command { kind: kind as u8, vault, owner_epoch, body }.encode();
        // The command counts as in flight for its namespace until it is applied or rejected.
        let (namespace, limit) = (vault.namespace, "namespace_in_flight_bytes_max");
        let max = NAMESPACE_IN_FLIGHT_BYTES_MAX as u64;
        let guard = self.context.admission.propose(namespace, command.len());
        let guard = guard.ok_or(Failure::NamespaceBusy { namespace, limit, max })?;
        let completed = move |outcome| {
            drop(guard);
            completed(outcome);
        };
        let shards = &self.context.shards;
        let deadline_ms = shards.deadline_ms(self.deadline.remaining());
        shards.propose(shard, command, deadline_ms, Box::new(completed));
        Ok(())
    }

    /// Converts the outcome of a proposal. Rejections that are not specific to the command become errors.
    pub(crate) fn result_of(
        &self,
        owner: Owner,
        outcome: ProposeOutcome,
    ) -> Result<CommandResult, Failure> {
        match outcome {
            Ok(applied) => match applied.result {
                CommandResult::WrongShard { owner_epoch } => {
                    Err(Failure::WrongShard { owner_epoch })
                }
                CommandResult::UnknownVault => Err(Failure::UnknownVault(owner.vault)),
                CommandResult::VaultDeleted => Err(Failure::deleted(owner.vault)),
                CommandResult::VaultRestoring => Err(Failure::restoring(owner.vault)),
                result => Ok(result),
            },
            Err(rejection) => Err(self.rejected(owner.shard, rejection)),
        }
    }
}
