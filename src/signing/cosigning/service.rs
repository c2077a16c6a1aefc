//! The cosigner's side: handles a leader's request for a cosignature.
//!
//! A replica trusts nothing that the sender claims. It checks that the sender is a member, that its own log has the
//! same root, and that the log was not already longer when its ReadIndex round began.

use std::sync::Arc;
use std::time::Duration;

use ledger_proof::BlockHeader;
use ledger_proof::system_entity::NodeState;
use ledger_proto::convert::cosigning::CosignInput;
use ledger_proto::internal::cosign_response::Reply;
use ledger_proto::internal::cosigners_server::Cosigners;
use ledger_proto::internal::{
    CosignRejection, CosignRejectionReason as Reason, CosignRequest, CosignResponse, Cosigned,
};
use ledger_shard::{QueryError, VaultRow};
use ledger_types::{Digest, ShardId, StoreId};
use tonic::{Request, Response, Status};
use tracing::error;

use crate::signing::SigningServices;
use crate::signing::read_rounds::ReadRound;
use crate::signing::signer::{LogHead, SignError};

/// How long a request waits for a lagging log, and for a ReadIndex round.
const WAIT_MAX: Duration = Duration::from_millis(500);

/// Why a log head is not cosigned: the reason code and an explanation.
type RejectionDetail = (Reason, String);

/// Cosigns for other nodes.
pub struct CosignService {
    services: Arc<SigningServices>,
}

impl CosignService {
    /// Creates the service for a node that is a member of a cluster.
    pub fn new(services: &Arc<SigningServices>) -> CosignService {
        CosignService { services: services.clone() }
    }

    async fn handle(&self, request: CosignRequest) -> Result<Cosigned, RejectionDetail> {
        #[cfg(feature = "failpoints")]
        fail::fail_point!("cosign::answer", |_| {
            Err((Reason::Store, "fail point triggered".to_owned()))
        });
        let malformed =
            |error: ledger_proto::convert::ConvertError| (Reason::Malformed, error.to_string());
        let requested = CosignInput::try_from(request).map_err(malformed)?;
        self.check_sender(&requested)?;
        self.wait_for_size(&requested).await?;
        let rounds = &self.services.read_rounds;
        let round = rounds.recent(&self.services.access.shards, requested.shard, WAIT_MAX).await;
        let round = round
            .map_err(|rejection| (Reason::Behind, format!("ReadIndex failed: {rejection:?}")))?;
        let seen = self.read_log(&requested)?;
        if let Err(rejected) = check(&requested, &seen, round) {
            if rejected.0 == Reason::Contradiction {
                self.services.signer.count_divergence();
                error!(
                    vault = %requested.vault, size = requested.size, requested = %requested.root, here = %seen.root,
                    "vault history diverges from the requesting replica's"
                );
            }
            return Err(rejected);
        }
        let CosignInput { vault, log_epoch, size, root, .. } = requested;
        let state = LogHead { vault, log_epoch, size, root };
        let state = self.services.signer.record(state).await.map_err(not_signed)?;
        let line = self.services.signer.cosign(&state, round.began_seconds);
        let (_, signature) = line.signature.split_at(size_of::<u64>());
        Ok(Cosigned { time: round.began_seconds, signature: signature.to_vec() })
    }

    fn check_sender(&self, requested: &CosignInput) -> Result<(), RejectionDetail> {
        let own = &self.services.access.identity;
        if requested.cluster != own.cluster {
            return Err((
                Reason::OtherCluster,
                format!("this node belongs to cluster {}", own.cluster),
            ));
        }
        let sender = self.services.access.directory.copy.node_of_store(StoreId(requested.store.0));
        match sender.filter(|node| node.state != NodeState::Removed) {
            Some(_) => Ok(()),
            None => {
                Err((Reason::UnknownStore, "the requesting store is not a known member".to_owned()))
            }
        }
    }

    /// The vault's local row, if the requested shard owns the vault in the same log epoch.
    fn row(&self, requested: &CosignInput) -> Result<VaultRow, RejectionDetail> {
        let row = self.services.access.reader.tip(requested.vault).map_err(not_read)?;
        if self.services.quarantine.holds(requested.vault) {
            return Err((
                Reason::NoReplica,
                "the local replica of the vault is in quarantine".to_owned(),
            ));
        }
        if row.is_released || row.owner != requested.shard || row.log_epoch != requested.log_epoch {
            let detail = format!("local owner is shard {}, log epoch {}", row.owner, row.log_epoch);
            return Err((Reason::NoReplica, detail));
        }
        Ok(row)
    }

    async fn wait_for_size(&self, requested: &CosignInput) -> Result<(), RejectionDetail> {
        let is_reached = || self.row(requested).map(|row| row.log_size >= requested.size);
        let reached = self.services.blocks.wait_until(requested.vault, is_reached);
        let behind =
            |_| (Reason::Behind, "the local log has not reached the requested size".to_owned());
        tokio::time::timeout(WAIT_MAX, reached).await.map_err(behind)?
    }

