//! Tests for the precedence, validation and error messages of settings.

use std::time::Duration;

use ledger_proof::Threshold;

use super::names::{RENAMED, REPLACED};
use super::*;

fn gather(flags: &[(&str, &str)], env: &[(&str, &str)]) -> Result<RawConfig, ConfigError> {
    let flags: Vec<_> = flags.iter().map(|(a, b)| ((*a).to_owned(), (*b).to_owned())).collect();
    RawConfig::gather(&flags, env.iter().map(|(a, b)| (a.into(), b.into())), None)
}

fn machine(host_name: &str, processors: usize) -> Machine<'_> {
    Machine { host_name, full_name: None, processors, memory_bytes: 8 << 30 }
}

/// The settings of a node with these flags, on a machine with two processors.
fn configured(flags: &[(&str, &str)]) -> Result<Config, ConfigError> {
    Config::from_raw(&gather(flags, &[]).expect("known settings"), machine("host", 2))
}

#[test]
fn cache_sizes_default_to_share_of_memory() {
    let config = configured(&[("tree-cache-size", "1MiB")]).expect("valid");
    assert_eq!((config.tree_cache_bytes, config.block_cache_bytes), (1 << 20, 984 << 20));
    let error = configured(&[("tree-cache-size", "1023")]).expect_err("too small").to_string();
    assert!(error.contains("tree-cache-size"), "{error}");
}

#[test]
fn precedence_is_flags_then_environment_then_defaults() {
    let raw = gather(&[("shards", "4")], &[("LEDGER_SHARDS", "2"), ("BOOTSTRAP_EXPECT", "1")])
        .expect("known settings");
    assert_eq!(raw.get("shards"), ("4", Origin::Flag));
    assert_eq!(raw.get("bootstrap-expect"), ("1", Origin::Environment));
    assert_eq!(raw.get("data-dir"), ("/data", Origin::Default));
    let config = Config::from_raw(&raw, machine("ledger-2", 2)).expect("valid");
    assert_eq!((config.name.as_str(), config.shards, config.worker_threads), ("2", 4, 1));
}

/// The warnings about ignored variables.
fn warnings(env: &[(&str, &str)]) -> Vec<String> {
    let raw = gather(&[], env).expect("unknown variables are not an error");
    raw.warnings().to_vec()
}

#[test]
fn unknown_flag_fails_and_unknown_variable_warns() {
    let error = gather(&[("data-dri", "x")], &[]).expect_err("unknown");
    assert!(error.to_string().contains("`data-dir`"), "{error}");
    let output = warnings(&[("LEDGER_SHARD", "4")]);
    assert_eq!(output, ["ignoring unknown setting LEDGER_SHARD; did you mean LEDGER_SHARDS?"]);
    let output = warnings(&[("LEDGER_FOO", "4"), ("LEDGER_HTTP_PORT", "9090")]);
    assert_eq!(output[0], "ignoring unknown setting LEDGER_FOO");
    assert_eq!(output.len(), 2, "a port variable that is not a service link may be a mistake");
}

#[test]
fn legacy_variables_are_read_with_deprecation_warning() {
    for (earlier, present) in [
        ("DATA_DIR", "LEDGER_DATA_DIR"),
        ("LISTEN_ADDR", "LEDGER_LISTEN_ADDR"),
        ("METRICS_ADDR", "LEDGER_HTTP_ADDR"),
    ] {
        let name = format!("INFERADB__LEDGER__{earlier}");
        let value_of = |environment: &[(&str, &str)]| {
            let raw = gather(&[], environment).expect("it is known");
            assert_eq!(raw.warnings(), [format!("{name} is deprecated; rename it to {present}")]);
            let value = raw.written().find(|(env, ..)| *env == present);
            value.map(|(_, value, origin)| (value.to_owned(), origin))
        };
        let value = |value: &str| Some((value.to_owned(), Origin::Environment));
        assert_eq!(value_of(&[(&name, "x")]), value("x"));
        assert_eq!(
            value_of(&[(present, "y"), (&name, "x")]),
            value("y"),
            "the current name takes precedence"
        );
    }
    for (earlier, present) in RENAMED.iter().chain(REPLACED) {
        assert!(SETTINGS.iter().any(|setting| setting.env == *present), "{earlier}: {present}");
    }
}

