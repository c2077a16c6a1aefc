//! Counts the elements of an encoded protobuf message, because two bytes on the wire can become hundreds in memory.
//!
//! An element is anything that a message can contain in any number: an entry of a list or a map, a nested message, a
//! repeated occurrence of a field, and an unknown field. Fields with a single value are part of their message, so the
//! element count and the message length together bound the decoded size. Counting does not allocate, and accepts every
//! encoding that the decoder accepts, except groups. The same pass finds unknown fields.

use ledger_types::limits::{PAGE_BYTES_MAX, REQUEST_ELEMENTS_MAX};
use prost::Message;
use thiserror::Error;

use crate::message_sums::FIELD_NUMBER;

/// Maximum number of elements in a decoded response. A valid one cannot have more: a page is limited in bytes, and its
/// smallest element takes four.
const RESPONSE_ELEMENTS_MAX: usize = PAGE_BYTES_MAX / 4;
/// Maximum nesting depth, including the outermost message. None of our messages is nearly as deep.
const DEPTH_MAX: usize = 32;
/// Bits of a wire type in a field's key.
const WIRE_TYPE_BITS: u32 = 3;

/// Schema of a message for element counting: its full name, and its fields by number.
#[derive(Debug)]
pub struct Shape(pub(crate) &'static str, pub(crate) &'static [(u32, FieldContent)]);

/// The type of a field's content.
#[derive(Clone, Copy, Debug)]
pub(crate) enum FieldContent {
    /// One number, string or byte sequence.
    One,
    /// A list of strings or byte sequences.
    Many,
    /// A list of variable-length numbers.
    Varints,
    /// A list of numbers with this many bytes each.
    #[allow(dead_code, reason = "no message of ours has such a list today")]
    Fixed(usize),
    /// A message, or a list or map of messages.
    Message(&'static Shape),
}

/// The shape of a Raft message in a frame. The Raft library decodes it, and none of our `.proto` files defines it.
pub static RAFT_MESSAGE: Shape = {
    use FieldContent::{Message, One, Varints};
    static ENTRY: Shape =
        Shape("Entry", &[(1, One), (2, One), (3, One), (4, One), (5, One), (6, One)]);
    static MEMBERS: Shape =
        Shape("ConfState", &[(1, Varints), (2, Varints), (3, Varints), (4, Varints), (5, One)]);
    static METADATA: Shape =
        Shape("SnapshotMetadata", &[(1, Message(&MEMBERS)), (2, One), (3, One)]);
    static SNAPSHOT: Shape = Shape("Snapshot", &[(1, One), (2, Message(&METADATA))]);
    Shape(
        "Message",
        &[
            (1, One),
            (2, One),
            (3, One),
            (4, One),
            (5, One),
            (6, One),
            (7, Message(&ENTRY)),
            (8, One),
            (9, Message(&SNAPSHOT)),
            (10, One),
            (11, One),
            (12, One),
            (13, One),
            (14, One),
            (15, One),
            (16, One),
        ],
    )
};

/// A request or response with its shape and element limit.
pub trait BoundedMessage: Message + Default + 'static {
    /// Field layout of the message.
    const SHAPE: &'static Shape;
    /// Maximum number of elements to decode.
    const ELEMENTS_MAX: usize;
    /// True for requests of the public API. Responses and messages between nodes skip unknown fields.
    const REJECTS_UNKNOWN_FIELDS: bool;
}

/// Reason why a message is rejected before decoding.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
#[allow(missing_docs, reason = "the error messages document the variants")]
pub enum ElementError {
    #[error("the message has more than {max} elements")]
    TooMany { max: usize },
    /// The message contains a group, which proto3 does not support. Counting stopped at the group.
    #[error("the message contains an unsupported protobuf group")]
    Group,
    /// The message is malformed. Decoding would fail no later than counting did.
    #[error("the message is malformed")]
    Malformed,
}

/// Counts the elements of a message, up to `max`.
///
/// # Errors
///
/// If there are more, or if the message is malformed.
pub fn count_elements(shape: &Shape, message: &[u8], max: usize) -> Result<usize, ElementError> {
    Ok(scan(shape, message, max)?.elements)
}

/// A field number that a message neither declares nor reserves.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct UnknownField {
    pub(super) message: &'static str,
    pub(super) number: u32,
}

