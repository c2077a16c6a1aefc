//! Identifiers and digests.
//!
//! Each ID is a newtype, so the compiler rejects a shard ID where a vault ID is expected. Digests are computed only in
//! the `proof` crate.

use std::fmt;

macro_rules! number_id {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
        pub struct $name(pub u64);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{}", self.0)
            }
        }
    };
}

number_id!(
    /// A namespace: the data of one organization. 0 belongs to `_system` and is never assigned.
    NamespaceId
);

number_id!(
    /// A vault inside its namespace. 0 holds the namespace's own entities.
    VaultId
);

number_id!(
    /// A shard: one Raft group. 0 is `_system`, the metadata shard.
    ShardId
);

number_id!(
    /// The ID of a replica, allocated by `_system` and never used again.
    ReplicaId
);

number_id!(
    /// The number that `_system` assigned to a node when it registered; starts at 1.
    NodeId
);

number_id!(
    /// Incremented whenever a vault moves to another shard. A request or entry with a different epoch is rejected.
    OwnerEpoch
);

impl OwnerEpoch {
    /// The epoch of the next owner.
    pub fn next(self) -> OwnerEpoch {
        OwnerEpoch(self.0.saturating_add(1))
    }
}

impl ShardId {
    /// The metadata shard.
    pub const SYSTEM: ShardId = ShardId(0);
}

macro_rules! bytes_id {
    ($(#[$doc:meta])* $name:ident, $len:literal) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
        pub struct $name(pub [u8; $len]);

        impl $name {
            /// Length in bytes.
            pub const LEN: usize = $len;

            #[doc = concat!("Reads it from exactly ", $len, " bytes; `None` for any other length.")]
            pub fn from_slice(bytes: &[u8]) -> Option<$name> {
                bytes.try_into().ok().map($name)
            }

            /// Parses lower-case hex digits, two for each byte; `None` for anything else.
            pub fn from_hex(text: &str) -> Option<$name> {
                let mut bytes = [0; $len];
                let digits = text.as_bytes();
                if digits.len() != 2 * $len {
                    return None;
                }
                for (byte, pair) in bytes.iter_mut().zip(digits.chunks_exact(2)) {
                    *byte = hex_digit(pair[0])? << 4 | hex_digit(pair[1])?;
                }
                Some($name(bytes))
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                for byte in self.0 {
                    write!(f, "{byte:02x}")?;
                }
                Ok(())
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{}({self})", stringify!($name))
            }
        }
    };
}

bytes_id!(
    /// Cluster ID, generated once at bootstrap.
    ClusterId, 16
);

bytes_id!(
    /// ID of a data directory, generated randomly when the directory is created.
    StoreId, 16
);

bytes_id!(
    /// Transaction ID, chosen by the node that receives the request.
    TxId, 16
);

bytes_id!(
    /// A SHA-256 digest.
    Digest, 32
);

impl Digest {
    /// All bits zero: the previous hash of a genesis block and of a record without a predecessor.
    pub const ZERO: Digest = Digest([0; 32]);

    /// The digest's bytes.
    pub fn as_bytes(&self) -> &[u8; 32] {
        &self.0
    }
}

fn hex_digit(digit: u8) -> Option<u8> {
    match digit {
        b'0'..=b'9' => Some(digit - b'0'),
        b'a'..=b'f' => Some(digit - b'a' + 10),
        _ => None,
    }
}

/// A vault's full ID: its namespace ID and its vault ID. Sorts in the order of the rows on disk.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct VaultRef {
    /// ID of the namespace that contains the vault.
    pub namespace: NamespaceId,
    /// Vault ID within the namespace.
    pub vault: VaultId,
}

impl VaultRef {
    /// The `_system` vault: namespace 0, vault 0.
    pub const SYSTEM: VaultRef = VaultRef { namespace: NamespaceId(0), vault: VaultId(0) };

    /// Length of the encoded form in bytes.
    pub const LEN: usize = 16;

    /// Creates a reference to vault `vault` of namespace `namespace`.
    pub fn new(namespace: u64, vault: u64) -> VaultRef {
        VaultRef { namespace: NamespaceId(namespace), vault: VaultId(vault) }
    }

    /// Encodes the reference as `namespace u64 ‖ vault u64`, big-endian.
    pub fn to_bytes(self) -> [u8; 16] {
        let mut bytes = [0; 16];
        bytes[..8].copy_from_slice(&self.namespace.0.to_be_bytes());
        bytes[8..].copy_from_slice(&self.vault.0.to_be_bytes());
        bytes
    }

    /// Decodes the output of [`VaultRef::to_bytes`] from the first 16 bytes; `None` if there are fewer.
    pub fn from_prefix(bytes: &[u8]) -> Option<VaultRef> {
        let namespace = u64::from_be_bytes(bytes.get(..8)?.try_into().ok()?);
        let vault = u64::from_be_bytes(bytes.get(8..16)?.try_into().ok()?);
        Some(VaultRef::new(namespace, vault))
    }
}

impl fmt::Display for VaultRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.namespace, self.vault)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn id_hex_round_trips_and_rejects_invalid_text() {
        let id = StoreId([0xa7; 16]);
        assert_eq!(StoreId::from_hex(&id.to_string()), Some(id));
        assert_eq!(StoreId::from_hex("A7"), None);
        assert_eq!(StoreId::from_hex(&"G".repeat(32)), None);
    }

    #[test]
    fn vault_order_is_byte_order() {
        let low = VaultRef::new(1, u64::MAX);
        let high = VaultRef::new(2, 0);
        assert!(low < high && low.to_bytes() < high.to_bytes());
        assert_eq!(VaultRef::from_prefix(&high.to_bytes()), Some(high));
        assert_eq!(VaultRef::from_prefix(&[0; 15]), None);
    }
}
