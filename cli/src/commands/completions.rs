//! `completions`: generates shell completion scripts.

use clap::{Args, CommandFactory as _};
use clap_complete::Shell;

use super::Arguments;
use crate::args::GlobalOptions;
use crate::failure::Failure;
use crate::{program_name, stdio};

#[derive(Args, Debug)]
pub(crate) struct CompletionsOptions {
    /// Shell to generate the script for.
    #[arg(value_enum)]
    shell: Shell,
}

/// Prints the script for the name under which the binary was invoked.
pub(crate) async fn run(options: &CompletionsOptions, _: &GlobalOptions) -> Result<(), Failure> {
    stdio::write(&script(options.shell, program_name()));
    Ok(())
}

fn script(shell: Shell, program: &str) -> Vec<u8> {
    let mut script = Vec::new();
    if shell != Shell::Bash {
        clap_complete::generate(shell, &mut Arguments::command(), program, &mut script);
        return script;
    }
    // If the binary name contains a hyphen, clap_complete 4.6.12 generates a script that completes nothing after the
    // first word, because it mangles the name inconsistently.
    let name = program.replace('-', "_");
    clap_complete::generate(shell, &mut Arguments::command(), &name, &mut script);
    let script = String::from_utf8_lossy(&script);
    script.replace(&format!("-o default {name}"), &format!("-o default {program}")).into_bytes()
}
