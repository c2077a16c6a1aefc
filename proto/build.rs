//! Compiles the `.proto` files: Rust code and the descriptor set that reflection serves.

use std::error::Error;
use std::path::PathBuf;
use std::{env, fs};

use prost::Message as _;

#[path = "build/methods.rs"]
mod methods;
#[path = "build/shapes.rs"]
mod shapes;

/// The files of the public package.
const PUBLIC_FILES: [&str; 16] = [
    "ledger/v1/types.proto",
    "ledger/v1/identity.proto",
    "ledger/v1/read_service.proto",
    "ledger/v1/write_service.proto",
    "ledger/v1/admin_service.proto",
    "ledger/v1/organization_service.proto",
    "ledger/v1/vault_service.proto",
    "ledger/v1/health_service.proto",
    "ledger/v1/system_discovery_service.proto",
    "ledger/v1/changes.proto",
    "ledger/v1/streams.proto",
    "ledger/v1/ledger.proto",
    "ledger/v1/operator_service.proto",
    "ledger/v1/node_service.proto",
    "ledger/v1/vault_moves.proto",
    "ledger/v1/access_service.proto",
];
/// The files of the package for node-to-node calls.
const INTERNAL_FILES: [&str; 6] = [
    "ledger/internal/v1/peer.proto",
    "ledger/internal/v1/commands.proto",
    "ledger/internal/v1/snapshots.proto",
    "ledger/internal/v1/cosigners.proto",
    "ledger/internal/v1/reports.proto",
    "ledger/internal/v1/store_replacement.proto",
];

fn main() -> Result<(), Box<dyn Error>> {
    let out_dir = PathBuf::from(env::var("OUT_DIR")?);
    println!("cargo::rerun-if-changed=ledger");
    println!("cargo::rerun-if-changed=build");

    let descriptors = protox::Compiler::new(["."])?
        .include_imports(true)
        .open_files(PUBLIC_FILES)?
        .file_descriptor_set();
    fs::write(out_dir.join("ledger_v1.bin"), descriptors.encode_to_vec())?;

    let mut compiler = protox::Compiler::new(["."])?;
    compiler.include_imports(true).include_source_info(true);
    compiler.open_files(PUBLIC_FILES)?.open_files(INTERNAL_FILES)?;
    let with_comments = compiler.file_descriptor_set();
    let pool = compiler.descriptor_pool();
    fs::write(out_dir.join("shapes.rs"), shapes::generate(&pool))?;
    fs::write(out_dir.join("limits.rs"), shapes::limits(&pool))?;
    fs::write(out_dir.join("methods.rs"), methods::generate(&pool))?;
    tonic_prost_build::configure()
        .codec_path("crate::method::BoundedCodec")
        .bytes(".ledger.internal.v1.GroupMessage.payload")
        .bytes(".ledger.internal.v1.DirectoryEntry")
        .bytes(".ledger.internal.v1.Chunk.data")
        .type_attribute(".ledger.v1.Relationship", "#[derive(PartialOrd, Ord)]")
        .compile_fds(with_comments)?;
    Ok(())
}
