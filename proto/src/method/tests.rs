//! Tests that element counts match what the decoder would create, for valid messages and for arbitrary bytes.

use ledger_types::limits::{KEYS_PER_READ_MAX, OPERATIONS_MAX};
use ledger_types::{NamespaceId, VaultRef};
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
    let (namespace_id, vault_id) = (Some(v1::NamespaceId { id: 1 }), Some(v1::VaultId { id: 1 }));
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
    let refused = Err(ElementError::TooMany { max: REQUEST_ELEMENTS_MAX });
    let count =
        |message: &[u8]| count_elements(v1::WriteRequest::SHAPE, message, REQUEST_ELEMENTS_MAX);
    // Operations; a namespace, a string and a number repeated; an unknown field.
    for number in [5, 1, 4, 6, 15] {
        assert_eq!(count(&bomb(number)), refused, "field {number}");
    }
    assert_eq!(count(&bomb(5)[4..]), Ok(REQUEST_ELEMENTS_MAX));
    // Nested in another message.
    let inner = bomb(1);
    let mut outer = vec![5 << 3 | 2];
    prost::encode_length_delimiter(inner.len(), &mut outer).unwrap();
    outer.extend(inner);
    assert_eq!(count_elements(v1::BatchWriteRequest::SHAPE, &outer, REQUEST_ELEMENTS_MAX), refused);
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
fn maps_count_by_their_entries() {
    let metadata = (0..5).map(|number| (number.to_string(), "value".to_owned())).collect();
    let refusal =
        v1::Refusal { metadata, fields: vec!["a".into(), "b".into()], ..Default::default() };
    let result = Some(v1::write_stream_response::Result::Refusal(refusal));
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

/// Bytes that are often a message, or nearly one.
fn wire_bytes() -> impl Strategy<Value = Vec<u8>> {
    let scalar = (0_u8..8, any::<u8>()).prop_map(|(number, value)| vec![number << 3, value & 0x7f]);
    let leaf = prop_oneof![4 => scalar, 1 => prop::collection::vec(any::<u8>(), 0..6)];
    leaf.prop_recursive(5, 64, 6, |inner| {
        let field = (0_u8..8, prop::collection::vec(inner, 0..6)).prop_map(|(number, parts)| {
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
        Err(refused) => assert!(refused == ElementError::Group && has_group, "{message:?}"),
    }
}

#[test]
fn methods_are_found_by_their_path() {
    for rpc in &ALL {
        assert_eq!(find(rpc.path), Some(rpc));
    }
    assert_eq!(find("/ledger.v1.WriteService/Write"), Some(&WRITE.rpc()));
    assert_eq!(find("/ledger.v1.WriteService/Writ"), None);
    let exchange = find("/ledger.internal.v1.Peer/Exchange").expect("nodes exchange frames");
    assert!(exchange.has_request_stream && exchange.has_answer_stream);
    assert_eq!(exchange.name(), "ledger.internal.v1.Peer/Exchange");
}

#[test]
fn access_scope_comes_from_request_ids() {
    let (namespace_id, vault_id) = (Some(v1::NamespaceId { id: 3 }), Some(v1::VaultId { id: 7 }));
    let write = v1::WriteRequest { namespace_id, vault_id, ..Default::default() };
    assert_eq!(write.access_scope(), AccessScope::Vault(VaultRef::new(3, 7)));
    let whole = v1::WriteRequest { vault_id: None, ..write };
    assert_eq!(whole.access_scope(), AccessScope::Vault(VaultRef::new(3, 0)));
    let grant = v1::RemoveGrantRequest { namespace_id, ..Default::default() };
    assert_eq!(grant.access_scope(), AccessScope::Namespace(NamespaceId(3)));
    let malformed = Some(v1::NamespaceId { id: -3 });
    let malformed = v1::GetTipRequest { namespace_id: malformed, vault_id };
    assert_eq!(malformed.access_scope(), AccessScope::Cluster);
    assert_eq!(v1::GetNamespaceRequest::default().access_scope(), AccessScope::Cluster);
    let names_vault = |path| find(path).map(|rpc| rpc.names_vault);
    assert_eq!(names_vault("/ledger.v1.WriteService/Write"), Some(true));
    assert_eq!(names_vault("/ledger.v1.Ledger/WriteStream"), Some(true));
    assert_eq!(names_vault("/ledger.v1.AdminService/GetNamespace"), Some(false));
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
