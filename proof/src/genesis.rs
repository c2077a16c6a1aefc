//! The genesis record that the initial members agree on at bootstrap: its encoding and validation.
//!
//! The encoding is canonical, because the initial members compare genesis records byte by byte.
//!
//! Version 1: `version u8 ‖ cluster id 16 ‖ bootstrapped_at_ns u64 ‖ domain (u16 len) ‖ member count u8 ‖ members`. The
//! members are sorted by name, without duplicates. Each is `name (u16 len) ‖ store id 16 ‖ public key 32 ‖ address (u16
//! len) ‖ zone (u16 len)`. Integers are big-endian.

use ledger_types::limits::NAME_BYTES_MAX;
use ledger_types::{ClusterId, NodeId, ReplicaId, StoreId, check_name};

use crate::encoding::{DecodeError, Reader, Writer};
use crate::system_entity::ADDRESS_BYTES_MAX;

/// Maximum number of initial members.
pub const INITIAL_MEMBERS_MAX: usize = 7;
/// Maximum size of an encoded genesis in bytes.
pub const PROMISE_BYTES_MAX: usize = 8 * 1024;

const VERSION: u8 = 1;
/// Minimum encoded size of an initial member: a one-byte name and address, and no zone.
const INITIAL_MEMBER_BYTES_MIN: usize = 2 + 1 + 16 + 32 + 2 + 1 + 2;

/// An initial member of the cluster, or a candidate during bootstrap.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct InitialMember {
    /// Configured node name.
    pub name: String,
    /// ID of the member's data directory.
    pub store: StoreId,
    /// Ed25519 public key.
    pub public_key: [u8; 32],
    /// Node address, `host:port`.
    pub address: String,
    /// Failure zone; empty if none is configured.
    pub zone: String,
}

impl InitialMember {
    /// Checks the fields against the rules for metadata entities.
    pub fn check(&self) -> Result<(), DecodeError> {
        name("initial member name", &self.name)?;
        if !is_address(&self.address) {
            return Err(DecodeError::invalid(
                "initial member address",
                "is not a host and port of at most 256 bytes",
            ));
        }
        if self.zone.is_empty() { Ok(()) } else { name("initial member zone", &self.zone) }
    }
}

/// True for a valid address in a metadata entity: printable ASCII without spaces, bounded, not empty.
pub fn is_address(text: &str) -> bool {
    let printable = text.bytes().all(|byte| byte.is_ascii_graphic());
    !text.is_empty() && text.len() <= ADDRESS_BYTES_MAX && printable
}

/// The genesis of a cluster. Every initial member persists it before any of them acts on it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct GenesisPromise {
    cluster: ClusterId,
    domain: String,
    bootstrapped_at_ns: u64,
    initial_members: Vec<InitialMember>,
}

impl GenesisPromise {
    /// Creates a genesis. Fails if a field is invalid, or if the initial members are empty, too many, not strictly
    /// ascending by name, or share a store ID or key.
    pub fn new(
        cluster: ClusterId,
        domain: String,
        bootstrapped_at_ns: u64,
        initial_members: Vec<InitialMember>,
    ) -> Result<GenesisPromise, DecodeError> {
        let promise = GenesisPromise { cluster, domain, bootstrapped_at_ns, initial_members };
        promise.check()?;
        Ok(promise)
    }

    /// The cluster's ID.
    pub fn cluster(&self) -> ClusterId {
        self.cluster
    }

    /// The domain in the cluster's signed checkpoints.
    pub fn domain(&self) -> &str {
        &self.domain
    }

    /// When the genesis was created, in Unix nanoseconds: the time of `_system`'s first header.
    pub fn bootstrapped_at_ns(&self) -> u64 {
        self.bootstrapped_at_ns
    }

    /// The initial members, ascending by name. The one at index `i` has node ID and replica ID `i + 1`.
    pub fn initial_members(&self) -> &[InitialMember] {
        &self.initial_members
    }

    /// The initial member that created the genesis, and the only one that may drive its adoption.
    pub fn proposer(&self) -> &InitialMember {
        &self.initial_members[0]
    }

    /// The node ID of the initial member with this store; `None` if there is none.
    pub fn node_of(&self, store: StoreId) -> Option<NodeId> {
        let place =
            self.initial_members.iter().position(|initial_member| initial_member.store == store)?;
        Some(NodeId(place as u64 + 1))
    }

