//! `certs`: generates development certificates for testing TLS and authorization on one machine.
//!
//! File names follow the layout of a Kubernetes TLS secret. Existing files are never overwritten.

use std::path::{Path, PathBuf};

use clap::Args;
use ledger_client::files::IfExists;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use serde::Serialize;

use crate::args::GlobalOptions;
use crate::failure::Failure;
use crate::{files, output};

/// Clients that get a certificate, each named after its intended role.
const CLIENTS: [&str; 3] = ["admin", "writer", "reader"];
/// Loopback names that every node certificate is valid for.
const LOCAL_NAMES: [&str; 3] = ["localhost", "127.0.0.1", "::1"];

commands! {
    CertsCommand {
        /// Generate non-expiring development certificates for the nodes and for three clients.
        ["ledger-admin certs dev certs --name ledger-0.ledger"]
        Dev(DevOptions) => dev,
    }
}

#[derive(Args, Debug)]
pub(crate) struct DevOptions {
    /// Output directory. It must not exist.
    directory: PathBuf,
    /// Additional DNS name or IP address for the node certificate; may be repeated. Loopback names are always included.
    #[arg(long = "name", value_name = "NAME")]
    names: Vec<String>,
}

#[derive(Serialize)]
struct Directories {
    node: String,
    clients: [String; CLIENTS.len()],
}

async fn dev(options: &DevOptions, global: &GlobalOptions) -> Result<(), Failure> {
    let directory = &options.directory;
    if directory.exists() {
        return Err(Failure::failed(format!("{} already exists", directory.display())));
    }
    let authority = authority().map_err(|error| unusable(&error))?;
    let names = LOCAL_NAMES.map(str::to_owned).into_iter().chain(options.names.iter().cloned());
    // Issue the certificate first, so that an invalid name or a concurrent run fails before anything is written.
    issue(&directory.join("node"), names.collect(), &authority)?;
    for client in CLIENTS {
        issue(&directory.join(client), vec![client.to_owned()], &authority)?;
    }
    let text = |name: &str| directory.join(name).display().to_string();
    let mut facts = vec![("nodes", format!("LEDGER_TLS_DIR={}", text("node")))];
    facts.extend(
        CLIENTS.map(|client| (client, format!("cert:{client}, with --tls {}", text(client)))),
    );
    let json = Directories { node: text("node"), clients: CLIENTS.map(text) };
    output::facts(global.format(), &facts, &json);
    Ok(())
}

/// Creates a CA whose key is never stored, so that access to the directory does not allow issuing more certificates.
fn authority() -> Result<CertifiedIssuer<'static, KeyPair>, rcgen::Error> {
    let mut parameters = CertificateParams::new(Vec::new())?;
    parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    parameters.distinguished_name.push(DnType::CommonName, "Ledger development");
    CertifiedIssuer::self_signed(parameters, KeyPair::generate()?)
}

/// Writes a certificate for `names`, its private key and the CA certificate into a new directory.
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
    Failure::usage(format!("failed to generate a certificate for these names: {error}"))
}
