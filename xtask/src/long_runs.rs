//! `cargo xtask chaos`, `vault-move`, `hostile` and `drill`: soak tests and drills against real servers.
//!
//! Parses the command lines and passes the values to the test binary as environment variables. The faults, steps and
//! checks are in `tests/chaos/` and `tests/cluster/`.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::ExitStatus;

use crate::process_tests::{long_test, long_tests, status_of};
use crate::{Error, TextFile};

/// The file that defines the mixes of faults.
pub const MIXES_PATH: &str = "tests/chaos/mixes.rs";
/// Usage text of the drills.
pub const DRILL_USAGE: &str = "usage: cargo xtask drill [NAME]";
/// The test module that contains the drills.
const DRILLS: &str = "cluster::drill::";

const MINUTES: Values = Values::To(24 * 60);
const SEED: Choice = Choice::new("--seed", "LEDGER_CHAOS_SEED", Values::Seed);
/// All soak tests.
pub const RUNS: &[LongRun] = &[
    LongRun {
        name: "chaos",
        usage: "usage: cargo xtask chaos --minutes N --mix NAME [--seed S]",
        test: "chaos::soak::soak",
        choices: &[
            Choice::new("--minutes", "LEDGER_CHAOS_MINUTES", MINUTES),
            Choice::new("--mix", "LEDGER_CHAOS_MIX", Values::Mix),
            SEED,
        ],
    },
    LongRun {
        name: "vault-move",
        usage: "usage: cargo xtask vault-move --count N [--seed S]",
        test: "chaos::vault_moves::soak",
        choices: &[Choice::new("--count", "LEDGER_VAULT_MOVES", Values::To(100_000)), SEED],
    },
    LongRun {
        name: "hostile",
        usage: "usage: cargo xtask hostile --minutes N",
        test: "cluster::attacks::all_at_once::soak",
        choices: &[Choice::new("--minutes", "LEDGER_HOSTILE_MINUTES", MINUTES)],
    },
];

/// A soak test, whose length is chosen on the command line.
#[derive(Debug)]
pub struct LongRun {
    /// Name of the `cargo xtask` subcommand.
    pub name: &'static str,
    /// Usage text.
    pub usage: &'static str,
    /// Name of the test in the end-to-end binary.
    test: &'static str,
    choices: &'static [Choice],
}

/// An argument with a value.
#[derive(Debug)]
struct Choice {
    name: &'static str,
    /// The environment variable that passes the value to the test.
    variable: &'static str,
    values: Values,
}

impl Choice {
    const fn new(name: &'static str, variable: &'static str, values: Values) -> Choice {
        Choice { name, variable, values }
    }
}

#[derive(Debug)]
enum Values {
    /// Required: a number from 1 to this maximum.
    To(u64),
    /// Required: the name of a fault mix.
    Mix,
    /// Optional: any number. The test picks a random one by default.
    Seed,
}

impl Values {
    /// Whether `value` is valid, and a description of the valid values.
    fn check(&self, value: &str, mixes: &[String]) -> (bool, String) {
        let number = value.parse::<u64>().ok();
        match self {
            Values::To(max) => (
                number.is_some_and(|number| (1..=*max).contains(&number)),
                format!("a number from 1 to {max}"),
            ),
            Values::Mix => {
                (mixes.iter().any(|mix| mix == value), format!("one of {}", mixes.join(", ")))
            }
            Values::Seed => (number.is_some(), "an unsigned 64-bit integer".to_owned()),
        }
    }
}

/// The names of all mixes, from the table in the source.
pub fn mix_names(file: &TextFile) -> Vec<String> {
    let table = file.text.split_once("MIXES: &[Mix] = &[").map_or("", |(_, table)| table);
    let table = table.split_once("\n];").map_or(table, |(table, _)| table);
    let names = table.split("name: \"").skip(1).filter_map(|rest| rest.split_once('"'));
    names.map(|(name, _)| name.to_owned()).collect()
}

