//! Compares the state that a replica holds, values included, with the records of the replay.
//!
//! Lists are read at the height of the replay, so that later writes do not matter, and in key order, like the records,
//! so that one pass finds missing and extra keys. Relationships are compared in the order of their resources.

use std::cmp::Ordering;

use ledger_proof::{Record, Replay, hash};
use ledger_proto::{method, v1};
use ledger_types::StateKey;

use super::chain::{FINDINGS_MAX, ReplicaReader};
use super::finding::{AuditFinding, AuditFindingKind};
use super::report::ReplicaReport;
use crate::error::ClientError;
use crate::wire::wire_vault;

const PAGE_ITEMS: u32 = 1_000;
/// First byte of the state keys of entities, and of relationships ordered by resource.
const ENTITY: u8 = 1;
const BY_RESOURCE: u8 = 2;

/// An item from a replica's list response, with its state key.
struct ListedKey {
    key: Vec<u8>,
    /// Value, version and expiry time of an entity.
    entity: Option<(Vec<u8>, u64, u64)>,
}

/// Records of one kind, compared with a replica's list.
struct Comparison<'a, I: Iterator> {
    node: &'a str,
    height: u64,
    records: std::iter::Peekable<I>,
    findings: Vec<AuditFinding>,
    compared: u64,
}

/// Compares all entities and relationships. Nothing is reported if a request fails.
pub(super) async fn compare(
    reader: &ReplicaReader<'_>,
    replay: &Replay,
    report: &mut ReplicaReport,
    findings: &mut Vec<AuditFinding>,
) -> Result<(), ClientError> {
    let (mut compared, mut differences) = (0, Vec::new());
    for tag in [ENTITY, BY_RESOURCE] {
        let records = replay.records().filter(move |(key, _)| key.first() == Some(&tag));
        let mut comparison = Comparison {
            node: &reader.member.name,
            height: replay.size() - 1,
            records: records.peekable(),
            findings: Vec::new(),
            compared: 0,
        };
        let mut page_token = String::new();
        loop {
            let (items, next) = match tag {
                ENTITY => entities(reader, comparison.height, page_token).await?,
                _ => relationships(reader, comparison.height, page_token).await?,
            };
            items.into_iter().for_each(|item| comparison.take(item));
            page_token = next;
            if page_token.is_empty() || comparison.findings.len() > FINDINGS_MAX {
                break;
            }
        }
        if page_token.is_empty() {
            comparison.finish();
        }
        compared += comparison.compared;
        differences.extend(comparison.findings);
    }
    report.keys_compared = compared;
    findings.append(&mut differences);
    Ok(())
}

impl<'a, I: Iterator<Item = (&'a [u8], &'a Record)>> Comparison<'a, I> {
    fn push(&mut self, kind: AuditFindingKind) {
        self.findings.push(AuditFinding::at(self.node, self.height, kind));
    }

    fn take(&mut self, listed: ListedKey) {
        loop {
            let order = self.records.peek().map(|(key, _)| (*key).cmp(listed.key.as_slice()));
            match order {
                Some(Ordering::Less) => {
                    let (key, _) = self.records.next().expect("peeked above");
                    self.push(AuditFindingKind::KeyMissing(display_key(key)));
                }
                Some(Ordering::Equal) => {
                    let (_, record) = self.records.next().expect("peeked above");
                    self.compare_record(&listed, *record);
                    return;
                }
                Some(Ordering::Greater) | None => {
                    self.push(AuditFindingKind::KeyUnexpected(display_key(&listed.key)));
                    return;
                }
            }
        }
    }

    fn compare_record(&mut self, listed: &ListedKey, record: Record) {
        self.compared += 1;
        let Some((value, version, expires_at)) = &listed.entity else { return };
        let key = String::from_utf8_lossy(&listed.key[1..]).into_owned();
        let (expected, found) = (record.value_hash, hash::plain(value));
        if found != expected {
            self.push(AuditFindingKind::OtherValue { key: key.clone(), expected, found });
        }
        let expected = (record.modified_height, record.expires_at);
        let found = (*version, *expires_at);
        if found != expected {
            self.push(AuditFindingKind::OtherRecord { key, expected, found });
        }
    }

    fn finish(&mut self) {
        while let Some((key, _)) = self.records.next() {
            self.push(AuditFindingKind::KeyMissing(display_key(key)));
        }
    }
}

/// Formats a state key for display.
fn display_key(key: &[u8]) -> String {
    match StateKey::as_relationship(key) {
        Some((resource, relation, subject)) => {
            format!("relationship {resource}#{relation}@{subject}")
        }
        None => format!("entity {:?}", String::from_utf8_lossy(key.get(1..).unwrap_or_default())),
    }
}

async fn entities(
    reader: &ReplicaReader<'_>,
    height: u64,
    page_token: String,
) -> Result<(Vec<ListedKey>, String), ClientError> {
    let (namespace_id, vault_id) = wire_vault(reader.vault)?;
    let request = v1::ListEntitiesRequest {
        namespace_id,
        vault_id,
        at_height: Some(height),
        include_expired: true,
        limit: PAGE_ITEMS,
        page_token,
        ..v1::ListEntitiesRequest::default()
    };
    let page = reader.call(method::LIST_ENTITIES, &request).await?;
    let listed = |entity: v1::Entity| ListedKey {
        key: [&[ENTITY], entity.key.as_bytes()].concat(),
        entity: Some((entity.value, entity.version, entity.expires_at.unwrap_or(0))),
    };
    Ok((page.entities.into_iter().map(listed).collect(), page.next_page_token))
}

async fn relationships(
    reader: &ReplicaReader<'_>,
    height: u64,
    page_token: String,
) -> Result<(Vec<ListedKey>, String), ClientError> {
    let (namespace_id, vault_id) = wire_vault(reader.vault)?;
    let request = v1::ListRelationshipsRequest {
        namespace_id,
        vault_id,
        at_height: Some(height),
        limit: PAGE_ITEMS,
        page_token,
        ..v1::ListRelationshipsRequest::default()
    };
    let page = reader.call(method::LIST_RELATIONSHIPS, &request).await?;
    let listed = |one: v1::Relationship| {
        let parts = [one.resource, one.relation, one.subject];
        ListedKey { key: [&[BY_RESOURCE], parts.join("\0").as_bytes()].concat(), entity: None }
    };
    Ok((page.relationships.into_iter().map(listed).collect(), page.next_page_token))
}
