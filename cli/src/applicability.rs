//! Validation of options per command, for the rules that clap cannot express.
//!
//! clap accepts global options with every command, and has no conflicts that depend on a value. An option given on the
//! command line that would have no effect is an error. Two cases only cause a warning, because scripts pass the same
//! options to each step of a task: connection options with an offline command, and trust options with `put` and
//! `delete`. Values from the environment are defaults for whichever commands use them, and are never reported.
//!
//! A command that is in none of the lists below contacts the cluster, verifies nothing and writes no transaction.

use clap::ArgMatches;
use clap::parser::ValueSource;

use crate::output::Format;

/// Commands whose result is verified against the trust bundle, unless they are given `--unverified`.
const VERIFYING: &[&str] = &[
    "get",
    "list entities",
    "list relationships",
    "list resources",
    "history",
    "receipt",
    "checkpoint",
    "audit",
    "trust export",
    "snapshot create",
    "snapshot verify",
    "snapshot restore",
    "verify",
];
/// Commands that verify a file against an existing trust bundle.
const CHECKING_FILES: &[&str] = &["verify", "snapshot verify", "snapshot restore"];
/// Commands that write one transaction.
const WRITING: &[&str] = &["put", "delete"];
/// Commands that read a cluster's files without contacting the cluster.
const OFFLINE: &[&str] = &["verify", "snapshot verify", "trust show"];
/// Commands that do not use an existing cluster.
const STANDALONE: &[&str] = &["completions", "certs dev"];

const TRUST: &[&str] = &["trust", "trust_on_first_use"];
const CONNECTION: &[&str] = &["addresses", "tls_dir", "deadline"];

/// An option on the command line that has no effect.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Unused {
    /// The option's clap ID.
    pub(crate) id: &'static str,
    pub(crate) reason: &'static str,
}

/// A parsed command line.
pub(crate) struct Invocation<'a> {
    /// Full name of the command, such as `vault create`.
    pub(crate) command: &'a str,
    /// The clap matches of the subcommand, including the global options.
    pub(crate) matches: &'a ArgMatches,
}

impl Invocation<'_> {
    /// Returns the first inapplicable option that makes the command line invalid.
    pub(crate) fn rejected(&self) -> Option<Unused> {
        self.global_option().or_else(|| self.mode_option()).or_else(|| self.workload_option())
    }

    /// Returns the options that have no effect and only cause a warning.
    pub(crate) fn superfluous(&self) -> impl Iterator<Item = Unused> {
        let is_offline = self.is(OFFLINE);
        let has_no_state = is_offline && self.command != "verify";
        let precedence = "the trust file in LEDGER_TRUST takes precedence";
        let rules = [
            self.unused_if(is_offline, CONNECTION, "it works offline"),
            self.unused_if(has_no_state, &["state_dir"], "it keeps no state"),
            self.unused_if(self.is(WRITING), TRUST, "`receipt` verifies a write"),
            self.unused_if(self.has("trust"), &["trust_on_first_use"], precedence),
        ];
        rules.into_iter().flatten()
    }

    /// True if the command has this option and it is on the command line.
    pub(crate) fn is_given(&self, id: &str) -> bool {
        self.has(id) && self.matches.value_source(id) == Some(ValueSource::CommandLine)
    }

    fn global_option(&self) -> Option<Unused> {
        let (standalone, reason) = (self.is(STANDALONE), "it does not use an existing cluster");
        let accepts_trust = self.verifies() || self.is(WRITING);
        let writes =
            self.is(WRITING) || self.command == "workload run" || self.is_given("in_place");
        let has_one_format = self.command == "completions";
        let first_use = &["trust_on_first_use"];
        let rules = [
            self.unused_if(standalone, CONNECTION, reason),
            self.unused_if(standalone, &["state_dir"], reason),
            self.unused_if(!accepts_trust, TRUST, "its result is not verified"),
            self.unused_if(self.is(CHECKING_FILES), first_use, "it does not pin keys; use --trust"),
            self.unused_if(self.is_given("trust"), first_use, "--trust already specifies the keys"),
            self.unused_if(!writes, &["client_id"], "it writes no transaction under that ID"),
            self.unused_if(has_one_format, &["output"], "it has one output format"),
        ];
        rules.into_iter().flatten().next()
    }

    fn mode_option(&self) -> Option<Unused> {
        let lists_all = self.command == "list" && !self.has("namespace");
        let wants_table = self.matches.get_one("output") == Some(&Format::Table);
        let follows = self.command == "audit" && self.is_given("follow");
        let uses_socket = self.is_given("data_dir");
        let rules = [
            self.unused_if(lists_all, &["vault"], "it requires --namespace"),
            self.unused_if(follows && wants_table, &["output"], "--follow prints JSON"),
            self.unused_if(uses_socket, &["addresses", "tls_dir"], "--data-dir uses a socket"),
        ];
        rules.into_iter().flatten().next()
    }

    fn workload_option(&self) -> Option<Unused> {
        let operation = self.workload_operation()?;
        let has_batches = ["batch", "relationship"].contains(&operation);
        let names_vaults = self.is_given("vaults");
        let rules = [
            self.unused_if(!has_batches, &["batch"], "it requires --op batch or relationship"),
            self.unused_if(operation == "relationship", &["value_bytes"], "--op writes no values"),
            self.unused_if(names_vaults, &["namespace", "vault_count"], "--vaults overrides it"),
        ];
        rules.into_iter().flatten().next()
    }

    fn workload_operation(&self) -> Option<&str> {
        let matches = (self.command == "workload run").then_some(self.matches)?;
        matches.get_raw("op")?.next()?.to_str()
    }

    /// True if the command uses the trust bundle.
    pub(crate) fn verifies(&self) -> bool {
        match self.command {
            "list" => self.has("namespace") && self.has("vault"),
            "workload run" => self.workload_operation() == Some("verified"),
            _ => self.is(VERIFYING) && !self.is_given("unverified"),
        }
    }

    fn unused_if(&self, holds: bool, ids: &[&'static str], reason: &'static str) -> Option<Unused> {
        ids.iter().find(|id| holds && self.is_given(id)).map(|&id| Unused { id, reason })
    }

    fn is(&self, commands: &[&str]) -> bool {
        commands.contains(&self.command)
    }

    /// True if the command has this option and it has a value from any source.
    fn has(&self, id: &str) -> bool {
        self.matches.try_contains_id(id).unwrap_or(false)
    }
}
