//! Messages on the wire: client requests, responses that clients read, and frames between nodes.
//!
//! Protobuf has no canonical encoding, so these targets check only that a decoded message round-trips.

use std::fmt::Debug;

use ledger_proto::convert::snapshots::{FetchInput, Fragment};
use ledger_proto::convert::writes::WriteInput;
use ledger_proto::convert::{ConvertError, block, ids, peers, reads};
use ledger_proto::method::{BoundedMessage, ElementError, count_elements};
use ledger_proto::{internal, v1};
use prost::Message;

use crate::DecodeOutcome;

/// Decodes a message and checks that encoding it loses nothing.
fn read<M: Message + Default + PartialEq + Debug>(input: &[u8]) -> Option<M> {
    let message = M::decode(input).ok()?;
    let written = message.encode_to_vec();
    assert_eq!(written.len(), message.encoded_len(), "a message knows its length");
    assert_eq!(M::decode(written.as_slice()).as_ref(), Ok(&message), "message does not round-trip");
    Some(message)
}

fn outcome<T>(result: Result<T, ConvertError>) -> DecodeOutcome {
    match result {
        Ok(_) => DecodeOutcome::Accepted,
        Err(error) => {
            assert!(!error.to_string().is_empty(), "error message is empty");
            assert!(!error.field().is_empty(), "an error names a field");
            DecodeOutcome::Rejected
        }
    }
}

/// Fuzzes the decoding of client requests and responses. The first input byte selects the message type.
pub(crate) fn client_requests(input: &[u8]) -> DecodeOutcome {
    let Some((kind, message)) = input.split_first() else { return DecodeOutcome::Rejected };
    let read_message = match kind {
        0 => read(message).map(write_request),
        1 => read(message).map(|wire: v1::BatchWriteRequest| outcome(WriteInput::try_from(wire))),
        2 => read(message).map(read_request),
        3 => read(message).map(list_relationships),
        4 => read(message).map(|wire: v1::BlockHeader| outcome(block::header(&wire))),
        5 => read(message).map(|wire: v1::Transaction| outcome(block::transaction(&wire))),
        6 => read(message).map(|wire: v1::MerkleProof| outcome(block::path(&wire))),
        7 => read(message).map(verified_get_request),
        _ => None,
    };
    read_message.unwrap_or(DecodeOutcome::Rejected)
}

fn write_request(wire: v1::WriteRequest) -> DecodeOutcome {
    let input = WriteInput::try_from(wire);
    if let Ok(input) = &input {
        let again = WriteInput::try_from(v1::WriteRequest::from(input.clone()));
        assert_eq!(again.as_ref(), Ok(input), "write does not round-trip");
    }
    outcome(input)
}

fn read_request(wire: v1::ReadRequest) -> DecodeOutcome {
    let vault = ids::vault_ref(wire.namespace_id, wire.vault_id);
    let consistency = reads::consistency(wire.consistency);
    outcome(vault.and(consistency).and(reads::key(wire.key)))
}

fn verified_get_request(wire: v1::VerifiedGetRequest) -> DecodeOutcome {
    let keys = reads::verified_keys(&wire.keys);
    for key in keys.iter().flatten() {
        let shown = reads::wire_verified_key(key).expect("a key of a client can be shown");
        let again = reads::verified_keys(&[shown]);
        assert_eq!(again.as_deref(), Ok(std::slice::from_ref(key)), "key does not round-trip");
    }
    outcome(keys)
}

fn list_relationships(wire: v1::ListRelationshipsRequest) -> DecodeOutcome {
    outcome(reads::relationship_filter(&wire))
}

