//! Tests `xtask/rocksdb-cxx.sh` as a build script calls it, once per source file, on a small fake crate.

#![expect(clippy::unwrap_used, reason = "a failed test stops and says why")]

use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use tempfile::TempDir;

fn script() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("rocksdb-cxx.sh")
}

/// Writes a shell script that can be executed.
fn write_program(path: &Path, commands: &str) {
    fs::write(path, format!("#!/bin/sh\n{commands}\n")).unwrap();
    fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
}

/// Number of source files in the crate. Exceeds the number of compilation groups, so that most files share a group.
const FILES: usize = 30;

/// Shell condition: true if the compiler is called for an object file.
const IS_COMPILING: &str = r#"case " $* " in *" -c "*) true ;; *) false ;; esac"#;

/// A crate laid out like librocksdb-sys, with its own cache, and a compiler that logs its calls.
struct Build {
    root: TempDir,
}

impl Build {
    fn new() -> Build {
        let build = Build { root: tempfile::tempdir().unwrap() };
        for directory in ["crate/rocksdb/db", "crate/include", "out", "cache"] {
            fs::create_dir_all(build.path(directory)).unwrap();
        }
        fs::write(build.path("crate/include/value.h"), "#define VALUE 1\n").unwrap();
        let names: Vec<String> = (0..FILES).map(|number| format!("db/file_{number}.cc")).collect();
        for (number, name) in names.iter().enumerate() {
            let text = format!("#include <value.h>\nint part_{number}() {{ return VALUE; }}\n");
            fs::write(build.path("crate/rocksdb").join(name), text).unwrap();
        }
        fs::write(build.path("crate/rocksdb_lib_sources.txt"), names.join("\n")).unwrap();
        build.write_compiler("");
        build
    }

    /// Makes the compiler run these shell commands first.
    fn write_compiler(&self, first: &str) {
        let log = "echo \"$*\" >>\"${0%/*}/calls\"";
        write_program(&self.path("compiler"), &format!("{log}\n{first}\nexec c++ \"$@\""));
    }

    fn path(&self, name: &str) -> PathBuf {
        self.root.path().join(name)
    }

    fn write_source(&self, number: usize, text: &str) {
        fs::write(self.path(&format!("crate/rocksdb/db/file_{number}.cc")), text).unwrap();
    }

    fn run(&self, arguments: &[&str]) -> Output {
        let with_progress = "exec 9>>\"$0\"; exec bash \"$@\"";
        let mut command = Command::new("bash");
        command.args(["-c", with_progress]).arg(self.path("progress"));
        command.arg(script()).args(arguments).current_dir(self.path("crate"));
        command.env("CARGO_PKG_NAME", "librocksdb-sys").env("CARGO_PKG_VERSION", "1.2.3");
        command.env("OUT_DIR", self.path("out")).env("LEDGER_ROCKSDB_CACHE", self.path("cache"));
        command.env("LEDGER_CXX", self.path("compiler")).env("LEDGER_PROGRESS_FD", "9");
        command.output().unwrap()
    }

    /// Compiles one file as the `cc` crate does. Returns the object's path.
    fn compile(&self, number: usize, flags: &[&str]) -> PathBuf {
        let object = self.path(&format!("out/{number}.o"));
        let include = self.path("crate/include");
        let source = format!("rocksdb/db/file_{number}.cc");
        let mut arguments = flags.to_vec();
        arguments.extend(["-I", include.to_str().unwrap(), "-o", object.to_str().unwrap(), "-c"]);
        arguments.push(&source);
        let output = self.run(&arguments);
        let printed = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{source}: {printed}");
        object
    }

    /// Compiles all files; returns their objects and the progress output.
    fn compile_all(&self, flags: &[&str]) -> (Vec<PathBuf>, String) {
        let _ = fs::remove_file(self.path("progress"));
        let objects = (0..FILES).map(|number| self.compile(number, flags)).collect();
        (objects, fs::read_to_string(self.path("progress")).unwrap())
    }

    /// Links a program that needs each file's function, and returns its result.
    fn sum_of_parts(&self, objects: &[PathBuf]) -> i32 {
        let declarations: String = (0..FILES).map(|n| format!("int part_{n}();\n")).collect();
        let calls: Vec<String> = (0..FILES).map(|number| format!("part_{number}()")).collect();
        let text = format!("{declarations}int main() {{ return {}; }}\n", calls.join(" + "));
        fs::write(self.path("main.cc"), text).unwrap();
        let program = self.path("program");
        let mut linker = Command::new("c++");
        linker.arg("-o").arg(&program).arg(self.path("main.cc")).args(objects);
        assert!(linker.status().unwrap().success(), "each function is defined once");
        Command::new(program).status().unwrap().code().unwrap()
    }

