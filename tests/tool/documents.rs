//! Checks that every command line in the documents parses. `tests/cluster/documents.rs` runs them.

use ledger_cli::command_line::command_of;
use ledger_tests::documents::{COMMAND_PLACEHOLDERS, command_lines};

#[test]
fn documented_commands_parse() {
    let lines = command_lines();
    assert!(lines.len() > 70, "{lines:#?}");
    let mut wrong = Vec::new();
    for line in lines.iter().filter(|line| !line.text.starts_with("ledger config")) {
        match command_of(&line.words(&COMMAND_PLACEHOLDERS)) {
            Err(error) if line.is_in_block || !error.is_incomplete => {
                wrong.push(format!("{}: {}\n{error}", line.place, line.text));
            }
            _ => {}
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}
