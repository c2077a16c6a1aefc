//! Checks the workspace: allowed dependencies between our crates, which crates may use heavy dependencies, and that
//! versions and lints are defined only in the root manifest.

use std::path::Path;

use cargo_metadata::MetadataCommand;

use crate::{Error, Finding, TextFile};

/// The crate that the tests of every other crate may use.
const TEST_SUPPORT: &str = "ledger-test-support";
/// The settings with which `cargo test-unit` builds our crates.
pub const UNIT_TEST_CONFIG: &str = ".cargo/unit-tests.toml";

/// Every crate of the workspace, and the workspace crates that it may depend on.
pub const ARROWS: &[(&str, &[&str])] = &[
    ("ledger-types", &[]),
    ("ledger-proof", &["ledger-types"]),
    ("ledger-meta-commands", &["ledger-proof", "ledger-types"]),
    ("ledger-shard-core", &["ledger-meta-commands", "ledger-proof", "ledger-types"]),
    ("ledger-shard", &["ledger-shard-core", "ledger-proof", "ledger-types"]),
    ("ledger-router", &["ledger-proof", "ledger-types"]),
    (
        "ledger-meta",
        &[
            "ledger-meta-commands",
            "ledger-router",
            "ledger-shard-core",
            "ledger-proof",
            "ledger-types",
        ],
    ),
    ("ledger-proto", &["ledger-proof", "ledger-types"]),
    ("ledger-client", &["ledger-proto", "ledger-proof", "ledger-types"]),
    ("ledger-backup", &["ledger-proof", "ledger-types"]),
    ("ledger-demo", &["ledger-client", "ledger-proto", "ledger-proof", "ledger-types"]),
    (
        "ledger-cli",
        &["ledger-backup", "ledger-client", "ledger-proto", "ledger-proof", "ledger-types"],
    ),
    ("ledger-history", &["ledger-types"]),
    (
        "ledger",
        &[
            "ledger-client",
            "ledger-meta",
            "ledger-proof",
            "ledger-proto",
            "ledger-router",
            "ledger-shard",
            "ledger-types",
        ],
    ),
    (
        "ledger-tests",
        &[
            "ledger",
            "ledger-cli",
            "ledger-client",
            "ledger-demo",
            "ledger-history",
            "ledger-meta",
            "ledger-proof",
            "ledger-proto",
            "ledger-shard",
            "ledger-types",
        ],
    ),
    (
        "ledger-benches",
        &[
            "ledger-client",
            "ledger-demo",
            "ledger-peers-core",
            "ledger-proof",
            "ledger-proto",
            "ledger-shard",
            "ledger-shard-core",
            "ledger-types",
        ],
    ),
    ("ledger-peers-core", &["ledger-types"]),
    ("ledger-tree-bench", &["ledger-proof", "ledger-types"]),
    ("ledger-wasm-check", &["ledger-proof", "ledger-types"]),
    ("ledger-browser-verifier", &["ledger-proof", "ledger-types"]),
    (
        "ledger-fuzz-bodies",
        &[
            "ledger-client",
            "ledger-meta-commands",
            "ledger-proof",
            "ledger-proto",
            "ledger-shard-core",
            "ledger-types",
        ],
    ),
    (
        "ledger-sim",
        &["ledger-meta", "ledger-proof", "ledger-router", "ledger-shard-core", "ledger-types"],
    ),
    ("xtask", &[]),
    (TEST_SUPPORT, &[]),
];

/// Heavy dependencies, matched by prefix, and the crates that may use them.
pub const OWNERS: &[(&str, &[&str])] = &[
    ("rocksdb", &["ledger-shard"]),
    ("librocksdb-sys", &["ledger-shard"]),
    ("raft", &["ledger-shard-core"]),
    ("rs_merkle", &["ledger-proof"]),
    (
        "tonic",
        &[
            "ledger-proto",
            "ledger-client",
            "ledger-cli",
            "ledger-demo",
            "ledger",
            "ledger-tests",
            "ledger-benches",
        ],
    ),
    (
        "tokio",
        &["ledger-client", "ledger-cli", "ledger-demo", "ledger", "ledger-tests", "ledger-benches"],
    ),
    ("axum", &["ledger"]),
];

