//! Checks on the repository itself: crate dependencies, source conventions, documents, the lockfile and the deployment
//! manifests. Also generates the API reference.
//!
//! Every check is a pure function from text to findings, so that its tests can pass broken input and see it fail. Only
//! `tidy` and the loaders that it calls access the disk. Nothing here may be linked into the product.

pub mod api_doc;
pub mod api_reference;
pub mod browser_verifier;
pub mod code;
pub mod cycles;
pub mod deploy;
pub mod documents;
pub mod layers;
pub mod lockfile;
pub mod long_runs;
pub mod metrics_doc;
mod process_tests;
pub mod settings;
pub mod sources;
pub mod tidy;
pub mod workspace;

use std::fmt;
use std::path::PathBuf;

/// One violated rule.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Finding {
    /// File or package that violates the rule, possibly followed by a colon and a line number.
    pub place: String,
    /// Description of the violation and how to fix it.
    pub message: String,
}

impl Finding {
    fn new(place: impl Into<String>, message: impl Into<String>) -> Finding {
        Finding { place: place.into(), message: message.into() }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}: {}", self.place, self.message)
    }
}

/// A text file of the repository.
#[derive(Debug, Clone)]
pub struct TextFile {
    /// Path from the repository root, with forward slashes.
    pub path: String,
    /// Content of the file.
    pub text: String,
}

/// Why a check could not run.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the error messages document the fields")]
pub enum Error {
    /// A file or directory could not be read.
    #[error("failed to read {path}: {source}")]
    Read { path: PathBuf, source: std::io::Error },
    /// A file could not be written.
    #[error("failed to write {path}: {source}")]
    Write { path: PathBuf, source: std::io::Error },
    /// A program could not be started.
    #[error("failed to start {program}: {source}")]
    Start { program: String, source: std::io::Error },
    /// The arguments are invalid.
    #[error("{0}")]
    Usage(&'static str),
    /// The build failed; cargo has printed the errors.
    #[error("the build failed")]
    Build,
    /// No test matches the requested name.
    #[error("no test matches {wanted:?}; available tests:\n  {}", .names.join("\n  "))]
    NoTest {
        /// The requested test name.
        wanted: String,
        /// Names of the available tests.
        names: Vec<String>,
    },
    /// `cargo metadata` failed.
    #[error("failed to run cargo metadata: {0}")]
    Metadata(#[from] cargo_metadata::Error),
    /// The `.proto` files do not compile.
    #[error("failed to compile the .proto files: {0}")]
    Protocol(String),
    #[error("failed to read the node's settings reference: {0}")]
    Settings(String),
}