    fn read_log(&self, requested: &CosignInput) -> Result<LocalLog, RejectionDetail> {
        let row = self.row(requested)?;
        let root = self
            .services
            .access
            .reader
            .log_root(requested.vault, requested.size)
            .map_err(not_read)?;
        let next = match row.log_size > requested.size {
            true => {
                let header =
                    self.services.access.reader.block_header(requested.vault, requested.size);
                let (header, _) = header.map_err(not_read)?;
                Some(entry_index(&header, row.owner, row.applied_index, row.log_epoch))
            }
            false => None,
        };
        Ok(LocalLog { root, next })
    }
}

/// Index of the Raft entry that produced a block. Returns 0 if the entry is in another Raft log, whose indexes are not
/// comparable: that of another shard, or of the cluster from which the vault was restored. A restored vault's log epoch
/// is the Unix second of its restore.
fn entry_index(header: &BlockHeader, owner: ShardId, applied: u64, log_epoch: u64) -> u64 {
    let is_later = header.timestamp_ns / 1_000_000_000 >= log_epoch;
    let is_here = header.shard == owner.0 && header.index <= applied && is_later;
    if is_here { header.index } else { 0 }
}

/// The state of the local log at the requested size.
struct LocalLog {
    /// Merkle root of the local log at the requested size.
    root: Digest,
    /// Index of the Raft entry that produced the next block, if there is one.
    next: Option<u64>,
}

fn check(
    requested: &CosignInput,
    seen: &LocalLog,
    round: ReadRound,
) -> Result<(), RejectionDetail> {
    if seen.root != requested.root {
        return Err((Reason::Contradiction, format!("the local log has root {}", seen.root)));
    }
    match seen.next {
        // The next block was, or may have been, acknowledged before the ReadIndex round began.
        Some(index) if index <= round.index => Err((
            Reason::Outdated,
            "a later block was committed before the ReadIndex round".to_owned(),
        )),
        _ => Ok(()),
    }
}

fn not_read(error: QueryError) -> RejectionDetail {
    match error {
        QueryError::UnknownVault => (Reason::NoReplica, error.to_string()),
        QueryError::HeightUnavailable { .. } | QueryError::TooManyChanges { .. } => {
            (Reason::Behind, error.to_string())
        }
        QueryError::Fault(_) => (Reason::Store, error.to_string()),
    }
}

fn not_signed(error: SignError) -> RejectionDetail {
    let reason = match error {
        SignError::Outdated { .. } => Reason::Outdated,
        SignError::Contradiction => Reason::Contradiction,
        SignError::Store(_) => Reason::Store,
        SignError::Stopping => Reason::NoReplica,
    };
    (reason, error.to_string())
}

#[tonic::async_trait]
impl Cosigners for CosignService {
    async fn cosign(
        &self,
        request: Request<CosignRequest>,
    ) -> Result<Response<CosignResponse>, Status> {
        let response = match self.handle(request.into_inner()).await {
            Ok(cosigned) => Reply::Cosigned(cosigned),
            Err((reason, detail)) => {
                Reply::Rejection(CosignRejection { reason: reason.into(), detail })
            }
        };
        Ok(Response::new(CosignResponse { reply: Some(response) }))
    }
}

#[cfg(test)]
mod tests {
    use ledger_proof::EntryPosition;
    use ledger_types::{ClusterId, VaultRef};

    use super::*;

    #[test]
    fn entry_index_is_zero_for_other_logs() {
        let index = |shard, index, second: u64| {
            let timestamp_ns = second * 1_000_000_000;
            let position = EntryPosition { shard, term: 6, index, timestamp_ns };
            let header = BlockHeader::genesis(VaultRef::new(4, 5), Digest::ZERO, 1, position);
            entry_index(&header, ShardId(3), 80, 100)
        };
        assert_eq!(index(3, 51, 100), 51);
        assert_eq!(index(4, 51, 100), 0, "of another shard");
        assert_eq!(index(3, 51, 99), 0, "from before the restore");
        assert_eq!(index(3, 81, 100), 0, "the shard has not come that far");
    }

    #[test]
    fn cosign_requires_same_root_and_no_older_missing_block() {
        let requested = CosignInput {
            cluster: ClusterId([1; 16]),
            store: StoreId([2; 16]),
            shard: ShardId(3),
            vault: VaultRef::new(4, 5),
            log_epoch: 0,
            size: 7,
            root: Digest([8; 32]),
        };
        let outcome = |root, next| {
            let round = ReadRound::new(100, 50);
            check(&requested, &LocalLog { root, next }, round).map_err(|(reason, _)| reason)
        };
        let (same, other) = (requested.root, Digest([9; 32]));
        assert_eq!(outcome(same, None), Ok(()), "it is the tip");
        assert_eq!(outcome(same, Some(51)), Ok(()), "what came later may be missing");
        assert_eq!(outcome(same, Some(50)), Err(Reason::Outdated));
        assert_eq!(outcome(same, Some(0)), Err(Reason::Outdated), "a block of another shard");
        assert_eq!(outcome(other, None), Err(Reason::Contradiction));
        assert_eq!(
            outcome(other, Some(50)),
            Err(Reason::Contradiction),
            "what is worse comes first"
        );
    }
}