    /// Every initial member with its node ID and the ID of its `_system` replica.
    pub fn numbered(&self) -> impl Iterator<Item = (NodeId, ReplicaId, &InitialMember)> {
        let number = |(place, initial_member)| {
            let number = place as u64 + 1;
            (NodeId(number), ReplicaId(number), initial_member)
        };
        self.initial_members.iter().enumerate().map(number)
    }

    /// Returns the canonical encoding of the genesis record.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        let mut out = Writer::new(&mut bytes);
        out.u8(VERSION);
        out.raw(&self.cluster.0);
        out.u64(self.bootstrapped_at_ns);
        out.bytes_u16(self.domain.as_bytes());
        out.u8(
            u8::try_from(self.initial_members.len()).expect("checked: at most INITIAL_MEMBERS_MAX")
        );
        for initial_member in &self.initial_members {
            out.bytes_u16(initial_member.name.as_bytes());
            out.raw(&initial_member.store.0);
            out.raw(&initial_member.public_key);
            out.bytes_u16(initial_member.address.as_bytes());
            out.bytes_u16(initial_member.zone.as_bytes());
        }
        assert!(bytes.len() <= PROMISE_BYTES_MAX, "the bounds of the fields keep a genesis small");
        bytes
    }

    /// Decodes the output of [`GenesisPromise::encode`], rejecting trailing bytes.
    pub fn decode(bytes: &[u8]) -> Result<GenesisPromise, DecodeError> {
        let mut reader = Reader::versioned(bytes, VERSION, "genesis version")?;
        let cluster = ClusterId(reader.array("cluster id")?);
        let bootstrapped_at_ns = reader.u64("bootstrap time")?;
        let domain = reader.text_u16("cluster domain", NAME_BYTES_MAX)?.to_owned();
        let count = usize::from(reader.u8("initial member count")?);
        let limits = (INITIAL_MEMBERS_MAX, INITIAL_MEMBER_BYTES_MIN);
        let initial_members = reader.list("initial member count", count, limits, |reader| {
            Ok(InitialMember {
                name: reader.text_u16("initial member name", NAME_BYTES_MAX)?.to_owned(),
                store: StoreId(reader.array("initial member store")?),
                public_key: reader.array("initial member key")?,
                address: reader.text_u16("initial member address", ADDRESS_BYTES_MAX)?.to_owned(),
                zone: reader.text_u16("initial member zone", NAME_BYTES_MAX)?.to_owned(),
            })
        })?;
        reader.finish()?;
        GenesisPromise::new(cluster, domain, bootstrapped_at_ns, initial_members)
    }

    fn check(&self) -> Result<(), DecodeError> {
        name("cluster domain", &self.domain)?;
        let field = "initial member count";
        if self.initial_members.is_empty() {
            return Err(DecodeError::invalid(field, "is zero"));
        }
        if self.initial_members.len() > INITIAL_MEMBERS_MAX {
            let len = self.initial_members.len();
            return Err(DecodeError::TooLong { field, len, max: INITIAL_MEMBERS_MAX });
        }
        for initial_member in &self.initial_members {
            initial_member.check()?;
        }
        if !self.initial_members.is_sorted_by(|low, high| low.name < high.name) {
            return Err(DecodeError::invalid(
                "initial members",
                "are not strictly ascending by name",
            ));
        }
        for (place, initial_member) in self.initial_members.iter().enumerate() {
            let shares = |other: &InitialMember| {
                other.store == initial_member.store || other.public_key == initial_member.public_key
            };
            if self.initial_members[..place].iter().any(shares) {
                return Err(DecodeError::invalid("initial members", "share a store or a key"));
            }
        }
        Ok(())
    }
}

