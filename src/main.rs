//! The `ledger` binary: runs a node, or prints its configuration.
//!
//! This file handles only arguments, logging setup and exit codes. The node itself is in the library.

mod stdio;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Arg, ArgMatches, Command};
use ledger::config::{
    Config, ConfigError, Machine, RawConfig, SETTINGS, Setting, available_bytes, full_name,
};
use ledger::lifecycle::{log_format, log_output};
use ledger::node;
use rustix::fs::Mode;

/// With glibc's allocator, several hundred megabytes of freed request buffers stayed in its arenas. jemalloc returns
/// them.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> ExitCode {
    // Reads the fail points that a test has set for this process.
    #[cfg(feature = "failpoints")]
    let _scenario = fail::FailScenario::setup();
    #[cfg(feature = "failpoints")]
    ledger::test_hooks::follow_points();
    let matches = match command_line().try_get_matches() {
        Ok(matches) => matches,
        Err(mut error) => {
            stdio::usage(&mut error);
            return ExitCode::from(u8::try_from(error.exit_code()).unwrap_or(u8::MAX));
        }
    };
    let outcome = match matches.subcommand() {
        Some(("config", arguments)) => {
            let (_, arguments) = arguments.subcommand().expect("clap requires a subcommand");
            print_config(arguments)
        }
        Some(("serve", arguments)) => serve(arguments),
        _ => serve(&matches),
    };
    match outcome {
        Ok(()) => {
            log_output::flush();
            ExitCode::SUCCESS
        }
        Err(error) => {
            log_output::flush();
            stdio::complain(format_args!("ledger: {error}"));
            let mut source = error.source();
            while let Some(cause) = source {
                stdio::complain(format_args!("  because: {cause}"));
                source = cause.source();
            }
            ExitCode::FAILURE
        }
    }
}

fn command_line() -> Command {
    let serve = Command::new("serve").about("Run a node (the default command)");
    let print = Command::new("print")
        .about("Print the effective value of every setting")
        .arg(Arg::new("origin").long("origin").num_args(0).help("Show the source of each value"))
        .arg(
            Arg::new("format")
                .long("format")
                .value_parser(["table", "json"])
                .default_value("table")
                .help("Output format"),
        );
    let config = Command::new("config")
        .about("Inspect the configuration")
        .subcommand_required(true)
        .subcommand(print);
    with_settings(Command::new("ledger"))
        .about("A verifiable, sharded ledger for authorization data")
        .version(env!("CARGO_PKG_VERSION"))
        .subcommand(serve)
        .subcommand(config)
}

/// Adds the settings as global options, so that they are accepted before and after a subcommand.
fn with_settings(command: Command) -> Command {
    let file = Arg::new("config-file")
        .long("config")
        .env("LEDGER_CONFIG")
        .value_name("FILE")
        .global(true)
        .help("TOML configuration file, or - for standard input; keys are the flag names with underscores");
    let flags = SETTINGS.iter().map(|setting| {
        let Setting { env, default, doc, .. } = setting;
        let help = format!("{doc} [env: {env}] [default: {default}]");
        Arg::new(setting.flag)
            .long(setting.flag)
            .value_name(setting.value_name)
            .global(true)
            .help(help)
    });
    command.arg(file).args(flags)
}

fn gather(arguments: &ArgMatches) -> Result<RawConfig, ConfigError> {
    let given = |flag: &str| arguments.get_one::<String>(flag).cloned();
    let flags: Vec<(String, String)> = SETTINGS
        .iter()
        .filter_map(|setting| Some((setting.flag.to_owned(), given(setting.flag)?)))
        .collect();
    let file = given("config-file").map(PathBuf::from);
    RawConfig::gather(&flags, std::env::vars_os(), file.as_deref())
}

fn validate(raw: &RawConfig) -> Result<Config, ConfigError> {
    let processors = std::thread::available_parallelism().map_or(1, usize::from);
    let (host_name, memory_bytes) = (node::host_name(), available_bytes());
    // Without a hosts file, the machine has no fully qualified name.
    let hosts = std::fs::read("/etc/hosts").unwrap_or_default();
    let full_name = full_name(&hosts, &host_name);
    let full_name = full_name.as_deref();
    Config::from_raw(raw, Machine { host_name: &host_name, full_name, processors, memory_bytes })
}

fn serve(arguments: &ArgMatches) -> Result<(), Box<dyn std::error::Error>> {
    let raw = gather(arguments)?;
    let config = validate(&raw)?;
    log_format::start(&config.log, config.log_json)?;
    for unknown in raw.warnings() {
        tracing::warn!("{unknown}");
    }
    // RocksDB has no option for the permissions of its files, which hold all data in clear text.
    rustix::process::umask(Mode::RWXG | Mode::RWXO);
    node::run(config)?;
    Ok(())
}

fn print_config(arguments: &ArgMatches) -> Result<(), Box<dyn std::error::Error>> {
    let raw = gather(arguments)?;
    let config = validate(&raw)?;
    for unknown in raw.warnings() {
        stdio::complain(format_args!("ledger: {unknown}"));
    }
    let format = arguments.get_one::<String>("format").map_or("table", String::as_str);
    if format == "json" {
        let rows: Vec<serde_json::Value> = SETTINGS
            .iter()
            .map(|setting| {
                let (value, origin) = (config.effective_value(setting), raw.get(setting.flag).1);
                serde_json::json!({
                    "env": setting.env, "flag": setting.flag, "default": setting.default.value(),
                    "value": value, "origin": origin.to_string(), "doc": setting.doc,
                })
            })
            .collect();
        stdio::json(&serde_json::to_string_pretty(&rows)?);
        return Ok(());
    }
    for setting in SETTINGS {
        let (value, origin) = (config.effective_value(setting), raw.get(setting.flag).1);
        let origin =
            if arguments.get_flag("origin") { format!("  # {origin}") } else { String::new() };
        stdio::line(&[format!("{}={value}{origin}", setting.env)]);
    }
    Ok(())
}
