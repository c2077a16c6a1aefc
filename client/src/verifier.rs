//! Fetches and verifies responses, and stores their checkpoints before returning them.
//!
//! The verifier holds the trust bundle, the stored checkpoints, and a cache of each vault's voters as proved by
//! `_system`. A cache entry expires with the signatures that proved it. A response that fails verification is never
//! returned.

mod checkpoint_store;
pub(crate) mod proof_request;
pub(crate) mod trust;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use ledger_proof::saved_proof::Step;
use ledger_proof::voter_search::{VoterSearch, log_origin};
use ledger_proof::{
    Origin, TimeRule, Trust, TrustBundle, VerifiedCheckpoint, VerifyError, VoterSet,
};
use ledger_types::VaultRef;
use parking_lot::Mutex;
use tokio::task::spawn_blocking;

use crate::config::ClientConfig;
use crate::error::{ClientError, VerificationError};
use crate::reason::Reason;
use crate::transport::Transport;
use checkpoint_store::{CheckpointStore, LogMemory, StoreOutcome};
use proof_request::{KeyReadRequest, ProofRequest, ProvedResponse};
use trust::TrustStore;

/// Maximum attempts when other readers of the same log keep storing a checkpoint first.
const RACES_MAX: u32 = 8;
/// Maximum vaults whose voters are cached. The cache is cleared when it is full.
const VAULTS_MAX: usize = 16_384;

/// The client's verification state.
#[derive(Debug)]
pub(crate) struct Verifier {
    checkpoints: CheckpointStore,
    trust: TrustStore,
    /// Cached voters by vault.
    voters: Mutex<HashMap<VaultRef, Arc<VaultTrust>>>,
}

/// A verified response whose checkpoint has been stored.
#[derive(Debug)]
pub(crate) struct CheckedResponse<Q: ProofRequest> {
    pub(crate) proof: Q::Proof,
    pub(crate) reply: Q::Reply,
    /// Duration of the verification, without fetching.
    pub(crate) check_time: Duration,
}

/// The trusted signers of a vault's log, with their proof.
#[derive(Debug)]
pub(crate) struct VaultTrust {
    origin: Origin,
    voters: Vec<VoterSet>,
    /// The verified reads of `_system` that prove the signers.
    pub(crate) steps: Vec<Step>,
    /// Expiry time of the cache entry, in Unix seconds.
    valid_until: u64,
}

impl Verifier {
    /// Opens the state directory and the trust file. Fails if either is unusable.
    pub(crate) fn open(config: &ClientConfig) -> Result<Verifier, ClientError> {
        Ok(Verifier {
            checkpoints: CheckpointStore::open(config.state_dir.as_deref())?,
            trust: TrustStore::open(config)?,
            voters: Mutex::default(),
        })
    }

    /// The current trust bundle. Fails if none is configured or the cluster's bundle conflicts with the pinned one.
    pub(crate) async fn bundle(
        &self,
        transport: &Transport,
    ) -> Result<Arc<TrustBundle>, ClientError> {
        self.trust.current(transport).await
    }

    /// The newest stored checkpoint of a vault's log.
    pub(crate) async fn known_checkpoint(
        &self,
        transport: &Transport,
        vault: VaultRef,
    ) -> Result<Option<VerifiedCheckpoint>, ClientError> {
        let bundle = self.bundle(transport).await?;
        self.checkpoints.log(&bundle.domain, vault).known()
    }

    /// Sends a request, verifies the response, and stores its checkpoint (on disk if there is a state directory). Also
    /// returns the trusted signers that were used.
    pub(crate) async fn prove<Q: ProofRequest>(
        &self,
        transport: &Transport,
        vault: VaultRef,
        request: &Q,
    ) -> Result<(CheckedResponse<Q>, Arc<VaultTrust>), ClientError> {
        let bundle = self.bundle(transport).await?;
        match self.prove_under(transport, &bundle, vault, request).await {
            // The voters of `_system` may have changed since the bundle was created.
            Err(error) if may_be_stale_voters(&error) => {
                match self.trust.follow(transport, &bundle).await? {
                    Some(newer) => self.prove_under(transport, &newer, vault, request).await,
                    None => Err(error),
                }
            }
            result => result,
        }
    }

