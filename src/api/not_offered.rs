//! Rejects published methods that belong to other parts of a platform, such as accounts, apps and tokens, and suggests
//! an alternative.
//!
//! Their messages are not part of this protocol, so requests are rejected by path. Methods that are served are never
//! rejected.

use ledger_proto::method;

use crate::error::Failure;

/// Prefix of the paths of published methods.
const PACKAGE: &str = "/ledger.v1.";

/// Published services of which at least some methods are not served, and what to use instead.
const SERVICES: [(&str, &str); 9] = [
    ("AdminService", "see docs/client/api.md and ledger-cli for the supported operator methods"),
    (
        "AppService",
        "keep apps and their credentials in your identity provider, or as entities of a vault",
    ),
    (
        "EventsService",
        "every change is in the vault's blocks: use ReadService/WatchBlocks or Ledger/WatchChanges",
    ),
    (
        "InvitationService",
        "keep invitations as entities of the organization, with an expiry time: WriteService/Write",
    ),
    (
        "OrganizationService",
        "keep members and teams as relationships of a vault: WriteService/Write",
    ),
    ("RaftService", "nodes replicate through internal services"),
    (
        "SchemaService",
        "keep schemas as entities of the vault: WriteService/Write, ReadService/HistoricalRead",
    ),
    (
        "TokenService",
        "issue and check tokens in front of the cluster, and keep their keys as entities of a vault",
    ),
    (
        "UserService",
        "keep users in your identity provider, or as entities of a vault: WriteService/Write",
    ),
];

/// Returns the rejection for this path; `None` if the method is served or was never published.
pub(super) fn rejection(path: &str) -> Option<Failure> {
    let (service, _) = path.strip_prefix(PACKAGE)?.split_once('/')?;
    let (method, why) = *SERVICES.iter().find(|(known, _)| *known == service)?;
    method::find(path).is_none().then_some(Failure::NotOffered { method, why })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unserved_published_methods_are_rejected() {
        for rpc in &method::ALL {
            assert!(rejection(rpc.path).is_none(), "{}", rpc.path);
        }
        for (path, service) in [
            ("/ledger.v1.UserService/CreateUser", "UserService"),
            ("/ledger.v1.OrganizationService/ListOrganizationMembers", "OrganizationService"),
            ("/ledger.v1.AdminService/CreateBackup", "AdminService"),
        ] {
            let rejected = rejection(path);
            assert!(
                matches!(rejected, Some(Failure::NotOffered { method, .. }) if method == service)
            );
        }
        for unknown in
            ["/ledger.v1.Nothing/Get", "/ledger.v2.UserService/GetUser", "/", "UserService/"]
        {
            assert!(rejection(unknown).is_none(), "{unknown}");
        }
    }
}
