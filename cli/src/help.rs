//! The layout of `--help`: headings for commands and options, and examples.
//!
//! clap groups options under headings, but has only one heading for all subcommands. [`group_commands`] therefore
//! renders each group of commands separately, and puts the result in the help template.

use clap::Command;

pub(crate) const CONNECTION: &str = "Connection options";
pub(crate) const OUTPUT: &str = "Output options";
pub(crate) const VERIFICATION: &str = "Verification options";
pub(crate) const VAULT: &str = "Vault options";
pub(crate) const RELATIONSHIP: &str = "Relationship options";
pub(crate) const ENTITY: &str = "Entity options";
pub(crate) const CONDITION: &str = "Condition options";
pub(crate) const CONSISTENCY: &str = "Consistency options";

/// Commands that are listed under one heading.
pub(crate) struct CommandGroup {
    pub(crate) heading: &'static str,
    pub(crate) commands: &'static [&'static str],
}

/// Lists the subcommands of `root` by group. A command in no group stays under clap's own heading.
pub(crate) fn group_commands(mut root: Command, program: &str, groups: &[CommandGroup]) -> Command {
    let mut template = "{about-with-newline}\n{usage-heading} {usage}\n\n".to_owned();
    for group in groups {
        template.push_str(&section(&root, group));
        for name in group.commands {
            root = root.mut_subcommand(name, |command| command.hide(true));
        }
    }
    template.push_str("{all-args}{after-help}");
    // clap omits `<COMMAND>` from the usage if all subcommands are hidden.
    root.help_template(template).override_usage(format!("{program} [OPTIONS] <COMMAND>"))
}

/// Renders the heading and the commands of a group, followed by an empty line.
fn section(root: &Command, group: &CommandGroup) -> String {
    let entries = group.commands.iter().map(|name| {
        let declared = root.find_subcommand(name).expect("groups name declared commands");
        Command::new(*name).about(declared.get_about().cloned().unwrap_or_default())
    });
    let mut list = Command::new(group.heading)
        .subcommands(entries)
        .subcommand_help_heading(group.heading)
        .disable_help_subcommand(true)
        .disable_help_flag(true)
        .help_template("{all-args}");
    format!("{}\n", list.render_help().ansi())
}

/// Formats the examples at the end of a command's help. `tests/tool/first_hour.rs` checks that every command has an
/// example and that it parses.
pub(crate) fn examples(lines: &[&str]) -> String {
    let title = if lines.len() == 1 { "Example:" } else { "Examples:" };
    format!("{title}\n  {}", lines.join("\n  "))
}