fn name(field: &'static str, text: &str) -> Result<(), DecodeError> {
    check_name(field, text).map_err(|_| DecodeError::invalid(field, "is not a valid name"))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn initial_member(name: &str, number: u8) -> InitialMember {
        InitialMember {
            name: name.to_owned(),
            store: StoreId([number; 16]),
            public_key: [number; 32],
            address: format!("{name}.example:50051"),
            zone: String::new(),
        }
    }

    fn two() -> GenesisPromise {
        let mut initial_members = vec![initial_member("a", 1), initial_member("b", 2)];
        initial_members[1].zone = "z1".to_owned();
        let domain = "d.ledger".to_owned();
        GenesisPromise::new(ClusterId([0xc1; 16]), domain, 0x0102, initial_members).expect("valid")
    }

    #[test]
    fn genesis_matches_golden_bytes() {
        let mut expected = String::from("01");
        expected += &"c1".repeat(16);
        expected += "0000000000000102";
        expected += "0008642e6c6564676572";
        expected += "02";
        expected += "000161";
        expected += &"01".repeat(48);
        expected += "000f612e6578616d706c653a3530303531";
        expected += "0000";
        expected += "000162";
        expected += &"02".repeat(48);
        expected += "000f622e6578616d706c653a3530303531";
        expected += "00027a31";
        assert_eq!(hex::encode(two().encode()), expected);
        assert_eq!(GenesisPromise::decode(&two().encode()), Ok(two()));
    }

    #[test]
    fn genesis_rejects_truncation_trailing_bytes_and_unknown_version() {
        let bytes = two().encode();
        for end in 0..bytes.len() {
            assert!(GenesisPromise::decode(&bytes[..end]).is_err(), "cut at {end}");
        }
        let longer = [bytes.as_slice(), &[0]].concat();
        assert_eq!(GenesisPromise::decode(&longer), Err(DecodeError::TrailingBytes { count: 1 }));
        let mut newer = bytes;
        newer[0] = 2;
        let field = "genesis version";
        let error = DecodeError::UnknownValue { field, value: 2 };
        assert_eq!(GenesisPromise::decode(&newer), Err(error));
    }

    #[test]
    fn genesis_requires_distinct_sorted_members() {
        let make = |initial_members| {
            GenesisPromise::new(ClusterId([1; 16]), "d".to_owned(), 1, initial_members)
        };
        assert!(make(vec![]).is_err());
        assert!(make(vec![initial_member("b", 1), initial_member("a", 2)]).is_err());
        assert!(make(vec![initial_member("a", 1), initial_member("a", 2)]).is_err());
        assert!(make(vec![initial_member("a", 1), initial_member("b", 1)]).is_err());
        let mut bad = initial_member("a", 1);
        bad.address = "a b".to_owned();
        assert!(make(vec![bad]).is_err());
        let domain = "D".to_owned();
        assert!(
            GenesisPromise::new(ClusterId([1; 16]), domain, 1, vec![initial_member("a", 1)])
                .is_err()
        );
        let genesis = make(vec![initial_member("a", 9), initial_member("b", 3)]).expect("valid");
        assert_eq!(genesis.node_of(StoreId([3; 16])), Some(NodeId(2)));
        assert_eq!(genesis.node_of(StoreId([4; 16])), None);
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(2_000))]

        #[test]
        fn genesis_encoding_is_canonical(
            place in any::<prop::sample::Index>(),
            byte in any::<u8>(),
            noise in prop::collection::vec(any::<u8>(), 0..200),
        ) {
            let mut near = two().encode();
            let place = place.index(near.len());
            near[place] = byte;
            for candidate in [near, noise] {
                if let Ok(promise) = GenesisPromise::decode(&candidate) {
                    prop_assert_eq!(promise.encode(), candidate);
                }
            }
        }
    }

    #[test]
    fn genesis_round_trips_at_maximum_size_and_rejects_extra_member() {
        let long = |place: u8| InitialMember {
            name: format!("{place}{}", "n".repeat(NAME_BYTES_MAX - 1)),
            address: "a".repeat(ADDRESS_BYTES_MAX),
            zone: "z".repeat(NAME_BYTES_MAX),
            ..initial_member("x", place)
        };
        let domain = "d".repeat(NAME_BYTES_MAX);
        let make = |count: u8| {
            let initial_members = (1..=count).map(long).collect();
            GenesisPromise::new(ClusterId([1; 16]), domain.clone(), u64::MAX, initial_members)
        };
        let largest = make(7).expect("valid");
        assert_eq!(GenesisPromise::decode(&largest.encode()), Ok(largest));
        let field = "initial member count";
        assert_eq!(make(8), Err(DecodeError::TooLong { field, len: 8, max: INITIAL_MEMBERS_MAX }));
    }
}
