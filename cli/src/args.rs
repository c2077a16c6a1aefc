//! Global and shared command-line options. Options of a single command are declared in that command's module.
//!
//! This module only declares options; it has no side effects.

use std::path::PathBuf;
use std::time::Duration;

use clap::builder::FalseyValueParser;
use clap::{Args, Parser};
use ledger_client::Relationship;
use ledger_client::files::IfExists;
use ledger_proof::TrustBundle;

use crate::commands::Command;
use crate::names;
use crate::output::Format;

const AFTER_HELP: &str = "\
First steps:
  ledger-cli namespace create acme
  ledger-cli vault create -n acme
  ledger-cli put -n acme -v 1 document:7#viewer@user:alice
  ledger-cli get -n acme -v 1 document:7#viewer@user:alice --trust-on-first-use
  ledger-cli list -n acme -v 1

A FILE may be - for standard input or output, or a pipe. Output files are readable by their owner only, and never \
replace an existing file without --overwrite.

Exit codes: 0 success, 1 error or no response, 2 verification failed, 3 audit unavailable, 4 audit incomplete, \
10 cluster degraded, 11 a shard rejects writes, 64 invalid arguments.";

/// Command-line client for Ledger: write data, read it with verified proofs, and operate the cluster.
#[derive(Parser, Debug)]
#[command(name = "ledger-cli", version, propagate_version = true, after_help = AFTER_HELP)]
pub(crate) struct Arguments {
    #[command(flatten)]
    pub(crate) global: GlobalOptions,
    #[command(subcommand)]
    pub(crate) command: Command,
}

/// Options that all commands accept. `applicability.rs` rejects them where they have no effect.
#[derive(Args, Debug)]
pub(crate) struct GlobalOptions {
    /// Comma-separated node addresses (host:port). The remaining nodes are discovered.
    #[arg(
        long = "addresses",
        visible_alias = "endpoints",
        short = 'a',
        env = "LEDGER_ENDPOINTS",
        value_delimiter = ',',
        default_value = "127.0.0.1:50051",
        global = true
    )]
    pub(crate) addresses: Vec<String>,

    /// TLS directory: ca.crt to verify servers, and tls.crt and tls.key for client authentication.
    #[arg(long = "tls", env = "LEDGER_TLS_DIR", value_name = "DIR", global = true)]
    pub(crate) tls_dir: Option<PathBuf>,

    /// Output format. Default: table; json for workload.
    #[arg(long, short = 'o', env = "LEDGER_OUTPUT", value_enum, global = true)]
    pub(crate) output: Option<Format>,

    /// Timeout of each request, including retries.
    #[arg(
        long,
        env = "LEDGER_DEADLINE",
        default_value = "10s",
        value_parser = names::duration,
        global = true
    )]
    pub(crate) deadline: Duration,

    /// Trust bundle file with the public keys that signatures are verified against.
    #[arg(long, env = "LEDGER_TRUST", value_name = "FILE", global = true)]
    pub(crate) trust: Option<PathBuf>,

    /// On first use, trust the signing keys that the cluster reports, and pin them.
    #[arg(
        long,
        env = "LEDGER_TRUST_ON_FIRST_USE",
        value_parser = FalseyValueParser::new(),
        global = true
    )]
    pub(crate) trust_on_first_use: bool,

    /// Directory for checkpoints and pinned trust [default: ledger in the user's state directory].
    #[arg(long, env = "LEDGER_STATE_DIR", value_name = "DIR", global = true)]
    pub(crate) state_dir: Option<PathBuf>,

    /// Client ID that the cluster uses to deduplicate writes [default: random].
    #[arg(long, env = "LEDGER_CLIENT_ID", global = true)]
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
    #[arg(long, short = 'n', env = "LEDGER_NAMESPACE")]
    pub(crate) namespace: String,
    /// Vault ID. Vault 0 holds the namespace-level entities.
    #[arg(long, short = 'v', env = "LEDGER_VAULT", default_value_t = 0)]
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
    #[arg(long, requires = "relation", requires = "subject")]
    pub(crate) resource: Option<String>,
    /// Relation of the relationship.
    #[arg(long, requires = "resource")]
    pub(crate) relation: Option<String>,
    /// Subject of the relationship.
    #[arg(long, requires = "resource")]
    pub(crate) subject: Option<String>,
}

impl RelationshipParts {
    /// The relationship, if one was given in parts.
    pub(crate) fn relationship(&self) -> Option<Relationship> {
        Some(Relationship {
            resource: self.resource.clone()?,
            relation: self.relation.clone()?,
            subject: self.subject.clone()?,
        })
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;

    #[test]
    fn clap_declarations_are_consistent() {
        Arguments::command().debug_assert();
    }

    #[test]
    fn audit_interval_requires_follow() {
        let parse = |line: &str| Arguments::try_parse_from(line.split(' '));
        assert!(parse("ledger-cli audit -n 1 -v 2 --follow --interval 5s").is_ok());
        assert!(parse("ledger-cli audit -n 1 -v 2 --interval 5s").is_err());
        assert!(parse("ledger-cli audit -n 1 -v 2 --values --report audit.json").is_ok());
    }

    #[test]
    fn remove_expired_requires_exactly_one_scope() {
        let parse = |line: &str| Arguments::try_parse_from(line.split(' '));
        for good in ["--all", "-n 1", "-n acme -v 0"] {
            assert!(parse(&format!("ledger-cli remove-expired {good}")).is_ok(), "{good}");
        }
        for bad in ["-o json", "-v 1", "--all -n 1", "--all -v 1"] {
            assert!(parse(&format!("ledger-cli remove-expired {bad}")).is_err(), "{bad}");
        }
    }

    #[test]
    fn relationship_parts_allow_number_sign() {
        let line =
            "ledger-cli get -n 1 -v 2 --resource file:/a#b --relation owner --subject user:x";
        let arguments = Arguments::try_parse_from(line.split(' ')).unwrap();
        let Command::Get(options) = arguments.command else { panic!("not get") };
        assert_eq!(options.parts.relationship().unwrap().resource, "file:/a#b");
        let line = "ledger-cli get -n 1 --resource file:/a#b";
        assert!(Arguments::try_parse_from(line.split(' ')).is_err());
    }
}
