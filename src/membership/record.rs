//! Keys and encodings of a node's durable membership state, and the errors of that state.
//!
//! The membership row is the commit point: once it is durable, the node is a member of its cluster, whatever else a
//! crash interrupted.

use ledger_proof::encoding::{DecodeError, Reader, Writer};
use ledger_proof::genesis::{GenesisPromise, PROMISE_BYTES_MAX, is_address};
use ledger_proof::system_entity::ADDRESS_BYTES_MAX;
use ledger_shard::{JoinError, Store, StoreError};
use ledger_types::limits::NAME_BYTES_MAX;
use ledger_types::{ClusterId, NodeId, StoreId, check_name};
use thiserror::Error;

/// Row of the promised genesis; empty after it was withdrawn.
pub const ROW_PROMISE: &[u8] = b"node/promise";
/// Row of a promise that was abandoned because its proposer was gone.
pub const ROW_ABANDONED: &[u8] = b"node/abandoned";
/// Row of a [`MembershipRow`].
pub const ROW_MEMBERSHIP: &[u8] = b"node/membership";
/// Row that exists once an initial member has created its replica of `_system`.
pub const ROW_BOOTSTRAPPED: &[u8] = b"node/founded";
/// Row that exists once other nodes have rejected the store permanently: a [`StoreRejection`].
pub const ROW_STORE_REJECTION: &[u8] = b"node/turned-away";
/// Row of the last known [`Voter`]s of the metadata shard.
pub const ROW_VOTERS: &[u8] = b"node/voters";
/// Row of the cluster's feature level, `u32`; absent at the lowest level. It makes an older build fail at startup on a
/// log that it cannot apply, instead of treating the log as corrupt.
pub const ROW_FEATURE_LEVEL: &[u8] = b"node/feature-level";
/// Row of a [`Registration`]. An initial member without one is registered as in its genesis.
pub const ROW_REGISTRATION: &[u8] = b"node/registration";
/// Row of the last known peer addresses.
pub const ROW_ADDRESSES: &[u8] = b"node/addresses";
/// Prefix of the rows with the highest boot counter seen per store; a store ID follows.
const ROWS_BOOTS: &[u8] = b"peer/boots/";

const VERSION: u8 = 1;
const WHY_REMOVED: u8 = 1;
const WHY_ROLLED_BACK: u8 = 2;
/// Maximum length of a stored rejection message from another node, in bytes.
const DETAIL_BYTES_MAX: usize = 1024;
const VOTERS_MAX: usize = 64;
const ADDRESSES_MAX: usize = 4096;

/// The row of the highest boot counter that a store was seen with.
pub fn boots_row(store: StoreId) -> Vec<u8> {
    [ROWS_BOOTS, &store.0].concat()
}

/// The highest boot counter seen for a store, and the process that reported it. The counter increases at every start,
/// so a different process with the same counter runs on a copy of the store. Row: `boots u64 ‖ process id 16`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct SeenBoots {
    /// The highest boot counter seen; 0 if the store was never seen.
    pub boots: u64,
    /// Random ID of the process, generated at its start; `None` if it did not send one.
    pub instance: Option<[u8; 16]>,
}

impl SeenBoots {
    /// Encodes the row's value.
    pub fn encode(&self) -> Vec<u8> {
        let instance: &[u8] = self.instance.as_ref().map_or(&[], |instance| instance);
        [&self.boots.to_be_bytes(), instance].concat()
    }

    /// Reads the row's value. Errors: any length other than 8 or 24 bytes.
    pub fn decode(value: &[u8]) -> Result<SeenBoots, DecodeError> {
        let mut reader = Reader::new(value);
        let boots = reader.u64("boot counter")?;
        let instance = match reader.remaining() {
            0 => None,
            _ => Some(reader.array("process id")?),
        };
        reader.finish()?;
        Ok(SeenBoots { boots, instance })
    }
}

/// A node's membership in its cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MembershipRow {
    /// ID that the cluster assigned to this node.
    pub node: NodeId,
    /// Name under which this node was registered.
    pub name: String,
    /// The cluster's genesis.
    pub genesis: GenesisPromise,
}

impl MembershipRow {
    /// `version u8 ‖ node u64 ‖ name (u16 len) ‖ genesis (u32 len)`.
    pub fn encode(&self) -> Vec<u8> {
        versioned(|out| {
            out.u64(self.node.0);
            out.bytes_u16(self.name.as_bytes());
            out.bytes_u32(&self.genesis.encode());
        })
    }