#[test]
fn legacy_variables_with_incompatible_values_are_ignored() {
    let hint = "; did you mean LEDGER_HEADLESS_SERVICE?";
    for earlier in ["DISCOVERY_DOMAIN", "PEERS"] {
        let name = format!("INFERADB__LEDGER__{earlier}");
        let expected = format!("ignoring unknown setting {name}{hint}");
        assert_eq!(warnings(&[(name.as_str(), "ledger.default.svc")]), [expected]);
    }
    let gone = "INFERADB__LEDGER__BOOTSTRAP_TIMEOUT_SECS";
    let output = warnings(&[(gone, "120"), ("INFERADB__CONTROL__PORT", "1")]);
    assert_eq!(output, [format!("ignoring unknown setting {gone}")]);
}

#[test]
fn kubernetes_service_links_cause_no_warning() {
    let mut links = vec![("HOME".to_owned(), "/")];
    for service in ["LEDGER", "LEDGER_CLIENT", "LEDGER_HTTP_ADDR"] {
        links.push((format!("{service}_SERVICE_HOST"), "10.0.0.1"));
        links.push((format!("{service}_SERVICE_PORT"), "50051"));
        links.push((format!("{service}_SERVICE_PORT_GRPC"), "50051"));
        links.push((format!("{service}_PORT"), "tcp://10.0.0.1:50051"));
        links.push((format!("{service}_PORT_50051_TCP"), "tcp://10.0.0.1:50051"));
        links.push((format!("{service}_PORT_50051_TCP_PROTO"), "tcp"));
        links.push((format!("{service}_PORT_53_UDP_ADDR"), "10.0.0.1"));
    }
    let links: Vec<_> = links.iter().map(|(name, value)| (name.as_str(), *value)).collect();
    assert_eq!(warnings(&links), Vec::<String>::new());
}

#[cfg(unix)]
#[test]
fn non_utf8_variable_fails_only_if_it_is_a_setting() {
    use std::os::unix::ffi::OsStringExt as _;
    let latin = || OsString::from_vec(b"caf\xe9".to_vec());
    let gather = |name: OsString| RawConfig::gather(&[], [(name, latin())].into_iter(), None);
    for name in ["SOMEBODY".into(), "LEDGER_PORT".into(), latin()] {
        gather(name).expect("ignored");
    }
    let error = gather("LEDGER_DATA_DIR".into()).expect_err("not UTF-8").to_string();
    assert!(error.contains("data-dir") && error.contains("UTF-8"), "{error}");
}

#[test]
fn test_variables_are_known_only_with_failpoints() {
    for name in ["LEDGER_TEST_DIAL", "LEDGER_TEST_POINTS"] {
        assert_eq!(warnings(&[(name, "x")]).is_empty(), cfg!(feature = "failpoints"), "{name}");
    }
    assert_eq!(warnings(&[("LEDGER_TEST_OTHER", "x")]).len(), 1);
}

#[test]
fn config_file_is_read_and_unknown_keys_rejected() {
    let folder = tempfile::tempdir().expect("a directory");
    let path = folder.path().join("ledger.toml");
    std::fs::write(&path, "shards = 3\npeers = \"a:1, b:2\"\n").expect("written");
    let raw = RawConfig::gather(&[], std::iter::empty(), Some(&path)).expect("known keys");
    assert_eq!(raw.get("shards"), ("3", Origin::File));
    let config = Config::from_raw(&raw, machine("host", 8)).expect("valid");
    assert_eq!(config.peers, ["a:1", "b:2"]);
    assert_eq!(config.name, "0");
    std::fs::write(&path, "data_dirr = 3\n").expect("written");
    let error = RawConfig::gather(&[], std::iter::empty(), Some(&path)).expect_err("unknown");
    assert!(error.to_string().contains("`data_dir`"), "{error}");
}

