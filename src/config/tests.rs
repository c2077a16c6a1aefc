//! Precedence, errors and validation of the settings.

use std::time::Duration;

use ledger_proof::Threshold;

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
fn caches_follow_the_memory_unless_they_are_set() {
    let config = configured(&[("tree-cache-bytes", "1048576")]).expect("valid");
    assert_eq!((config.tree_cache_bytes, config.block_cache_bytes), (1 << 20, 984 << 20));
    let error = configured(&[("tree-cache-bytes", "1023")]).expect_err("too small").to_string();
    assert!(error.contains("tree-cache-bytes"), "{error}");
}

#[test]
fn flags_go_before_environment_and_environment_before_defaults() {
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
    let raw = gather(&[], env).expect("no variable of others stops a node");
    raw.warnings().to_vec()
}

#[test]
fn unknown_flags_are_refused_and_unknown_variables_passed_over() {
    let error = gather(&[("data-dri", "x")], &[]).expect_err("unknown");
    assert!(error.to_string().contains("`data-dir`"), "{error}");
    let said = warnings(&[("LEDGER_SHARD", "4")]);
    assert_eq!(
        said,
        ["LEDGER_SHARD is no setting and is passed over; did you mean LEDGER_SHARDS?"]
    );
    let said = warnings(&[("LEDGER_FOO", "4"), ("LEDGER_HTTP_PORT", "9090")]);
    assert_eq!(said[0], "LEDGER_FOO is no setting and is passed over");
    assert_eq!(said.len(), 2, "a port that is no link may be a mistake");
}

#[test]
fn variables_of_earlier_deployments_are_read_and_reported_with_their_present_names() {
    for (earlier, present) in [
        ("DATA_DIR", "LEDGER_DATA_DIR"),
        ("LISTEN_ADDR", "LEDGER_LISTEN_ADDR"),
        ("METRICS_ADDR", "LEDGER_HTTP_ADDR"),
    ] {
        let name = format!("INFERADB__LEDGER__{earlier}");
        let value_of = |environment: &[(&str, &str)]| {
            let raw = gather(&[], environment).expect("it is known");
            assert_eq!(
                raw.warnings(),
                [format!("{name} is an earlier name of {present}; please rename it")]
            );
            let value = raw.written().find(|(env, ..)| *env == present);
            value.map(|(_, value, origin)| (value.to_owned(), origin))
        };
        let value = |value: &str| Some((value.to_owned(), Origin::Environment));
        assert_eq!(value_of(&[(&name, "x")]), value("x"));
        assert_eq!(
            value_of(&[(present, "y"), (&name, "x")]),
            value("y"),
            "the present name counts"
        );
    }
    for (earlier, present) in RENAMED.iter().chain(REPLACED) {
        assert!(SETTINGS.iter().any(|setting| setting.env == *present), "{earlier}: {present}");
    }
}

#[test]
fn variables_of_earlier_deployments_with_other_values_are_passed_over() {
    let hint = "; did you mean LEDGER_HEADLESS_SERVICE?";
    for earlier in ["DISCOVERY_DOMAIN", "PEERS"] {
        let name = format!("INFERADB__LEDGER__{earlier}");
        let expected = format!("{name} is no setting and is passed over{hint}");
        assert_eq!(warnings(&[(name.as_str(), "ledger.default.svc")]), [expected]);
    }
    let gone = "INFERADB__LEDGER__BOOTSTRAP_TIMEOUT_SECS";
    let said = warnings(&[(gone, "120"), ("INFERADB__CONTROL__PORT", "1")]);
    assert_eq!(said, [format!("{gone} is no setting and is passed over")]);
}

