//! Non-blocking log output: a dedicated thread writes queued lines to standard error.
//!
//! Logging never blocks or fails. If the log's disk is full, or its reader has exited or stalled, lines are dropped and
//! counted.

use std::io::{self, Write};
use std::sync::{LazyLock, OnceLock};
use std::thread;
use std::time::Duration;

use crossbeam::channel::{Receiver, Sender, bounded};
use prometheus::IntCounter;
use tracing_subscriber::fmt::MakeWriter;

/// Maximum number of queued lines. Further lines are dropped.
const LINES_QUEUED_MAX: usize = 10_000;
/// Timeout for flushing the log before the process exits.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// The output of this process's log.
static PROCESS_OUTPUT: OnceLock<LogOutput> = OnceLock::new();

/// Counter of log lines that were dropped.
pub static LINES_LOST: LazyLock<IntCounter> = LazyLock::new(|| {
    let help = "Log lines that were dropped because they could not be written.";
    IntCounter::new("ledger_log_lines_dropped_total", help).expect("the name is legal")
});

enum Message {
    Line(Vec<u8>),
    /// Flush request, acknowledged once all earlier lines were written or dropped.
    Flush(Sender<()>),
}

/// Starts the process's log output to standard error. Fails if the writer thread cannot be spawned.
pub fn standard_error() -> io::Result<LogOutput> {
    let output = LogOutput::start(io::stderr())?;
    Ok(PROCESS_OUTPUT.get_or_init(|| output).clone())
}

/// Waits briefly for queued lines before the process exits.
pub fn flush() {
    if let Some(output) = PROCESS_OUTPUT.get() {
        output.flush(FLUSH_TIMEOUT);
    }
}

/// Handle that queues lines for the log writer thread. Clones can be used from any thread.
#[derive(Clone, Debug)]
pub struct LogOutput {
    queue: Sender<Message>,
}

impl LogOutput {
    /// Starts the thread that writes to `output`. Errors: the system cannot start a thread.
    pub fn start(output: impl Write + Send + 'static) -> io::Result<LogOutput> {
        let (queue, lines) = bounded(LINES_QUEUED_MAX);
        thread::Builder::new()
            .name("log-output".to_owned())
            .spawn(move || write_lines(&lines, output))?;
        Ok(LogOutput { queue })
    }

    /// Waits until all earlier lines were written or lost, at most for `timeout`.
    pub fn flush(&self, timeout: Duration) {
        let (done, is_done) = bounded(1);
        if self.queue.send_timeout(Message::Flush(done), timeout).is_ok() {
            let _ = is_done.recv_timeout(timeout);
        }
    }
}

impl Write for LogOutput {
    /// Accepts one whole line, as `tracing_subscriber` writes it.
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        if self.queue.try_send(Message::Line(line.to_vec())).is_err() {
            LINES_LOST.inc();
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl MakeWriter<'_> for LogOutput {
    type Writer = LogOutput;

    fn make_writer(&self) -> LogOutput {
        self.clone()
    }
}

fn write_lines(queue: &Receiver<Message>, mut output: impl Write) {
    for message in queue {
        match message {
            Message::Line(line) => {
                if output.write_all(&line).and_then(|()| output.flush()).is_err() {
                    LINES_LOST.inc();
                }
            }
            Message::Flush(done) => {
                let _ = done.send(());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sends lines to a channel that a test reads, and fails once the test has dropped it.
    struct Reader(Sender<Vec<u8>>);

    impl Write for Reader {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            match self.0.send(bytes.to_vec()) {
                Ok(()) => Ok(bytes.len()),
                Err(_) => Err(io::Error::from(io::ErrorKind::BrokenPipe)),
            }
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn output_keeps_order_and_drops_lines_without_error() {
        let long = Duration::from_secs(60);
        let (sender, read) = bounded(1);
        let mut output = LogOutput::start(Reader(sender)).expect("a thread can be started");
        output.write_all(b"one\n").expect("never fails");
        output.write_all(b"two\n").expect("never fails");
        assert_eq!(read.recv_timeout(long).expect("written"), b"one\n");
        assert_eq!(read.recv_timeout(long).expect("written"), b"two\n");

        // The test does not read the output, so the queue fills up; writers must not block.
        let before = LINES_LOST.get();
        for _ in 0..LINES_QUEUED_MAX + 100 {
            output.write_all(b"more\n").expect("never fails");
        }
        assert!(LINES_LOST.get() > before);

        // The reader has exited, so the remaining lines are dropped.
        drop(read);
        output.flush(long);
        let after = LINES_LOST.get();
        output.write_all(b"last\n").expect("never fails");
        output.flush(long);
        assert!(LINES_LOST.get() > after);
    }
}