pub(super) struct Scan {
    pub(super) elements: usize,
    /// The first unknown field, at any depth.
    pub(super) unknown: Option<UnknownField>,
}

pub(super) fn scan(shape: &Shape, message: &[u8], max: usize) -> Result<Scan, ElementError> {
    let mut walk = Walk { left: max, max, unknown: None };
    walk.message(shape, message, DEPTH_MAX)?;
    Ok(Scan { elements: max - walk.left, unknown: walk.unknown })
}

struct Walk {
    left: usize,
    max: usize,
    unknown: Option<UnknownField>,
}

impl Walk {
    fn take(&mut self, elements: usize) -> Result<(), ElementError> {
        self.left =
            self.left.checked_sub(elements).ok_or(ElementError::TooMany { max: self.max })?;
        Ok(())
    }

    fn message(&mut self, shape: &Shape, message: &[u8], depth: usize) -> Result<(), ElementError> {
        let depth = depth.checked_sub(1).ok_or(ElementError::Malformed)?;
        let (mut rest, mut seen) = (message, 0_u64);
        while !rest.is_empty() {
            let key = u32::try_from(varint(&mut rest)?).map_err(|_| ElementError::Malformed)?;
            let (number, wire_type) = (key >> WIRE_TYPE_BITS, key & ((1 << WIRE_TYPE_BITS) - 1));
            if number == 0 {
                return Err(ElementError::Malformed);
            }
            let value = value(wire_type, &mut rest)?;
            let Some(at) = shape.1.iter().position(|(known, _)| *known == number) else {
                // A checksum is the last field of its message and takes no memory.
                if number != FIELD_NUMBER || !rest.is_empty() {
                    self.take(1)?;
                    self.unknown.get_or_insert(UnknownField { message: shape.0, number });
                }
                continue;
            };
            // The generator ensures that no message has more fields than there are bits.
            let (bit, is_sequence) = (1 << at, wire_type == 2);
            match shape.1[at].1 {
                FieldContent::One if seen & bit == 0 => seen |= bit,
                FieldContent::Message(inner) if is_sequence => {
                    self.take(1)?;
                    self.message(inner, value, depth)?;
                }
                FieldContent::Varints if is_sequence => {
                    self.take(value.iter().filter(|byte| **byte < 0x80).count())?;
                }
                FieldContent::Fixed(len) if is_sequence => self.take(value.len() / len)?,
                _ => self.take(1)?,
            }
        }
        Ok(())
    }
}

/// Takes the bytes of a field's value off `rest`, without their length prefix if there is one.
fn value<'a>(wire_type: u32, rest: &mut &'a [u8]) -> Result<&'a [u8], ElementError> {
    let len = match wire_type {
        0 => {
            let before = *rest;
            varint(rest)?;
            return Ok(&before[..before.len() - rest.len()]);
        }
        1 => 8,
        2 => usize::try_from(varint(rest)?).map_err(|_| ElementError::Malformed)?,
        3 | 4 => return Err(ElementError::Group),
        5 => 4,
        _ => return Err(ElementError::Malformed),
    };
    let (value, behind) = rest.split_at_checked(len).ok_or(ElementError::Malformed)?;
    *rest = behind;
    Ok(value)
}

/// Takes a varint off `rest`: seven bits per byte, the lowest first, the last byte below 128.
fn varint(rest: &mut &[u8]) -> Result<u64, ElementError> {
    let mut number = 0;
    for (at, byte) in rest.iter().take(10).enumerate() {
        number |= u64::from(byte & 0x7f) << (7 * at);
        if *byte < 0x80 {
            *rest = &rest[at + 1..];
            return Ok(number);
        }
    }
    Err(ElementError::Malformed)
}

// Shapes, and the element limit of each decoded message.
include!(concat!(env!("OUT_DIR"), "/shapes.rs"));

#[cfg(test)]
mod tests {
    use ledger_types::limits::{KEYS_PER_READ_MAX, OPERATIONS_MAX};
    use proptest::prelude::*;

    use super::*;
    use crate::{internal, v1};

    fn elements<M: Message + BoundedMessage>(message: &M) -> usize {
        count_elements(M::SHAPE, &message.encode_to_vec(), M::ELEMENTS_MAX).expect("it is decoded")
    }