#[test]
fn what_kubernetes_adds_for_services_is_no_mistake() {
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
fn a_variable_that_is_no_text_matters_only_if_it_is_a_setting() {
    use std::os::unix::ffi::OsStringExt as _;
    let latin = || OsString::from_vec(b"caf\xe9".to_vec());
    let gather = |name: OsString| RawConfig::gather(&[], [(name, latin())].into_iter(), None);
    for name in ["SOMEBODY".into(), "LEDGER_PORT".into(), latin()] {
        gather(name).expect("passed over");
    }
    let error = gather("LEDGER_DATA_DIR".into()).expect_err("no text").to_string();
    assert!(error.contains("data-dir") && error.contains("UTF-8"), "{error}");
}

#[test]
fn what_tests_may_change_is_no_setting_of_other_builds() {
    for name in ["LEDGER_TEST_DIAL", "LEDGER_TEST_POINTS"] {
        assert_eq!(warnings(&[(name, "x")]).is_empty(), cfg!(feature = "failpoints"), "{name}");
    }
    assert_eq!(warnings(&[("LEDGER_TEST_OTHER", "x")]).len(), 1);
}

#[test]
fn files_are_read_and_their_keys_checked() {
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
fn deleted_vaults_are_kept_for_a_time_or_for_ever() {
    let retention = |value| {
        configured(&[("deleted-retention-s", value)]).map(|config| config.deleted_retention)
    };
    let days = |days: u64| Some(Duration::from_secs(days * 86_400));
    assert_eq!(configured(&[]).expect("legal").deleted_retention, days(30));
    assert_eq!(retention("0").expect("legal"), days(0));
    assert_eq!(retention("86400").expect("legal"), days(1));
    assert_eq!(retention("never").expect("legal"), None);
    for wrong in ["", "-1", "30d", "99999999999"] {
        let error = retention(wrong).expect_err("no time").to_string();
        assert!(error.contains("deleted-retention-s") && error.contains("never"), "{error}");
    }
}

#[test]
fn a_note_threshold_can_be_met_by_every_voter_set() {
    let read = |value: &str, founders: &str, replicas: &str| {
        let flags = [
            ("note-threshold", value),
            ("bootstrap-expect", founders),
            ("replication-factor", replicas),
        ];
        configured(&flags).map(|config| config.note_threshold)
    };
    assert_eq!(read("majority", "3", "3").expect("legal"), Threshold::Majority);
    assert_eq!(read("all", "3", "3").expect("legal"), Threshold::Fixed(3));
    assert_eq!(read("all", "1", "3").expect("legal"), Threshold::Fixed(1));
    assert_eq!(read("3", "5", "3").expect("legal"), Threshold::Fixed(3));
    for (value, founders, replicas, why) in [
        ("0", "3", "3", "from 1 to 3"),
        ("4", "3", "3", "from 1 to 3"),
        ("4", "5", "3", "from 1 to 3"),
        ("all", "5", "3", "`all` needs"),
        ("most", "3", "3", "expected majority or all"),
    ] {
        let error = read(value, founders, replicas).expect_err("no note could meet it").to_string();
        assert!(error.contains(why) && error.contains("note-threshold"), "{value}: {error}");
    }
}

#[test]
fn bad_values_name_setting_and_origin() {
    let raw = gather(&[], &[("LEDGER_LISTEN_ADDR", "localhost")]).expect("known");
    let error = Config::from_raw(&raw, machine("host", 2)).expect_err("no port").to_string();
    assert!(error.contains("listen-addr") && error.contains("environment"), "{error}");
    let too_small = [
        ("shards", "0"),
        ("raft-log-entries-max", "9"),
        ("raft-log-bytes-max", "65535"),
        ("snapshot-bytes-per-second", "0"),
    ];
    for (flag, value) in too_small {
        let error = configured(&[(flag, value)]).expect_err("too small").to_string();
        assert!(error.contains(flag), "{error}");
    }
}

#[test]
fn one_client_gets_a_share_but_never_nothing() {
    let config = configured(&[("client-share-percent", "25")]).expect("valid");
    assert_eq!([320, 2].map(|all| config.client_max(all)), [80, 1]);
}

/// The table of the operators' page is made from the settings. `UPDATE_SETTINGS=1` writes it.
#[test]
fn the_operators_page_has_the_table() {
    const MARKS: [&str; 2] = ["<!-- settings:begin -->\n", "<!-- settings:end -->"];
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/operations/deployment.md");
    let page = std::fs::read_to_string(&path).expect("the page exists");
    let (before, rest) = page.split_once(MARKS[0]).expect("the table begins");
    let (_, after) = rest.split_once(MARKS[1]).expect("the table ends");
    let rows = SETTINGS.iter().map(|Setting { env, flag, default, doc }| {
        let default = match default {
            DefaultValue::Written(value) => format!("`{value}`"),
            DefaultValue::Derived(words) => (*words).to_owned(),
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
fn a_pod_derives_its_address_and_its_service() {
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
