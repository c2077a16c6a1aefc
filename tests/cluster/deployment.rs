//! Compares the settings that the binary reports with the deployment manifest and the documented defaults.

use std::collections::BTreeMap;
use std::process::{Command, Output};

use ledger_tests::{repository_file, server_program, tool_program};
use serde_json::Value;

use super::pods::manifest::Manifest;

/// Settings that operators rely on, with their defaults.
const DOCUMENTED_DEFAULTS: [(&str, &str); 7] = [
    ("LEDGER_LISTEN_ADDR", "0.0.0.0:50051"),
    ("LEDGER_HTTP_ADDR", "0.0.0.0:9090"),
    ("LEDGER_DATA_DIR", "/data"),
    ("BOOTSTRAP_EXPECT", "3"),
    ("LEDGER_SHARDS", "8"),
    ("LEDGER_REPLICATION_FACTOR", "3"),
    ("LEDGER_AUTO_CREATE_VAULTS", "false"),
];

fn print_settings(environment: &[(&str, &str)], arguments: &[&str]) -> Output {
    let mut command = Command::new(server_program());
    command.args(["config", "print"]).args(arguments).env_clear();
    command.envs(environment.iter().copied()).output().unwrap()
}

fn settings(environment: &[(&str, &str)]) -> BTreeMap<String, Value> {
    let output = print_settings(environment, &["--format", "json"]);
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let rows: Vec<Value> = serde_json::from_slice(&output.stdout).unwrap();
    rows.into_iter().map(|row| (row["env"].as_str().unwrap().to_owned(), row)).collect()
}

#[test]
fn settings_have_documented_defaults() {
    let settings = settings(&[]);
    for (name, default) in DOCUMENTED_DEFAULTS {
        let row = settings.get(name).unwrap_or_else(|| panic!("{name} is not a setting"));
        assert_eq!((&row["default"], &row["value"]), (&default.into(), &default.into()), "{name}");
        assert_eq!(row["origin"], "default");
    }
    for name in ["LEDGER_NODE_ID", "LEDGER_PEERS", "LEDGER_ADVERTISE_ADDR", "LEDGER_CLUSTER_DOMAIN"]
    {
        assert!(settings.contains_key(name), "{name}");
    }
}

#[test]
fn manifest_sets_only_known_settings() {
    let deployed = Manifest::read().environment;
    assert!(deployed.len() >= 4, "{deployed:?}");
    let known = settings(&[]);
    for (name, _) in &deployed {
        assert!(known.contains_key(name), "the manifest sets unknown setting {name}");
    }
    let environment: Vec<(&str, &str)> =
        deployed.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect();
    let taken = settings(&environment);
    for (name, value) in &environment {
        assert_eq!(
            (&taken[*name]["value"], &taken[*name]["origin"]),
            (&(*value).into(), &"environment".into())
        );
    }
}

#[test]
fn settings_precedence_is_flag_then_environment_then_file() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("ledger.toml");
    std::fs::write(&file, "shards = 2\ntick_interval = \"70ms\"\nzone = \"file\"\n").unwrap();
    let environment = [("LEDGER_SHARDS", "3"), ("LEDGER_TICK_INTERVAL", "60ms")];
    let arguments = ["--format", "json", "--config", file.to_str().unwrap(), "--shards", "4"];
    let output = print_settings(&environment, &arguments);
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let rows: Vec<Value> = serde_json::from_slice(&output.stdout).unwrap();
    let value = |name: &str| {
        let row = rows.iter().find(|row| row["env"] == name).unwrap();
        (row["value"].as_str().unwrap(), row["origin"].as_str().unwrap())
    };
    assert_eq!(value("LEDGER_SHARDS"), ("4", "flag"));
    assert_eq!(value("LEDGER_TICK_INTERVAL"), ("60ms", "environment"));
    assert_eq!(value("LEDGER_ZONE"), ("file", "file"));
    assert_eq!(value("LEDGER_LOG"), ("info", "default"));
    let output = print_settings(&environment, &["--origin"]);
    let text = String::from_utf8(output.stdout).unwrap();
    assert!(text.contains("LEDGER_SHARDS=3  # environment"), "{text}");
}

/// Flags before the subcommand are applied and validated too.
#[test]
fn settings_before_a_subcommand_take_effect() {
    let mut command = Command::new(server_program());
    let output = command.args(["--zone", "east", "config", "print"]).env_clear().output().unwrap();
    assert!(String::from_utf8_lossy(&output.stdout).contains("LEDGER_ZONE=east\n"), "{output:?}");
    let output = print_settings(&[], &["--data-dir", "s3://bucket/data"]);
    assert!(String::from_utf8_lossy(&output.stderr).contains("URLs are not"), "{output:?}");
}

#[test]
fn settings_ignore_cli_environment_variables() {
    let mut names = Vec::new();
    for arguments in [&["--help"][..], &["get", "--help"], &["workload", "run", "--help"]] {
        let mut command = Command::new(tool_program());
        let output = command.args(arguments).env_clear().output().unwrap();
        let help = String::from_utf8(output.stdout).unwrap();
        let shown = help.split("[env: ").skip(1);
        names.extend(shown.filter_map(|rest| Some(rest.split(['=', ']']).next()?.to_owned())));
    }
    names.sort();
    names.dedup();
    assert!(names.contains(&"LEDGER_ENDPOINTS".to_owned()), "{names:?}");
    let environment: Vec<(&str, &str)> = names.iter().map(|name| (name.as_str(), "1")).collect();
    let output = print_settings(&environment, &[]);
    let printed = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && printed.is_empty(), "{printed}");
}

/// The script that populates the image creates the CLI's aliases and strips debug information.
#[test]
fn image_has_cli_aliases_and_stripped_binaries() {
    const SERVER_BYTES_MAX: u64 = 60_000_000;
    let folder = tempfile::tempdir().unwrap();
    let (build, programs) = (server_program().parent().unwrap(), folder.path().join("programs"));
    let debug = folder.path().join("debug");
    let mut command = Command::new(repository_file("deploy/programs.sh"));
    let output = command.arg(build).args([&programs, &debug]).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    for name in ["ledger-admin", "grpcurl"] {
        assert_eq!(std::fs::read_link(programs.join(name)).unwrap().to_str(), Some("ledger-cli"));
    }
    for name in ["ledger", "ledger-cli"] {
        let program = programs.join(name);
        assert!(Command::new(&program).arg("--version").output().unwrap().status.success());
        let [bytes, left_out] = [program, debug.join(format!("{name}.debug"))]
            .map(|path| std::fs::metadata(path).unwrap().len());
        assert!(bytes < SERVER_BYTES_MAX && left_out > bytes / 4, "{name}: {bytes}, {left_out}");
    }
}
