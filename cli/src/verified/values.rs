//! Output of verified keys, for `get` and `verify`.

use ledger_client::{ProvedValues, VerifiedValues};
use ledger_proof::VerifiedValue;
use ledger_proof::display::rfc3339;
use ledger_types::StateKey;
use serde::Serialize;

use super::{Context, KeyFields, Provenance, key_name, name_cell, value_cell};
use crate::json::EntityValue;
use crate::output::{self, Format};
use crate::time::Timestamp;

#[derive(Serialize)]
struct Values<'a> {
    #[serde(flatten)]
    provenance: Provenance,
    items: Vec<Item<'a>>,
}

#[derive(Serialize)]
struct Item<'a> {
    #[serde(flatten)]
    key: KeyFields<'a>,
    #[serde(flatten)]
    state: State,
}

#[derive(Serialize)]
#[serde(tag = "state", rename_all = "lowercase")]
enum State {
    Present {
        #[serde(flatten)]
        value: EntityValue,
        created_height: u64,
        modified_height: u64,
        expires_at: Option<Timestamp>,
    },
    Expired {
        expires_at: Timestamp,
    },
    Absent,
}

/// Shows the values of a verified proof, and its summary.
pub(crate) fn show(format: Format, checked: &VerifiedValues, context: &Context) {
    let ProvedValues { block, values } = &checked.proved;
    let query = checked.query().to_string();
    let items = || checked.keys.iter().zip(values);
    let json = Values {
        provenance: context.provenance(&query, block),
        items: items().map(|(key, value)| item(key, value)).collect(),
    };
    let mut lines: Vec<Vec<String>> = items().map(|(key, value)| item_row(key, value)).collect();
    lines.push(vec![context.summary(&query, block)]);
    output::lines(format, &lines, &json);
}

fn item_row(key: &StateKey, value: &VerifiedValue) -> Vec<String> {
    let text = match value {
        VerifiedValue::Present { value, .. } => value_cell(value),
        VerifiedValue::Expired { record } => {
            format!("absent (expired at {})", rfc3339(record.expires_at))
        }
        VerifiedValue::Absent => "absent".to_owned(),
    };
    vec![name_cell(&key_name(key.as_bytes())), text]
}

fn item<'a>(key: &'a StateKey, value: &VerifiedValue) -> Item<'a> {
    let state = match value {
        VerifiedValue::Present { record, value } => State::Present {
            value: EntityValue::from_bytes(value),
            created_height: record.created_height,
            modified_height: record.modified_height,
            expires_at: Timestamp::of_expiry(record.expires_at),
        },
        VerifiedValue::Expired { record } => {
            State::Expired { expires_at: Timestamp::from_seconds(record.expires_at) }
        }
        VerifiedValue::Absent => State::Absent,
    };
    Item { key: KeyFields::from_key(key.as_bytes()), state }
}
