//! The read path: decides whether the local state is fresh enough, and runs the handler if it is.
//!
//! Linearizable reads use the leader lease or a `ReadIndex` round (Ongaro's Raft dissertation, section 6.4). Historical
//! reads need a permit. Only a read that may be stale is served from the rows of a shard other than the expected owner.

use std::time::{Duration, Instant};

use ledger_proto::convert::Consistency;
use ledger_proto::method::BoundedMessage;
use ledger_proto::method::{Effect, Method};
use ledger_router::Reach;
use ledger_shard::VaultRow;
use ledger_types::{ShardId, VaultRef};
use prost::Message;
use tonic::Response;

use super::call::Call;
use super::destination::{Destination, RemoteNode, RouteAttempts};
use super::ownership::Owner;
use crate::error::Failure;
use crate::shards::{await_applied, read_index};

/// How long a request waits for a permit to read an earlier height.
const PERMIT_WAIT_MAX: Duration = Duration::from_secs(2);

/// The routing destination of a read. For `Local`, the freshness and ownership checks have already passed.
#[derive(Debug)]
pub(crate) enum ReadDestination {
    /// Serve from local state, with the vault row that was checked.
    Local(Owner, Box<VaultRow>),
    /// Forward to the shard's leader.
    Remote(RemoteNode),
}

/// The freshness that a read requires.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Freshness {
    /// Whether every acknowledged write must be visible.
    pub consistency: Consistency,
    /// The height that the state must have reached.
    pub height_min: u64,
}

impl From<Consistency> for Freshness {
    fn from(consistency: Consistency) -> Freshness {
        Freshness { consistency, height_min: 0 }
    }
}

/// The vault and options of a read.
pub(crate) struct ReadTarget<A> {
    vault: VaultRef,
    /// The required freshness.
    freshness: Freshness,
    /// The response for a missing vault that its first write would create, if the method has one.
    absent: Option<A>,
    /// The height to read, if it is not the newest.
    past: Option<u64>,
}

impl<A> ReadTarget<A> {
    /// A read of a vault that must exist.
    pub(crate) fn existing(vault: VaultRef, freshness: impl Into<Freshness>) -> ReadTarget<A> {
        ReadTarget { vault, freshness: freshness.into(), absent: None, past: None }
    }

    /// A read that returns an empty result for a missing vault, if the first write would create it.
    pub(crate) fn or_empty(
        vault: VaultRef,
        freshness: impl Into<Freshness>,
        absent: A,
    ) -> ReadTarget<A> {
        ReadTarget { vault, freshness: freshness.into(), absent: Some(absent), past: None }
    }

    /// Sets the height to read at, if one is given.
    pub(crate) fn at(self, past: Option<u64>) -> ReadTarget<A> {
        ReadTarget { past, ..self }
    }
}

impl Call {
    /// Serves a read with `local` if this node's state is fresh enough, else on the leader of the vault's shard.
    pub(crate) async fn read<Q, A>(
        &self,
        method: Method<Q, A>,
        target: ReadTarget<A>,
        message: Q,
        local: impl Fn(&VaultRow, &Q) -> Result<A, Failure>,
    ) -> Result<Response<A>, Failure>
    where
        Q: BoundedMessage + Message + Clone + 'static,
        A: BoundedMessage + Message,
    {
        let ReadTarget { vault, freshness, mut absent, past } = target;
        self.admit(vault, 1)?;
        let mut attempts = RouteAttempts::begin();
        loop {
            let outcome = match self.read_destination(vault, freshness, attempts.before).await {
                Err(Failure::UnknownVault(vault)) if self.context.config.auto_create_vaults => {
                    let absent = absent.take().ok_or(Failure::UnknownVault(vault))?;
                    return Ok(Response::new(absent));
                }
                Ok(ReadDestination::Local(owner, row)) => {
                    self.context.shards.count_read(owner.shard);
                    let response = match past.is_some_and(|height| height < row.height) {
                        true => self.run_historical_read(vault, || local(&row, &message)).await,
                        false => local(&row, &message),
                    };
                    let response = response.and_then(|response| self.fitting(response));
                    response.map(|response| self.respond(owner.shard, response))
                }
                Ok(ReadDestination::Remote(remote)) => {
                    let shard = remote.shard;
                    let response = self.forward(method, remote, message.clone()).await;
                    response.map_err(|failure| self.repeatable(failure, Effect::Reads, shard))
                }
                Err(failure) => Err(failure),
            };
            match outcome {
                Err(failure) => self.reroute(failure, vault, &mut attempts).await?,
                done => return done,
            }
        }
    }

