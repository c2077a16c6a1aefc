//! `put` and `delete`: one transaction each.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use ledger_client::{Relationship, WriteAck};
use ledger_types::limits::VALUE_BYTES_MAX;
use ledger_types::{Condition, Operation, Outcome, VaultRef};
use serde::Serialize;

use crate::args::{GlobalOptions, RelationshipParts, VaultChoice};
use crate::failure::Failure;
use crate::{files, help, names, output, session, time};

/// The options that describe an entity. Relationships have no value, expiry or condition.
const ENTITY_OPTIONS: [&str; 10] = [
    "key",
    "value",
    "value_hex",
    "value_file",
    "ttl",
    "expires_at",
    "if_absent",
    "if_present",
    "if_version",
    "if_value",
];

#[derive(Args, Debug)]
#[command(mut_args(|option| match option.get_id().as_str() {
    "relationships" | "resource" | "relation" | "subject" => option.conflicts_with_all(ENTITY_OPTIONS),
    id if id.starts_with("if_") => option.help_heading(help::CONDITION),
    id if ENTITY_OPTIONS.contains(&id) => option.help_heading(help::ENTITY),
    _ => option,
}))]
pub(crate) struct PutOptions {
    #[command(flatten)]
    vault: VaultChoice,
    /// Relationships to create in one transaction, as resource#relation@subject. Relationships have no expiry or
    /// condition.
    #[arg(value_parser = names::relationship)]
    relationships: Vec<Relationship>,
    #[command(flatten)]
    parts: RelationshipParts,
    /// Key of the entity to set.
    #[arg(long, short = 'k')]
    key: Option<String>,
    /// Entity value as text.
    #[arg(long, value_name = "TEXT", requires = "key", conflicts_with_all = ["value_hex", "value_file"])]
    value: Option<String>,
    /// Entity value in hexadecimal.
    #[arg(long, value_name = "HEX", requires = "key", conflicts_with = "value_file")]
    value_hex: Option<String>,
    /// Read the entity value from this file.
    #[arg(long, requires = "key", value_name = "FILE")]
    value_file: Option<PathBuf>,
    /// Time to live of the entity, such as 10m.
    #[arg(long, value_name = "DURATION", requires = "key", value_parser = time::duration, conflicts_with = "expires_at")]
    ttl: Option<Duration>,
    /// Expiry time of the entity, as RFC 3339 (2026-03-01T12:00:00Z) or Unix seconds.
    #[arg(long, requires = "key", value_name = "TIME", value_parser = time::expiry)]
    expires_at: Option<u64>,
    #[command(flatten)]
    condition: ConditionOptions,
}

#[derive(Args, Debug)]
#[group(multiple = false)]
pub(crate) struct ConditionOptions {
    /// Write only if the entity does not exist.
    #[arg(long, requires = "key")]
    if_absent: bool,
    /// Write only if the entity exists.
    #[arg(long, requires = "key")]
    if_present: bool,
    /// Write only if the entity was last modified at this block height.
    #[arg(long, requires = "key", value_name = "HEIGHT")]
    if_version: Option<u64>,
    /// Write only if the entity currently has this value.
    #[arg(long, requires = "key", value_name = "TEXT")]
    if_value: Option<String>,
}

#[derive(Args, Debug)]
pub(crate) struct DeleteOptions {
    #[command(flatten)]
    vault: VaultChoice,
    /// Relationships to delete, as resource#relation@subject.
    #[arg(value_parser = names::relationship)]
    relationships: Vec<Relationship>,
    #[command(flatten)]
    parts: RelationshipParts,
    /// Key of an entity to delete; may be repeated.
    #[arg(long = "key", value_name = "KEY", short = 'k')]
    keys: Vec<String>,
}

/// Sets an entity or creates relationships.
pub(crate) async fn put(options: &PutOptions, global: &GlobalOptions) -> Result<(), Failure> {
    let mut operations: Vec<Operation> =
        options.parts.after(&options.relationships).into_iter().map(create).collect();
    if options.key.is_none() && operations.is_empty() {
        return Err(Failure::failed("specify --key with a value, or at least one relationship"));
    }
    let (client, vault) = session::open_to_change(global, &options.vault).await?;
    // Computed after connecting, so that connecting does not use up the time to live.
    if let Some(key) = &options.key {
        operations.push(Operation::SetEntity {
            key: key.clone(),
            value: value(options)?,
            expires_at: expires_at(options)?,
            condition: condition(&options.condition),
        });
    }
    let receipt = client.write(vault, operations).await?;
    show(global, vault, &receipt);
    Ok(())
}

