//! Errors from reading and validating settings.

use std::path::PathBuf;

use thiserror::Error;

use super::Origin;

/// Configuration error.
#[derive(Debug, Error)]
#[allow(missing_docs, reason = "the error messages document the fields")]
pub enum ConfigError {
    #[error("unknown setting `{key}` in the {origin}{}", suggestion.as_ref().map(|s| format!("; did you mean `{s}`?")).unwrap_or_default())]
    UnknownKey {
        key: String,
        origin: Origin,
        /// The most similar known key.
        suggestion: Option<String>,
    },
    #[error("invalid value `{value}` for {flag} (from the {origin}): {reason}")]
    BadValue { flag: &'static str, value: String, origin: Origin, reason: String },
    #[error("failed to read the configuration file {path}: {source}")]
    Unreadable { path: PathBuf, source: std::io::Error },
    #[error("the configuration file {path} is malformed: {reason}")]
    Malformed { path: PathBuf, reason: String },
}
