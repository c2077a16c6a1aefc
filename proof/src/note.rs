//! Signed notes in the C2SP `signed-note` and `tlog-cosignature` formats: parsing, Ed25519 log signatures, and
//! timestamped cosignatures.
//!
//! All signing happens in this module. It determines which known keys signed a note; `trust` decides whether they meet
//! the threshold.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ed25519_dalek::{Signature, Signer as _, SigningKey, VerifyingKey};
use thiserror::Error;

use crate::checkpoint::{Checkpoint, CheckpointError};
use crate::hash;

/// Maximum size of a note in bytes.
pub const NOTE_BYTES_MAX: usize = 16 * 1024;
/// Maximum signature lines per note.
pub const NOTE_SIGNATURES_MAX: usize = 16;
/// Signature type byte of a log signature, as opposed to a cosignature.
const KIND_LOG: u8 = 0x01;
const KIND_COSIGNATURE: u8 = 0x04;
/// The start of a signature line.
const LINE_START: &str = "\u{2014} ";
/// Domain separator for statements that nodes sign for each other.
const STATEMENT_START: &[u8] = b"\0ledger node statement v1\0";
const KEY_ID_LEN: usize = 4;
const TIME_LEN: usize = 8;

/// A C2SP signed note: a text followed by signature lines.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SignedNote {
    /// The signed text, including the final newline.
    pub text: String,
    /// The signature lines that follow the text.
    pub signatures: Vec<NoteSignature>,
}

/// One signature line.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NoteSignature {
    /// Name of the signer, as claimed by the signature line.
    pub name: String,
    /// First bytes of the hash over name, kind and key.
    pub key_id: [u8; KEY_ID_LEN],
    /// The signature, preceded by its time if it is a cosignature.
    pub signature: Vec<u8>,
}

/// A trusted signer, whose signatures on a note are verified.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct KnownSigner {
    /// Cosigner name, `<domain>/node/<node>`.
    pub name: String,
    /// The signer's Ed25519 public key.
    pub public_key: [u8; 32],
}

impl KnownSigner {
    /// Verifies a detached cosignature of `checkpoint` at `time` (Unix seconds) and returns its signature line; `None`
    /// if it is not this signer's.
    pub fn cosignature_line(
        &self,
        checkpoint: &Checkpoint,
        time: u64,
        signature: &[u8],
    ) -> Option<NoteSignature> {
        let message = cosigned_message(&checkpoint.text(), time);
        if !check(&self.public_key, message.as_bytes(), signature) {
            return None;
        }
        Some(NoteSignature {
            name: self.name.clone(),
            key_id: key_id(&self.name, KIND_COSIGNATURE, &self.public_key),
            signature: [&time.to_be_bytes()[..], signature].concat(),
        })
    }
}

/// A valid cosignature of a known key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Cosignature {
    /// The cosigner's Ed25519 public key.
    pub public_key: [u8; 32],
    /// Signing time in Unix seconds.
    pub time: u64,
}

/// Why a signed note is malformed or invalid.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
#[allow(missing_docs, reason = "the error messages document the fields")]
pub enum NoteError {
    #[error("signed checkpoint has {len} bytes, the limit is {NOTE_BYTES_MAX}")]
    TooLong { len: usize },
    #[error("signed checkpoint must be UTF-8 text without control characters")]
    NotText,
    #[error(
        "signed checkpoint must consist of a body, an empty line and newline-terminated signature lines"
    )]
    Form,
    #[error("signed checkpoint has more than {NOTE_SIGNATURES_MAX} signatures")]
    TooManySignatures,
    #[error("signature line {line} is malformed")]
    Line {
        /// Number of the offending line, from 1.
        line: usize,
    },
    #[error("invalid signature from known key {name}")]
    BadSignature { name: String },
    #[error("malformed checkpoint body: {0}")]
    Checkpoint(#[from] CheckpointError),
}

impl SignedNote {
    /// A note over a checkpoint with the given signatures.
    pub fn new(checkpoint: &Checkpoint, signatures: Vec<NoteSignature>) -> SignedNote {
        SignedNote { text: checkpoint.text(), signatures }
    }

