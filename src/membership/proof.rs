//! Challenge-response authentication between nodes, with Ed25519 signatures and HMACs keyed by the join secret.
//!
//! Every proof names its receiver and covers a fresh challenge from that receiver, so it cannot be replayed to another
//! node. Secrets are never logged.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use hmac::{Hmac, Mac as _};
use ledger_proof::NodeKey;
use ledger_proof::encoding::Writer;
use ledger_proof::note::is_statement_signed;
use ledger_proto::internal::{PeerIdentity, ProbeResponse, Proof};
use ledger_types::StoreId;
use sha2::Sha256;
use thiserror::Error;

/// Length of a challenge in bytes.
pub const CHALLENGE_BYTES: usize = 32;
/// How long a challenge stays valid.
const CHALLENGE_TIME_MAX: Duration = Duration::from_secs(60);
/// Shortest join secret in bytes.
const SECRET_BYTES_MIN: usize = 16;
/// Largest file with join secrets in bytes.
const SECRET_FILE_BYTES_MAX: usize = 4096;

type HmacSha256 = Hmac<Sha256>;

/// Domain separator, so that a proof made for one purpose is invalid for any other. The numbers are signed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum Purpose {
    /// A node sends a handshake request.
    Introduce = 1,
    /// A node responds to a handshake with its own identity.
    Reply = 2,
    /// A node requests registration, or reports its new address.
    Join = 3,
    /// A node responds to a probe.
    Probed = 4,
    /// An initial member requests a promise for a genesis.
    Promise = 5,
    /// An initial member reports that a genesis is final.
    Adopt = 6,
    /// A node rejects another node.
    Reject = 7,
    /// A node with a corrupt store requests a quorum report.
    CheckQuorums = 8,
    /// A node responds with a quorum report.
    QuorumReport = 9,
}

/// The bytes that a proof covers: `purpose u8 ‖ receiver's store 16 ‖ fields`, each field after its length in four
/// bytes. The challenge is the first field.
pub struct Statement(Vec<u8>);

impl Statement {
    /// Starts a statement to the store that issued this challenge.
    pub fn new(purpose: Purpose, to: StoreId, challenge: &[u8]) -> Statement {
        let mut bytes = vec![purpose as u8];
        bytes.extend_from_slice(&to.0);
        Statement(bytes).with(challenge)
    }

    /// Appends a field.
    #[must_use]
    pub fn with(mut self, field: &[u8]) -> Statement {
        Writer::new(&mut self.0).bytes_u32(field);
        self
    }

    /// Appends everything that a node reports about itself.
    #[must_use]
    pub fn with_identity(self, identity: &PeerIdentity, zone: &str) -> Statement {
        self.with(&identity.cluster_id)
            .with(&identity.store_id)
            .with(&identity.node_id.to_be_bytes())
            .with(&identity.boot_counter.to_be_bytes())
            .with(&identity.instance_id)
            .with(identity.name.as_bytes())
            .with(identity.address.as_bytes())
            .with(zone.as_bytes())
            .with(&identity.public_key)
    }

    /// Appends the fields of a probe response.
    #[must_use]
    pub(crate) fn with_probe(self, response: &ProbeResponse) -> Statement {
        let initial_member = response.initial_member.clone().unwrap_or_default();
        self.with(&response.cluster_id)
            .with(initial_member.name.as_bytes())
            .with(&initial_member.store_id)
            .with(&initial_member.public_key)
            .with(initial_member.address.as_bytes())
            .with(&response.bootstrap_expect.to_be_bytes())
            .with(&response.promise)
    }

    /// True if the signature over this statement was made with this key.
    pub fn is_signed(&self, public_key: &[u8; 32], signature: &[u8]) -> bool {
        is_statement_signed(public_key, &self.0, signature)
    }
}

/// Why a file with join secrets cannot be used.
#[derive(Debug, Error)]
#[allow(missing_docs, reason = "the error messages document the fields")]
pub enum SecretError {
    #[error("failed to read the join secret from {path}")]
    Unreadable { path: PathBuf, source: std::io::Error },
    #[error(
        "{path} must contain a join secret of at least {SECRET_BYTES_MIN} bytes on one line, optionally followed by \
         the previous secret on a second line"
    )]
    Malformed { path: PathBuf },
}

/// A secret shared by the nodes of one cluster. Proofs use the first line and both lines are accepted, so that the
/// secret can be changed while the cluster runs.
#[derive(Clone, PartialEq, Eq)]
pub struct JoinSecret {
    lines: Vec<Vec<u8>>,
}

impl JoinSecret {
    /// Reads the secret from its file.
    pub fn read(path: &Path) -> Result<JoinSecret, SecretError> {
        let text = std::fs::read(path)
            .map_err(|source| SecretError::Unreadable { path: path.to_owned(), source })?;
        JoinSecret::parse(&text).ok_or_else(|| SecretError::Malformed { path: path.to_owned() })
    }

