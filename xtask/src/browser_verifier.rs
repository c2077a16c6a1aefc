//! `cargo xtask verifier`: builds the WebAssembly verifier that the server embeds for its web page.
//!
//! The module is committed, so that building the server needs no second compiler target. `client/tests/browser.rs`
//! detects a stale module whose results differ from the source's.

use std::env;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::Error;
use crate::process_tests::status_of;

/// The committed module that the server embeds.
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

/// Flags that keep this machine's paths out of the module. Panic messages would otherwise embed them.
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

    /// The ID of the import section.
    const IMPORTS: u8 = 2;
    /// The ID of the code section.
    const CODE: u8 = 10;
    /// Size limit, so that the page loads quickly on a phone.
    const MODULE_BYTES_MAX: usize = 400 << 10;

    /// The module's section IDs in order; `None` if it is not a WebAssembly module.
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

    fn assert_self_contained(module: &[u8]) {
        let sections = sections(module).expect("a module");
        assert!(sections.contains(&CODE) && !sections.contains(&IMPORTS), "{sections:?}");
        assert!(module.len() < MODULE_BYTES_MAX, "{} bytes", module.len());
        for path in ["/home/", "/root/", "/tmp/", "registry"] {
            let is_named = module.windows(path.len()).any(|part| part == path.as_bytes());
            assert!(!is_named, "the module names {path}");
        }
    }

    #[test]
    fn committed_module_is_self_contained() {
        assert_self_contained(&fs::read(repository_root().join(MODULE)).unwrap());
    }

    #[test]
    #[ignore = "make test-all"]
    fn wasm_module_rebuilds() {
        let sysroot = Command::new("rustc").args(["--print", "sysroot"]).output().unwrap().stdout;
        let sysroot = String::from_utf8(sysroot).unwrap();
        if !Path::new(sysroot.trim()).join("lib/rustlib").join(TARGET).join("lib").exists() {
            let reason = format!("run `rustup target add {TARGET}`");
            return ledger_test_support::skip("rebuild of verifier.wasm", reason);
        }
        let built = build(&repository_root()).unwrap();
        assert_self_contained(&fs::read(built).unwrap());
    }

    #[test]
    fn section_parser_finds_imports() {
        let module = b"\0asm\x01\0\0\0\x02\x81\0\0\x0a\x01\0";
        assert_eq!(sections(module), Some(vec![IMPORTS, CODE]));
        assert_eq!(sections(&module[..10]), None);
        assert_eq!(sections(b"other"), None);
    }
}
