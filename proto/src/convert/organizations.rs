//! Organizations: namespaces in the messages of clients published since May 2026.
//!
//! Unsupported values are rejected if ignoring them would mislead the client.

use ledger_types::NamespaceId;

use super::error::ConvertError;
use super::ids::namespace_name;
use crate::v1;

/// The only region. Published clients give it to everything that has no region of its own.
pub const REGION: &str = "global";
/// Name of the request field that holds the organization ID.
const SLUG: &str = "slug";
/// The highest ID that fits the signed integers of other messages.
const SLUG_MAX: u64 = i64::MAX.unsigned_abs();

/// A request for a new organization.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NewOrganization {
    /// Namespace ID of the new organization, if the caller chose one.
    pub id: Option<NamespaceId>,
    /// Name of the new organization.
    pub name: String,
}

impl TryFrom<&v1::CreateOrganizationRequest> for NewOrganization {
    type Error = ConvertError;

    /// Validates the request. Fails on an invalid name, a slug out of range, or an unsupported region or tier.
    fn try_from(wire: &v1::CreateOrganizationRequest) -> Result<NewOrganization, ConvertError> {
        region(&wire.region)?;
        let tier = wire.tier.unwrap_or_default();
        match v1::OrganizationTier::try_from(tier) {
            Ok(v1::OrganizationTier::Unspecified | v1::OrganizationTier::Free) => {}
            Ok(_) => {
                let problem = "must be unset or FREE: tiers are not stored; store the tier as an entity of the organization";
                return Err(ConvertError::NotHere { field: "tier", problem });
            }
            Err(_) => return Err(ConvertError::UnknownValue { field: "tier", value: tier }),
        }
        let id = wire.slug.map(|slug| organization(Some(slug))).transpose()?;
        Ok(NewOrganization { id, name: namespace_name(wire.name.clone())? })
    }
}

/// Reads a required organization. Errors: missing, 0, beyond int64.
pub fn organization(wire: Option<v1::OrganizationSlug>) -> Result<NamespaceId, ConvertError> {
    let v1::OrganizationSlug { slug } = wire.ok_or(ConvertError::Missing { field: SLUG })?;
    match slug {
        1..=SLUG_MAX => Ok(NamespaceId(slug)),
        value => Err(ConvertError::OutOfRange { field: SLUG, value, min: 1, max: SLUG_MAX }),
    }
}

/// Checks that a region is empty or [`REGION`]. Accepting any other would imply a data residency guarantee.
pub fn region(region: &str) -> Result<(), ConvertError> {
    match region {
        "" | REGION => Ok(()),
        _ => {
            let problem = "must be empty or \"global\": a cluster has a single region and keeps all data on its own nodes";
            Err(ConvertError::NotHere { field: "region", problem })
        }
    }
}

impl From<v1::GetNamespaceResponse> for v1::GetOrganizationResponse {
    fn from(namespace: v1::GetNamespaceResponse) -> v1::GetOrganizationResponse {
        let status = match namespace.status() {
            v1::NamespaceStatus::Unspecified => v1::OrganizationStatus::Unspecified,
            v1::NamespaceStatus::Active => v1::OrganizationStatus::Active,
            v1::NamespaceStatus::Migrating => v1::OrganizationStatus::Migrating,
            v1::NamespaceStatus::Suspended => v1::OrganizationStatus::Suspended,
            v1::NamespaceStatus::Deleting | v1::NamespaceStatus::Deleted => {
                v1::OrganizationStatus::Deleted
            }
        };
        let slug = namespace.namespace_id.map(|id| v1::OrganizationSlug {
            slug: u64::try_from(id.id).expect("the cluster assigns no negative ID"),
        });
        v1::GetOrganizationResponse {
            slug,
            name: namespace.name,
            region: REGION.to_owned(),
            member_nodes: namespace.member_nodes,
            status: status.into(),
            config_version: namespace.config_version,
            created_at: namespace.created_at,
            tier: v1::OrganizationTier::Unspecified.into(),
            members: Vec::new(),
            updated_at: None,
        }
    }
}

/// Converts between responses that have identical fields.
macro_rules! same_fields {
    ($($reply:ident),+) => {$(
        impl From<v1::GetOrganizationResponse> for v1::$reply {
            fn from(organization: v1::GetOrganizationResponse) -> v1::$reply {
                let v1::GetOrganizationResponse {
                    slug, name, region, member_nodes, status, config_version, created_at, tier,
                    members, updated_at,
                } = organization;
                v1::$reply {
                    slug, name, region, member_nodes, status, config_version, created_at, tier,
                    members, updated_at,
                }
            }
        }
    )+};
}