    /// Parses one or two lines. Surrounding whitespace, empty lines and a byte order mark are ignored.
    pub fn parse(text: &[u8]) -> Option<JoinSecret> {
        let text = text.strip_prefix("\u{feff}".as_bytes()).unwrap_or(text);
        let lines = text.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii);
        let lines: Vec<Vec<u8>> =
            lines.filter(|line| !line.is_empty()).map(<[u8]>::to_vec).collect();
        let is_good = text.len() <= SECRET_FILE_BYTES_MAX
            && (1..=2).contains(&lines.len())
            && lines.iter().all(|line| line.len() >= SECRET_BYTES_MIN);
        is_good.then_some(JoinSecret { lines })
    }

    pub(crate) fn mac(&self, statement: &Statement) -> Vec<u8> {
        mac(&self.lines[0], &statement.0).finalize().into_bytes().to_vec()
    }

    pub(crate) fn accepts(&self, statement: &Statement, shown: &[u8]) -> bool {
        self.lines.iter().any(|line| mac(line, &statement.0).verify_slice(shown).is_ok())
    }
}

fn mac(secret: &[u8], message: &[u8]) -> HmacSha256 {
    HmacSha256::new_from_slice(secret).expect("HMAC takes keys of any length").chain_update(message)
}

/// The keys with which this node authenticates.
#[derive(Clone)]
pub struct Credentials {
    key: Arc<NodeKey>,
    secret: Option<JoinSecret>,
}

impl std::fmt::Debug for Credentials {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Credentials(with secret: {})", self.secret.is_some())
    }
}

impl Credentials {
    /// Creates credentials from the node's key, and the cluster's join secret if it has one.
    pub fn new(key: Arc<NodeKey>, secret: Option<JoinSecret>) -> Credentials {
        Credentials { key, secret }
    }

    /// The public half of the node's key.
    pub fn public_key(&self) -> [u8; 32] {
        self.key.public_key()
    }

    /// True if no join secret is configured, so that any node may join.
    pub fn lacks_join_secret(&self) -> bool {
        self.secret.is_none()
    }

    /// Signs a statement and adds a MAC made with the join secret, if there is one.
    pub fn prove(&self, statement: &Statement, challenge: &[u8]) -> Proof {
        Proof { signature: self.sign(statement), ..self.prove_secret(statement, challenge) }
    }

    /// Makes a MAC with the join secret, if there is one.
    pub(crate) fn prove_secret(&self, statement: &Statement, challenge: &[u8]) -> Proof {
        let mac = self.secret.as_ref().map(|secret| secret.mac(statement)).unwrap_or_default();
        Proof { challenge: challenge.to_vec(), signature: Vec::new(), mac }
    }

    pub(crate) fn sign(&self, statement: &Statement) -> Vec<u8> {
        self.key.sign_statement(&statement.0).to_vec()
    }

    /// True if the proof was made with the join secret, or if none is needed.
    pub(crate) fn has_join_secret(&self, statement: &Statement, proof: &Proof) -> bool {
        self.secret.as_ref().is_none_or(|secret| secret.accepts(statement, &proof.mac))
    }
}

/// Creates a random challenge for another node.
pub fn draw_challenge() -> Vec<u8> {
    rand::random::<[u8; CHALLENGE_BYTES]>().to_vec()
}

/// The challenges that this process issues. None of them is stored: each contains the time at which it was issued, and
/// a MAC that only this process can make.
pub(crate) struct Challenges {
    key: [u8; 32],
    began: Instant,
}

impl Challenges {
    /// Creates the challenge issuer of a process that starts now.
    pub(crate) fn new(now: Instant) -> Challenges {
        Challenges { key: rand::random(), began: now }
    }

    /// Issues a challenge: `milliseconds since the start u64 ‖ 24 bytes of MAC`.
    pub(crate) fn draw(&self, now: Instant) -> Vec<u8> {
        let age = now.saturating_duration_since(self.began).as_millis();
        self.at(u64::try_from(age).unwrap_or(u64::MAX))
    }

    /// True if this process issued the challenge and it has not expired.
    pub(crate) fn is_fresh(&self, challenge: &[u8], now: Instant) -> bool {
        let Some((made_ms, _)) = challenge.split_first_chunk() else { return false };
        let made_ms = u64::from_be_bytes(*made_ms);
        let age = now.saturating_duration_since(self.began).as_millis();
        let waited = age.saturating_sub(u128::from(made_ms));
        waited <= CHALLENGE_TIME_MAX.as_millis() && challenge == self.at(made_ms)
    }