/// Manifests with lints of their own, and why.
const OWN_LINTS: &[(&str, &str)] =
    &[("proof/browser/Cargo.toml", "exporting functions needs an unsafe attribute")];

/// A crate of the workspace with all dependencies in its manifest, of every kind.
#[derive(Debug, Clone)]
pub struct Package {
    /// Package name.
    pub name: String,
    /// Package names of normal, build and test dependencies.
    pub dependencies: Vec<String>,
}

/// Gets the packages of the workspace from cargo; needs neither network nor lockfile.
pub fn packages(root: &Path) -> Result<Vec<Package>, Error> {
    let metadata = MetadataCommand::new()
        .current_dir(root)
        .no_deps()
        .other_options(vec!["--offline".to_owned()])
        .exec()?;
    let package = |package: &cargo_metadata::Package| Package {
        name: package.name.to_string(),
        dependencies: package.dependencies.iter().map(|d| d.name.clone()).collect(),
    };
    Ok(metadata.packages.iter().map(package).collect())
}

/// Checks the dependencies between the crates of the workspace.
pub fn check_crate_dependencies(packages: &[Package]) -> Vec<Finding> {
    let mut findings = Vec::new();
    for package in packages {
        let Some((_, allowed)) = ARROWS.iter().find(|(name, _)| *name == package.name) else {
            findings.push(Finding::new(
                &package.name,
                "is missing from the dependency table in xtask/src/workspace.rs",
            ));
            continue;
        };
        for dependency in &package.dependencies {
            let ours = packages.iter().any(|other| other.name == *dependency);
            if ours && dependency != TEST_SUPPORT && !allowed.contains(&dependency.as_str()) {
                findings
                    .push(Finding::new(&package.name, format!("may not depend on {dependency}")));
            }
        }
    }
    findings
}

/// Checks that each heavy dependency is used only by the crates allowed to depend on it.
pub fn check_owners(packages: &[Package]) -> Vec<Finding> {
    let mut findings = Vec::new();
    for package in packages {
        for dependency in &package.dependencies {
            let owned = OWNERS.iter().find(|(owned, _)| {
                let rest = dependency.strip_prefix(owned);
                rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('-'))
            });
            if let Some((_, owners)) = owned.filter(|(_, o)| !o.contains(&package.name.as_str())) {
                let message = format!("{dependency} may be used only by {}", owners.join(", "));
                findings.push(Finding::new(&package.name, message));
            }
        }
    }
    findings
}

/// Checks that unit tests build every crate with debug assertions. The end-to-end tests are not part of that build.
pub fn check_debug_assertions(config: &TextFile, packages: &[Package]) -> Vec<Finding> {
    let table: toml::Value = match toml::from_str(&config.text) {
        Ok(table) => table,
        Err(error) => return vec![Finding::new(&config.path, error.to_string())],
    };
    let is_enabled = |name: &str| {
        let path = ["profile", "release", "package", name, "debug-assertions"];
        path.iter().try_fold(&table, |value, key| value.get(key)) == Some(&true.into())
    };
    let names = packages.iter().map(|package| package.name.as_str());
    names
        .filter(|&name| name != "ledger-tests" && !is_enabled(name))
        .map(|name| Finding::new(&config.path, format!("{name} needs debug-assertions = true")))
        .collect()
}

/// Checks that a crate's manifest takes its lints and all its dependencies from the root.
pub fn check_manifest(file: &TextFile) -> Vec<Finding> {
    let table: toml::Table = match file.text.parse() {
        Ok(table) => table,
        Err(error) => return vec![Finding::new(&file.path, error.to_string())],
    };
    if !table.contains_key("package") {
        return Vec::new();
    }
    let mut findings = Vec::new();
    let has_own = OWN_LINTS.iter().any(|(path, _)| *path == file.path);
    if !has_own && !table.get("lints").is_some_and(from_root) {
        findings.push(Finding::new(&file.path, "needs `[lints] workspace = true`"));
    }
    let targets = table.get("target").and_then(toml::Value::as_table);
    let by_target = targets.into_iter().flat_map(|targets| targets.values());
    let sections = std::iter::once(&table).chain(by_target.filter_map(toml::Value::as_table));
    for section in sections {
        for kind in ["dependencies", "dev-dependencies", "build-dependencies"] {
            let dependencies = section.get(kind).and_then(toml::Value::as_table);
            for (name, value) in dependencies.into_iter().flatten() {
                if !from_root(value) {
                    let message = format!("{name}: take the version from the workspace");
                    findings.push(Finding::new(&file.path, message));
                }
            }
        }
    }
    findings
}

