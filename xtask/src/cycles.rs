//! Detects import cycles between files. Accepted cycles are listed, with their reasons, in a table in `DESIGN.md`.
//!
//! The graph has the imports and paths within one crate, excluding tests. A module's use of its own submodules is not
//! an edge, and a re-exported name resolves to the file that defines it.

use std::collections::{BTreeMap, BTreeSet};

use crate::code::{code_only, is_identifier_char};
use crate::{Finding, TextFile};

/// Path of the document that contains the table of import cycles.
pub const PAGE: &str = "DESIGN.md";
/// Text that locates the table of cycles: part of the sentence that precedes it.
const TABLE: &str = "form import cycles";
/// Maximum length of a chain of re-exports that is followed.
const EXPORTS_MAX: usize = 8;

/// The segments of a path, such as `crate`, `view` and `scan`. A module's path omits `crate`.
type Names = Vec<String>;

/// The modules of a crate.
type Modules<'a> = BTreeMap<Names, Module<'a>>;

/// A source file, excluding its tests.
pub(crate) struct Module<'a> {
    file: &'a str,
    pub(crate) imports: Vec<Names>,
    /// Paths that the module's code uses outside its imports.
    pub(crate) paths: Vec<Names>,
}

/// Checks that the table lists exactly the existing cycles.
pub fn check(page: &TextFile, texts: &[TextFile]) -> Vec<Finding> {
    let mut crates: BTreeMap<&str, Modules<'_>> = BTreeMap::new();
    for file in texts {
        if let Some((directory, path)) = module_path(&file.path) {
            crates.entry(directory).or_default().insert(path, read(file));
        }
    }
    let cycles: Vec<Vec<&str>> = crates.values().flat_map(cycles_of).collect();
    let rows = rows(&page.text);
    let mut findings = Vec::new();
    for cycle in &cycles {
        if !rows.iter().any(|row| covers(row, cycle)) {
            let others = cycle[1..].join(", ");
            let message = format!("import cycle with {others}; break it, or add it to {PAGE}");
            findings.push(Finding::new(cycle[0], message));
        }
    }
    let has_path = |cycle: &[&str], path: &&str| cycle.iter().any(|file| file.starts_with(*path));
    for row in &rows {
        let is_of =
            |cycle: &Vec<&str>| covers(row, cycle) && row.iter().all(|path| has_path(cycle, path));
        if !cycles.iter().any(is_of) {
            let message = format!("{} do not import each other any more", row.join(", "));
            findings.push(Finding::new(PAGE, message));
        }
    }
    findings
}

/// True if each file of the cycle is in the row, or under a directory in it.
fn covers(row: &[&str], cycle: &[&str]) -> bool {
    cycle.iter().all(|file| row.iter().any(|path| file.starts_with(*path)))
}

/// The files and directories in the first cell of each row of the table.
fn rows(page: &str) -> Vec<Vec<&str>> {
    let section = page.split(TABLE).nth(1).and_then(|rest| rest.split("\n## ").next());
    let lines = section.unwrap_or_default().lines().filter(|line| line.starts_with("| `"));
    let cells = lines.filter_map(|line| line.split('|').nth(1));
    cells.map(|cell| cell.split('`').skip(1).step_by(2).collect()).collect()
}

/// The directory of a file's crate and its module path. `None` if the file is not a module, or is test-only.
fn module_path(path: &str) -> Option<(&str, Names)> {
    let at = if path.starts_with("src/") { 0 } else { path.find("/src/")? + 1 };
    let (directory, file) = path.split_at(at);
    let name = file.strip_prefix("src/")?.strip_suffix(".rs")?;
    if name == "main" || path.contains("/tests") || path.contains("/test_") {
        return None;
    }
    let mut names: Names = name.split('/').map(str::to_owned).collect();
    if names.last().is_some_and(|last| last == "mod" || last == "lib") {
        names.pop();
    }
    Some((directory, names))
}