/// Fuzzes the decoding of messages between nodes. The first input byte selects the message type.
pub(crate) fn peer_frames(input: &[u8]) -> DecodeOutcome {
    let Some((kind, message)) = input.split_first() else { return DecodeOutcome::Rejected };
    let read_message = match kind {
        0 => read(message).map(frame),
        1 => read(message).map(hello),
        2 => read(message).map(fetch),
        3 => read(message).map(fragment),
        4 => read(message).map(|_: internal::DirectoryDelta| DecodeOutcome::Accepted),
        5 => read(message).map(|_: internal::FrameReply| DecodeOutcome::Accepted),
        6 => read(message).map(join),
        7 => read(message).map(propose),
        _ => None,
    };
    read_message.unwrap_or(DecodeOutcome::Rejected)
}

fn frame(wire: internal::Frame) -> DecodeOutcome {
    outcome(peers::store("sender_store", &wire.sender_store).and(peers::lane(wire.lane)))
}

fn hello(wire: internal::HelloRequest) -> DecodeOutcome {
    let Some(identity) = &wire.identity else { return DecodeOutcome::Rejected };
    let cluster = peers::cluster("cluster_id", &identity.cluster_id);
    if let Ok(cluster) = &cluster {
        assert_eq!(
            peers::wire_cluster(*cluster),
            identity.cluster_id,
            "cluster ID does not round-trip"
        );
    }
    let store = peers::store("store_id", &identity.store_id);
    outcome(cluster.and(store).and(peers::lane(wire.lane)))
}

fn fetch(wire: internal::FetchRequest) -> DecodeOutcome {
    let fetch = FetchInput::try_from(wire.clone());
    if let Ok(fetch) = &fetch {
        assert_eq!(internal::FetchRequest::from(*fetch), wire, "fetch request does not round-trip");
    }
    outcome(fetch)
}

fn fragment(wire: internal::Chunk) -> DecodeOutcome {
    let fragment = Fragment::try_from(wire.clone());
    if let Ok(fragment) = &fragment {
        assert_eq!(internal::Chunk::from(fragment.clone()), wire, "chunk does not round-trip");
    }
    outcome(fragment)
}

fn join(wire: internal::JoinRequest) -> DecodeOutcome {
    let store = peers::store("store_id", &wire.store_id);
    outcome(store.and(peers::public_key("public_key", &wire.public_key)))
}

fn propose(wire: internal::ProposeRequest) -> DecodeOutcome {
    let cluster = peers::cluster("cluster_id", &wire.cluster_id);
    outcome(cluster.and(peers::store("store_id", &wire.store_id)))
}

/// Fuzzes the element count that runs before a message is decoded. The first input byte selects the message type.
pub(crate) fn message_elements(input: &[u8]) -> DecodeOutcome {
    let Some((kind, message)) = input.split_first() else { return DecodeOutcome::Rejected };
    match kind {
        0 => counted::<v1::WriteRequest>(message),
        1 => counted::<v1::BatchWriteRequest>(message),
        2 => counted::<v1::ImportBulkRequest>(message),
        3 => counted::<v1::WriteStreamResponse>(message),
        4 => counted::<v1::GetBlockRangeResponse>(message),
        5 => counted::<internal::Frame>(message),
        _ => DecodeOutcome::Rejected,
    }
}

fn counted<M: Message + Default + BoundedMessage>(message: &[u8]) -> DecodeOutcome {
    let counted = count_elements(M::SHAPE, message, M::ELEMENTS_MAX);
    if let Err(ElementError::TooMany { .. }) = counted {
        // Skip decoding: the count exists to avoid decoding such messages.
        return DecodeOutcome::Rejected;
    }
    match (counted, M::decode(message)) {
        (Ok(elements), Ok(decoded)) => {
            let held = count_elements(M::SHAPE, &decoded.encode_to_vec(), elements);
            held.expect("a message holds no more than was counted");
            DecodeOutcome::Accepted
        }
        (Err(_), Ok(_)) => {
            assert!(message.iter().any(|byte| byte & 7 == 3), "only protobuf groups are rejected");
            DecodeOutcome::Rejected
        }
        _ => DecodeOutcome::Rejected,
    }
}