fn from_root(value: &toml::Value) -> bool {
    value.get("workspace").and_then(toml::Value::as_bool) == Some(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn package(name: &str, dependencies: &[&str]) -> Package {
        let dependencies = dependencies.iter().map(|name| (*name).to_owned()).collect();
        Package { name: name.into(), dependencies }
    }

    #[test]
    fn allowed_dependencies_pass() {
        let packages = [package("ledger-proof", &["ledger-types"]), package("ledger-types", &[])];
        assert_eq!(check_crate_dependencies(&packages), []);
    }

    #[test]
    fn forbidden_dependency_is_reported() {
        let packages = [package("ledger-proof", &[]), package("ledger-types", &["ledger-proof"])];
        let findings = check_crate_dependencies(&packages);
        assert_eq!(findings, [Finding::new("ledger-types", "may not depend on ledger-proof")]);
    }

    #[test]
    fn crate_missing_from_table_is_reported() {
        assert_eq!(check_crate_dependencies(&[package("ledger-extra", &[])]).len(), 1);
    }

    #[test]
    fn dependency_table_is_acyclic() {
        fn reaches(from: &str, to: &str) -> bool {
            let row = ARROWS.iter().find(|(name, _)| *name == from).expect("row of the table");
            row.1.iter().any(|next| *next == to || reaches(next, to))
        }
        for (name, _) in ARROWS {
            assert!(!reaches(name, name), "{name} reaches itself");
        }
    }

    #[test]
    fn heavy_dependency_outside_its_owner_is_reported() {
        for (name, dependency) in [
            ("ledger", "rocksdb"),
            ("ledger-shard", "raft"),
            ("ledger-shard", "raft-proto"),
            ("ledger", "rs_merkle"),
            ("ledger-router", "tonic-types"),
            ("ledger-shard-core", "tokio"),
            ("ledger-shard", "tokio-stream"),
        ] {
            let findings = check_owners(&[package(name, &[dependency])]);
            assert_eq!(findings.len(), 1, "{name} -> {dependency}");
        }
        assert_eq!(check_owners(&[package("ledger-shard", &["rocksdb", "raftish"])]), []);
    }

    #[test]
    fn debug_assertions_check_reports_missing_crate() {
        let text = "[profile.release.package]\na.debug-assertions = true\nb.opt-level = 0\n";
        let config = TextFile { path: "config".into(), text: text.into() };
        let packages = ["a", "b", "c"].map(|name| package(name, &[]));
        let expected = ["b", "c"]
            .map(|name| Finding::new("config", format!("{name} needs debug-assertions = true")));
        assert_eq!(check_debug_assertions(&config, &packages), expected);
    }

    #[test]
    fn version_outside_root_manifest_is_reported() {
        let manifest = |text: &str| {
            let text = format!("[package]\nname = \"a\"\n{text}");
            check_manifest(&TextFile { path: "a/Cargo.toml".into(), text })
        };
        let lints = "[lints]\nworkspace = true\n";
        assert_eq!(manifest(&format!("{lints}[dependencies]\nb.workspace = true\n")), []);
        assert_eq!(manifest("[dependencies]\nb.workspace = true\n").len(), 1, "no lints");
        for section in ["dependencies", "dev-dependencies", "target.'cfg(unix)'.dependencies"] {
            let findings = manifest(&format!("{lints}[{section}]\nb = \"1\"\n"));
            assert_eq!(findings.len(), 1, "{section}");
        }
        assert_eq!(manifest("[lints\n").len(), 1, "not TOML");
    }
}