same_fields!(CreateOrganizationResponse, UpdateOrganizationResponse);

impl From<v1::ListVaultPagesRequest> for v1::ListVaultsRequest {
    fn from(pages: v1::ListVaultPagesRequest) -> v1::ListVaultsRequest {
        v1::ListVaultsRequest {
            page_size: Some(pages.page_size),
            page_token: pages.page_token,
            namespace_id: pages.namespace_id,
            include_deleted: false,
        }
    }
}

impl From<v1::ListVaultsResponse> for v1::ListVaultPagesResponse {
    fn from(page: v1::ListVaultsResponse) -> v1::ListVaultPagesResponse {
        v1::ListVaultPagesResponse { vaults: page.vaults, next_page_token: page.next_page_token }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn slug(slug: u64) -> Option<v1::OrganizationSlug> {
        Some(v1::OrganizationSlug { slug })
    }

    /// Builds a `CreateOrganizationRequest` as the published SDK sends it.
    fn request() -> v1::CreateOrganizationRequest {
        v1::CreateOrganizationRequest {
            name: "acme".to_owned(),
            region: REGION.to_owned(),
            tier: Some(v1::OrganizationTier::Free.into()),
            caller: Some(v1::UserSlug { slug: 42 }),
            slug: slug(390_000_000_000_000_000),
        }
    }

    #[test]
    fn published_request_is_parsed() {
        let id = Some(NamespaceId(390_000_000_000_000_000));
        let read = NewOrganization::try_from(&request());
        assert_eq!(read, Ok(NewOrganization { id, name: "acme".to_owned() }));
        let least = v1::CreateOrganizationRequest { name: "b".to_owned(), ..Default::default() };
        let read = NewOrganization::try_from(&least);
        assert_eq!(read, Ok(NewOrganization { id: None, name: "b".to_owned() }));
    }

    #[test]
    fn unsupported_values_are_rejected_by_field() {
        let field = |wire| NewOrganization::try_from(&wire).unwrap_err().field();
        let elsewhere = "ie-east-dublin".to_owned();
        assert_eq!(
            field(v1::CreateOrganizationRequest { region: elsewhere, ..request() }),
            "region"
        );
        for tier in [v1::OrganizationTier::Launch.into(), v1::OrganizationTier::Scale.into(), 9] {
            let paid = v1::CreateOrganizationRequest { tier: Some(tier), ..request() };
            assert_eq!(field(paid), "tier");
        }
        for number in [0, SLUG_MAX + 1] {
            assert_eq!(
                field(v1::CreateOrganizationRequest { slug: slug(number), ..request() }),
                "slug"
            );
        }
        assert_eq!(
            field(v1::CreateOrganizationRequest { name: String::new(), ..request() }),
            "name"
        );
        assert_eq!(organization(None), Err(ConvertError::Missing { field: "slug" }));
        assert_eq!(organization(slug(SLUG_MAX)), Ok(NamespaceId(SLUG_MAX)));
    }

    #[test]
    fn organization_response_matches_namespace() {
        let namespace = v1::GetNamespaceResponse {
            namespace_id: Some(v1::NamespaceId { id: 7 }),
            name: "acme".to_owned(),
            shard_id: Some(v1::ShardId { id: 300 }),
            member_nodes: vec![v1::NodeId { id: "ledger-0".to_owned() }],
            status: v1::NamespaceStatus::Deleting.into(),
            config_version: 2,
            created_at: None,
        };
        let organization = v1::GetOrganizationResponse::from(namespace.clone());
        assert_eq!((organization.slug, organization.name.as_str()), (slug(7), "acme"));
        assert_eq!(organization.status(), v1::OrganizationStatus::Deleted);
        assert_eq!(organization.member_nodes, namespace.member_nodes);
        let updated = v1::UpdateOrganizationResponse::from(organization.clone());
        assert_eq!((updated.slug, updated.config_version), (slug(7), 2));
    }

    #[test]
    fn vault_list_is_paginated_without_page_size() {
        let older = v1::ListVaultsRequest::from(v1::ListVaultPagesRequest::default());
        assert_eq!((older.page_size, older.page_token), (Some(0), None));
    }
}