pub(crate) async fn delete(options: &DeleteOptions, global: &GlobalOptions) -> Result<(), Failure> {
    let relationships =
        options.parts.after(&options.relationships).into_iter().map(|relationship| {
            let Relationship { resource, relation, subject } = relationship;
            Operation::DeleteRelationship { resource, relation, subject }
        });
    let entities = options.keys.iter().map(|key| Operation::DeleteEntity { key: key.clone() });
    let operations: Vec<Operation> = relationships.chain(entities).collect();
    if operations.is_empty() {
        return Err(Failure::failed("specify --key or at least one relationship"));
    }
    let (client, vault) = session::open_to_change(global, &options.vault).await?;
    let receipt = client.write(vault, operations).await?;
    show(global, vault, &receipt);
    Ok(())
}

fn create(relationship: Relationship) -> Operation {
    let Relationship { resource, relation, subject } = relationship;
    Operation::CreateRelationship { resource, relation, subject }
}

fn value(options: &PutOptions) -> Result<Vec<u8>, Failure> {
    match (&options.value, &options.value_hex, &options.value_file) {
        (Some(text), _, _) => Ok(text.clone().into_bytes()),
        (_, Some(digits), _) => {
            hex::decode(digits).map_err(|error| Failure::failed(format!("--value-hex: {error}")))
        }
        (_, _, Some(path)) => {
            files::read(path, VALUE_BYTES_MAX as u64).map_err(|error| Failure::file(path, &error))
        }
        (None, None, None) => {
            Err(Failure::failed("--key requires --value, --value-hex or --value-file"))
        }
    }
}

fn expires_at(options: &PutOptions) -> Result<u64, Failure> {
    let Some(ttl) = options.ttl else { return Ok(options.expires_at.unwrap_or(0)) };
    Ok(expiry_for_ttl(time::unix_time()?, ttl))
}

/// Returns the expiry time for `ttl`, rounded up because an entity expires at the start of its expiry second.
fn expiry_for_ttl(now: Duration, ttl: Duration) -> u64 {
    now.saturating_add(ttl).as_secs().saturating_add(1)
}

fn condition(options: &ConditionOptions) -> Option<Condition> {
    if options.if_absent {
        return Some(Condition::NotExists);
    }
    if options.if_present {
        return Some(Condition::MustExist);
    }
    let value = || options.if_value.clone().map(|text| Condition::ValueEquals(text.into_bytes()));
    options.if_version.map(Condition::Version).or_else(value)
}

#[derive(Serialize)]
struct WriteReport<'a> {
    vault: String,
    height: u64,
    tx_id: String,
    sequence: u64,
    outcomes: &'a [&'a str],
}

fn show(global: &GlobalOptions, vault: VaultRef, receipt: &WriteAck) {
    let outcomes: Vec<&str> = receipt.outcomes.iter().copied().map(Outcome::name).collect();
    let json = WriteReport {
        vault: vault.to_string(),
        height: receipt.height,
        tx_id: receipt.tx_id.to_string(),
        sequence: receipt.sequence,
        outcomes: &outcomes,
    };
    let facts = [
        ("vault", vault.to_string()),
        ("height", receipt.height.to_string()),
        ("transaction", receipt.tx_id.to_string()),
        ("outcomes", outcomes.join(", ")),
    ];
    output::facts(global.format(), &facts, &json);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ttl_is_rounded_up() {
        for now_ms in [10_000, 10_001, 10_500, 10_999] {
            for ttl_ms in [1, 999, 1_000, 1_001, 60_000] {
                let (now, ttl) = (Duration::from_millis(now_ms), Duration::from_millis(ttl_ms));
                let lives = Duration::from_secs(expiry_for_ttl(now, ttl)) - now;
                assert!(lives > ttl && lives <= ttl + Duration::from_secs(1), "{now_ms} {ttl_ms}");
            }
        }
    }
}