    fn at(&self, made_ms: u64) -> Vec<u8> {
        let made_ms = made_ms.to_be_bytes();
        let mac = mac(&self.key, &made_ms).finalize().into_bytes();
        [&made_ms[..], &mac[..CHALLENGE_BYTES - made_ms.len()]].concat()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TO: StoreId = StoreId([1; 16]);

    fn credentials(secret: Option<&str>) -> Credentials {
        let secret = secret.map(|text| JoinSecret::parse(text.as_bytes()).expect("a good secret"));
        Credentials::new(Arc::new(NodeKey::from_seed(&[1; 32])), secret)
    }

    #[test]
    fn proof_is_bound_to_purpose_receiver_and_challenge() {
        let own = credentials(Some("a secret of 19 bytes"));
        let identity = PeerIdentity { node_id: 7, address: "a:1".to_owned(), ..Default::default() };
        let statement = |purpose, to, challenge: &[u8], identity: &PeerIdentity, zone| {
            Statement::new(purpose, to, challenge).with_identity(identity, zone)
        };
        let made = statement(Purpose::Introduce, TO, b"1", &identity, "");
        let proof = own.prove(&made, b"1");
        assert!(made.is_signed(&own.public_key(), &proof.signature));
        assert!(own.has_join_secret(&made, &proof));
        let later = PeerIdentity { boot_counter: 1, ..identity.clone() };
        let moved = PeerIdentity { address: "a:2".to_owned(), ..identity.clone() };
        for other in [
            statement(Purpose::Reply, TO, b"1", &identity, ""),
            statement(Purpose::Introduce, StoreId([2; 16]), b"1", &identity, ""),
            statement(Purpose::Introduce, TO, b"2", &identity, ""),
            statement(Purpose::Introduce, TO, b"1", &later, ""),
            statement(Purpose::Introduce, TO, b"1", &moved, ""),
            statement(Purpose::Introduce, TO, b"1", &identity, "z"),
        ] {
            assert!(!other.is_signed(&own.public_key(), &proof.signature));
            assert!(!own.has_join_secret(&other, &proof));
        }
    }

    #[test]
    fn join_secret_rotates_in_two_steps() {
        let (old, new) = ("the secret before", "the secret hereafter");
        let [before, between, after] = [old.to_owned(), format!("{new}\n{old}\n"), new.to_owned()]
            .map(|text| credentials(Some(&text)));
        let statement = Statement::new(Purpose::Promise, TO, b"1");
        let accepts = |one: &Credentials, shown: &Credentials| {
            one.has_join_secret(&statement, &shown.prove_secret(&statement, b"1"))
        };
        assert!(accepts(&between, &before) && accepts(&between, &after));
        assert!(accepts(&after, &between), "the first line is shown");
        assert!(!accepts(&before, &after) && !accepts(&after, &before));
        assert!(!accepts(&before, &credentials(None)), "nothing is shown without one");
        assert!(accepts(&credentials(None), &before), "and nothing asked for");
        assert!(!format!("{before:?}").contains(old));
    }

    #[test]
    fn join_secret_rejects_malformed_files() {
        let long = "x".repeat(SECRET_FILE_BYTES_MAX + 1);
        for text in ["", "\n \n", "too short", "long enough for all\nshort", &long] {
            assert!(JoinSecret::parse(text.as_bytes()).is_none(), "{text:?}");
        }
        let three = "long enough for all\n".repeat(3);
        assert!(JoinSecret::parse(three.as_bytes()).is_none());
        let spaced = JoinSecret::parse(b"\r\n long enough for all \r\n\n");
        assert!(spaced == JoinSecret::parse(b"long enough for all"));
        assert!(spaced == JoinSecret::parse("\u{feff}long enough for all".as_bytes()));
        let missing = JoinSecret::read(Path::new("/nowhere/secret"));
        assert!(matches!(missing, Err(SecretError::Unreadable { .. })));
    }

    #[test]
    fn challenge_is_bound_to_process_and_expires() {
        let began = Instant::now();
        let (own, other) = (Challenges::new(began), Challenges::new(began));
        let made = own.draw(began + Duration::from_secs(5));
        let at = |seconds| began + Duration::from_secs(seconds);
        assert_eq!(made.len(), CHALLENGE_BYTES);
        assert!(own.is_fresh(&made, at(5)) && own.is_fresh(&made, at(65)));
        assert!(!own.is_fresh(&made, at(66)), "too old");
        assert!(!other.is_fresh(&made, at(5)), "of another process");
        let mut forged = made.clone();
        forged[7] ^= 1;
        for bad in [forged.as_slice(), &made[..31], &[], &[made.as_slice(), &[0]].concat()] {
            assert!(!own.is_fresh(bad, at(5)));
        }
    }
}