    /// Reads what [`MembershipRow::encode`] wrote.
    pub fn decode(bytes: &[u8]) -> Result<MembershipRow, DecodeError> {
        let mut reader = Reader::versioned(bytes, VERSION, "membership version")?;
        let node = NodeId(reader.u64("node")?);
        let name = reader.text_u16("node name", NAME_BYTES_MAX)?.to_owned();
        let genesis = GenesisPromise::decode(reader.bytes_u32("genesis", PROMISE_BYTES_MAX)?)?;
        reader.finish()?;
        if node == NodeId(0) || check_name("node name", &name).is_err() {
            return Err(DecodeError::Invalid {
                field: "membership",
                rule: "has an invalid node ID or name",
            });
        }
        Ok(MembershipRow { node, name, genesis })
    }
}

/// Records that the store must not be used again, and another node's explanation. It is durable because each restart
/// raises the boot counter of a copy, until it would exceed that of the original.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StoreRejection {
    /// True if the node was removed, false if the data directory is a copy or was restored from an older state.
    pub is_removed: bool,
    /// Human-readable explanation.
    pub detail: String,
}

impl StoreRejection {
    /// `version u8 ‖ why u8 ‖ detail (u16 len)`; a detail over its limit is truncated.
    pub fn encode(&self) -> Vec<u8> {
        versioned(|out| {
            out.u8(if self.is_removed { WHY_REMOVED } else { WHY_ROLLED_BACK });
            let end = self.detail.floor_char_boundary(DETAIL_BYTES_MAX);
            out.bytes_u16(&self.detail.as_bytes()[..end]);
        })
    }

    /// Reads what [`StoreRejection::encode`] wrote.
    pub fn decode(bytes: &[u8]) -> Result<StoreRejection, DecodeError> {
        let mut reader = Reader::versioned(bytes, VERSION, "store rejection version")?;
        let is_removed = match reader.u8("rejection reason")? {
            WHY_REMOVED => true,
            WHY_ROLLED_BACK => false,
            other => {
                let (field, value) = ("rejection reason", other.into());
                return Err(DecodeError::UnknownValue { field, value });
            }
        };
        let detail = reader.text_u16("detail", DETAIL_BYTES_MAX)?.to_owned();
        reader.finish()?;
        Ok(StoreRejection { is_removed, detail })
    }
}

/// A node that votes in the metadata shard.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Voter {
    /// Node ID of the voter.
    pub node: NodeId,
    /// ID of the node's store.
    pub store: StoreId,
    /// The voter's Ed25519 public key.
    pub public_key: [u8; 32],
}

/// `version u8 ‖ count u16 ‖ (node u64 ‖ store 16 ‖ public key 32)…`.
pub fn encode_voters(voters: &[Voter]) -> Vec<u8> {
    assert!(voters.len() <= VOTERS_MAX, "a shard has few voters");
    versioned(|out| {
        out.u16(u16::try_from(voters.len()).expect("at most VOTERS_MAX"));
        for voter in voters {
            out.u64(voter.node.0);
            out.raw(&voter.store.0);
            out.raw(&voter.public_key);
        }
    })
}

/// Reads what [`encode_voters`] wrote.
pub fn decode_voters(bytes: &[u8]) -> Result<Vec<Voter>, DecodeError> {
    let mut reader = Reader::versioned(bytes, VERSION, "voters version")?;
    let count = usize::from(reader.u16("voter count")?);
    let voters = reader.list("voter count", count, (VOTERS_MAX, 8 + 16 + 32), |reader| {
        let node = NodeId(reader.u64("node")?);
        let store = StoreId(reader.array("store id")?);
        Ok(Voter { node, store, public_key: reader.array("public key")? })
    })?;
    reader.finish()?;
    Ok(voters)
}

/// The address and zone that this node last sent to the metadata shard.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Registration {
    /// The node's advertised address, as `host:port`.
    pub address: String,
    /// The node's failure zone.
    pub zone: String,
    /// True once the metadata shard has applied this registration. Until then, the metadata may hold the previous one.
    pub is_taken: bool,
}

impl Registration {
    /// `version u8 ‖ is taken u8 ‖ address (u16 len) ‖ zone (u16 len)`.
    pub fn encode(&self) -> Vec<u8> {
        versioned(|out| {
            out.flag(self.is_taken);
            out.bytes_u16(self.address.as_bytes());
            out.bytes_u16(self.zone.as_bytes());
        })
    }