    /// Sends a request and verifies its response against the given trust bundle. Used by [`Verifier::prove`].
    async fn prove_under<Q: ProofRequest>(
        &self,
        transport: &Transport,
        bundle: &TrustBundle,
        vault: VaultRef,
        request: &Q,
    ) -> Result<(CheckedResponse<Q>, Arc<VaultTrust>), ClientError> {
        if let Some(voters) = self.cached_trust(vault)? {
            match self.checked(transport, bundle, &voters, request).await {
                // The cached voters may be stale, so refetch them once.
                Err(error) if may_be_stale_voters(&error) => {}
                result => return Ok((result?, voters)),
            }
        }
        let voters = self.learn_trust(transport, vault, bundle).await?;
        Ok((self.checked(transport, bundle, &voters, request).await?, voters))
    }

    fn cached_trust(&self, vault: VaultRef) -> Result<Option<Arc<VaultTrust>>, ClientError> {
        let now = unix_seconds()?;
        let vaults = self.voters.lock();
        Ok(vaults.get(&vault).filter(|trust| trust.valid_until >= now).cloned())
    }

    /// Fetches the trusted signers of the vault's log from `_system`, with proofs.
    async fn learn_trust(
        &self,
        transport: &Transport,
        vault: VaultRef,
        bundle: &TrustBundle,
    ) -> Result<Arc<VaultTrust>, ClientError> {
        let mut trust = VaultTrust {
            origin: log_origin(bundle, VaultRef::SYSTEM, bundle.system_log_epoch),
            voters: vec![bundle.system_voters()],
            steps: Vec::new(),
            valid_until: bundle.expires_at,
        };
        if vault != VaultRef::SYSTEM {
            trust = self.learn_vault_trust(transport, vault, bundle, &trust).await?;
        }
        let trust = Arc::new(trust);
        let mut vaults = self.voters.lock();
        if vaults.len() >= VAULTS_MAX {
            vaults.clear();
        }
        vaults.insert(vault, trust.clone());
        Ok(trust)
    }

    async fn learn_vault_trust(
        &self,
        transport: &Transport,
        vault: VaultRef,
        bundle: &TrustBundle,
        system: &VaultTrust,
    ) -> Result<VaultTrust, ClientError> {
        let (mut steps, mut oldest_time) = (Vec::with_capacity(3), u64::MAX);
        let mut search = VoterSearch::new(bundle, vault);
        loop {
            let keys = match search {
                VoterSearch::Found { log_epoch, voters } => {
                    let valid_until = oldest_time.saturating_add(bundle.max_age_seconds);
                    let origin = log_origin(bundle, vault, log_epoch);
                    return Ok(VaultTrust { origin, voters, steps, valid_until });
                }
                ref unfinished => unfinished.keys(),
            };
            let request = KeyReadRequest::latest(&keys);
            let (read, proved) = self.checked(transport, bundle, system, &request).await?.reply;
            search = search.accept(&proved.values)?.ok_or(ClientError::VaultAbsent(vault))?;
            oldest_time = oldest_time.min(proved.block.counted.oldest_time);
            steps.push(Step { vault: VaultRef::SYSTEM, keys, read });
        }
    }

