//! Tests of method lookup and access scopes.

use ledger_types::{NamespaceId, VaultRef};

use super::*;
use crate::v1;

#[test]
fn methods_are_found_by_their_path() {
    for rpc in &ALL {
        assert_eq!(find(rpc.path), Some(rpc));
    }
    assert_eq!(find("/ledger.v1.WriteService/Write"), Some(&WRITE.rpc()));
    assert_eq!(find("/ledger.v1.WriteService/Writ"), None);
    let exchange = find("/ledger.internal.v1.Peer/Exchange").expect("nodes exchange frames");
    assert!(exchange.has_request_stream && exchange.has_response_stream);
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