    /// Returns and clears the logged compiler calls that compiled real code.
    fn take_calls(&self) -> Vec<String> {
        let calls = fs::read_to_string(self.path("calls")).unwrap_or_default();
        let _ = fs::remove_file(self.path("calls"));
        let of_code = |call: &&str| call.contains(" -c ") && !call.contains("/dev/null");
        calls.lines().filter(of_code).map(str::to_owned).collect()
    }
}

#[test]
#[ignore = "make test-all"]
fn cache_is_shared_between_profiles() {
    let build = Build::new();
    let (objects, printed) = build.compile_all(&["-O0", "-g", "-DKEPT=1"]);
    assert_eq!(build.sum_of_parts(&objects), i32::try_from(FILES).unwrap());
    let calls = build.take_calls();
    assert!(calls.len() < FILES * 3 / 4, "{} calls for {FILES} files", calls.len());
    assert!(
        calls.iter().all(|call| call.contains("-DKEPT=1") && call.contains("-O2")),
        "{calls:?}"
    );
    assert!(!calls.iter().any(|call| call.contains("-O0") || call.contains(" -g")), "{calls:?}");
    let last = format!("RocksDB: {0} of {0}", calls.len());
    assert!(printed.trim_end().ends_with(&last), "{printed}");

    // A clean build of another profile, and a rebuild after the build directory was deleted.
    for flags in [["-O0", "-g", "-DKEPT=1"].as_slice(), &["-O2", "-DKEPT=1"]] {
        fs::remove_dir_all(build.path("out")).unwrap();
        fs::create_dir(build.path("out")).unwrap();
        let (objects, printed) = build.compile_all(flags);
        assert_eq!(build.sum_of_parts(&objects), i32::try_from(FILES).unwrap());
        assert_eq!((build.take_calls(), printed.as_str()), (Vec::new(), ""));
    }
}

#[test]
#[ignore = "make test-all"]
fn cache_key_covers_definitions_and_headers() {
    let build = Build::new();
    build.compile_all(&["-DONE"]);
    let groups = build.take_calls().len();
    build.compile_all(&["-DTWO"]);
    assert_eq!(build.take_calls().len(), groups);
    fs::write(build.path("crate/include/value.h"), "#define VALUE 2\n").unwrap();
    let (objects, _) = build.compile_all(&["-DTWO"]);
    assert_eq!(build.take_calls().len(), groups);
    assert_eq!(build.sum_of_parts(&objects), i32::try_from(2 * FILES).unwrap());
}

#[test]
#[ignore = "make test-all"]
fn unity_conflict_falls_back_to_separate_compilation() {
    let build = Build::new();
    for number in [0, 1] {
        let text = format!(
            "static int same() {{ return 1; }}\nint part_{number}() {{ return same(); }}\n"
        );
        build.write_source(number, &text);
    }
    let (objects, printed) = build.compile_all(&[]);
    assert_eq!(build.sum_of_parts(&objects), i32::try_from(FILES).unwrap());
    assert!(printed.contains("do not compile together"), "{printed}");
}

#[test]
#[ignore = "make test-all"]
fn compile_error_is_not_cached() {
    let build = Build::new();
    build.write_source(0, "int part_0() { return missing; }\n");
    let object = build.path("out/0.o");
    let output = build.run(&["-o", object.to_str().unwrap(), "-c", "rocksdb/db/file_0.cc"]);
    assert!(!output.status.success());
    assert!(String::from_utf8_lossy(&output.stderr).contains("missing"));
    assert!(!object.exists());
    assert_eq!(fs::read_dir(build.path("cache")).unwrap().count(), 0);
    build.write_source(0, "int part_0() { return 1; }\n");
    let (objects, _) = build.compile_all(&[]);
    assert_eq!(build.sum_of_parts(&objects), i32::try_from(FILES).unwrap());
}

#[test]
#[ignore = "make test-all"]
fn killed_build_leaves_no_partial_output() {
    let build = Build::new();
    // The compiler writes a part of the object, and its caller is killed.
    let write = r#"[ "$before" != -o ] || echo half >"$argument""#;
    let half = format!("for argument; do {write}; before=\"$argument\"; done");
    build.write_compiler(&format!("if {IS_COMPILING}; then {half}; kill -KILL $PPID; exit 1; fi"));
    let object = build.path("out/0.o");
    let output = build.run(&["-o", object.to_str().unwrap(), "-c", "rocksdb/db/file_0.cc"]);
    assert!(!output.status.success() && !object.exists());
    let mut kept = fs::read_dir(build.path("cache")).unwrap().map(|entry| entry.unwrap().path());
    assert!(kept.all(|path| path.is_dir()), "a group is a file");
    build.write_compiler("");
    let (objects, _) = build.compile_all(&[]);
    assert_eq!(build.sum_of_parts(&objects), i32::try_from(FILES).unwrap());
}

