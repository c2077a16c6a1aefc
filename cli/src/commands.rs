//! The command table. Each command has a module with its options and its handler.

/// Declares commands with their help text, examples, options and handler.
macro_rules! commands {
    ($table:ident {
        $(
            $(#[$($help:tt)*])*
            $([$($example:literal),+ $(,)?])?
            $name:ident($options:ty) => $function:path,
        )*
    }) => {
        #[derive(clap::Subcommand, Debug)]
        pub(crate) enum $table {
            $(
                $(#[$($help)*])*
                $(#[command(after_help = $crate::help::examples(&[$($example),+]))])?
                $name($options),
            )*
        }

        impl $table {
            pub(crate) async fn run(
                &self,
                global: &GlobalOptions,
            ) -> Result<(), crate::failure::Failure> {
                match self {
                    $($table::$name(options) => $function(options, global).await,)*
                }
            }
        }
    };
}

mod access;
mod audit;
mod certs;
mod checkpoint;
mod cluster;
mod cluster_status;
mod completions;
mod debug_bundle;
mod export;
mod get;
mod history;
mod import;
mod lag_report;
mod list;
mod logs;
mod namespace;
mod node;
mod put;
mod receipt;
mod recover_quorum;
mod recover_vault;
mod remove_expired;
mod shard;
mod snapshot;
mod status;
mod stepdown;
mod trust;
mod vault;
mod vault_status;
mod verify;
mod watch;
mod workload;

use clap::{CommandFactory as _, Parser};

use crate::args::GlobalOptions;
use crate::help::{self, CommandGroup};
use crate::program_name;

/// The headings of the top-level help.
const GROUPS: &[CommandGroup] = &[
    CommandGroup {
        heading: "Data commands",
        commands: &["put", "delete", "get", "list", "watch", "import", "export"],
    },
    CommandGroup {
        heading: "Verification commands",
        commands: &["history", "receipt", "checkpoint", "verify", "audit", "trust"],
    },
    CommandGroup {
        heading: "Namespace and vault commands",
        commands: &["namespace", "vault", "remove-expired"],
    },
    CommandGroup {
        heading: "Status commands",
        commands: &[
            "cluster-status",
            "vault-status",
            "lag-report",
            "status",
            "logs",
            "debug-bundle",
        ],
    },
    CommandGroup {
        heading: "Cluster commands",
        commands: &["cluster", "node", "shard", "stepdown"],
    },
    CommandGroup {
        heading: "Backup and recovery commands",
        commands: &["snapshot", "recover-vault", "recover-quorum"],
    },
    CommandGroup { heading: "Security commands", commands: &["access", "certs"] },
    CommandGroup { heading: "Other commands", commands: &["workload", "completions"] },
];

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

impl Arguments {
    /// Returns the parser, with the commands grouped in its help.
    pub(crate) fn parser() -> clap::Command {
        help::group_commands(Arguments::command(), program_name(), GROUPS)
    }
}

commands! {
    Command {
        /// Set an entity, or create relationships.
        [
            "ledger-cli put -n acme -v 1 --key colour --value blue",
            "ledger-cli put -n acme -v 1 document:7#viewer@user:alice",
        ]
        Put(put::PutOptions) => put::put,
        /// Delete an entity or relationships.
        [
            "ledger-cli delete -n acme -v 1 document:7#viewer@user:alice",
            "ledger-cli delete -n acme -v 1 --key colour",
        ]
        Delete(put::DeleteOptions) => put::delete,
        /// Read entities or relationships, and verify the proof.
        [
            "ledger-cli get -n acme -v 1 --key colour --trust-on-first-use",
            "ledger-cli get -n acme -v 1 document:7#viewer@user:alice",
        ]
        Get(get::GetOptions) => get::run,
        /// List entities, relationships or resources, and verify that the list is complete.
        ///
        /// Without a subcommand, lists all namespaces and their vaults, or the whole content of the given vault.
        [
            "ledger-cli list",
            "ledger-cli list -n acme -v 1",
            "ledger-cli list relationships -n acme -v 1 --subject user:alice",
        ]
        List(list::ListArguments) => list::run,
        /// Import entities and relationships from a file into a vault. Rerun the command to resume after an
        /// interruption.
        ["ledger-cli import grants.csv -n acme -v 1"]
        Import(import::ImportOptions) => import::run,
        /// Export the content of a vault at one block height to a file. Rerun the command to resume after an
        /// interruption.
        ["ledger-cli export everything.jsonl -n acme -v 1"]
        Export(export::ExportOptions) => export::run,
        /// Show the verified version history of an entity or a relationship.
        [
            "ledger-cli history -n acme -v 1 --key colour",
            "ledger-cli history -n acme -v 1 document:7#viewer@user:alice",
        ]
        History(history::HistoryOptions) => history::run,
        /// Show a transaction, and verify its inclusion in a block.
        ["ledger-cli receipt -n acme -v 1 --height 12 --index 0 --save-proof write.proof"]
        Receipt(receipt::ReceiptOptions) => receipt::run,
        /// Show a vault's latest signed checkpoint, and verify that it is consistent with the previously stored one.
        ["ledger-cli checkpoint -n acme -v 1"]
        Checkpoint(checkpoint::CheckpointOptions) => checkpoint::run,
        /// Stream the blocks of a vault, or its changed keys, optionally starting at a past height.
        [
            "ledger-cli watch -n acme -v 1 --from 1",
            "ledger-cli watch -n acme -v 1 --changes --resource document:7",
        ]
        Watch(watch::WatchOptions) => watch::run,
        /// Verify a saved proof offline.
        ["ledger-cli verify write.proof --trust cluster.trust"]
        Verify(verify::VerifyOptions) => verify::run,
        /// Replay a vault from its genesis block, and compare the result with the signed checkpoint and all replicas.
        ///
        /// Exit codes: 0 verified, 2 the data contradicts the signed history, 3 unavailable, 4 the chain is valid but
        /// some checks could not be completed.
        ["ledger-cli audit -n acme -v 1 --trust cluster.trust"]
        Audit(audit::AuditOptions) => audit::run,
        /// Export and inspect trust bundles, which list the public keys that signatures are verified against.
        #[command(subcommand)]
        Trust(trust::TrustCommand) => trust::TrustCommand::run,
        /// Show cluster health, any problems, and which nodes are safe to stop.
        ///
        /// Exit codes: 0 healthy, 1 no node responds, 10 degraded, 11 a shard has lost its quorum and rejects writes.
        [
            "ledger-admin cluster-status",
            "ledger-admin cluster-status --wait-healthy 5m",
        ]
        ClusterStatus(cluster_status::ClusterStatusOptions) => cluster_status::run,
        /// Show the replication lag of each replica in log entries, including replicas on unreachable nodes.
        ["ledger-admin lag-report --min 10"]
        LagReport(lag_report::LagReportOptions) => lag_report::run,
        /// Show whether the replicas of a vault agree, and which of them are available.
        ["ledger-admin vault-status --namespace acme --vault 1"]
        VaultStatus(crate::args::VaultChoice) => vault_status::run,
        /// Rebuild a quarantined replica of a vault from healthy replicas. Nodes attempt this twice automatically.
        ///
        /// Exit codes: 0 no replica has diverged, 1 no node responds, 10 a node is unresponsive or could not be
        /// repaired.
        [
            "ledger-admin recover-vault --namespace acme --vault 1",
            "ledger-admin recover-vault --namespace acme --vault 1 --node 2 --force",
        ]
        RecoverVault(recover_vault::RecoverVaultOptions) => recover_vault::run,
        /// Recover shards that lost their quorum, by removing permanently lost nodes.
        ///
        /// Writes that were stored only on those nodes are lost. Without --confirm, this is a dry run.
        [
            "ledger-admin recover-quorum --lost 1,2",
            "ledger-admin recover-quorum --lost 1,2 --confirm 746571e0b6c1d2f3a4b5c6d7e8f90a1b",
        ]
        RecoverQuorum(recover_quorum::RecoverQuorumOptions) => recover_quorum::run,
        /// Manage roles and enable or disable authorization.
        #[command(subcommand)]
        Access(access::AccessCommand) => access::AccessCommand::run,
        /// Generate TLS certificates for development.
        #[command(subcommand)]
        Certs(certs::CertsCommand) => certs::CertsCommand::run,
        /// Transfer leadership away from a node. The node avoids leadership for five minutes if another voter is
        /// available.
        #[command(name = "stepdown")]
        [
            "ledger-admin stepdown --node 1",
            "ledger-admin stepdown --node 1 --shard 7",
        ]
        StepDown(stepdown::StepDownOptions) => stepdown::run,
        /// Show the logs of all nodes, sorted by time.
        [
            "ledger-admin logs --since 1h",
            "ledger-admin logs --since 10m --node 2 --level warn --filter snapshot -f",
        ]
        Logs(logs::LogsOptions) => logs::run,
        /// Collect the status, metrics, logs and settings of all nodes in one archive. It contains no user data or
        /// secrets.
        ["ledger-admin debug-bundle debug.tar.gz"]
        DebugBundle(debug_bundle::DebugBundleOptions) => debug_bundle::run,
        /// Show the detailed status of nodes and shards.
        ["ledger-cli status --shards"]
        Status(status::StatusOptions) => status::run,
        /// Show cluster membership, and manage the feature level and cluster-wide settings.
        #[command(subcommand)]
        Cluster(cluster::ClusterCommand) => cluster::ClusterCommand::run,
        /// List, drain and decommission nodes.
        #[command(subcommand)]
        Node(node::NodeCommand) => node::NodeCommand::run,
        /// List, add, split and remove shards.
        #[command(subcommand)]
        Shard(shard::ShardCommand) => shard::ShardCommand::run,
        /// Create, list and delete namespaces.
        #[command(subcommand)]
        Namespace(namespace::NamespaceCommand) => namespace::NamespaceCommand::run,
        /// Create, list, check, move and delete vaults.
        #[command(subcommand)]
        Vault(vault::VaultCommand) => vault::VaultCommand::run,
        /// Create, verify and restore backups (cluster snapshots).
        #[command(subcommand)]
        Snapshot(snapshot::SnapshotCommand) => snapshot::SnapshotCommand::run,
        /// Remove expired entities now instead of waiting for the background removal.
        #[command(visible_alias = "gc")]
        [
            "ledger-cli remove-expired -n acme",
            "ledger-cli remove-expired --all",
        ]
        RemoveExpired(remove_expired::RemoveExpiredOptions) => remove_expired::run,
        /// Run load tests.
        #[command(subcommand)]
        Workload(workload::WorkloadCommand) => workload::WorkloadCommand::run,
        /// Print a shell completion script.
        ///
        /// For bash, add to ~/.bashrc: source <(ledger-cli completions bash)
        [
            "ledger-cli completions bash",
            "ledger-admin completions zsh",
        ]
        Completions(completions::CompletionsOptions) => completions::run,
    }
}

impl Command {
    pub(crate) fn threads(&self) -> usize {
        match self {
            Command::Workload(workload::WorkloadCommand::Run(options)) => options.threads.max(1),
            _ => 1,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clap_declarations_are_consistent() {
        Arguments::parser().debug_assert();
    }

    #[test]
    fn help_lists_every_command_in_one_group() {
        let mut grouped: Vec<&str> =
            GROUPS.iter().flat_map(|group| group.commands).copied().collect();
        let root = Arguments::command();
        let mut declared: Vec<&str> = root.get_subcommands().map(clap::Command::get_name).collect();
        grouped.sort_unstable();
        declared.sort_unstable();
        assert_eq!(grouped, declared);
        let help = Arguments::parser().render_help().to_string();
        for part in ["\n\nData commands:\n  put ", "\n\nConnection options:\n", "<COMMAND>"] {
            assert!(help.contains(part), "{part:?} in {help}");
        }
        assert!(!help.contains("\nCommands:"), "{help}");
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
