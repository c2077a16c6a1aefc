//! The client's root of trust: a trust bundle from a file, from the state directory, or pinned on first use.
//!
//! A pinned bundle is replaced only by one that a chain of signed links connects to it.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use ledger_proof::bundle_link::follow_link;
use ledger_proof::{DecodeError, TrustBundle, VerifiedRead};
use ledger_proto::{method, v1};
use parking_lot::Mutex;
use tokio::sync::OnceCell;

use crate::config::{ClientConfig, TrustSource};
use crate::error::{ClientError, VerificationError};
use crate::state_files::{FILE_BYTES_MAX, read_bounded, write_atomically};
use crate::transport::Transport;

/// Name of the pinned bundle in the state directory.
pub const PINNED_BUNDLE_FILE: &str = "trust.bundle";
/// Largest bundle file that is read, in bytes.
pub const BUNDLE_BYTES_MAX: u64 = FILE_BYTES_MAX;
/// Maximum responses fetched while following links. Each contains a few dozen links.
const LINK_RESPONSES_MAX: usize = 64;

/// Holds the client's current trust bundle, if any.
#[derive(Debug)]
pub(crate) struct TrustStore {
    bundle: Mutex<Option<Arc<TrustBundle>>>,
    /// Path at which the bundle is pinned under trust on first use (TOFU); `None` if TOFU is disabled.
    first_use: Option<PathBuf>,
    /// The pinned file to update with newer bundles; `None` if an operator manages the file, or there is none.
    pinned: Option<PathBuf>,
    /// Set once the pinned bundle has been compared with the cluster's.
    compared: OnceCell<()>,
}

impl TrustStore {
    /// Reads the bundle named in the settings. Errors: a missing file, unless it is optional; a malformed bundle.
    pub(crate) fn open(config: &ClientConfig) -> Result<TrustStore, ClientError> {
        let pinned = config.state_dir.as_ref().map(|directory| directory.join(PINNED_BUNDLE_FILE));
        let (bundle, first_use, pinned) = match &config.trust {
            TrustSource::File(path) => {
                let missing = || ClientError::State {
                    path: path.clone(),
                    source: std::io::ErrorKind::NotFound.into(),
                };
                (Some(read_bundle(path)?.ok_or_else(missing)?), None, None)
            }
            TrustSource::Bundle(bundle) => (Some(bundle.clone()), None, None),
            TrustSource::Pinned => match pinned {
                Some(path) => (read_bundle(&path)?, None, Some(path)),
                None => (None, None, None),
            },
            TrustSource::FirstUse => {
                let path = pinned.ok_or(ClientError::NoTrust)?;
                (read_bundle(&path)?, Some(path.clone()), Some(path))
            }
        };
        let bundle = Mutex::new(bundle.map(Arc::new));
        Ok(TrustStore { bundle, first_use, pinned, compared: OnceCell::new() })
    }

    /// The current bundle, if it is newer than this sequence number.
    fn newer_than(&self, sequence: u64) -> Option<Arc<TrustBundle>> {
        self.bundle.lock().clone().filter(|bundle| bundle.sequence > sequence)
    }

    /// Installs a newer, already verified bundle, and returns the newest one.
    fn advance(&self, bundle: TrustBundle) -> Result<Arc<TrustBundle>, ClientError> {
        let mut current = self.bundle.lock();
        if let Some(current) = current.as_ref().filter(|one| one.sequence >= bundle.sequence) {
            return Ok(current.clone());
        }
        if let Some(path) = &self.pinned {
            write_atomically(path, &bundle.encode())?;
        }
        Ok(current.insert(Arc::new(bundle)).clone())
    }

    /// The trust bundle that verified reads are checked against. With trust on first use, the cluster is queried once
    /// and its bundle is pinned. After that, it is replaced only by a bundle that a chain of signed links connects to
    /// the pinned one.
    pub(crate) async fn current(
        &self,
        transport: &Transport,
    ) -> Result<Arc<TrustBundle>, ClientError> {
        if let Some(path) = &self.first_use {
            self.compared.get_or_try_init(|| self.pin_or_compare(transport, path)).await?;
        }
        self.bundle.lock().clone().ok_or(ClientError::NoTrust)
    }