pub(crate) fn read(file: &TextFile) -> Module<'_> {
    let text = file.text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
    // A visibility such as `pub(in crate::x)` is not an import.
    let code = code_only(text).replace("(in crate::", "(in ");
    let (mut imports, mut paths) = (Vec::new(), Vec::new());
    let mut rest = code.as_str();
    while let Some(at) = next_import(rest) {
        add_paths(&rest[..at], &mut paths);
        let (tree, after) = rest[at + "use ".len()..].split_once(';').unwrap_or_default();
        add_imports(tree, &[], &mut imports);
        rest = after;
    }
    add_paths(rest, &mut paths);
    Module { file: &file.path, imports, paths }
}

fn next_import(code: &str) -> Option<usize> {
    let mut places = code.match_indices("use ").map(|(at, _)| at);
    places.find(|at| !code[..*at].ends_with(is_identifier_char))
}

/// Adds the paths in `code` that start with `crate::`, `super::` or `self::`.
fn add_paths(code: &str, paths: &mut Vec<Names>) {
    let is_part = |character: char| is_identifier_char(character) || character == ':';
    for root in ["crate::", "super::", "self::"] {
        for (at, _) in code.match_indices(root) {
            if !code[..at].ends_with(is_part) {
                let path = code[at..].split(|character: char| !is_part(character)).next();
                paths.push(names(path.unwrap_or_default()).collect());
            }
        }
    }
}

/// Adds all paths of an import such as `a::{b, c::d as e}`.
fn add_imports(tree: &str, before: &[String], imports: &mut Vec<Names>) {
    let (head, branches) = tree.split_once('{').unwrap_or((tree, ""));
    let path: Names = before.iter().cloned().chain(names(head)).collect();
    if branches.is_empty() {
        imports.push(path);
        return;
    }
    let branches = branches.rsplit_once('}').map_or(branches, |(branches, _)| branches);
    let mut depth = 0;
    let is_end = |character: char| {
        depth += i32::from(character == '{') - i32::from(character == '}');
        character == ',' && depth == 0
    };
    for branch in branches.split(is_end).filter(|branch| !branch.trim().is_empty()) {
        add_imports(branch, &path, imports);
    }
}

fn names(path: &str) -> impl Iterator<Item = String> + '_ {
    let names = path.split("::").map(|name| name.split(" as ").next().unwrap_or_default().trim());
    names.filter(|name| !name.is_empty()).map(str::to_owned)
}

/// The import cycles of a crate, each as a sorted list of files.
fn cycles_of<'a>(modules: &Modules<'a>) -> Vec<Vec<&'a str>> {
    let used = modules.iter().map(|(path, module)| (module.file, used_files(modules, path)));
    let used: BTreeMap<&'a str, BTreeSet<&'a str>> = used.collect();
    let reached = used.keys().map(|&file| (file, reached_files(&used, file)));
    let reached: BTreeMap<&'a str, BTreeSet<&'a str>> = reached.collect();
    let mut cycles: BTreeSet<Vec<&'a str>> = BTreeSet::new();
    for (file, others) in &reached {
        let leads_back = |other: &&'a str| reached[*other].contains(*file);
        cycles.insert(others.iter().copied().filter(leads_back).collect());
    }
    cycles.into_iter().filter(|cycle| cycle.len() > 1).collect()
}

/// The files that a module uses, excluding itself and its submodules.
fn used_files<'a>(modules: &Modules<'a>, path: &[String]) -> BTreeSet<&'a str> {
    let module = &modules[path];
    let used = module.imports.iter().chain(&module.paths);
    let used = used.filter_map(|name| module_of(modules, path, name, 0));
    let used = used.filter(|found| !found.starts_with(path));
    used.filter_map(|found| modules.get(&found).map(|module| module.file)).collect()
}

