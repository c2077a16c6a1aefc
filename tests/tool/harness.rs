//! Test harness that runs the CLI in a temporary directory against a fake node.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::{Command, Output};
use std::sync::Arc;

use ledger_client::write_bundle;
use ledger_proof::TrustBundle;
use ledger_tests::tool_program;
use tempfile::TempDir;
use tonic::Code;

use crate::support::chain::remembered;
use crate::support::{Node, rejection, start};

/// A fake node, and the working directory of the CLI.
pub(crate) struct Scene {
    pub(crate) node: Arc<Node>,
    pub(crate) folder: TempDir,
    address: String,
}

#[derive(Debug)]
pub(crate) struct ToolOutput {
    pub(crate) exit_code: Option<i32>,
    pub(crate) reply: String,
    pub(crate) complaint: String,
}

impl From<Output> for ToolOutput {
    fn from(output: Output) -> ToolOutput {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        ToolOutput {
            exit_code: output.status.code(),
            reply: text(&output.stdout),
            complaint: text(&output.stderr),
        }
    }
}

impl Scene {
    /// Starts a fake node without scripted responses, and writes `trust` to the CLI's trust file.
    pub(crate) async fn new(trust: &TrustBundle) -> Scene {
        let (node, address) = start().await;
        // The CLI's namespace is given by ID, and no namespace has that number as its name.
        let unknown = || rejection(Code::NotFound, "NAMESPACE_NOT_FOUND", &[], None);
        node.namespaces_by_name.reply(move |_, _| Err(unknown()));
        let scene = Scene { node, folder: tempfile::tempdir().unwrap(), address };
        write_bundle(&scene.folder.path().join("cluster.trust"), trust).unwrap();
        scene
    }

    pub(crate) fn address(&self) -> &str {
        &self.address
    }

    pub(crate) fn state(&self) -> PathBuf {
        self.folder.path().join("state")
    }

    /// Builds the command for a command line without running it.
    pub(crate) fn command(&self, line: &str) -> Command {
        let mut command = Command::new(tool_program());
        command
            .args(line.split_whitespace())
            .current_dir(self.folder.path())
            .env_clear()
            .env("LEDGER_ENDPOINTS", &self.address)
            .env("LEDGER_STATE_DIR", self.state())
            .env("LEDGER_TRUST", self.folder.path().join("cluster.trust"))
            .env("LEDGER_NAMESPACE", "7")
            .env("LEDGER_VAULT", "9");
        command
    }

    /// Runs a command line to completion. The node responds on other threads of the test's runtime.
    pub(crate) fn run(&self, line: &str) -> ToolOutput {
        self.command(line).output().unwrap().into()
    }

    /// Runs a command line, asserts that it succeeds, and returns its standard output.
    pub(crate) fn reports(&self, line: &str) -> String {
        let output = self.run(line);
        assert_eq!(output.exit_code, Some(0), "{line}: {output:?}");
        output.reply
    }

    /// Returns the checkpoint files that the CLI has stored.
    pub(crate) fn remembered(&self) -> BTreeMap<String, Vec<u8>> {
        remembered(&self.state())
    }
}