    /// Follows the links from a bundle to the newest one: the voters of `_system` change when a node's disk was
    /// replaced, and each bundle is proved under its predecessor. `None` if there is no newer one.
    pub(crate) async fn follow(
        &self,
        transport: &Transport,
        bundle: &TrustBundle,
    ) -> Result<Option<Arc<TrustBundle>>, ClientError> {
        if let Some(newer) = self.newer_than(bundle.sequence) {
            return Ok(Some(newer));
        }
        let links = bundles_after(transport, bundle.sequence).await?;
        if links.is_empty() {
            return Ok(None);
        }
        let newest = bundle_chain(transport, bundle.clone(), links).await?.pop();
        newest.map(|newest| self.advance(newest)).transpose()
    }

    async fn pin_or_compare(&self, transport: &Transport, path: &Path) -> Result<(), ClientError> {
        let mut shown = bundles_after(transport, 0).await?.into_iter();
        let first = shown.next().ok_or(ClientError::Malformed("bundles"))?;
        let first = TrustBundle::decode(&first).map_err(VerificationError::MalformedBundle)?;
        let chain = bundle_chain(transport, first, shown.collect()).await?;
        let newest = chain.last().expect("a chain has a first bundle").clone();
        let mut bundle = self.bundle.lock();
        if let Some(pinned) = &*bundle {
            check_continues(pinned, &chain)?;
            if **pinned == newest {
                return Ok(());
            }
        }
        write_atomically(path, &newest.encode())?;
        *bundle = Some(Arc::new(newest));
        Ok(())
    }
}

/// Fetches one page of the bundle links after `from_sequence`. For 0, the page starts with the first bundle itself.
async fn bundles_after(
    transport: &Transport,
    from_sequence: u64,
) -> Result<Vec<Vec<u8>>, ClientError> {
    let request = v1::GetTrustBundleRequest { from_sequence, ..Default::default() };
    Ok(transport.call(method::GET_TRUST_BUNDLE, None, &request).await?.bundles)
}

/// Builds the chain from `first` to the newest bundle, verifying each link under its predecessor. `links` are those
/// already fetched.
async fn bundle_chain(
    transport: &Transport,
    first: TrustBundle,
    mut links: Vec<Vec<u8>>,
) -> Result<Vec<TrustBundle>, ClientError> {
    let (mut chain, mut newest) = (vec![first.clone()], first);
    for _ in 0..LINK_RESPONSES_MAX {
        for link in &links {
            newest = followed(&newest, link)?;
            chain.push(newest.clone());
        }
        links = bundles_after(transport, newest.sequence).await?;
        if links.is_empty() {
            break;
        }
    }
    Ok(chain)
}

/// Verifies a link under `bundle` and returns the next bundle.
fn followed(bundle: &TrustBundle, link: &[u8]) -> Result<TrustBundle, ClientError> {
    let link = VerifiedRead::decode(link).map_err(VerificationError::MalformedBundle)?;
    let next = follow_link(bundle, &link);
    Ok(next.map_err(VerificationError::Rejected)?)
}

/// Checks that the chain contains the pinned bundle.
fn check_continues(pinned: &TrustBundle, chain: &[TrustBundle]) -> Result<(), VerificationError> {
    if chain.contains(pinned) {
        return Ok(());
    }
    let offered = chain.last().map_or(0, |newest| newest.sequence);
    let pinned_sequence = pinned.sequence;
    let skips = chain.first().is_some_and(|first| first.sequence > pinned_sequence);
    Err(match skips {
        true => VerificationError::TrustSuperseded { pinned: pinned_sequence, offered },
        false => VerificationError::TrustChanged { pinned: pinned_sequence, offered },
    })
}

/// Reads a bundle file; `None` if it does not exist.
pub fn read_bundle(path: &Path) -> Result<Option<TrustBundle>, ClientError> {
    let Some(bytes) = read_bounded(path)? else { return Ok(None) };
    let corrupt = |error: DecodeError| ClientError::StateCorrupt {
        path: path.to_owned(),
        what: error.to_string(),
    };
    TrustBundle::decode(&bytes).map(Some).map_err(corrupt)
}

/// Creates or atomically replaces a bundle file, with mode 0600.
pub fn write_bundle(path: &Path, bundle: &TrustBundle) -> Result<(), ClientError> {
    write_atomically(path, &bundle.encode())
}
