//! Runs every check on the repository on disk. Reads files and gets the crates from cargo; the rules themselves are in
//! the other modules.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use crate::deploy::image;
use crate::settings::{self, Setting};
use crate::{
    Error, Finding, TextFile, api_doc, api_reference, cycles, deploy, documents, layers, lockfile,
    metrics_doc, sources, workspace,
};

/// The manifests that are checked against the node's settings.
pub const MANIFESTS: [&str; 2] = ["deploy/flux/apps/base/ledger/", "deploy/policies/"];
/// Extensions of the files whose text is checked.
const TEXT_ENDINGS: &[&str] = &[
    "rs",
    "md",
    "toml",
    "yaml",
    "yml",
    "json",
    "sh",
    "py",
    "cjs",
    "proto",
    "Makefile",
    "Dockerfile",
    "run",
];

/// The input of the checks: every path, and the text of handwritten files.
#[derive(Debug, Default)]
pub struct Repository {
    /// Every file except hidden tool directories and build output.
    pub paths: BTreeSet<String>,
    /// Files with one of the checked extensions.
    pub texts: Vec<TextFile>,
}

/// The root of the repository in which this crate was built.
pub fn repository_root() -> PathBuf {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent();
    root.expect("this crate lies one level below the root").to_owned()
}

/// Runs all checks and returns the findings sorted by location.
pub fn run(root: &Path) -> Result<Vec<Finding>, Error> {
    let repository = Repository::load(root)?;
    let packages = workspace::packages(root)?;
    let mut findings = workspace::check_crate_dependencies(&packages);
    findings.extend(workspace::check_owners(&packages));
    let unit_test_config = read(root, workspace::UNIT_TEST_CONFIG)?;
    findings.extend(workspace::check_debug_assertions(&unit_test_config, &packages));
    findings.extend(repository.manifest_findings());
    findings.extend(repository.texts.iter().flat_map(sources::check));
    findings.extend(repository.texts.iter().flat_map(layers::check));
    findings.extend(cycles::check(&read(root, cycles::PAGE)?, &repository.texts));
    findings.extend(repository.document_findings());
    findings.extend(repository.image_findings());
    for lockfile in lockfile::FILES {
        findings.extend(lockfile::check(&read(root, lockfile)?));
    }
    findings.extend(api_findings(root)?);
    findings.extend(metrics_doc::check(&read(root, metrics_doc::PAGE)?, &repository.texts));
    findings.extend(match node_settings(root) {
        Ok(settings) => repository.deploy_findings(&settings),
        Err(error) => vec![Finding::new(settings::PAGE, error.to_string())],
    });
    findings.sort();
    Ok(findings)
}

/// Checks that everything in the public API has a comment, and that its page has every method.
pub fn api_findings(root: &Path) -> Result<Vec<Finding>, Error> {
    let files = api_reference::compile(root)?;
    let (_, mut findings) = api_reference::render(&files);
    findings.extend(api_doc::check(&read(root, api_doc::PAGE)?, &files));
    Ok(findings)
}

/// The settings of the node, from the operators' page.
pub fn node_settings(root: &Path) -> Result<Vec<Setting>, Error> {
    settings::from_page(&read(root, settings::PAGE)?.text)
}

/// Reads one file of the repository.
pub fn read(root: &Path, path: &str) -> Result<TextFile, Error> {
    let full = root.join(path);
    match fs::read_to_string(&full) {
        Ok(text) => Ok(TextFile { path: path.to_owned(), text }),
        Err(source) => Err(Error::Read { path: full, source }),
    }
}

impl Repository {
    /// Reads the repository at `root`.
    pub fn load(root: &Path) -> Result<Repository, Error> {
        let mut repository = Repository::default();
        repository.load_directory(root, "")?;
        Ok(repository)
    }

    /// Checks that lints and versions are taken from the root.
    pub fn manifest_findings(&self) -> Vec<Finding> {
        let manifests = self.texts.iter().filter(|file| file.path.ends_with("Cargo.toml"));
        manifests.flat_map(workspace::check_manifest).collect()
    }

    /// Checks that documents have no broken references, and that every decision is listed.
    pub fn document_findings(&self) -> Vec<Finding> {
        let documents = || self.texts.iter().filter(|file| file.path.ends_with(".md"));
        let paths = documents().flat_map(|document| documents::check_paths(document, &self.paths));
        let index = documents().find(|file| file.path == documents::DECISIONS_INDEX);
        let decisions = match index {
            Some(index) => documents::check_decisions(index, &self.paths),
            None => vec![Finding::new(documents::DECISIONS_INDEX, "is missing")],
        };
        let code: Vec<&TextFile> =
            self.texts.iter().filter(|it| it.path.ends_with(".rs")).collect();
        // Decision records may name tests that no longer exist.
        let present = documents().filter(|document| !document.path.starts_with("docs/decisions/"));
        let tests = documents::check_tests(&present.collect::<Vec<_>>(), &code);
        paths.chain(decisions).chain(tests).collect()
    }

    /// Checks that the image builds RocksDB in a cacheable layer.
    pub fn image_findings(&self) -> Vec<Finding> {
        let file = |path: &str| self.texts.iter().find(|file| file.path == path);
        match (file(image::PATH), file(image::MANIFEST)) {
            (Some(dockerfile), Some(manifest)) => {
                image::check(dockerfile, &manifest.text, &self.paths)
            }
            _ => vec![Finding::new(image::PATH, format!("or {} is missing", image::MANIFEST))],
        }
    }

    /// Checks that the base manifests match a node with these settings.
    pub fn deploy_findings(&self, settings: &[Setting]) -> Vec<Finding> {
        let is_manifest = |file: &&TextFile| {
            let is_ours = MANIFESTS.iter().any(|directory| file.path.starts_with(directory));
            is_ours && file.path.ends_with(".yaml")
        };
        let manifests: Vec<TextFile> = self.texts.iter().filter(is_manifest).cloned().collect();
        deploy::check(&manifests, settings)
    }

    fn load_directory(&mut self, root: &Path, directory: &str) -> Result<(), Error> {
        let full = root.join(directory);
        let failed = |source| Error::Read { path: full.clone(), source };
        for entry in fs::read_dir(&full).map_err(failed)? {
            let entry = entry.map_err(failed)?;
            let name = entry.file_name().to_string_lossy().into_owned();
            let path = format!("{directory}{name}");
            if entry.file_type().map_err(failed)?.is_dir() {
                let skipped = name.starts_with('.') && name != ".ci" && name != ".cargo";
                if !skipped && name != "target" {
                    self.load_directory(root, &format!("{path}/"))?;
                }
                continue;
            }
            if TEXT_ENDINGS.contains(&name.rsplit('.').next().unwrap_or("")) {
                self.texts.push(read(root, &path)?);
            }
            self.paths.insert(path);
        }
        Ok(())
    }
}
