//! Output files that the CLI cannot create or cannot finish writing.

use std::process::Command;

use super::command_line::Tool;

/// Commands that write a file, each with the name of its output file.
const WRITERS: [(&str, &str); 3] = [
    ("export -n acme -v 1", "whole.jsonl"),
    ("snapshot create", "whole.tar.gz"),
    ("trust export", "whole.trust"),
];

/// Errors name the file or its directory, and an incomplete file never gets the final name.
pub(super) fn output_errors_are_reported(tool: &Tool) {
    std::fs::write(tool.folder.join("plain"), "").unwrap();
    for (line, file) in WRITERS {
        // Not even root can create a file in `/sys`, and `plain` is not a directory.
        for directory in ["/sys", "plain"] {
            let printed = tool.fails(&format!("{line} {directory}/{file}"), 1);
            assert!(
                printed.contains(directory) && !printed.contains("--state-dir"),
                "{line}: {printed}"
            );
        }
    }
    for number in 0..3 {
        // Use random values, so that the output does not compress.
        let bytes = std::iter::repeat_with(rand::random::<u8>).take(60_000);
        let value: String = bytes.map(|byte| format!("{byte:02x}")).collect();
        tool.reports(&format!("put -n acme -v 1 --key large-{number} --value {value}"));
    }
    for (line, file) in &WRITERS[..2] {
        let line = format!("{line} {file}");
        let output = with_small_files(&tool.command(&line)).output().unwrap();
        let printed = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(1), "{line}: {printed}");
        assert!(printed.contains(file), "{line}: {printed}");
        assert!(!tool.folder.join(file).exists(), "{line} left a partial file");
        tool.reports(&line);
    }
}

/// Wraps a command with a file size limit of a few KiB, which simulates a nearly full disk.
fn with_small_files(command: &Command) -> Command {
    let mut limited = Command::new("/bin/sh");
    limited.args(["-c", "trap '' XFSZ; ulimit -f 16; exec \"$0\" \"$@\""]);
    limited.arg(command.get_program()).args(command.get_args()).env_clear();
    limited.envs(command.get_envs().filter_map(|(name, value)| Some((name, value?))));
    if let Some(directory) = command.get_current_dir() {
        limited.current_dir(directory);
    }
    limited
}
