//! Global and shared command-line options. Options of a single command are declared in that command's module.
//!
//! This module only declares options; it has no side effects.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use clap::builder::FalseyValueParser;
use ledger_client::Relationship;
use ledger_client::files::IfExists;
use ledger_proof::TrustBundle;

use crate::output::Format;
use crate::{help, time};

/// Options that all commands accept. `applicability.rs` rejects them where they have no effect.
#[derive(Args, Debug)]
pub(crate) struct GlobalOptions {
    /// Comma-separated node addresses (host:port). The remaining nodes are discovered.
    #[arg(
        long = "addresses", value_name = "HOST:PORT", help_heading = help::CONNECTION,
        visible_alias = "endpoints",
        short = 'a',
        env = "LEDGER_ENDPOINTS",
        value_delimiter = ',',
        default_value = "127.0.0.1:50051",
        global = true
    )]
    pub(crate) addresses: Vec<String>,

    /// TLS directory: ca.crt to verify servers, and tls.crt and tls.key for client authentication.
    #[arg(long = "tls", help_heading = help::CONNECTION, env = "LEDGER_TLS_DIR", value_name = "DIR", global = true)]
    pub(crate) tls_dir: Option<PathBuf>,

    /// Output format. Default: table; json for workload.
    #[arg(
        long, short = 'o', value_name = "FORMAT",
        env = "LEDGER_OUTPUT", help_heading = help::OUTPUT,
        value_enum,
        global = true
    )]
    pub(crate) output: Option<Format>,

    /// Timeout of each request, including retries.
    #[arg(
        long, value_name = "DURATION",
        env = "LEDGER_DEADLINE", help_heading = help::CONNECTION,
        default_value = "10s",
        value_parser = time::duration,
        global = true
    )]
    pub(crate) deadline: Duration,

    /// Trust bundle file with the public keys that signatures are verified against.
    #[arg(long, env = "LEDGER_TRUST", help_heading = help::VERIFICATION, value_name = "FILE", global = true)]
    pub(crate) trust: Option<PathBuf>,

    /// On first use, trust the signing keys that the cluster reports, and pin them.
    #[arg(
        long,
        env = "LEDGER_TRUST_ON_FIRST_USE", help_heading = help::VERIFICATION,
        value_parser = FalseyValueParser::new(),
        global = true
    )]
    pub(crate) trust_on_first_use: bool,

    /// Directory for checkpoints and pinned trust [default: ledger in the user's state directory].
    #[arg(long, env = "LEDGER_STATE_DIR", help_heading = help::VERIFICATION, value_name = "DIR", global = true)]
    pub(crate) state_dir: Option<PathBuf>,

    /// Client ID that the cluster uses to deduplicate writes [default: random].
    #[arg(long, value_name = "ID", env = "LEDGER_CLIENT_ID", help_heading = help::CONNECTION, global = true)]
    pub(crate) client_id: Option<String>,

    /// The content of the trust file, read before the command runs.
    #[arg(skip)]
    pub(crate) trust_bundle: Option<TrustBundle>,

    /// True if `--deadline` is on the command line.
    #[arg(skip)]
    pub(crate) is_deadline_given: bool,
}

impl GlobalOptions {
    /// Returns the output format, which defaults to a table.
    pub(crate) fn format(&self) -> Format {
        self.output.unwrap_or_default()
    }
}

/// Placeholder for commands without options.
#[derive(Args, Debug)]
pub(crate) struct NoOptions {}

/// The vault that a command uses.
#[derive(Args, Debug)]
pub(crate) struct VaultChoice {
    /// Namespace ID or name. Write id:9 or name:9 to disambiguate.
    #[arg(long, short = 'n', env = "LEDGER_NAMESPACE", help_heading = help::VAULT)]
    pub(crate) namespace: String,
    /// Vault ID. Vault 0 holds the namespace-level entities.
    #[arg(long, value_name = "ID", short = 'v', env = "LEDGER_VAULT", help_heading = help::VAULT, default_value_t = 0)]
    pub(crate) vault: u64,
}

/// Confirmation option of irreversible commands.
#[derive(Args, Debug)]
pub(crate) struct YesOption {
    /// Skip the confirmation prompt. Required when there is no terminal.
    #[arg(long)]
    pub(crate) yes: bool,
}

/// Overwrite option of commands whose output file is regenerated periodically.
#[derive(Args, Debug)]
pub(crate) struct OverwriteOption {
    /// Overwrite the output file if it exists.
    #[arg(long)]
    overwrite: bool,
}

impl OverwriteOption {
    pub(crate) fn if_exists(&self) -> IfExists {
        if self.overwrite { IfExists::Replace } else { IfExists::Fail }
    }
}

/// A relationship given in parts, for resources that contain `#`.
#[derive(Args, Debug)]
pub(crate) struct RelationshipParts {
    /// Resource of a relationship that is given as --resource, --relation and --subject.
    #[arg(long, requires = "relation", help_heading = help::RELATIONSHIP, requires = "subject")]
    pub(crate) resource: Option<String>,
    /// Relation of the relationship.
    #[arg(long, requires = "resource", help_heading = help::RELATIONSHIP)]
    pub(crate) relation: Option<String>,
    /// Subject of the relationship.
    #[arg(long, requires = "resource", help_heading = help::RELATIONSHIP)]
    pub(crate) subject: Option<String>,
}

impl RelationshipParts {
    /// Returns the relationships in `whole`, followed by the one from `--resource`, `--relation` and `--subject`.
    pub(crate) fn after(&self, whole: &[Relationship]) -> Vec<Relationship> {
        whole.iter().cloned().chain(self.relationship()).collect()
    }

    /// The relationship, if one was given in parts.
    pub(crate) fn relationship(&self) -> Option<Relationship> {
        Some(Relationship {
            resource: self.resource.clone()?,
            relation: self.relation.clone()?,
            subject: self.subject.clone()?,
        })
    }
}
