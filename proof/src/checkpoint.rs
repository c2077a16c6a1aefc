//! The checkpoint body in the C2SP `tlog-checkpoint` format: origin, log size and root hash.
//!
//! Signing is in `note`, and signature thresholds are in `trust`.

use std::fmt;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ledger_types::{Digest, VaultRef, check_name};
use thiserror::Error;

use crate::hash;

/// Identifies a vault's log in one of its epochs: `<domain>/ns/<namespace>/vault/<vault>/<log epoch>`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Origin {
    /// The cluster's domain.
    pub domain: String,
    /// Vault that the log belongs to.
    pub vault: VaultRef,
    /// The log's epoch; a new one begins when a recovery may have lost blocks.
    pub log_epoch: u64,
}

/// A checkpoint: the origin, size and Merkle root of a block log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Checkpoint {
    /// Origin that identifies the log.
    pub origin: Origin,
    /// Number of blocks, including genesis.
    pub size: u64,
    /// Merkle root of the log.
    pub root: Digest,
}

/// Why a checkpoint failed to parse.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
#[allow(missing_docs, reason = "the error messages document the fields")]
pub enum CheckpointError {
    #[error("a checkpoint must have three newline-terminated lines")]
    Lines,
    #[error("the origin is not of the form <domain>/ns/<n>/vault/<n>/<n>")]
    Origin,
    #[error("the size is not a decimal number without leading zeros")]
    Size,
    #[error("the root is not the padded base64 of 32 bytes")]
    Root,
}

impl Origin {
    /// Parses an origin in the format that `Display` writes.
    pub fn parse(text: &str) -> Result<Origin, CheckpointError> {
        let parts: Vec<&str> = text.splitn(7, '/').collect();
        let [domain, "ns", namespace, "vault", vault, log_epoch] = parts[..] else {
            return Err(CheckpointError::Origin);
        };
        let number = |digits| parse_decimal(digits).ok_or(CheckpointError::Origin);
        check_name("domain", domain).map_err(|_| CheckpointError::Origin)?;
        Ok(Origin {
            domain: domain.to_owned(),
            vault: VaultRef::new(number(namespace)?, number(vault)?),
            log_epoch: number(log_epoch)?,
        })
    }
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let VaultRef { namespace, vault } = self.vault;
        write!(f, "{}/ns/{namespace}/vault/{vault}/{}", self.domain, self.log_epoch)
    }
}

impl Checkpoint {
    /// The text that is signed, including the final newline.
    pub fn text(&self) -> String {
        format!("{}\n{}\n{}\n", self.origin, self.size, STANDARD.encode(self.root.0))
    }

    /// Parses exactly the text that [`Checkpoint::text`] writes.
    pub fn parse(text: &str) -> Result<Checkpoint, CheckpointError> {
        let body = text.strip_suffix('\n').ok_or(CheckpointError::Lines)?;
        let lines: Vec<&str> = body.splitn(4, '\n').collect();
        let [origin, size, root] = lines[..] else { return Err(CheckpointError::Lines) };
        let origin = Origin::parse(origin)?;
        let size = parse_decimal(size).ok_or(CheckpointError::Size)?;
        let root = STANDARD.decode(root).ok().and_then(|bytes| Digest::from_slice(&bytes));
        Ok(Checkpoint { origin, size, root: root.ok_or(CheckpointError::Root)? })
    }

    /// SHA-256 of the text: a recovery uses it to identify the last known checkpoint of the previous log.
    pub fn text_hash(&self) -> Digest {
        hash::plain(self.text().as_bytes())
    }
}

/// Parses a decimal number in canonical form.
pub(crate) fn parse_decimal(digits: &str) -> Option<u64> {
    digits.parse().ok().filter(|number: &u64| number.to_string() == digits)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checkpoint_text_round_trips() {
        let origin = Origin { domain: "a.ledger".into(), vault: VaultRef::new(1, 2), log_epoch: 0 };
        let checkpoint = Checkpoint { origin, size: 10, root: Digest([0xfb; 32]) };
        let text = checkpoint.text();
        assert_eq!(
            text,
            "a.ledger/ns/1/vault/2/0\n10\n+/v7+/v7+/v7+/v7+/v7+/v7+/v7+/v7+/v7+/v7+/s=\n"
        );
        assert_eq!(Checkpoint::parse(&text), Ok(checkpoint));
    }

    #[test]
    fn checkpoint_rejects_non_canonical_text() {
        let root = "AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA=";
        let good = format!("a/ns/1/vault/2/3\n4\n{root}\n");
        assert!(Checkpoint::parse(&good).is_ok());
        let bad = [
            (good.trim_end().to_owned(), CheckpointError::Lines),
            (format!("{good}extension\n"), CheckpointError::Lines),
            (format!("{good}\n"), CheckpointError::Lines),
            (String::new(), CheckpointError::Lines),
            (good.replace("\n4\n", "\n04\n"), CheckpointError::Size),
            (good.replace("\n4\n", "\n+4\n"), CheckpointError::Size),
            (good.replace("\n4\n", "\n\n"), CheckpointError::Size),
            (good.replace("\n4\n", "\n4\r\n"), CheckpointError::Size),
            (good.replace("\n4\n", "\n18446744073709551616\n"), CheckpointError::Size),
            (good.replace("a/ns", "A/ns"), CheckpointError::Origin),
            (good.replace("a/ns", "/ns"), CheckpointError::Origin),
            (good.replace("/1/", "/01/"), CheckpointError::Origin),
            (good.replace("/3\n", "/3/4\n"), CheckpointError::Origin),
            (good.replace("/3\n", "/\n"), CheckpointError::Origin),
            (good.replace("AA=", "AA"), CheckpointError::Root),
            (good.replace("AA=", "AB="), CheckpointError::Root),
            (good.replace("AAAA=", "="), CheckpointError::Root),
            (good.replace(root, &format!(" {root}")), CheckpointError::Root),
        ];
        for (text, error) in bad {
            assert_eq!(Checkpoint::parse(&text), Err(error), "{text:?}");
        }
    }
}