    /// Parses a note. Does not check its signatures.
    pub fn parse(bytes: &[u8]) -> Result<SignedNote, NoteError> {
        if bytes.len() > NOTE_BYTES_MAX {
            return Err(NoteError::TooLong { len: bytes.len() });
        }
        let note = std::str::from_utf8(bytes).map_err(|_| NoteError::NotText)?;
        if note.chars().any(|character| character.is_control() && character != '\n') {
            return Err(NoteError::NotText);
        }
        let (text, lines) = note.rsplit_once("\n\n").ok_or(NoteError::Form)?;
        let lines = lines.strip_suffix('\n').ok_or(NoteError::Form)?;
        if lines.split('\n').count() > NOTE_SIGNATURES_MAX {
            return Err(NoteError::TooManySignatures);
        }
        let signatures = lines
            .split('\n')
            .enumerate()
            .map(|(number, line)| parse_line(line).ok_or(NoteError::Line { line: number + 1 }))
            .collect::<Result<_, _>>()?;
        Ok(SignedNote { text: format!("{text}\n"), signatures })
    }

    /// The note's bytes.
    pub fn encode(&self) -> Vec<u8> {
        let mut note = format!("{}\n", self.text);
        for line in &self.signatures {
            let blob = [&line.key_id[..], &line.signature].concat();
            note.push_str(&format!("{LINE_START}{} {}\n", line.name, STANDARD.encode(blob)));
        }
        note.into_bytes()
    }

    /// Parses the note's text as a checkpoint.
    pub fn checkpoint(&self) -> Result<Checkpoint, NoteError> {
        Ok(Checkpoint::parse(&self.text)?)
    }

    /// Checks every line that names one of the given keys, as cosigner or as the log, and returns the valid
    /// cosignatures. One invalid line of a known key makes the whole note invalid; lines of other keys are skipped. A
    /// log signature is checked but never returned, since it has no time.
    pub fn cosignatures(&self, known: &[KnownSigner]) -> Result<Vec<Cosignature>, NoteError> {
        let origin = self.text.split('\n').next().unwrap_or_default();
        let mut valid = Vec::new();
        for line in &self.signatures {
            let is_of = |name: &str, kind, signer: &KnownSigner| {
                line.name == name && line.key_id == key_id(name, kind, &signer.public_key)
            };
            let cosigners =
                known.iter().filter(|signer| is_of(&signer.name, KIND_COSIGNATURE, signer));
            let mut logs = known.iter().filter(|signer| is_of(origin, KIND_LOG, signer));
            let is_known = cosigners.clone().count() + logs.clone().count() > 0;
            let mut checked =
                cosigners.filter_map(|signer| self.check_cosignature(line, &signer.public_key));
            let text = self.text.as_bytes();
            if let Some(cosignature) = checked.next() {
                valid.push(cosignature);
            } else if is_known && !logs.any(|log| check(&log.public_key, text, &line.signature)) {
                return Err(NoteError::BadSignature { name: line.name.clone() });
            }
        }
        Ok(valid)
    }

    /// True if a signature line claims to be the log signature, whichever key it uses.
    pub(crate) fn is_log_line(&self, line: &NoteSignature) -> bool {
        line.name == self.text.split('\n').next().unwrap_or_default()
    }

    /// Like [`SignedNote::cosignatures`], unless the cache has the result for the same note and keys.
    pub(crate) fn cosignatures_remembered(
        &self,
        known: &[KnownSigner],
        memory: Option<&dyn CosignatureCache>,
    ) -> Result<Vec<Cosignature>, NoteError> {
        let Some(memory) = memory else { return self.cosignatures(known) };
        if let Some(valid) = memory.recall(self, known) {
            return Ok(valid);
        }
        let valid = self.cosignatures(known)?;
        memory.keep(self, known, &valid);
        Ok(valid)
    }

    fn check_cosignature(
        &self,
        line: &NoteSignature,
        public_key: &[u8; 32],
    ) -> Option<Cosignature> {
        let (time, signature) = line.signature.split_first_chunk::<TIME_LEN>()?;
        let time = u64::from_be_bytes(*time);
        let message = cosigned_message(&self.text, time);
        let is_valid = check(public_key, message.as_bytes(), signature);
        is_valid.then_some(Cosignature { public_key: *public_key, time })
    }
}

/// A client's cache of verified notes. Signatures are by far the most expensive part of a proof, and many responses
/// carry the same note. Whether a cosignature is recent enough is never cached.
pub trait CosignatureCache: Sync {
    /// The cached valid cosignatures for an equal note and equal keys: the result depends on both, and on nothing else.
    fn recall(&self, note: &SignedNote, known: &[KnownSigner]) -> Option<Vec<Cosignature>>;

    /// Caches the valid cosignatures of a note that passed verification.
    fn keep(&self, note: &SignedNote, known: &[KnownSigner], valid: &[Cosignature]);
}

/// A node's signing key. The private key exists only in memory and in the key file.
#[derive(Clone)]
pub struct NodeKey {
    key: SigningKey,
}

impl NodeKey {
    /// Creates the key from its 32 secret bytes.
    pub fn from_seed(seed: &[u8; 32]) -> NodeKey {
        NodeKey { key: SigningKey::from_bytes(seed) }
    }

