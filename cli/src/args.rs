//! The options that all commands have, or several. A command's own options are beside its function.
//!
//! Declarations only; must never act.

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

Exit codes: 0 it worked, 1 it failed or could not ask, 2 something was checked and is not believed, \
3 and 4 as audit says, 10 the cluster is degraded, 11 some shard of it takes no writes, 64 the arguments make no sense.";

/// Command-line client of a Ledger cluster: writes, verified reads, watches, load tests.
#[derive(Parser, Debug)]
#[command(name = "ledger-cli", version, propagate_version = true, after_help = AFTER_HELP)]
pub(crate) struct Arguments {
    #[command(flatten)]
    pub(crate) global: GlobalOptions,
    #[command(subcommand)]
    pub(crate) command: Command,
}

/// Options of all commands. `applicability.rs` rejects them where they have no effect.
#[derive(Args, Debug)]
pub(crate) struct GlobalOptions {
    /// Addresses of some nodes, host:port, separated by commas; the others are discovered.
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

    /// Directory with ca.crt, which encrypts connections, and tls.crt and tls.key, which prove who you are.
    #[arg(long = "tls", env = "LEDGER_TLS_DIR", value_name = "DIR", global = true)]
    pub(crate) tls_dir: Option<PathBuf>,

    /// Output format. Default: table; json for workload.
    #[arg(long, short = 'o', env = "LEDGER_OUTPUT", value_enum, global = true)]
    pub(crate) output: Option<Format>,

    /// Time limit of a call, retries included.
    #[arg(
        long,
        env = "LEDGER_DEADLINE",
        default_value = "10s",
        value_parser = names::duration,
        global = true
    )]
    pub(crate) deadline: Duration,

    /// Trust bundle file: the keys whose signatures count.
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

    /// ID under which the cluster deduplicates this client's writes [default: random].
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
    /// Output format of the commands for people.
    pub(crate) fn format(&self) -> Format {
        self.output.unwrap_or_default()
    }
}

/// For commands without options of their own.
#[derive(Args, Debug)]
pub(crate) struct NoOptions {}

/// The vault that a command uses.
#[derive(Args, Debug)]
pub(crate) struct VaultChoice {
    /// The namespace, by number or name; id:9 or name:9 if 9 could be either.
    #[arg(long, short = 'n', env = "LEDGER_NAMESPACE")]
    pub(crate) namespace: String,
    /// The vault; 0 holds the namespace's own entities.
    #[arg(long, short = 'v', env = "LEDGER_VAULT", default_value_t = 0)]
    pub(crate) vault: u64,
}

/// For commands that ask before they do what cannot be undone.
#[derive(Args, Debug)]
pub(crate) struct YesOption {
    /// Do not ask for confirmation; required without a terminal.
    #[arg(long)]
    pub(crate) yes: bool,
}

/// For commands whose output file is regenerated from time to time.
#[derive(Args, Debug)]
pub(crate) struct OverwriteOption {
    /// Replace the file if it exists.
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
    /// Resource of one relationship given in parts.
    #[arg(long, requires = "relation", requires = "subject")]
    pub(crate) resource: Option<String>,
    /// Its relation.
    #[arg(long, requires = "resource")]
    pub(crate) relation: Option<String>,
    /// Its subject.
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
    fn declarations_hold_together() {
        Arguments::command().debug_assert();
    }

    #[test]
    fn an_interval_is_for_those_who_follow() {
        let parse = |line: &str| Arguments::try_parse_from(line.split(' '));
        assert!(parse("ledger-cli audit -n 1 -v 2 --follow --interval 5s").is_ok());
        assert!(parse("ledger-cli audit -n 1 -v 2 --interval 5s").is_err());
        assert!(parse("ledger-cli audit -n 1 -v 2 --values --report audit.json").is_ok());
    }

    #[test]
    fn where_to_remove_is_said_and_said_once() {
        let parse = |line: &str| Arguments::try_parse_from(line.split(' '));
        for good in ["--all", "-n 1", "-n acme -v 0"] {
            assert!(parse(&format!("ledger-cli remove-expired {good}")).is_ok(), "{good}");
        }
        for bad in ["-o json", "-v 1", "--all -n 1", "--all -v 1"] {
            assert!(parse(&format!("ledger-cli remove-expired {bad}")).is_err(), "{bad}");
        }
    }

    #[test]
    fn a_relationship_may_hold_a_number_sign_when_given_in_parts() {
        let line =
            "ledger-cli get -n 1 -v 2 --resource file:/a#b --relation owner --subject user:x";
        let arguments = Arguments::try_parse_from(line.split(' ')).unwrap();
        let Command::Get(options) = arguments.command else { panic!("not get") };
        assert_eq!(options.parts.relationship().unwrap().resource, "file:/a#b");
        let line = "ledger-cli get -n 1 --resource file:/a#b";
        assert!(Arguments::try_parse_from(line.split(' ')).is_err());
    }
}
