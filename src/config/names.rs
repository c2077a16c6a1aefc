//! Classifies names that are not in the settings table: legacy names, variables of other software, and
//! typos, for which it suggests the closest setting by edit distance.

use strsim::levenshtein;

use super::{ConfigError, Origin, SETTINGS, Setting};

/// Environment variables with the `LEDGER_` prefix that belong to the CLI.
const TOOL_VARIABLES: &[&str] = &[
    "LEDGER_BIN",
    "LEDGER_CLIENT_ID",
    "LEDGER_CONFIG",
    "LEDGER_DEADLINE",
    "LEDGER_ENDPOINTS",
    "LEDGER_NAMESPACE",
    "LEDGER_OUTPUT",
    "LEDGER_STATE_DIR",
    "LEDGER_TRUST",
    "LEDGER_TRUST_ON_FIRST_USE",
    "LEDGER_VAULT",
];

/// Environment variables for fault injection, available only in test builds.
#[cfg(feature = "failpoints")]
const TEST_VARIABLES: &[&str] = &[
    crate::test_hooks::DIAL_VARIABLE,
    crate::test_hooks::FEATURE_LEVEL_VARIABLE,
    crate::test_hooks::PLANNER_SPEED_VARIABLE,
    crate::test_hooks::POINTS_VARIABLE,
    crate::test_hooks::SILENCE_VARIABLE,
];
#[cfg(not(feature = "failpoints"))]
const TEST_VARIABLES: &[&str] = &[];

/// Prefix of setting names in legacy deployments.
pub(super) const LEGACY_PREFIX: &str = "INFERADB__LEDGER__";

/// Legacy names without their prefix, and the settings that replace them. The values are compatible, so these variables
/// are still read.
pub(super) const RENAMED: &[(&str, &str)] = &[
    ("ADVERTISE", "LEDGER_ADVERTISE_ADDR"),
    ("ADVERTISE_ADDR", "LEDGER_ADVERTISE_ADDR"),
    ("BIND_ADDR", "LEDGER_LISTEN_ADDR"),
    ("DATA", "LEDGER_DATA_DIR"),
    ("DATA_DIR", "LEDGER_DATA_DIR"),
    ("LISTEN", "LEDGER_LISTEN_ADDR"),
    ("LISTEN_ADDR", "LEDGER_LISTEN_ADDR"),
    ("METRICS", "LEDGER_HTTP_ADDR"),
    ("METRICS_ADDR", "LEDGER_HTTP_ADDR"),
];

/// Legacy names without their prefix, whose replacements take different values: peers used to be a domain or a file.
/// These variables are not read. Neither are legacy variables whose name is otherwise unchanged: a legacy
/// `BOOTSTRAP_EXPECT` of zero meant "join".
pub(super) const REPLACED: &[(&str, &str)] = &[
    ("CLUSTER", "BOOTSTRAP_EXPECT"),
    ("DISCOVERY_DOMAIN", "LEDGER_HEADLESS_SERVICE"),
    ("JOIN", "LEDGER_PEERS"),
    ("PEERS", "LEDGER_HEADLESS_SERVICE"),
];

/// Returns the current name of a legacy variable, if its value is compatible.
pub(super) fn legacy_setting(variable: &str) -> Option<&'static str> {
    let earlier = variable.strip_prefix(LEGACY_PREFIX)?;
    RENAMED.iter().find(|(name, _)| *name == earlier).map(|(_, present)| *present)
}

/// True if the variable belongs to other software, the CLI or the tests.
pub(super) fn is_foreign(name: &str, value: &str) -> bool {
    let ours = name.starts_with("LEDGER_") || name.starts_with(LEGACY_PREFIX);
    !ours
        || is_service_link(name, value)
        || TOOL_VARIABLES.contains(&name)
        || TEST_VARIABLES.contains(&name)
}

/// True for the service link variables that Kubernetes injects into every pod for a service named `ledger` or
/// `ledger-something`: its address, its ports, and a URL and its parts for each port.
fn is_service_link(name: &str, value: &str) -> bool {
    let port = name.split_once("_PORT_").map_or("", |(_, port)| port);
    name.ends_with("_SERVICE_HOST")
        || name.ends_with("_SERVICE_PORT")
        || name.contains("_SERVICE_PORT_")
        || name.ends_with("_PORT") && value.contains("://")
        || port.starts_with(|first: char| first.is_ascii_digit())
}

pub(super) fn unknown(
    key: String,
    origin: Origin,
    name: fn(&Setting) -> &'static str,
) -> ConfigError {
    let suggestion = nearest(&key, name)
        .map(|name| if origin == Origin::File { name.replace('-', "_") } else { name.to_owned() });
    ConfigError::UnknownKey { key, origin, suggestion }
}

/// Suggests the intended variable: the replacement of a legacy name, or a similar name.
pub(super) fn suggested_name(variable: &str) -> Option<&'static str> {
    let name = without_prefix(variable);
    let renamed = RENAMED.iter().chain(REPLACED).find(|(earlier, _)| *earlier == name);
    renamed.map(|(_, present)| *present).or_else(|| nearest(variable, |setting| setting.env))
}

fn without_prefix(name: &str) -> &str {
    let rest = name.strip_prefix(LEGACY_PREFIX).or_else(|| name.strip_prefix("LEDGER_"));
    rest.unwrap_or(name)
}

/// Returns the most similar setting, if the edit distance is at most a third of the key's length.
fn nearest(key: &str, name: fn(&Setting) -> &'static str) -> Option<&'static str> {
    let plain = |name: &str| without_prefix(name).replace('_', "-").to_lowercase();
    let key = plain(key);
    let names =
        SETTINGS.iter().map(|setting| (levenshtein(&key, &plain(name(setting))), name(setting)));
    let (distance, name) = names.min_by_key(|(distance, _)| *distance)?;
    (distance <= (key.len() / 3).max(1)).then_some(name)
}