    /// The operation with the most nested messages.
    fn conditional_set(key: String) -> v1::Operation {
        let condition = v1::set_condition::Condition::NotExists(true);
        let condition = Some(v1::SetCondition { condition: Some(condition) });
        let set = v1::SetEntity { key, value: vec![1], expires_at: Some(7), condition };
        v1::Operation { op: Some(v1::operation::Op::SetEntity(set)) }
    }

    #[test]
    fn largest_valid_requests_are_decoded() {
        let operations = || (0..OPERATIONS_MAX).map(|number| conditional_set(number.to_string()));
        let (namespace_id, vault_id) =
            (Some(v1::NamespaceId { id: 1 }), Some(v1::VaultId { id: 1 }));
        let write = v1::WriteRequest {
            namespace_id,
            vault_id,
            operations: operations().collect(),
            ..Default::default()
        };
        assert_eq!(elements(&write), 2 + 3 * OPERATIONS_MAX);
        let groups = operations().map(|one| v1::BatchWriteOperation { operations: vec![one] });
        let batch = v1::BatchWriteRequest {
            namespace_id,
            vault_id,
            operations: groups.collect(),
            ..Default::default()
        };
        assert_eq!(elements(&batch), 2 + 4 * OPERATIONS_MAX);
        let keys = vec!["key".to_owned(); KEYS_PER_READ_MAX];
        let read = v1::BatchReadRequest { keys, ..Default::default() };
        assert_eq!(elements(&read), KEYS_PER_READ_MAX);
        // The largest number of messages that nodes batch.
        let message =
            internal::GroupMessage { group: 1, payload: vec![1].into(), ..Default::default() };
        let frame = internal::Frame { messages: vec![message; 16 * 1024], ..Default::default() };
        assert_eq!(elements(&frame), 16 * 1024);
    }

    #[test]
    fn scan_finds_unknown_fields_at_any_depth_but_not_reserved_ones() {
        let unknown = |message: &[u8]| {
            let found = scan(v1::WriteRequest::SHAPE, message, 100).unwrap().unknown;
            found.map(|field| (field.message, field.number))
        };
        assert_eq!(unknown(&[7 << 3 | 2, 2, 1 << 3, 9]), None, "the caller of published clients");
        assert_eq!(unknown(&[8 << 3, 1]), Some(("ledger.v1.WriteRequest", 8)));
        // operations[0].create_relationship with a fourth field.
        let nested = [5 << 3 | 2, 4, 1 << 3 | 2, 2, 4 << 3, 1];
        assert_eq!(unknown(&nested), Some(("ledger.v1.CreateRelationship", 4)));
        const {
            assert!(v1::WriteRequest::REJECTS_UNKNOWN_FIELDS);
            assert!(!v1::WriteResponse::REJECTS_UNKNOWN_FIELDS);
            assert!(!internal::Frame::REJECTS_UNKNOWN_FIELDS);
        }
    }

    #[test]
    fn count_rejects_message_with_too_many_elements() {
        let bomb = |number: u8| [number << 3 | 2, 0].repeat(REQUEST_ELEMENTS_MAX + 2);
        let rejected = Err(ElementError::TooMany { max: REQUEST_ELEMENTS_MAX });
        let count =
            |message: &[u8]| count_elements(v1::WriteRequest::SHAPE, message, REQUEST_ELEMENTS_MAX);
        // Repeated operations; repeated namespace, string and number fields; and an unknown field.
        for number in [5, 1, 4, 6, 15] {
            assert_eq!(count(&bomb(number)), rejected, "field {number}");
        }
        assert_eq!(count(&bomb(5)[4..]), Ok(REQUEST_ELEMENTS_MAX));
        // Nested in another message.
        let inner = bomb(1);
        let mut outer = vec![5 << 3 | 2];
        prost::encode_length_delimiter(inner.len(), &mut outer).unwrap();
        outer.extend(inner);
        assert_eq!(
            count_elements(v1::BatchWriteRequest::SHAPE, &outer, REQUEST_ELEMENTS_MAX),
            rejected
        );
    }

