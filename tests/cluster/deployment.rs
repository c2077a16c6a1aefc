//! The settings that the binary reports, compared with the deployment manifest and what operators rely on.

use std::collections::BTreeMap;
use std::process::{Command, Output};

use ledger_tests::{repository_file, server_program, tool_program};
use serde_json::Value;

use super::pods::manifest::Manifest;

/// Settings that operators rely on, with their defaults.
const PROMISED: [(&str, &str); 7] = [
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
fn promised_names_have_their_defaults() {
    let settings = settings(&[]);
    for (name, default) in PROMISED {
        let row = settings.get(name).unwrap_or_else(|| panic!("{name} is no setting"));
        assert_eq!((&row["default"], &row["value"]), (&default.into(), &default.into()), "{name}");
        assert_eq!(row["origin"], "default");
    }
    for name in ["LEDGER_NODE_ID", "LEDGER_PEERS", "LEDGER_ADVERTISE_ADDR", "LEDGER_CLUSTER_DOMAIN"]
    {
        assert!(settings.contains_key(name), "{name}");
    }
    // Since nodes come and go: how long one may be silent, and how long one waits to be let go. Since vaults leave
    // quarantine: whether operators want to look first. Since hot shards are split: from how many writes on.
    // Since connections can be encrypted: where the certificate is. Since leader leases: whether the clock can stop.
    assert!(settings.len() <= 46, "{} settings", settings.len());
}

#[test]
fn the_manifest_sets_what_the_binary_knows() {
    let deployed = Manifest::read().environment;
    assert!(deployed.len() >= 4, "{deployed:?}");
    let known = settings(&[]);
    for (name, _) in &deployed {
        assert!(known.contains_key(name), "{name} is deployed and no setting");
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
fn flags_go_before_the_environment_and_that_before_the_file() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("ledger.toml");
    std::fs::write(&file, "shards = 2\ntick_ms = 70\nzone = \"file\"\n").unwrap();
    let environment = [("LEDGER_SHARDS", "3"), ("LEDGER_TICK_MS", "60")];
    let arguments = ["--format", "json", "--config", file.to_str().unwrap(), "--shards", "4"];
    let output = print_settings(&environment, &arguments);
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let rows: Vec<Value> = serde_json::from_slice(&output.stdout).unwrap();
    let value = |name: &str| {
        let row = rows.iter().find(|row| row["env"] == name).unwrap();
        (row["value"].as_str().unwrap(), row["origin"].as_str().unwrap())
    };
    assert_eq!(value("LEDGER_SHARDS"), ("4", "flag"));
    assert_eq!(value("LEDGER_TICK_MS"), ("60", "environment"));
    assert_eq!(value("LEDGER_ZONE"), ("file", "file"));
    assert_eq!(value("LEDGER_LOG"), ("info", "default"));
    let output = print_settings(&environment, &["--origin"]);
    let text = String::from_utf8(output.stdout).unwrap();
    assert!(text.contains("LEDGER_SHARDS=3  # environment"), "{text}");
}

/// Variables for the tools, in the same shell or pod, are not an error for a server.
#[test]
fn settings_before_a_subcommand_take_effect() {
    let mut command = Command::new(server_program());
    let output = command.args(["--zone", "east", "config", "print"]).env_clear().output().unwrap();
    assert!(String::from_utf8_lossy(&output.stdout).contains("LEDGER_ZONE=east\n"), "{output:?}");
    let output = print_settings(&[], &["--data-dir", "s3://bucket/data"]);
    assert!(String::from_utf8_lossy(&output.stderr).contains("URLs are not"), "{output:?}");
}

#[test]
fn variables_of_the_tools_are_none_of_the_server() {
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
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && said.is_empty(), "{said}");
}

/// The script that fills the image makes the names under which operators call the tool, and leaves out what they do not
/// need.
#[test]
fn the_image_has_every_name_of_the_tool_and_small_programs() {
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