    /// Reads what [`Registration::encode`] wrote.
    pub fn decode(bytes: &[u8]) -> Result<Registration, DecodeError> {
        let mut reader = Reader::versioned(bytes, VERSION, "registration version")?;
        let is_taken = reader.flag("is taken")?;
        let address = reader.text_u16("address", ADDRESS_BYTES_MAX)?.to_owned();
        let zone = reader.text_u16("zone", NAME_BYTES_MAX)?.to_owned();
        reader.finish()?;
        Ok(Registration { address, zone, is_taken })
    }
}

/// `version u8 ‖ count u32 ‖ (node u64 ‖ address (u16 len))…`.
pub fn encode_addresses(addresses: &[(NodeId, String)]) -> Vec<u8> {
    let kept = addresses.iter().filter(|(_, address)| is_address(address)).take(ADDRESSES_MAX);
    versioned(|out| {
        out.u32(u32::try_from(kept.clone().count()).expect("at most ADDRESSES_MAX"));
        for (node, address) in kept {
            out.u64(node.0);
            out.bytes_u16(address.as_bytes());
        }
    })
}

/// Reads what [`encode_addresses`] wrote.
pub fn decode_addresses(bytes: &[u8]) -> Result<Vec<(NodeId, String)>, DecodeError> {
    let mut reader = Reader::versioned(bytes, VERSION, "addresses version")?;
    let count = reader.u32("address count")? as usize;
    let addresses = reader.list("address count", count, (ADDRESSES_MAX, 8 + 2 + 1), |reader| {
        let node = NodeId(reader.u64("node")?);
        Ok((node, reader.text_u16("address", ADDRESS_BYTES_MAX)?.to_owned()))
    })?;
    reader.finish()?;
    Ok(addresses)
}

/// Encodes a row's value: a version byte, followed by the output of `write`.
fn versioned(write: impl FnOnce(&mut Writer<'_>)) -> Vec<u8> {
    let mut bytes = vec![VERSION];
    write(&mut Writer::new(&mut bytes));
    bytes
}

/// The durable rows that hold a node's identity. A write is on disk when it returns.
pub trait NodeRows: Send + Sync {
    /// Reads a row.
    fn meta(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError>;
    /// Writes a row durably.
    fn put_meta(&self, key: &[u8], value: &[u8]) -> Result<(), StoreError>;
    /// The cluster that the store belongs to.
    fn cluster(&self) -> Result<Option<ClusterId>, StoreError>;
    /// Makes the store part of a cluster, durably and permanently.
    fn join_cluster(&self, cluster: ClusterId) -> Result<(), JoinError>;
}

impl NodeRows for Store {
    fn meta(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        Store::meta(self, key)
    }

    fn put_meta(&self, key: &[u8], value: &[u8]) -> Result<(), StoreError> {
        Store::put_meta(self, key, value)
    }

    fn cluster(&self) -> Result<Option<ClusterId>, StoreError> {
        Store::cluster(self)
    }

    fn join_cluster(&self, cluster: ClusterId) -> Result<(), JoinError> {
        Store::join_cluster(self, cluster)
    }
}

/// Why a node's membership state could not be read or changed.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
#[allow(missing_docs, reason = "the error messages document the fields")]
pub enum StateError {
    /// The database failed. The node must stop.
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error("the data directory belongs to cluster {found}")]
    OtherCluster { found: ClusterId },
    #[error("the {row} record is corrupt: {source}")]
    Corrupt { row: &'static str, source: DecodeError },
    #[error("the data directory belongs to cluster {cluster} but has no membership record")]
    NoMembership { cluster: ClusterId },
    #[error("this data directory belongs to the node named {stored}, not to {configured}")]
    NameChanged { stored: String, configured: String },
    /// The cluster reports that this store was removed. The node must stop.
    #[error(
        "this node was removed from the cluster and must start with an empty data directory: {detail}"
    )]
    Removed { detail: String },
    /// The cluster has seen this store with a higher boot counter, or with another process. The node must stop.
    #[error("this data directory is a copy or was rolled back and must not be used: {detail}")]
    RolledBack { detail: String },
    /// This build does not support the cluster's feature level. The node must stop; a newer build can start on its
    /// store.
    #[error("the cluster has feature level {cluster}, but this build supports at most {known}")]
    FeatureLevel { cluster: u32, known: u32 },
    #[error("the node's bootstrap state changed concurrently")]
    Superseded,
}

impl From<StoreRejection> for StateError {
    fn from(StoreRejection { is_removed, detail }: StoreRejection) -> StateError {
        match is_removed {
            true => StateError::Removed { detail },
            false => StateError::RolledBack { detail },
        }
    }
}

