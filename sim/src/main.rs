//! `ledger-sim`: runs seeds, or one list of actions, and reports the results.
//!
//! Exits with 0 if every invariant held, 1 if one was violated, and 2 on a usage or I/O error.
#![expect(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "a CLI writes to its standard streams"
)]

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::Parser;
use ledger_sim::{Action, Counts, Options, Outcome, Sabotage, replay, run, shrink};

/// Number of events that are printed for a failed run.
const LAST_EVENTS: usize = 300;

/// Simulate clusters from seeds and check invariants after every event.
#[derive(Parser)]
#[command(name = "ledger-sim", version)]
struct Arguments {
    /// Number of consecutive seeds to run [default: 100, or 1 with --seed]
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..))]
    seeds: Option<u64>,
    /// Seed to run, or the first seed with --seeds.
    #[arg(long)]
    seed: Option<u64>,
    /// Number of events per seed before all faults are healed.
    #[arg(long, default_value_t = 20_000, value_parser = clap::value_parser!(u64).range(1..=1_000_000_000))]
    events: u64,
    /// Replay the actions in this file instead of generating them.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["seeds", "seed", "events", "sabotage", "blind", "vault_move"])]
    replay: Option<PathBuf>,
    /// Inject a deliberate bug.
    #[arg(long, value_name = "NAME")]
    sabotage: Option<Sabotage>,
    /// Check only client responses and applied state.
    #[arg(long)]
    blind: bool,
    /// Continuously move vaults between shards, including shards on other nodes.
    #[arg(long)]
    vault_move: bool,
    /// Write the actions of a failure here instead of to sim-<seed>.jsonl.
    #[arg(long, value_name = "FILE")]
    save: Option<PathBuf>,
    /// Report each failing seed in one line and continue, instead of shrinking the first one.
    #[arg(long, conflicts_with_all = ["replay", "save"])]
    keep_going: bool,
    /// Print all events of a run. Otherwise only the last ones of a failed run are printed.
    #[arg(long)]
    trace: bool,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    match &arguments.replay {
        Some(path) => replay_file(path, &arguments),
        None => run_seeds(&arguments),
    }
}

#[expect(clippy::disallowed_methods, reason = "only the binary does file I/O")]
fn replay_file(path: &Path, arguments: &Arguments) -> ExitCode {
    let shown = path.display();
    let text =
        std::fs::read_to_string(path).map_err(|error| format!("failed to read {shown}: {error}"));
    let is_none = |error| format!("{shown} is not a valid action file: {error}");
    let (mut options, actions) = match text.and_then(|text| replay::read(&text).map_err(is_none)) {
        Ok(read) => read,
        Err(error) => {
            eprintln!("{error}");
            return ExitCode::from(2);
        }
    };
    options.keeps_trace = true;
    let outcome = run(&options, Some(&actions));
    println!("seed {}, {} actions, {} events", options.seed, actions.len(), outcome.events);
    if arguments.trace || outcome.violation.is_some() {
        print_trace(&outcome, arguments);
    }
    match &outcome.violation {
        Some(violation) => {
            println!("{violation}");
            ExitCode::from(1)
        }
        None => {
            print!("{}", outcome.counts.text());
            println!("every invariant held");
            ExitCode::SUCCESS
        }
    }
}

fn run_seeds(arguments: &Arguments) -> ExitCode {
    let first = arguments.seed.unwrap_or(1);
    let count_default = if arguments.seed.is_some() { 1 } else { 100 };
    let count = arguments.seeds.unwrap_or(count_default);
    let begin = now();
    let (mut counts, mut events, mut simulated_us) = (Counts::default(), 0, 0);
    let mut failures = 0;
    for seed in (0..count).map(|number| first.wrapping_add(number)) {
        let mut options = Options::new(seed, arguments.events);
        options.sabotage = arguments.sabotage;
        options.is_blind = arguments.blind;
        options.moves_vaults = arguments.vault_move;
        options.keeps_trace = arguments.trace;
        let outcome = run(&options, None);
        counts.add(&outcome.counts);
        events += outcome.events;
        simulated_us += outcome.ended_us;
        if outcome.violation.is_some() && !arguments.keep_going {
            return report_failure(&options, outcome, arguments);
        }
        if arguments.trace {
            print_trace(&outcome, arguments);
        }
        if let Some(violation) = &outcome.violation {
            println!("seed {seed}: {violation}");
            failures += 1;
        }
        if count == 1 {
            println!("fingerprint {:032x}", outcome.fingerprint.value());
        }
    }
    let seconds = begin.elapsed().as_secs_f64();
    print!("{}", counts.text());
    println!(
        "{count} seeds, {events} events, {:.0} simulated seconds in {seconds:.1} s: {:.0} events/s",
        simulated_us as f64 / 1e6,
        events as f64 / seconds
    );
    if failures > 0 {
        println!("{failures} seeds failed");
        return ExitCode::from(1);
    }
    println!("every invariant held");
    ExitCode::SUCCESS
}

/// Reports a failure, shrinks its list of actions, and prints how to reproduce it.
fn report_failure(options: &Options, outcome: Outcome, arguments: &Arguments) -> ExitCode {
    let seed = options.seed;
    if let Some(violation) = &outcome.violation {
        println!("seed {seed}: {violation}");
    }
    println!("shrinking {} actions ...", outcome.actions.len());
    let shrunk = shrink::shrink(options, outcome, shrink::RUNS_MAX);
    let mut reported = options.clone();
    reported.keeps_trace = true;
    let last = run(&reported, Some(&shrunk.actions));
    print_trace(&last, arguments);
    println!("{} actions after {} runs:", shrunk.actions.len(), shrunk.runs);
    for action in &shrunk.actions {
        println!("  {action:?}");
    }
    if let Some(violation) = &last.violation {
        println!("seed {seed}: {violation}");
    }
    let path = arguments.save.clone().unwrap_or_else(|| PathBuf::from(format!("sim-{seed}.jsonl")));
    save(&path, options, &shrunk.actions);
    let vault_move = if options.moves_vaults { " --vault-move" } else { "" };
    println!(
        "to rerun the seed: cargo xtask sim{vault_move} --seed {seed} --events {}",
        options.events
    );
    ExitCode::from(1)
}

#[expect(clippy::disallowed_methods, reason = "only the binary does file I/O")]
fn save(path: &Path, options: &Options, actions: &[Action]) {
    match std::fs::write(path, replay::write(options, actions)) {
        Ok(()) => println!("to replay these actions: cargo xtask sim --replay {}", path.display()),
        Err(error) => eprintln!("failed to write {}: {error}", path.display()),
    }
}

fn print_trace(outcome: &Outcome, arguments: &Arguments) {
    let skipped = if arguments.trace { 0 } else { outcome.trace.len().saturating_sub(LAST_EVENTS) };
    for line in &outcome.trace[skipped..] {
        println!("{line}");
    }
}

#[expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "the speed of the simulator is measured in real time"
)]
fn now() -> std::time::Instant {
    std::time::Instant::now()
}
