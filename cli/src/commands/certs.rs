//! `certs`: certificates for trying out a closed cluster on one machine.
//!
//! Owns the names of the files, which are those of a Kubernetes secret. Must never replace a file.

use std::path::{Path, PathBuf};

use clap::Args;
use ledger_client::files::IfExists;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use serde_json::json;

use crate::args::GlobalOptions;
use crate::failure::Failure;
use crate::{files, output};

/// Clients that get a certificate, each named like the role that it is for.
const CLIENTS: [&str; 3] = ["admin", "writer", "reader"];
/// Names of this machine, for which the certificate of a node is always good.
const LOCAL_NAMES: [&str; 3] = ["localhost", "127.0.0.1", "::1"];

commands! {
    CertsCommand {
        /// Make certificates for development: for nodes, and for three clients. They never expire.
        ["ledger-admin certs dev certs --name ledger-0.ledger"]
        Dev(DevOptions) => dev,
    }
}

#[derive(Args, Debug)]
pub(crate) struct DevOptions {
    /// A new directory.
    directory: PathBuf,
    /// Another name or address of a node; repeat it for more. Those of this machine are always there.
    #[arg(long = "name")]
    names: Vec<String>,
}

async fn dev(options: &DevOptions, global: &GlobalOptions) -> Result<(), Failure> {
    let directory = &options.directory;
    if directory.exists() {
        return Err(Failure::failed(format!("{} already exists", directory.display())));
    }
    let authority = authority().map_err(|error| unusable(&error))?;
    let names = LOCAL_NAMES.map(str::to_owned).into_iter().chain(options.names.iter().cloned());
    // First, so that an invalid name or a concurrent run stops this one before anything is written.
    issue(&directory.join("node"), names.collect(), &authority)?;
    for client in CLIENTS {
        issue(&directory.join(client), vec![client.to_owned()], &authority)?;
    }
    let text = |name: &str| directory.join(name).display().to_string();
    let mut facts = vec![("nodes", format!("LEDGER_TLS_DIR={}", text("node")))];
    facts.extend(
        CLIENTS.map(|client| (client, format!("cert:{client}, with --tls {}", text(client)))),
    );
    let json = json!({ "node": text("node"), "clients": CLIENTS.map(text) });
    output::facts(global.format(), &facts, &json);
    Ok(())
}

/// An authority whose key is forgotten with this process: whoever reads the directory cannot make more certificates.
fn authority() -> Result<CertifiedIssuer<'static, KeyPair>, rcgen::Error> {
    let mut parameters = CertificateParams::new(Vec::new())?;
    parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    parameters.distinguished_name.push(DnType::CommonName, "Ledger development");
    CertifiedIssuer::self_signed(parameters, KeyPair::generate()?)
}

/// Writes a certificate for these names, its key and its authority into a new directory.
fn issue(
    directory: &Path,
    names: Vec<String>,
    authority: &CertifiedIssuer<'_, KeyPair>,
) -> Result<(), Failure> {
    let (certificate, key) = CertificateParams::new(names)
        .and_then(|parameters| {
            let key = KeyPair::generate()?;
            Ok((parameters.signed_by(&key, authority)?, key))
        })
        .map_err(|error| unusable(&error))?;
    for (file, content) in [
        ("tls.crt", certificate.pem()),
        ("tls.key", key.serialize_pem()),
        ("ca.crt", authority.pem()),
    ] {
        let path = directory.join(file);
        files::write(&path, content.as_bytes(), IfExists::Fail)
            .map_err(|error| Failure::file(&path, &error))?;
    }
    Ok(())
}

fn unusable(error: &rcgen::Error) -> Failure {
    Failure::usage(format!("no certificate can be made for these names: {error}"))
}