/// The files that `file` uses, directly or transitively.
fn reached_files<'a>(
    used: &BTreeMap<&'a str, BTreeSet<&'a str>>,
    file: &'a str,
) -> BTreeSet<&'a str> {
    let (mut reached, mut next) = (BTreeSet::new(), vec![file]);
    while let Some(file) = next.pop() {
        next.extend(used[file].iter().copied().filter(|other| reached.insert(*other)));
    }
    reached
}

/// The module that a path in the module `from` leads to; `None` if that is in another crate.
fn module_of(
    modules: &Modules<'_>,
    from: &[String],
    path: &[String],
    exports: usize,
) -> Option<Names> {
    let below = |module: &[String], name: &String| [module, std::slice::from_ref(name)].concat();
    let first = path.first()?;
    let is_rooted = ["crate", "super", "self"].contains(&first.as_str());
    if !is_rooted && !modules.contains_key(&below(from, first)) {
        return None;
    }
    let mut module = if first == "crate" { Names::new() } else { from.to_vec() };
    let mut rest = path;
    while let Some((name, after)) = rest.split_first() {
        match name.as_str() {
            "crate" | "self" => {}
            "super" => drop(module.pop()),
            _ if modules.contains_key(&below(&module, name)) => module.push(name.clone()),
            _ => break,
        }
        rest = after;
    }
    let export = rest.first().and_then(|name| {
        modules.get(&module)?.imports.iter().find(|import| import.last() == Some(name))
    });
    match export {
        Some(next) if exports < EXPORTS_MAX => module_of(modules, &module, next, exports + 1),
        _ => Some(module),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The findings for these files of one crate, given these table rows.
    fn cycle_findings(rows: &str, files: &[(&str, &str)]) -> Vec<String> {
        let file = |path: &str, text: &str| TextFile { path: path.into(), text: text.into() };
        let page = format!("Files that {TABLE}:\n\n{rows}\n## Next\n\n| `a/src/` | else |\n");
        let texts: Vec<TextFile> =
            files.iter().map(|(path, text)| file(&format!("a/src/{path}"), text)).collect();
        check(&file(PAGE, &page), &texts).iter().map(ToString::to_string).collect()
    }

    #[test]
    fn cycle_is_reported_unless_listed() {
        let files = [
            ("lib.rs", "mod one;\nmod two;\npub use two::Two;"),
            ("one.rs", "use crate::Two;\npub struct One;"),
            ("two.rs", "pub struct Two;\nfn f() { super::three::f() }"),
            ("three/mod.rs", "use std::fmt;\nuse crate::{\n    one::{self, One},\n    x,\n};"),
        ];
        let cycle = "a/src/one.rs: import cycle with a/src/three/mod.rs, a/src/two.rs; break it, or add it to DESIGN.md";
        assert_eq!(cycle_findings("", &files), [cycle]);
        assert_eq!(cycle_findings("| `a/src/one.rs`, `a/src/t` | a reason |", &files), [""; 0]);
        assert_eq!(
            cycle_findings("| `a/src/one.rs`, `a/src/two.rs` | a reason |", &files).len(),
            2
        );
        assert_eq!(
            cycle_findings("| `a/src/`, `b/src/` | a reason |", &files).len(),
            1,
            "one path is wrong"
        );
    }

    #[test]
    fn cycle_check_ignores_submodules_and_tests() {
        let files = [
            ("one.rs", "mod below;\npub(in crate::two) use below::f;\nuse crate::two;"),
            ("one/below.rs", "use super::One;\n// use crate::two;"),
            ("two.rs", "#[cfg(test)]\nmod tests {\n    use crate::one;\n}\n"),
            ("two/tests.rs", "use crate::one;"),
        ];
        assert_eq!(cycle_findings("", &files), [""; 0]);
        let gone = "DESIGN.md: a/src/one.rs do not import each other any more";
        assert_eq!(cycle_findings("| `a/src/one.rs` | a reason |", &files), [gone]);
    }
}
