//! `debug-bundle`: collects the status, metrics, logs and settings of all nodes in one archive for offline diagnosis.
//!
//! The archive contains no user data or secrets: settings hold only the paths of secret files, and logs contain no
//! values.

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use flate2::Compression;
use flate2::write::GzEncoder;
use indicatif::ProgressBar;
use ledger_client::Client;
use serde::Serialize;
use tar::{Builder, Header};

use crate::args::{GlobalOptions, OverwriteOption};
use crate::failure::Failure;
use crate::files::Output;
use crate::health::counted;
use crate::node_logs::{self, LevelChoice};
use crate::status::{ClusterStatus, Node, Replica};
use crate::survey::{self, NodeStatusResult};
use crate::{json, output, time};

#[derive(Args, Debug)]
pub(crate) struct DebugBundleOptions {
    /// Output file, such as debug.tar.gz.
    #[arg(value_name = "FILE")]
    file: PathBuf,
    #[command(flatten)]
    overwrite: OverwriteOption,
}

/// The files of the bundle: path and content.
type Files = Vec<(String, Vec<u8>)>;

#[derive(Serialize)]
struct BundleReport {
    file: String,
    bytes: u64,
    nodes: usize,
    reached: usize,
}

#[derive(Serialize)]
struct NodeStatus<'a> {
    #[serde(flatten)]
    node: Option<&'a Node>,
    replicas: Vec<&'a Replica>,
}

/// Writes the bundle. For an unreachable node, it records the error.
pub(crate) async fn run(
    options: &DebugBundleOptions,
    global: &GlobalOptions,
) -> Result<(), Failure> {
    let (client, replies) = survey::query_all_nodes(global).await?;
    let client = client.with_deadline(global.deadline);
    let status = ClusterStatus::from_responses(&replies);
    let progress = ProgressBar::new(replies.len() as u64);
    let cluster = format!("{}\n", json::pretty(&status));
    let mut files: Files = vec![("cluster.json".to_owned(), cluster.into_bytes())];
    for reply in &replies {
        files.extend(files_of(&client, reply, &status).await);
        progress.inc(1);
    }
    progress.finish_and_clear();
    let out = Output::create(&options.file, options.overwrite.if_exists());
    let bytes = out.and_then(|out| write(out, &files));
    let bytes = bytes.map_err(|error| Failure::file(&options.file, &error))?;
    let reached = replies.iter().filter(|reply| reply.status.is_ok()).count();
    let path = options.file.display().to_string();
    let json = BundleReport { file: path.clone(), bytes, nodes: replies.len(), reached };
    let size = output::bytes_text(bytes);
    let nodes = format!("{reached} of {}", counted(replies.len() as u64, "node"));
    output::facts(global.format(), &[("file", path), ("size", size), ("nodes", nodes)], &json);
    Ok(())
}

/// Collects the files of one node. A file that cannot be fetched is replaced by the error.
async fn files_of(client: &Client, reply: &NodeStatusResult, status: &ClusterStatus) -> Files {
    let name = reply.node().map_or(reply.address.as_str(), |node| &node.name);
    // Addresses contain a colon; node names are already safe in paths.
    let path = |file: &str| format!("nodes/{}/{file}", name.replace([':', '/'], "_"));
    if let Err(error) = &reply.status {
        return vec![(
            path("unreachable.txt"),
            format!("{}: {error}\n", reply.address).into_bytes(),
        )];
    }
    let replicas = status.replicas.iter().filter(|replica| replica.node == name).collect();
    let status =
        format!("{}\n", json::pretty(&NodeStatus { node: status.node(name).ok(), replicas }));
    let mut files = vec![(path("status.json"), status.into_bytes())];
    match client.diagnostics_of(&reply.address).await {
        Ok(found) => {
            let settings = found.settings.iter().map(|setting| {
                format!("{}={}  # {}\n", setting.name, setting.value, setting.origin)
            });
            files.push((path("settings.txt"), settings.collect::<String>().into_bytes()));
            files.push((path("metrics.txt"), found.metrics.into_bytes()));
        }
        Err(error) => files.push((path("metrics-error.txt"), format!("{error}\n").into_bytes())),
    }
    let mut request = node_logs::request(Duration::MAX, LevelChoice::Trace, "");
    let mut lines = Vec::new();
    let read = node_logs::read_on(client, &reply.address, &mut request, &mut lines).await;
    let text: String = lines.iter().map(|line| format!("{}\n", line.text)).collect();
    files.push((path("log.txt"), text.into_bytes()));
    if let Err(error) = read {
        files.push((path("log-error.txt"), format!("{error}\n").into_bytes()));
    }
    files
}

/// Writes and commits the archive, and returns its size in bytes.
fn write(out: Output, files: &Files) -> std::io::Result<u64> {
    let seconds = time::unix_time().map_or(0, |time| time.as_secs());
    let mut archive = Builder::new(GzEncoder::new(Vec::new(), Compression::default()));
    for (name, content) in files {
        let mut header = Header::new_gnu();
        header.set_size(content.len() as u64);
        header.set_mode(0o600);
        header.set_mtime(seconds);
        archive.append_data(&mut header, Path::new("ledger-debug").join(name), &content[..])?;
    }
    let bytes = archive.into_inner()?.finish()?;
    out.finish(&bytes)?;
    Ok(bytes.len() as u64)
}
