//! Input data for the demo: ownership relationships derived from the files under a directory.
//!
//! The walk does not follow symbolic links or read file contents. Unusable files are counted and skipped.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use ledger_types::{Operation, StateKey};

/// The relationships of one file. All are about the same resource.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct FileGrants {
    /// The file as a resource: `file:PATH`.
    pub(super) resource: String,
    /// The file's owner as a subject: `user:NAME`.
    pub(super) owner: String,
    /// The file's group as a subject: `group:NAME`.
    pub(super) group: String,
    /// `dir:PATH`, the directory that holds the file.
    pub(super) parent: String,
}

pub(super) const GRANTS_PER_FILE: usize = 3;

impl FileGrants {
    pub(super) fn operations(&self) -> [Operation; GRANTS_PER_FILE] {
        self.parts().map(|(relation, subject)| Operation::CreateRelationship {
            resource: self.resource.clone(),
            relation: relation.to_owned(),
            subject: subject.to_owned(),
        })
    }

    /// The index of the file's vault, out of `count`: all files of a directory share one.
    pub(super) fn vault_index(&self, count: usize) -> usize {
        let hash = fnv1a(self.parent.as_bytes());
        usize::try_from(hash % count as u64).expect("below a usize")
    }

    fn parts(&self) -> [(&'static str, &str); GRANTS_PER_FILE] {
        [("owner", &self.owner), ("group", &self.group), ("parent", &self.parent)]
    }

    fn fits(&self) -> bool {
        self.parts().iter().all(|(relation, subject)| {
            StateKey::check_relationship(&self.resource, relation, subject).is_ok()
        })
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct Scan {
    /// Files with their relationships, in the order of the walk.
    pub(super) files: Vec<FileGrants>,
    /// Files whose path is not UTF-8.
    pub(super) not_text: u64,
    /// Files whose path is too long for a key.
    pub(super) too_long: u64,
    /// Files and directories that could not be read.
    pub(super) unreadable: u64,
}

impl Scan {
    /// Files and directories that were skipped.
    pub(super) fn skipped(&self) -> u64 {
        self.not_text + self.too_long + self.unreadable
    }
}

/// Collects up to `files_max` files under `root`, directory by directory, in name order. Fails if `root` cannot be
/// read.
pub(super) fn walk(root: &Path, files_max: usize) -> io::Result<Scan> {
    let names = Names::of_system();
    let root = fs::canonicalize(root)?;
    fs::read_dir(&root)?;
    let mut scan = Scan::default();
    let mut waiting = vec![root];
    while let Some(directory) = waiting.pop() {
        let Ok(entries) = sorted_entries(&directory) else {
            scan.unreadable += 1;
            continue;
        };
        let mut inner = Vec::new();
        for entry in entries {
            if scan.files.len() == files_max {
                return Ok(scan);
            }
            match entry.file_type() {
                Ok(kind) if kind.is_dir() => inner.push(entry.path()),
                Ok(_) => scan.take(&directory, &entry, &names),
                Err(_) => scan.unreadable += 1,
            }
        }
        waiting.extend(inner.into_iter().rev());
    }
    Ok(scan)
}

impl Scan {
    fn take(&mut self, directory: &Path, entry: &fs::DirEntry, names: &Names) {
        let path = entry.path();
        let (Some(path), Some(parent)) = (path.to_str(), directory.to_str()) else {
            self.not_text += 1;
            return;
        };
        let Ok(metadata) = entry.metadata() else {
            self.unreadable += 1;
            return;
        };
        let grants = FileGrants {
            resource: format!("file:{path}"),
            owner: format!("user:{}", Names::name(&names.users, metadata.uid())),
            group: format!("group:{}", Names::name(&names.groups, metadata.gid())),
            parent: format!("dir:{parent}"),
        };
        if grants.fits() {
            self.files.push(grants);
        } else {
            self.too_long += 1;
        }
    }
}

fn sorted_entries(directory: &PathBuf) -> io::Result<Vec<fs::DirEntry>> {
    let mut entries = fs::read_dir(directory)?.collect::<io::Result<Vec<fs::DirEntry>>>()?;
    entries.sort_by_key(fs::DirEntry::file_name);
    Ok(entries)
}

/// User and group names by numeric ID.
#[derive(Debug, Default)]
struct Names {
    users: BTreeMap<u32, String>,
    groups: BTreeMap<u32, String>,
}

impl Names {
    fn of_system() -> Names {
        // If the file is missing, numeric IDs are used instead of names.
        let read = |path: &str| parse_names(&fs::read_to_string(path).unwrap_or_default());
        Names { users: read("/etc/passwd"), groups: read("/etc/group") }
    }

    /// Returns the name for an ID, or the ID itself if it has no name.
    fn name(names: &BTreeMap<u32, String>, number: u32) -> String {
        names.get(&number).cloned().unwrap_or_else(|| number.to_string())
    }
}

/// Parses `name:password:id:…` lines. The first name of an ID wins.
fn parse_names(text: &str) -> BTreeMap<u32, String> {
    let mut names = BTreeMap::new();
    for line in text.lines() {
        let mut fields = line.split(':');
        let (name, number) = (fields.next(), fields.nth(1));
        let number = number.and_then(|number| number.parse().ok());
        if let (Some(name), Some(number)) = (name.filter(|name| !name.is_empty()), number) {
            names.entry(number).or_insert_with(|| name.to_owned());
        }
    }
    names
}

/// FNV-1a: spreads directories over vaults the same way on every machine.
fn fnv1a(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, |hash, &byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
    })
}

#[cfg(test)]
mod tests {
    use std::ffi::OsStr;
    use std::os::unix::ffi::OsStrExt as _;