    /// Fetches and verifies a response and stores its checkpoint, retrying if another reader stores one first.
    async fn checked<Q: ProofRequest>(
        &self,
        transport: &Transport,
        bundle: &TrustBundle,
        trust: &VaultTrust,
        request: &Q,
    ) -> Result<CheckedResponse<Q>, ClientError> {
        let vault = trust.origin.vault;
        let log = self.checkpoints.log(&bundle.domain, vault);
        for race in 0..RACES_MAX {
            // A reader that lost a race retries under the exclusive lock, so that it cannot starve.
            let (_shared, _alone) = match race {
                0 => (Some(log.gate.read().await), None),
                _ => (None, Some(log.gate.write().await)),
            };
            let known = log.known()?;
            let lost = || known.as_ref().and_then(|known| lost_history(known, &trust.origin));
            if known.as_ref().is_some_and(|known| known.origin.log_epoch > trust.origin.log_epoch) {
                return Err(self.rejected(vault, lost().expect("the epochs differ")));
            }
            // After a recovery, the log continues under a later epoch. It must still contain every block that this
            // client has seen.
            let origin = || trust.origin.clone();
            let seen = known.clone().map(|known| VerifiedCheckpoint { origin: origin(), ..known });
            let fetched = request.fetch(transport, vault, seen.as_ref()).await;
            let proof = fetched.map_err(|error| {
                let is_gone = error.reason() == Some(&Reason::HeightUnavailable);
                let lost = if is_gone { lost() } else { None };
                lost.map_or(error, |lost| self.rejected(vault, lost))
            })?;
            let began = Instant::now();
            let times = TimeRule::Now(unix_seconds()?);
            let trusted = Trust { bundle, voters: &trust.voters, times, memory: Some(&log.notes) };
            let held = request.check(&proof, &trust.origin, &trusted, seen.as_ref());
            let held = held.map_err(|error| match error {
                VerifyError::Fork(_) | VerifyError::Behind { .. } => lost().unwrap_or(error),
                other => other,
            });
            let ProvedResponse { reply, checkpoint } =
                held.map_err(|error| self.rejected(vault, error))?;
            let check_time = began.elapsed();
            if is_stored(&log, known, checkpoint).await? {
                return Ok(CheckedResponse { proof, reply, check_time });
            }
        }
        Err(ClientError::CheckpointContended(vault))
    }

    /// Converts a verification failure into a client error. For a fork, saves both signed checkpoints as evidence.
    pub(crate) fn rejected(&self, vault: VaultRef, error: VerifyError) -> ClientError {
        let VerifyError::Fork(fork) = error else {
            return VerificationError::Rejected(error).into();
        };
        let evidence = match self.checkpoints.keep_evidence(&fork) {
            Ok(evidence) => evidence,
            Err(error) => return error,
        };
        let (known_size, offered_size) = (fork.known.size, fork.offered.size);
        VerificationError::Fork { vault, known_size, offered_size, evidence }.into()
    }
}

/// The error to report if a recovery lost blocks that this client has seen. `None` if there was no recovery since
/// `known`.
fn lost_history(known: &VerifiedCheckpoint, origin: &Origin) -> Option<VerifyError> {
    let (expected, offered) = (known.origin.log_epoch, origin.log_epoch);
    (known.origin != *origin).then_some(VerifyError::LogEpoch { expected, offered })
}

/// Stores a checkpoint that was proved to extend the known one. False if another reader has replaced the known one
/// meanwhile with a log that is not known to contain the new one.
async fn is_stored(
    log: &Arc<LogMemory>,
    known: Option<VerifiedCheckpoint>,
    checkpoint: VerifiedCheckpoint,
) -> Result<bool, ClientError> {
    let (size, root) = (checkpoint.size, checkpoint.root);
    if known.as_ref().is_some_and(|known| known.size == size) {
        return Ok(true);
    }
    let memory = log.clone();
    let remember = move || memory.remember(known.as_ref(), checkpoint);
    let stored = match log.is_on_disk() {
        true => spawn_blocking(remember).await.expect("storing a checkpoint does not panic")?,
        false => remember()?,
    };
    Ok(stored == StoreOutcome::Yes || log.is_ancestor(size, &root))
}

/// True for errors that a membership change or a new log epoch could explain.
fn may_be_stale_voters(error: &ClientError) -> bool {
    let ClientError::Verification(error) = error else { return false };
    matches!(
        **error,
        VerificationError::Rejected(VerifyError::Count(_) | VerifyError::LogEpoch { .. })
    )
}

fn unix_seconds() -> Result<u64, ClientError> {
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    let now =
        now.map_err(|_| ClientError::Config("the system clock is set before 1970".to_owned()))?;
    Ok(now.as_secs())
}