    /// The public key, which is listed in `_system`.
    pub fn public_key(&self) -> [u8; 32] {
        self.key.verifying_key().to_bytes()
    }

    /// Signs as the log, producing the signature line of the responding replica.
    pub fn sign_log(&self, checkpoint: &Checkpoint) -> NoteSignature {
        let name = checkpoint.origin.to_string();
        let signature = self.key.sign(checkpoint.text().as_bytes()).to_bytes().to_vec();
        NoteSignature { key_id: key_id(&name, KIND_LOG, &self.public_key()), name, signature }
    }

    /// Cosigns as `<domain>/node/<node>` at `time` (Unix seconds). The caller guarantees the checkpoint and the time:
    /// it is the start of a lease or ReadIndex request whose index the caller has applied.
    pub fn cosign(&self, checkpoint: &Checkpoint, node: &str, time: u64) -> NoteSignature {
        let name = cosigner_name(&checkpoint.origin.domain, node);
        let message = cosigned_message(&checkpoint.text(), time);
        let mut signature = time.to_be_bytes().to_vec();
        signature.extend_from_slice(&self.key.sign(message.as_bytes()).to_bytes());
        let key_id = key_id(&name, KIND_COSIGNATURE, &self.public_key());
        NoteSignature { key_id, name, signature }
    }

    /// Signs a statement for another node. It cannot be mistaken for a note, because notes contain no control
    /// characters.
    pub fn sign_statement(&self, statement: &[u8]) -> [u8; 64] {
        self.key.sign(&[STATEMENT_START, statement].concat()).to_bytes()
    }
}

/// True if the owner of this key created the signature with [`NodeKey::sign_statement`].
pub fn is_statement_signed(public_key: &[u8; 32], statement: &[u8], signature: &[u8]) -> bool {
    check(public_key, &[STATEMENT_START, statement].concat(), signature)
}

/// The name with which a node cosigns.
pub fn cosigner_name(domain: &str, node: &str) -> String {
    format!("{domain}/node/{node}")
}

/// The key ID on a log's signature line.
pub fn log_key_id(origin: &str, public_key: &[u8; 32]) -> [u8; KEY_ID_LEN] {
    key_id(origin, KIND_LOG, public_key)
}

fn key_id(name: &str, kind: u8, public_key: &[u8; 32]) -> [u8; KEY_ID_LEN] {
    let hashed = hash::plain(&[name.as_bytes(), b"\n", &[kind], public_key].concat());
    *hashed.0.first_chunk().expect("a digest has over four bytes")
}

fn cosigned_message(text: &str, time: u64) -> String {
    format!("cosignature/v1\ntime {time}\n{text}")
}

fn check(public_key: &[u8; 32], message: &[u8], signature: &[u8]) -> bool {
    let Ok(signature) = Signature::from_slice(signature) else { return false };
    VerifyingKey::from_bytes(public_key)
        .is_ok_and(|key| key.verify_strict(message, &signature).is_ok())
}

fn parse_line(line: &str) -> Option<NoteSignature> {
    let (name, encoded) = line.strip_prefix(LINE_START)?.split_once(' ')?;
    if name.is_empty() || name.contains(|letter: char| letter.is_whitespace() || letter == '+') {
        return None;
    }
    let blob = STANDARD.decode(encoded).ok()?;
    let (key_id, signature) = blob.split_first_chunk()?;
    let signature = (!signature.is_empty()).then(|| signature.to_vec())?;
    Some(NoteSignature { name: name.to_owned(), key_id: *key_id, signature })
}

#[cfg(test)]
mod tests {
    use ledger_types::{Digest, VaultRef};

    use super::*;
    use crate::checkpoint::Origin;

    fn checkpoint() -> Checkpoint {
        let origin = Origin { domain: "a.ledger".into(), vault: VaultRef::new(1, 2), log_epoch: 0 };
        Checkpoint { origin, size: 7, root: Digest([1; 32]) }
    }

    fn signer(seed: u8, node: &str) -> (NodeKey, KnownSigner) {
        let key = NodeKey::from_seed(&[seed; 32]);
        let public_key = key.public_key();
        (key, KnownSigner { name: cosigner_name("a.ledger", node), public_key })
    }