    #[test]
    fn count_handles_packed_and_unpacked_lists() {
        let shape = Shape(
            "Lists",
            &[(1, FieldContent::Varints), (2, FieldContent::Fixed(4)), (3, FieldContent::Many)],
        );
        let count = |message: &[u8]| count_elements(&shape, message, 100);
        assert_eq!(count(&[1 << 3 | 2, 5, 1, 0x80, 1, 2, 3]), Ok(4));
        assert_eq!(count(&[1 << 3, 5, 1 << 3, 6]), Ok(2));
        assert_eq!(count(&[2 << 3 | 2, 8, 0, 0, 0, 0, 0, 0, 0, 0]), Ok(2));
        assert_eq!(count(&[2 << 3 | 5, 0, 0, 0, 0]), Ok(1));
        assert_eq!(count(&[3 << 3 | 2, 0, 3 << 3 | 2, 1, b'a']), Ok(2));
    }

    #[test]
    fn count_includes_map_entries() {
        let metadata = (0..5).map(|number| (number.to_string(), "value".to_owned())).collect();
        let rejection =
            v1::Refusal { metadata, fields: vec!["a".into(), "b".into()], ..Default::default() };
        let result = Some(v1::write_stream_response::Result::Refusal(rejection));
        let response = v1::WriteStreamResponse { result, ..Default::default() };
        assert_eq!(elements(&response), 1 + 5 + 2);
    }

    #[test]
    fn count_rejects_malformed_input() {
        let count = |message: &[u8]| count_elements(v1::WriteRequest::SHAPE, message, 100);
        let groups = [&[0x0b][..], &[0x0b, 0x0c], &[0x7b, 0x7c]];
        let cut = [&[0x0a][..], &[0x0a, 2, 0], &[0x80], &[0x30], &[0x31, 0], &[0x35, 0]];
        let others = [&[0x02, 0][..], &[0x0e], &[0x0f], &[0xff; 11]];
        for message in cut.into_iter().chain(others) {
            assert_eq!(count(message), Err(ElementError::Malformed), "{message:?}");
        }
        for message in groups {
            assert_eq!(count(message), Err(ElementError::Group), "{message:?}");
        }
    }

    #[test]
    fn nesting_depth_is_bounded() {
        static ENDLESS: Shape = Shape("Endless", &[(1, FieldContent::Message(&ENDLESS))]);
        let mut message = Vec::new();
        for _ in 0..DEPTH_MAX {
            let mut outer = vec![1 << 3 | 2];
            prost::encode_length_delimiter(message.len(), &mut outer).unwrap();
            outer.extend(message);
            message = outer;
        }
        assert_eq!(count_elements(&ENDLESS, &message, 1000), Err(ElementError::Malformed));
        assert_eq!(count_elements(&ENDLESS, &message[2..], 1000), Ok(DEPTH_MAX - 1));
    }

    /// Generates byte strings that are often valid or nearly valid protobuf messages.
    fn wire_bytes() -> impl Strategy<Value = Vec<u8>> {
        let scalar =
            (0_u8..8, any::<u8>()).prop_map(|(number, value)| vec![number << 3, value & 0x7f]);
        let leaf = prop_oneof![4 => scalar, 1 => prop::collection::vec(any::<u8>(), 0..6)];
        leaf.prop_recursive(5, 64, 6, |inner| {
            let field =
                (0_u8..8, prop::collection::vec(inner, 0..6)).prop_map(|(number, parts)| {
                    let content = parts.concat();
                    let mut bytes = vec![number << 3 | 2];
                    prost::encode_length_delimiter(content.len(), &mut bytes).unwrap();
                    [bytes, content].concat()
                });
            prop::collection::vec(field, 0..4).prop_map(|fields| fields.concat())
        })
    }

    fn check<M: Message + Default + BoundedMessage>(message: &[u8]) {
        let Ok(decoded) = M::decode(message) else { return };
        let has_group = message.iter().any(|byte| byte & 7 == 3);
        match count_elements(M::SHAPE, message, usize::MAX) {
            Ok(counted) => {
                let held = count_elements(M::SHAPE, &decoded.encode_to_vec(), counted);
                assert!(held.is_ok(), "more is decoded than was counted");
            }
            Err(rejected) => assert!(rejected == ElementError::Group && has_group, "{message:?}"),
        }
    }

    proptest! {
        #[test]
        fn count_is_upper_bound_of_decoded_elements(message in wire_bytes()) {
            check::<v1::WriteRequest>(&message);
            check::<v1::BatchWriteRequest>(&message);
            check::<v1::ImportBulkRequest>(&message);
            check::<v1::WriteStreamResponse>(&message);
            check::<v1::GetBlockResponse>(&message);
            check::<internal::Frame>(&message);
        }
    }
}
