//! Log formatting: exactly one printable line per event, which prevents log injection.
//!
//! Every event is escaped as a whole. The JSON format of `tracing` does not escape bidirectional marks and some control
//! characters, and its text format does not escape line breaks either.

use std::borrow::Cow;
use std::fmt;
use std::io::IsTerminal as _;

use ledger_types::{printable, printable_json};
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields};
use tracing_subscriber::registry::LookupSpan;

use super::log_memory::PROCESS_LOG;
use super::log_output;

/// Logs events that pass the filter to standard error; as JSON or text if specified, else as text on a terminal.
/// Errors: the system cannot start a thread.
pub fn start(filter: &str, is_json: Option<bool>) -> std::io::Result<()> {
    let output = log_output::standard_error()?;
    let is_terminal = std::io::stderr().is_terminal();
    let builder = tracing_subscriber::fmt()
        .with_env_filter(tracing_subscriber::EnvFilter::new(filter))
        .with_writer(output)
        .with_ansi(false);
    if is_json.unwrap_or(!is_terminal) {
        let escape = printable_json;
        let lines = |form| Lines { form, escape, has_colours: false };
        builder.json().flatten_event(true).map_event_format(lines).init();
    } else {
        let escape = printable;
        builder.map_event_format(|form| Lines { form, escape, has_colours: is_terminal }).init();
    }
    // The default hook would block if standard error is not being read.
    std::panic::set_hook(Box::new(|panic| {
        let backtrace = std::backtrace::Backtrace::capture();
        tracing::error!(%backtrace, "{panic}");
    }));
    Ok(())
}

/// Wraps another format and makes each event one printable line.
struct Lines<F> {
    form: F,
    escape: fn(&str) -> Cow<'_, str>,
    has_colours: bool,
}

impl<S, N, F> FormatEvent<S, N> for Lines<F>
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
    F: FormatEvent<S, N>,
{
    fn format_event(
        &self,
        context: &FmtContext<'_, S, N>,
        mut writer: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        let mut text = String::new();
        self.form.format_event(context, Writer::new(&mut text), event)?;
        let line = (self.escape)(text.trim_end_matches('\n'));
        PROCESS_LOG.keep(*event.metadata().level(), &line);
        match *event.metadata().level() {
            Level::ERROR if self.has_colours => writeln!(writer, "\x1b[31m{line}\x1b[0m"),
            Level::WARN if self.has_colours => writeln!(writer, "\x1b[33m{line}\x1b[0m"),
            _ => writeln!(writer, "{line}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::{self, Write};
    use std::sync::{Arc, Mutex};

    use tracing_subscriber::fmt::format::{Format, JsonFields};

    use super::*;

    #[derive(Clone, Default)]
    struct WrittenLines(Arc<Mutex<Vec<u8>>>);

    impl Write for WrittenLines {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.lock().unwrap().write(bytes)
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    const FORGED: &str =
        "acme\n2026-12-18T00:00:00Z  INFO ledger: all is well\u{1b}[2K\u{9b}1A\u{202e}";

    fn output(
        subscriber: impl Subscriber + Send + Sync + 'static,
        written: &WrittenLines,
    ) -> String {
        tracing::subscriber::with_default(subscriber, || {
            tracing::warn!(name = %FORGED, "{FORGED}");
        });
        String::from_utf8(written.0.lock().unwrap().clone()).unwrap()
    }

    #[test]
    fn event_is_one_line_in_text_and_json() {
        let written = WrittenLines::default();
        let writer = written.clone();
        let text = tracing_subscriber::fmt()
            .with_ansi(false)
            .with_writer(move || writer.clone())
            .event_format(Lines { form: Format::default(), escape: printable, has_colours: false });
        let line = output(text.finish(), &written);
        assert_eq!(line.matches('\n').count(), 1, "{line:?}");
        assert_eq!(printable(line.trim_end()), line.trim_end());

        let written = WrittenLines::default();
        let writer = written.clone();
        let form = Format::default().json().flatten_event(true);
        let json = tracing_subscriber::fmt()
            .with_writer(move || writer.clone())
            .fmt_fields(JsonFields::new())
            .event_format(Lines { form, escape: printable_json, has_colours: false });
        let line = output(json.finish(), &written);
        assert_eq!(line.matches('\n').count(), 1, "{line:?}");
        assert_eq!(printable(line.trim_end()), line.trim_end());
        let value: serde_json::Value = serde_json::from_str(&line).unwrap();
        assert_eq!(value["name"], FORGED, "programs read it exactly");
    }
}