#[test]
fn deleted_retention_accepts_duration_or_unlimited() {
    let retention =
        |value| configured(&[("deleted-retention", value)]).map(|config| config.deleted_retention);
    let days = |days: u64| Some(Duration::from_secs(days * 86_400));
    assert_eq!(configured(&[]).expect("valid").deleted_retention, days(30));
    assert_eq!(retention("0s").expect("valid"), days(0));
    assert_eq!(retention("24h").expect("valid"), days(1));
    assert_eq!(retention("unlimited").expect("valid"), None);
    for wrong in ["", "0", "-1s", "86400", "never", "101years"] {
        let error = retention(wrong).expect_err("invalid duration").to_string();
        for part in ["deleted-retention", "such as `30s`", "or `unlimited`"] {
            assert!(error.contains(part), "{error}");
        }
    }
}

#[test]
fn words_disable_features_and_zero_is_rejected() {
    let words = [
        ("namespace-operations-per-second", "unlimited"),
        ("expiry-interval", "off"),
        ("max-clock-skew", "unlimited"),
        ("checkpoint-interval", "off"),
        ("scrub-rate", "off"),
        ("readiness-timeout", "never"),
        ("split-writes-per-second", "off"),
        ("shutdown-drain-timeout", "off"),
        ("history-blocks", "unlimited"),
    ];
    let config = configured(&words).expect("valid");
    let Config { expiry_interval, clock_skew_max, checkpoint_interval, ready_wait, .. } = config;
    assert_eq!(
        [expiry_interval, clock_skew_max, checkpoint_interval, ready_wait],
        [Duration::ZERO; 4]
    );
    assert_eq!((config.namespace_operations_per_second, config.scrub_bytes_per_second), (0, 0));
    assert_eq!((config.split_writes, config.history_blocks), (None, None));
    for (flag, word) in words {
        for zero in ["0", "0s", "0MiB/s"] {
            let error = configured(&[(flag, zero)]).expect_err("zero").to_string();
            assert!(error.contains(flag) && error.ends_with(&format!("or `{word}`")), "{error}");
        }
    }
}

#[test]
fn effective_values_include_derived_defaults_and_parse_back() {
    let config = configured(&[]).expect("valid");
    let values: Vec<_> = SETTINGS.iter().map(|setting| config.effective_value(setting)).collect();
    let flags: Vec<_> = SETTINGS
        .iter()
        .zip(&values)
        .map(|(setting, value)| (setting.flag, value.as_str()))
        .collect();
    for expected in
        [("block-cache-size", "984MiB"), ("advertise-addr", "host:50051"), ("tls-dir", "")]
    {
        assert!(flags.contains(&expected), "{expected:?} is not in {flags:?}");
    }
    assert_eq!(configured(&flags).expect("valid").tree_cache_bytes, config.tree_cache_bytes);
}

#[test]
fn signature_threshold_must_be_reachable_by_every_voter_set() {
    let read = |value: &str, members: &str, replicas: &str| {
        let flags = [
            ("signature-threshold", value),
            ("bootstrap-expect", members),
            ("replication-factor", replicas),
        ];
        configured(&flags).map(|config| config.note_threshold)
    };
    assert_eq!(read("majority", "3", "3").expect("legal"), Threshold::Majority);
    assert_eq!(read("all", "3", "3").expect("legal"), Threshold::Fixed(3));
    assert_eq!(read("all", "1", "3").expect("legal"), Threshold::Fixed(1));
    assert_eq!(read("3", "5", "3").expect("legal"), Threshold::Fixed(3));
    for (value, members, replicas, why) in [
        ("0", "3", "3", "from 1 to 3"),
        ("4", "3", "3", "from 1 to 3"),
        ("4", "5", "3", "from 1 to 3"),
        ("all", "5", "3", "`all` needs"),
        ("most", "3", "3", "expected majority or all"),
    ] {
        let error = read(value, members, replicas).expect_err("no note could meet it").to_string();
        assert!(error.contains(why) && error.contains("signature-threshold"), "{value}: {error}");
    }
}

