//! Tests that no option is silently ignored.

use clap::builder::Resettable;
use clap::error::{ContextKind, ContextValue};
use clap::{Arg, Command, CommandFactory as _};

use super::*;

fn parsed(line: &str) -> Result<CommandLine, String> {
    let words = format!("ledger-cli {line}");
    parse(words.split(' ').map(OsString::from)).map_err(|error| error.to_string())
}

#[test]
fn options_without_effect_are_rejected_by_name() {
    for (line, option) in [
        ("put -n a d:x#v@u:g", "--ttl 1s"),
        ("put -n a d:x#v@u:g", "--expires-at 9"),
        ("put -n a d:x#v@u:g", "--if-version 9"),
        ("put -n a d:x#v@u:g", "--if-absent"),
        ("put -n a d:x#v@u:g", "--if-present"),
        ("put -n a d:x#v@u:g", "--if-value v"),
        ("put -n a d:x#v@u:g", "--value v"),
        ("put -n a --resource d:x --relation v --subject u:g", "--ttl 1s"),
        ("put -n a -k k --value v --ttl 1s", "--resource d:x --relation v --subject u:g"),
        ("put -n a -k k --value v", "--expires-at 0"),
        ("history -n a -k k", "--relation v"),
        ("get -n a -k k --at-height 1", "--linearizable"),
        ("list entities -n a --at-height 1", "--linearizable"),
        ("snapshot restore f -n a --as b", "--confirm id"),
        ("snapshot restore f -n a --as b", "--client-id c"),
        ("list", "--vault 1"),
        ("list -n a", "--trust f"),
        ("get -n a -k k --unverified", "--trust f"),
        ("list relationships -n a --unverified", "--trust-on-first-use"),
        ("watch -n a", "--trust f"),
        ("export -n a f", "--trust f"),
        ("cluster-status", "--trust-on-first-use"),
        ("snapshot verify f", "--trust-on-first-use"),
        ("get -n a -k k --trust f", "--trust-on-first-use"),
        ("import -n a f", "--client-id c"),
        ("import -n a f", "--trust f"),
        ("completions bash", "--addresses h:1"),
        ("completions bash", "--output json"),
        ("certs dev d", "--tls d"),
        ("audit -n a --follow", "--output table"),
        ("audit -n a", "--overwrite"),
        ("access list --data-dir d", "--addresses h:1"),
        ("vault create -n a", "--count 0"),
        ("workload run", "--batch 5"),
        ("workload run", "--trust f"),
        ("workload run --op relationship", "--value-bytes 5"),
        ("workload run --vaults a/1", "--vault-count 5"),
        ("workload run --vaults a/1", "--namespace a"),
    ] {
        assert!(parsed(line).is_ok_and(|line| line.warnings.is_empty()), "{line}");
        let error = parsed(&format!("{line} {option}")).err().unwrap_or_default();
        let name = option.split(' ').next().unwrap();
        assert!(error.contains(name), "{line} {option}: {error}");
    }
    assert!(parsed("--trust f watch -n a").is_err(), "also before the command");
}

#[test]
fn options_with_effect_are_accepted() {
    for line in [
        "--trust f list -n a -v 1",
        "--trust f list -n a entities",
        "--client-id c delete -n a -k k",
        "--trust f --client-id c snapshot restore f --in-place --confirm id",
        "--trust-on-first-use workload run --op verified",
        "workload run --op relationship --batch 5",
        "audit -n a --follow -o json",
        "verify f --state-dir d",
    ] {
        assert_eq!(parsed(line).map(|line| line.warnings), Ok(Vec::new()), "{line}");
    }
}

#[test]
fn options_that_are_harmless_cause_a_warning() {
    for (line, warning) in [
        ("-a h:1 verify f", "--addresses has no effect on `verify`: it works offline"),
        (
            "--trust f delete -n a -k k",
            "--trust has no effect on `delete`: `receipt` verifies a write",
        ),
    ] {
        assert_eq!(parsed(line).unwrap().warnings, [warning]);
    }
}

/// Every command without subcommands, with nothing required and any text accepted as a value.
fn relaxed_commands(command: &Command) -> Vec<Command> {
    if command.has_subcommands() {
        return command.get_subcommands().flat_map(relaxed_commands).collect();
    }
    let relax = |option: Arg| {
        let option = option.required(false).required_unless_present(Resettable::Reset);
        match option.get_action().takes_values() {
            true => option.env(None).value_parser(clap::value_parser!(String)),
            false => option,
        }
    };
    vec![command.clone().mut_args(relax).no_binary_name(true)]
}

/// Returns the shortest usage of each argument. All positional arguments look the same.
fn uses(command: &Command) -> Vec<String> {
    let word = |option: &Arg| match option.get_long() {
        Some(long) if option.get_action().takes_values() => format!("--{long}=x"),
        Some(long) => format!("--{long}"),
        None => "x".to_owned(),
    };
    command.get_arguments().map(word).collect()
}

/// clap drops a `requires` when the required argument conflicts with one that is present. The dependent option is then
/// accepted and ignored, unless it has the same conflict itself.
#[test]
fn conflicts_do_not_disable_requirements() {
    let (mut requirements, mut holes) = (0, Vec::new());
    for mut command in relaxed_commands(&Arguments::command()) {
        let (name, uses) = (command.get_name().to_owned(), uses(&command));
        for option in &uses {
            let Err(error) = command.try_get_matches_from_mut([option]) else { continue };
            let Some(ContextValue::Strings(missing)) = error.get(ContextKind::InvalidArg) else {
                panic!("{name} {option}: {error}")
            };
            requirements += 1;
            let flag = |text: &str| text.split([' ', '=']).next().unwrap().to_owned();
            for other in &uses {
                let is_required = missing.iter().any(|one| flag(one) == flag(other));
                if !is_required && command.try_get_matches_from_mut([option, other]).is_ok() {
                    holes.push(format!("{name} {option} {other} lacks {missing:?}"));
                }
            }
        }
    }
    assert!(requirements > 20, "only {requirements} requirements were found");
    assert!(holes.is_empty(), "{holes:#?}");
}
