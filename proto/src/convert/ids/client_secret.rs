//! Client IDs that are protected by a secret.
//!
//! Such an ID has the format `NAME#sha256:HASH`, where `HASH` is the first half of the secret's SHA-256 in hex. The ID
//! alone is enough to check the secret, so the cluster stores nothing for it, and the secret cannot be derived from an
//! ID seen in a block.

use ledger_proof::hash;
use ledger_types::Digest;

/// The request metadata key for the client's secret. It lacks the prefix reserved for nodes, so every node forwards it.
pub const CLIENT_SECRET: &str = "x-ledger-client-secret";
/// Separator between the name and the hash in a protected client ID.
const MARK: &str = "#sha256:";
/// Number of hex digits in the hash.
const HASH_LEN: usize = 32;
/// Length that the hash adds to an ID.
pub const GUARD_LEN: usize = MARK.len() + HASH_LEN;

/// The client ID for a name and a secret.
pub fn guarded_client(name: &str, secret: &[u8]) -> String {
    let hash = hash::plain(secret).to_string();
    format!("{name}{MARK}{}", &hash[..HASH_LEN])
}

/// True if a request with this secret, or with none, may use the client ID.
pub fn may_use_client(client: &str, secret: Option<&[u8]>) -> bool {
    match guard(client) {
        Some(digits) => secret.is_some_and(|secret| begins_with(&hash::plain(secret), digits)),
        None => true,
    }
}

/// The hash at the end of a protected client ID.
fn guard(client: &str) -> Option<&str> {
    let (_, hash) = client.rsplit_once(MARK)?;
    let is_digit = |byte: u8| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
    (hash.len() == HASH_LEN && hash.bytes().all(is_digit)).then_some(hash)
}

fn begins_with(hash: &Digest, digits: &str) -> bool {
    let digit = |nibble: u8| b"0123456789abcdef"[usize::from(nibble)];
    let pairs = digits.as_bytes().chunks_exact(2).zip(hash.0);
    pairs.into_iter().all(|(pair, byte)| pair == [digit(byte >> 4), digit(byte & 0xf)])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn guarded_client_id_requires_its_secret() {
        let id = guarded_client("engine-1", b"secret");
        // Clients in other languages compute the hash as sha256("secret").hexdigest()[:32].
        assert_eq!(id, "engine-1#sha256:2bb80d537b1da3e38bd30361aa855686");
        assert_eq!(id.len(), "engine-1".len() + GUARD_LEN);
        assert!(may_use_client(&id, Some(b"secret")));
        for other in [None, Some(&b""[..]), Some(b"secret "), Some(id.as_bytes())] {
            assert!(!may_use_client(&id, other), "{other:?}");
        }
    }

    #[test]
    fn unguarded_client_id_needs_no_secret() {
        let id = guarded_client("engine-1", b"secret");
        for open in
            ["engine-1", "engine-1#sha256:", &id[..id.len() - 1], &id.to_uppercase(), &id[9..]]
        {
            assert!(may_use_client(open, None) && may_use_client(open, Some(b"x")), "{open}");
        }
        // Only the last hash counts.
        let twice = guarded_client(&id, b"other");
        assert!(may_use_client(&twice, Some(b"other")) && !may_use_client(&twice, Some(b"secret")));
    }
}