    #[test]
    fn cosignature_line_requires_valid_signature() {
        let checkpoint = checkpoint();
        let (key, known) = signer(1, "n1");
        let line = key.cosign(&checkpoint, "n1", 100);
        let (time, signature) = line.signature.split_at(TIME_LEN);
        assert_eq!(time, 100u64.to_be_bytes());
        assert_eq!(known.cosignature_line(&checkpoint, 100, signature), Some(line.clone()));
        assert_eq!(known.cosignature_line(&checkpoint, 101, signature), None, "another time");
        assert_eq!(known.cosignature_line(&checkpoint, 100, &signature[1..]), None, "cut short");
        let (_, other) = signer(2, "n1");
        assert_eq!(other.cosignature_line(&checkpoint, 100, signature), None, "another key");
        let longer = Checkpoint { size: 8, ..checkpoint };
        assert_eq!(known.cosignature_line(&longer, 100, signature), None, "another log");
    }

    #[test]
    fn note_with_invalid_known_signature_is_rejected() {
        let checkpoint = checkpoint();
        let (first, known_first) = signer(1, "n1");
        let (second, known_second) = signer(2, "n2");
        let known = [known_first, known_second];
        let good = first.cosign(&checkpoint, "n1", 100);
        for change in [0, 7, 8, 71] {
            let mut bad = second.cosign(&checkpoint, "n2", 100);
            bad.signature[change] ^= 1;
            let note = SignedNote::new(&checkpoint, vec![good.clone(), bad]);
            assert!(matches!(note.cosignatures(&known), Err(NoteError::BadSignature { .. })));
            assert_eq!(note.cosignatures(&known[..1]).map(|valid| valid.len()), Ok(1));
        }
        let mut bad_log = second.sign_log(&checkpoint);
        bad_log.signature[0] ^= 1;
        let note = SignedNote::new(&checkpoint, vec![good.clone(), bad_log]);
        assert!(note.cosignatures(&known).is_err());
        let mut short = good.clone();
        short.signature.truncate(5);
        assert!(SignedNote::new(&checkpoint, vec![short]).cosignatures(&known).is_err());
        let mut renamed = good;
        renamed.name = cosigner_name("a.ledger", "n2");
        let note = SignedNote::new(&checkpoint, vec![renamed]);
        assert_eq!(note.cosignatures(&known), Ok(vec![]), "the key id ties the name to the key");
    }

    #[test]
    fn statement_signature_is_bound_to_key_and_domain() {
        let (key, known) = signer(1, "n1");
        let signature = key.sign_statement(b"here");
        assert!(is_statement_signed(&known.public_key, b"here", &signature));
        assert!(!is_statement_signed(&known.public_key, b"there", &signature));
        assert!(!is_statement_signed(&known.public_key, b"here", &signature[1..]));
        assert!(!is_statement_signed(&signer(2, "n1").1.public_key, b"here", &signature));
        let note = key.sign_log(&checkpoint()).signature;
        assert!(!is_statement_signed(&known.public_key, checkpoint().text().as_bytes(), &note));
    }

    #[test]
    fn note_parser_rejects_malformed_input() {
        let (key, _) = signer(1, "n1");
        let checkpoint = checkpoint();
        let note = SignedNote::new(&checkpoint, vec![key.cosign(&checkpoint, "n1", 1)]).encode();
        let note = String::from_utf8(note).unwrap();
        let line = note.rsplit_once("\n\n").unwrap().1.to_owned();
        let bad = [
            (note.trim_end().to_owned(), NoteError::Form),
            (checkpoint.text(), NoteError::Form),
            (note.replace("\n\n", "\n"), NoteError::Form),
            (note.replace('\n', "\r\n"), NoteError::NotText),
            (note.replace("7\n", "7\t\n"), NoteError::NotText),
            (note.replace("7\n", "7\u{7f}\n"), NoteError::NotText),
            (note.replace('\u{2014}', "-"), NoteError::Line { line: 1 }),
            (note.replace("a.ledger/node", "a b/node"), NoteError::Line { line: 1 }),
            (note.replace("a.ledger/node", "a+b/node"), NoteError::Line { line: 1 }),
            (format!("{note}{}", line.replace("/n1 ", "/n1  ")), NoteError::Line { line: 2 }),
            (format!("{note}\u{2014} x AAAAAA==\n"), NoteError::Line { line: 2 }),
            (format!("{note}\u{2014} x AAAAAAA\n"), NoteError::Line { line: 2 }),
            (format!("{note}{}", line.repeat(16)), NoteError::TooManySignatures),
            ("x".repeat(NOTE_BYTES_MAX + 1), NoteError::TooLong { len: NOTE_BYTES_MAX + 1 }),
        ];
        for (text, error) in bad {
            assert_eq!(SignedNote::parse(text.as_bytes()), Err(error), "{text:?}");
        }
        assert_eq!(SignedNote::parse(b"\xff\n\nx\n"), Err(NoteError::NotText));
    }
}
