//! `cargo xtask verifier`: builds the verifier for browsers, which the server program contains as a file.
//!
//! Owns the build and the place of the file. The file is stored, so that building the server needs no second target of
//! the compiler; `client/tests/browser.rs` finds one that accepts or refuses other proofs than the code.

use std::env;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::Error;
use crate::process_tests::status_of;

/// The file in the server program.
pub const MODULE: &str = "src/http/page/verifier.wasm";
const TARGET: &str = "wasm32-unknown-unknown";

/// Builds the module and stores it.
pub fn store(root: &Path) -> Result<(), Error> {
    let (built, stored) = (build(root)?, root.join(MODULE));
    match fs::copy(built, &stored) {
        Ok(_) => Ok(()),
        Err(source) => Err(Error::Write { path: stored, source }),
    }
}

/// Builds the module and returns its path.
fn build(root: &Path) -> Result<PathBuf, Error> {
    let target = env::var_os("CARGO_TARGET_DIR").map_or_else(|| root.join("target"), PathBuf::from);
    let target = target.join("browser");
    let mut cargo = Command::new(env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    cargo.current_dir(root).args(["build", "--locked", "--profile", "browser"]);
    cargo.args(["--target", TARGET, "--package", "ledger-browser-verifier", "--target-dir"]);
    cargo.arg(&target).env("CARGO_ENCODED_RUSTFLAGS", without_paths().join("\x1f"));
    if !status_of(&mut cargo)?.success() {
        return Err(Error::Build);
    }
    Ok(target.join(TARGET).join("browser/ledger_browser_verifier.wasm"))
}

/// Flags that keep the paths of this machine out of the module: a panic names its place in the source.
fn without_paths() -> Vec<String> {
    let home = env::var_os("HOME").map(|home| Path::new(&home).join(".cargo"));
    let home = env::var_os("CARGO_HOME").map(PathBuf::from).or(home).unwrap_or_default();
    let registries = fs::read_dir(home.join("registry/src")).into_iter().flatten().flatten();
    let remapped = |registry: fs::DirEntry| {
        format!("--remap-path-prefix={}=crates", registry.path().display())
    };
    registries.map(remapped).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tidy::repository_root;

    /// The number of the section with imports.
    const IMPORTS: u8 = 2;
    /// The number of the section with the functions' code.
    const CODE: u8 = 10;
    /// A page should open on a phone.
    const MODULE_BYTES_MAX: usize = 400 << 10;

    /// The numbers of the module's sections, in order; `None` if it is no WebAssembly module.
    fn sections(module: &[u8]) -> Option<Vec<u8>> {
        let mut rest = module.strip_prefix(b"\0asm\x01\0\0\0")?;
        let mut numbers = Vec::new();
        while let Some((&number, after)) = rest.split_first() {
            let digits = after.iter().take(5).position(|byte| byte & 0x80 == 0)? + 1;
            let length = after[..digits].iter().rev();
            let length =
                length.fold(0, |length: usize, byte| (length << 7) | usize::from(byte & 0x7f));
            rest = after.get(digits..)?.get(length..)?;
            numbers.push(number);
        }
        Some(numbers)
    }

    fn assert_stands_alone(module: &[u8]) {
        let sections = sections(module).expect("a module");
        assert!(sections.contains(&CODE) && !sections.contains(&IMPORTS), "{sections:?}");
        assert!(module.len() < MODULE_BYTES_MAX, "{} bytes", module.len());
        for path in ["/home/", "/root/", "/tmp/", "registry"] {
            let is_named = module.windows(path.len()).any(|part| part == path.as_bytes());
            assert!(!is_named, "the module names {path}");
        }
    }

    #[test]
    fn the_stored_module_stands_alone() {
        assert_stands_alone(&fs::read(repository_root().join(MODULE)).unwrap());
    }

    #[test]
    #[ignore = "make test-all"]
    fn the_module_can_be_built_again() {
        let sysroot = Command::new("rustc").args(["--print", "sysroot"]).output().unwrap().stdout;
        let sysroot = String::from_utf8(sysroot).unwrap();
        if !Path::new(sysroot.trim()).join("lib/rustlib").join(TARGET).join("lib").exists() {
            let reason = format!("run `rustup target add {TARGET}`");
            return ledger_test_support::skip("rebuild of verifier.wasm", reason);
        }
        let built = build(&repository_root()).unwrap();
        assert_stands_alone(&fs::read(built).unwrap());
    }

    #[test]
    fn an_import_is_found() {
        let module = b"\0asm\x01\0\0\0\x02\x81\0\0\x0a\x01\0";
        assert_eq!(sections(module), Some(vec![IMPORTS, CODE]));
        assert_eq!(sections(&module[..10]), None);
        assert_eq!(sections(b"other"), None);
    }
}