    /// Decides where a read of the vault is served. When this returns `Local`, the barrier of a linearizable read has
    /// passed, and the vault's row belongs to the expected owner. An eventual read never waits for a vault move.
    pub(crate) async fn read_destination(
        &self,
        vault: VaultRef,
        freshness: Freshness,
        attempt: u32,
    ) -> Result<ReadDestination, Failure> {
        #[cfg(feature = "failpoints")]
        let freshness = inject_stale_read(freshness);
        if freshness.consistency == Consistency::Eventual && attempt == 0 {
            let destination = self.destination(vault, Reach::AnyReplica, attempt).await?;
            match destination {
                Destination::Remote(remote) => return Ok(ReadDestination::Remote(remote)),
                Destination::Local(owner) => match self.stale_row(owner) {
                    Ok(row) if row.height >= freshness.height_min => {
                        return Ok(ReadDestination::Local(owner, Box::new(row)));
                    }
                    // This replica is too stale for the read, so route it to the leader.
                    Ok(_) | Err(Failure::WrongShard { .. }) => {}
                    Err(failure) => return Err(failure),
                },
            }
        }
        match self.destination(vault, Reach::Leader, attempt).await? {
            Destination::Remote(remote) => Ok(ReadDestination::Remote(remote)),
            Destination::Local(owner) => {
                let row = self.fresh_row(owner, freshness.consistency).await?;
                Ok(ReadDestination::Local(owner, Box::new(row)))
            }
        }
    }

    /// Returns the vault's row for a read that may be stale. During a vault move, this may be the previous owner's row,
    /// since that shard also has a local replica.
    pub(crate) fn stale_row(&self, owner: Owner) -> Result<VaultRow, Failure> {
        let row = self.local_row(owner.vault)?;
        match self.context.shards.is_readable(row.owner) {
            true => Ok(row),
            false => Err(Failure::WrongShard { owner_epoch: None }),
        }
    }

    /// The vault's row on its leader. For a linearizable read it includes everything acknowledged before now, which the
    /// leader's lease confirms if it has one, and otherwise a ReadIndex round.
    pub(crate) async fn fresh_row(
        &self,
        owner: Owner,
        consistency: Consistency,
    ) -> Result<VaultRow, Failure> {
        if consistency == Consistency::Eventual {
            return self.owned_row(owner);
        }
        let (shards, shard) = (&self.context.shards, owner.shard);
        if let Some(read) = shards.begin_lease_read(shard) {
            if !read.is_applied {
                let applied = await_applied(shards, shard, read, self.deadline.check()?).await;
                applied.map_err(|rejection| self.rejected(shard, rejection))?;
            }
            let row = self.owned_row(owner);
            if shards.confirm_lease_read(shard, read) {
                return row;
            }
        }
        self.barrier(shard).await?;
        self.owned_row(owner)
    }

    /// Waits until all previously acknowledged writes are applied locally. Always uses a `ReadIndex` round, because
    /// signatures must not depend on clock rates.
    pub(crate) async fn barrier(&self, shard: ShardId) -> Result<u64, Failure> {
        #[cfg(feature = "failpoints")]
        fail::fail_point!("sabotage::no_barrier", |_| Ok(0));
        let remaining = self.deadline.check()?;
        let confirmed = read_index(&self.context.shards, shard, remaining).await;
        confirmed.map_err(|rejection| self.rejected(shard, rejection))
    }

    /// Runs a read of an earlier height with a permit of the vault's namespace, and charges the time to the namespace.
    /// This node counts it, even if the request was forwarded.
    pub(crate) async fn run_historical_read<T>(
        &self,
        vault: VaultRef,
        work: impl FnOnce() -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let (admission, namespace) = (&self.context.admission, vault.namespace);
        let max = admission.per_second();
        let paid = admission.check_paid(namespace, Instant::now());
        paid.map_err(|after| Failure::RateLimited { namespace, max, after })?;
        let time_max = self.deadline.check()?.min(PERMIT_WAIT_MAX);
        let permit =
            admission.acquire_historical_read(namespace, time_max).await.ok_or_else(|| {
                let max = admission.historical_reads_max() as u64;
                Failure::NamespaceBusy { namespace, limit: "past_reads_per_namespace_max", max }
            })?;
        let began = Instant::now();
        #[cfg(feature = "failpoints")]
        tokio::task::block_in_place(|| fail::fail_point!("past::read"));
        let outcome = work();
        admission.charge_time(namespace, began.elapsed(), Instant::now());
        drop(permit);
        outcome
    }
}

/// Fail point that downgrades every read to eventual consistency, so that tests can provoke stale reads.
#[cfg(feature = "failpoints")]
fn inject_stale_read(freshness: Freshness) -> Freshness {
    fail::fail_point!("sabotage::stale_read", |_| Freshness {
        consistency: Consistency::Eventual,
        ..freshness
    });
    freshness
}