    use super::*;

    #[test]
    fn walk_yields_relationships_without_following_links() {
        let folder = tempfile::tempdir().unwrap();
        let root = fs::canonicalize(folder.path()).unwrap();
        fs::create_dir(root.join("b")).unwrap();
        fs::write(root.join("a"), "").unwrap();
        fs::write(root.join("b/c"), "").unwrap();
        fs::write(root.join(OsStr::from_bytes(b"b/\xff")), "").unwrap();
        std::os::unix::fs::symlink(&root, root.join("b/loop")).unwrap();
        let scan = walk(&root, 100).unwrap();
        let root = root.to_str().unwrap();
        let resources: Vec<&str> = scan.files.iter().map(|file| &*file.resource).collect();
        let expected = ["a", "b/c", "b/loop"].map(|name| format!("file:{root}/{name}"));
        assert_eq!(resources, expected);
        assert_eq!(scan.files[1].parent, format!("dir:{root}/b"));
        assert_eq!((scan.not_text, scan.skipped()), (1, 1));
        let operations = scan.files[0].operations();
        let Operation::CreateRelationship { relation, subject, .. } = &operations[0] else {
            panic!("{operations:?}")
        };
        assert_eq!(relation, "owner");
        assert!(subject.starts_with("user:") && subject.len() > 5, "{subject}");
        assert_eq!(walk(Path::new(root), 2).unwrap().files.len(), 2);
        assert!(walk(Path::new("/no/such/place"), 2).is_err());
    }

    #[test]
    fn walk_counts_paths_too_long_for_a_key() {
        let folder = tempfile::tempdir().unwrap();
        let mut deep = fs::canonicalize(folder.path()).unwrap();
        for _ in 0..5 {
            deep.push("d".repeat(250));
            fs::create_dir(&deep).unwrap();
        }
        fs::write(deep.join("file"), "").unwrap();
        let scan = walk(folder.path(), 100).unwrap();
        assert_eq!((scan.files.len(), scan.too_long), (0, 1));
    }

    #[test]
    fn vault_index_is_per_directory_and_well_spread() {
        let grants = |parent: &str, name: &str| FileGrants {
            resource: format!("file:{parent}/{name}"),
            owner: "user:root".to_owned(),
            group: "group:root".to_owned(),
            parent: format!("dir:{parent}"),
        };
        assert_eq!(grants("/usr", "a").vault_index(16), grants("/usr", "b").vault_index(16));
        let mut used = [false; 16];
        for number in 0..400 {
            used[grants(&format!("/usr/share/{number}"), "a").vault_index(16)] = true;
        }
        assert_eq!(used, [true; 16]);
    }

    #[test]
    fn parse_names_keeps_first_name_of_an_id() {
        let text = "root:x:0:0::/root:/bin/sh\ntoor:x:0:0::/:/bin/sh\n:x:5\nbroken\nalice:x:1000:";
        let names = parse_names(text);
        assert_eq!(Names::name(&names, 0), "root");
        assert_eq!(Names::name(&names, 1000), "alice");
        assert_eq!(Names::name(&names, 5), "5");
    }
}