#[test]
fn invalid_value_error_names_setting_and_origin() {
    let raw = gather(&[], &[("LEDGER_LISTEN_ADDR", "localhost")]).expect("known");
    let error = Config::from_raw(&raw, machine("host", 2)).expect_err("no port").to_string();
    assert!(error.contains("listen-addr") && error.contains("environment"), "{error}");
    let too_small = [
        ("shards", "0"),
        ("raft-log-max-entries", "9"),
        ("raft-log-max-size", "65535"),
        ("snapshot-rate", "0"),
    ];
    for (flag, value) in too_small {
        let error = configured(&[(flag, value)]).expect_err("too small").to_string();
        assert!(error.contains(flag), "{error}");
    }
}

#[test]
fn client_share_is_at_least_one() {
    let config = configured(&[("client-share-percent", "25")]).expect("valid");
    assert_eq!([320, 2].map(|all| config.client_max(all)), [80, 1]);
}

/// The settings table in the deployment guide is generated from `SETTINGS`. Run with `UPDATE_SETTINGS=1` to update it.
#[test]
fn settings_table_in_docs_is_up_to_date() {
    const MARKS: [&str; 2] = ["<!-- settings:begin -->\n", "<!-- settings:end -->"];
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/operations/deployment.md");
    let page = std::fs::read_to_string(&path).expect("the page exists");
    let (before, rest) = page.split_once(MARKS[0]).expect("the table begins");
    let (_, after) = rest.split_once(MARKS[1]).expect("the table ends");
    let rows = SETTINGS.iter().map(|Setting { env, flag, default, doc, .. }| {
        let default = match default {
            DefaultValue::Literal(value) => format!("`{value}`"),
            DefaultValue::Derived(words, _) | DefaultValue::Unset(words) => (*words).to_owned(),
        };
        format!("| `{env}` | `--{flag}` | {default} | {doc} |\n")
    });
    let head = "| variable | flag | default | meaning |\n| --- | --- | --- | --- |\n";
    let table = head.to_owned() + &rows.collect::<String>();
    let expected = [before, MARKS[0], &table, MARKS[1], after].concat();
    if std::env::var_os("UPDATE_SETTINGS").is_some() {
        return std::fs::write(&path, &expected).expect("the page can be written");
    }
    assert!(page == expected, "the table is not up to date: run this test with UPDATE_SETTINGS=1");
}

#[test]
fn pod_derives_advertise_address_and_headless_service() {
    let config = |environment: &[(&str, &str)], full_name| {
        let raw = gather(&[], environment).expect("known");
        Config::from_raw(&raw, Machine { full_name, ..machine("dev-ledger-2", 2) }).expect("valid")
    };
    let pod = config(&[], Some("dev-ledger-2.dev-ledger.space.svc.cluster.local"));
    assert_eq!(pod.advertise_addr, "dev-ledger-2.dev-ledger.space.svc.cluster.local:50051");
    assert_eq!((pod.headless_service.as_str(), pod.name.as_str()), ("dev-ledger:50051", "2"));
    let other = config(&[("LEDGER_LISTEN_ADDR", "[::]:7000")], None);
    assert_eq!(other.advertise_addr, "dev-ledger-2:7000");
    assert_eq!(other.headless_service, "inferadb-ledger:50051");
    let listening = config(&[("LEDGER_LISTEN_ADDR", "10.0.0.1:7000")], Some("a.b"));
    assert_eq!(listening.advertise_addr, "10.0.0.1:7000");
    let peers = config(&[("LEDGER_PEERS", "ledger-0.ledger, 10.0.0.2:7000")], None).peers;
    assert_eq!(peers, ["ledger-0.ledger:50051", "10.0.0.2:7000"]);
}