impl LongRun {
    /// Parses the arguments after the command and returns the value of each variable. Errors describe what is wrong.
    pub fn parse(
        &self,
        arguments: &[String],
        mixes: &[String],
    ) -> Result<BTreeMap<&'static str, Option<String>>, String> {
        let mut variables: BTreeMap<_, _> =
            self.choices.iter().map(|choice| (choice.variable, None)).collect();
        for pair in arguments.chunks(2) {
            let name = &pair[0];
            let value = pair.get(1).ok_or_else(|| format!("{name} needs a value"))?;
            let choice = self.choices.iter().find(|choice| choice.name == name);
            let choice = choice.ok_or_else(|| format!("unknown argument {name}"))?;
            let (is_good, wanted) = choice.values.check(value, mixes);
            if !is_good {
                return Err(format!("{name} takes {wanted}, not {value}"));
            }
            if variables.insert(choice.variable, Some(value.clone())).flatten().is_some() {
                return Err(format!("{name} is given twice"));
            }
        }
        for Choice { name, variable, values } in self.choices {
            if variables[variable].is_none() && !matches!(values, Values::Seed) {
                return Err(format!("{name} is missing, {}", values.check("", mixes).1));
            }
        }
        Ok(variables)
    }

    /// Builds and runs the test, which inherits stdout and stderr.
    pub fn run(
        &self,
        root: &Path,
        variables: &BTreeMap<&'static str, Option<String>>,
    ) -> Result<ExitStatus, Error> {
        let mut command = long_test(root, self.test)?;
        for (variable, value) in variables {
            match value {
                Some(value) => command.env(variable, value),
                None => command.env_remove(variable),
            };
        }
        status_of(&mut command)
    }
}

/// Builds and runs, in sequence, the drills whose names contain the argument. They inherit stdout and stderr. Fails if
/// no drill matches or there is more than one argument.
pub fn drill(root: &Path, arguments: &[String]) -> Result<ExitStatus, Error> {
    let name = match arguments {
        [] => "",
        [name] => name.as_str(),
        _ => return Err(Error::Usage(DRILL_USAGE)),
    };
    status_of(&mut long_tests(root, DRILLS, name)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses a command line and returns its option values, ordered by variable name.
    fn parse_line(line: &str) -> Result<Vec<Option<String>>, String> {
        let arguments: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
        let (name, arguments) = arguments.split_first().expect("a command");
        let run = RUNS.iter().find(|run| run.name == name).expect("a long run");
        let variables = run.parse(arguments, &["kill".to_owned(), "all".to_owned()])?;
        Ok(variables.into_values().collect())
    }

    #[test]
    fn arguments_are_accepted_in_any_order() {
        for (line, values) in [
            ("chaos --mix all --minutes 3", vec![Some("3"), Some("all"), None]),
            (
                "chaos --seed 18446744073709551615 --minutes 1 --mix kill",
                vec![Some("1"), Some("kill"), Some("18446744073709551615")],
            ),
            ("vault-move --count 1000", vec![None, Some("1000")]),
            ("vault-move --count 3 --seed 7", vec![Some("7"), Some("3")]),
            ("hostile --minutes 10", vec![Some("10")]),
        ] {
            let values: Vec<_> = values.into_iter().map(|value| value.map(str::to_owned)).collect();
            assert_eq!(parse_line(line), Ok(values), "{line}");
        }
    }

    #[test]
    fn invalid_arguments_are_named_in_errors() {
        for (line, words) in [
            ("chaos", "--minutes is missing"),
            ("chaos --minutes 3", "--mix is missing, one of kill, all"),
            ("chaos --minutes", "--minutes needs a value"),
            ("chaos --minutes 0 --mix all", "from 1 to 1440, not 0"),
            ("chaos --minutes 1441 --mix all", "not 1441"),
            ("chaos --minutes three --mix all", "not three"),
            ("chaos --minutes 3 --mix some", "one of kill, all, not some"),
            ("chaos --minutes 3 --mix all --seed -1", "not -1"),
            ("chaos --minutes 3 --mix all --mix kill", "given twice"),
            ("chaos --minutes 3 --mix all --fast yes", "unknown argument --fast"),
            ("vault-move", "--count is missing"),
            ("vault-move --count", "--count needs a value"),
            ("vault-move --count 0", "from 1 to 100000, not 0"),
            ("vault-move --count 100001", "not 100001"),
            ("vault-move --seed 7", "--count is missing"),
            ("vault-move --count 1 --seed -1", "not -1"),
            ("hostile", "--minutes is missing"),
            ("hostile --minutes", "--minutes needs a value"),
            ("hostile --minutes 0", "not 0"),
            ("hostile --minutes 3 --mix all", "unknown argument --mix"),
        ] {
            let rejection = parse_line(line).expect_err(line);
            assert!(rejection.contains(words), "{line}: {rejection}");
        }
    }

    #[test]
    fn mix_names_come_from_the_table_only() {
        let text = "Mix { name: \"other\" }\nconst MIXES: &[Mix] = &[\n    Mix { name: \"kill\", a },\n    \
                    Mix {\n        name: \"all\",\n    },\n];\nfn name() { name: \"no\" }\n";
        let file = TextFile { path: MIXES_PATH.into(), text: text.into() };
        assert_eq!(mix_names(&file), ["kill", "all"]);
    }
}
