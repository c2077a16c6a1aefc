//! SIGINT and SIGTERM handling, for commands that must finish or clean up before they exit.

use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::failure::Failure;

/// Listener for termination signals.
pub(crate) struct Termination {
    interrupt: Signal,
    terminate: Signal,
}

impl Termination {
    /// Installs the handlers. From then on these signals no longer kill the process.
    pub(crate) fn listen() -> Result<Termination, Failure> {
        let listen = |kind| {
            signal(kind)
                .map_err(|error| Failure::system("failed to install signal handlers", &error))
        };
        let (interrupt, terminate) = (SignalKind::interrupt(), SignalKind::terminate());
        Ok(Termination { interrupt: listen(interrupt)?, terminate: listen(terminate)? })
    }

    pub(crate) async fn wait(&mut self) {
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
        }
    }
}