impl From<JoinError> for StateError {
    fn from(error: JoinError) -> StateError {
        match error {
            JoinError::OtherCluster { found } => StateError::OtherCluster { found },
            JoinError::Store(error) => StateError::Store(error),
        }
    }
}

/// Reads and decodes a row; `None` if it does not exist.
pub(super) fn read_row<T>(
    rows: &dyn NodeRows,
    key: &[u8],
    row: &'static str,
    decode: impl FnOnce(&[u8]) -> Result<T, DecodeError>,
) -> Result<Option<T>, StateError> {
    let Some(value) = rows.meta(key)? else { return Ok(None) };
    decode(&value).map(Some).map_err(|source| StateError::Corrupt { row, source })
}

#[cfg(test)]
mod tests {
    use ledger_proof::genesis::InitialMember;
    use ledger_types::ClusterId;

    use super::*;

    fn membership() -> MembershipRow {
        let initial_member = InitialMember {
            name: "a".to_owned(),
            store: StoreId([1; 16]),
            public_key: [1; 32],
            address: "a:1".to_owned(),
            zone: String::new(),
        };
        let domain = "d".to_owned();
        let genesis = GenesisPromise::new(ClusterId([2; 16]), domain, 3, vec![initial_member]);
        MembershipRow { node: NodeId(7), name: "n".to_owned(), genesis: genesis.expect("valid") }
    }

    #[test]
    fn membership_golden_bytes() {
        let row = membership();
        let genesis = row.genesis.encode();
        let expected =
            format!("01000000000000000700016e{:08x}{}", genesis.len(), hex::encode(&genesis));
        assert_eq!(hex::encode(row.encode()), expected);
        assert_eq!(MembershipRow::decode(&row.encode()), Ok(row));
    }

    #[test]
    fn decode_rejects_truncated_rows() {
        let row = membership().encode();
        for end in 0..row.len() {
            assert!(MembershipRow::decode(&row[..end]).is_err(), "cut at {end}");
        }
        assert!(MembershipRow::decode(&[row.as_slice(), &[0]].concat()).is_err());
        for instance in [None, Some([9; 16])] {
            let seen = SeenBoots { boots: 5, instance };
            assert_eq!(SeenBoots::decode(&seen.encode()), Ok(seen));
        }
        for len in [0, 7, 9, 23, 25] {
            assert!(SeenBoots::decode(&vec![0; len]).is_err(), "{len} bytes");
        }
    }

    #[test]
    fn store_rejection_truncates_long_detail() {
        for is_removed in [true, false] {
            let row = StoreRejection { is_removed, detail: "é".repeat(600) };
            let read = StoreRejection::decode(&row.encode()).expect("reads what it wrote");
            assert_eq!((read.is_removed, read.detail), (is_removed, "é".repeat(512)));
        }
        let row = StoreRejection { is_removed: false, detail: "x".to_owned() }.encode();
        assert_eq!(hex::encode(&row), "0102000178");
        assert!(StoreRejection::decode(&[1, 3, 0, 0]).is_err());
        assert!((0..row.len()).all(|end| StoreRejection::decode(&row[..end]).is_err()));
    }

    #[test]
    fn voters_and_registrations_have_golden_bytes() {
        let voters = [Voter { node: NodeId(2), store: StoreId([3; 16]), public_key: [4; 32] }];
        let bytes = encode_voters(&voters);
        let expected = format!("0100010000000000000002{}{}", "03".repeat(16), "04".repeat(32));
        assert_eq!(hex::encode(&bytes), expected);
        assert_eq!(decode_voters(&bytes).as_deref(), Ok(&voters[..]));
        let (address, zone) = ("a:1".to_owned(), "z".to_owned());
        let registration = Registration { address, zone, is_taken: true };
        let reported = registration.encode();
        assert_eq!(hex::encode(&reported), "01010003613a3100017a");
        assert_eq!(Registration::decode(&reported), Ok(registration));
        assert!((0..bytes.len()).all(|end| decode_voters(&bytes[..end]).is_err()));
        assert!((0..reported.len()).all(|end| Registration::decode(&reported[..end]).is_err()));
    }

    #[test]
    fn addresses_round_trip_and_are_bounded() {
        let addresses = vec![(NodeId(1), "a:1".to_owned()), (NodeId(2), "b:2".to_owned())];
        let bytes = encode_addresses(&addresses);
        assert_eq!(decode_addresses(&bytes), Ok(addresses));
        let mut forged = bytes;
        forged[1..5].copy_from_slice(&u32::MAX.to_be_bytes());
        assert!(matches!(decode_addresses(&forged), Err(DecodeError::TooLong { .. })));
    }
}