#[test]
#[ignore = "make test-all"]
fn concurrent_builds_share_unity_groups() {
    let builds = [Build::new(), Build::new()];
    fs::remove_dir(builds[1].path("cache")).unwrap();
    symlink(builds[0].path("cache"), builds[1].path("cache")).unwrap();
    // Make both compile the first group concurrently: each waits until the other has started.
    let meeting = builds[0].path("cache/meeting");
    fs::create_dir(&meeting).unwrap();
    for (number, build) in builds.iter().enumerate() {
        let (own, other) =
            (meeting.join(number.to_string()), meeting.join((1 - number).to_string()));
        let wait = format!(
            "for _ in $(seq 1000); do [ ! -e '{}' ] || break; sleep 0.01; done",
            other.display()
        );
        let meet = format!("touch '{}'; {wait}", own.display());
        build.write_compiler(&format!("if {IS_COMPILING}; then {meet}; fi"));
    }
    std::thread::scope(|scope| {
        let running = builds.each_ref().map(|build| scope.spawn(move || build.compile_all(&[])));
        for (build, running) in builds.iter().zip(running) {
            let (objects, _) = running.join().unwrap();
            assert_eq!(build.sum_of_parts(&objects), i32::try_from(FILES).unwrap());
        }
    });
}

#[test]
#[ignore = "make test-all"]
fn unwritable_cache_does_not_fail_build() {
    let build = Build::new();
    fs::remove_dir(build.path("cache")).unwrap();
    fs::write(build.path("cache"), "a file in the way").unwrap();
    let (objects, printed) = build.compile_all(&[]);
    assert_eq!(build.sum_of_parts(&objects), i32::try_from(FILES).unwrap());
    assert_eq!(printed.matches("nothing can be kept in").count(), 1, "{printed}");
}

#[test]
fn compiler_selection_prefers_clang() {
    let tools = tempfile::tempdir().unwrap();
    let found = |own: &str| {
        // Only these compilers are in `PATH`.
        let alone = "bash=$BASH PATH=$0; exec \"$bash\" \"$@\"";
        let mut command = Command::new("bash");
        command.args(["-c", alone]).arg(tools.path()).arg(script()).arg("--version");
        let output = command.env("LEDGER_CXX", own).output().unwrap();
        String::from_utf8(output.stdout).unwrap()
    };
    for name in ["c++", "g++", "clang++"] {
        write_program(&tools.path().join(name), &format!("echo {name}"));
        assert_eq!(found("").trim_end(), name);
    }
    assert_eq!(found("g++").trim_end(), "g++", "LEDGER_CXX overrides the choice");
}

#[test]
fn compiler_named_by_cxx_is_forwarded_by_make() {
    let folder = tempfile::tempdir().unwrap();
    let rules = folder.path().join("show.mk");
    fs::write(&rules, "show:\n\t@echo \"$${LEDGER_CXX-none}, $${CXX-none}\"\n").unwrap();
    let passed_on = |own: Option<&str>, arguments: &[&str]| {
        let mut command = Command::new("make");
        command.args(["-s", "-f", "Makefile", "-f"]).arg(&rules).arg("show").args(arguments);
        command.current_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join(".."));
        for inherited in ["CXX", "LEDGER_CXX", "MAKEFLAGS", "MFLAGS", "MAKELEVEL"] {
            command.env_remove(inherited);
        }
        let output = command.envs(own.map(|own| ("CXX", own))).output().unwrap();
        String::from_utf8(output.stdout).unwrap()
    };
    // Without CXX, cargo takes the script from its configuration.
    assert_eq!(passed_on(None, &[]).trim_end(), "none, none");
    assert_eq!(passed_on(Some("mine"), &[]).trim_end(), "mine, none");
    assert_eq!(passed_on(None, &["CXX=mine"]).trim_end(), "mine, none");
}

#[test]
fn compiler_wrapper_passes_other_sources_through() {
    let build = Build::new();
    fs::write(build.path("crate/other.cc"), "int other() { return 1; }\n").unwrap();
    let object = build.path("out/other.o");
    let output = build.run(&["-O0", "-g", "-o", object.to_str().unwrap(), "-c", "other.cc"]);
    assert!(output.status.success() && object.exists());
    assert!(build.take_calls()[0].starts_with("-O0 -g -o "));
    assert!(build.run(&["--version"]).status.success());
}

#[test]
fn compiler_wrapper_skips_unused_sources() {
    let build = Build::new();
    fs::write(build.path("crate/rocksdb/db/repair.cc"), "#error must not be compiled\n").unwrap();
    let sources = "db/file_0.cc\ndb/repair.cc\ndb/file_1.cc";
    fs::write(build.path("crate/rocksdb_lib_sources.txt"), sources).unwrap();
    let object = build.path("out/repair.o");
    let output = build.run(&["-o", object.to_str().unwrap(), "-c", "rocksdb/db/repair.cc"]);
    assert!(output.status.success() && object.exists(), "{output:?}");
    // The file is not part of its neighbors' group either.
    build.compile(0, &[]);
    build.compile(1, &[]);
}
