//! Ctrl-C and SIGTERM, which must not end a command while it replaces a container. They stay
//! pending until the command waits for them, as in [`Interrupts::cancellable`].

use ctl_client::error::Error;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// Handlers for SIGINT and SIGTERM. Once they are created, these signals no longer end the program.
pub(super) struct Interrupts {
    interrupt: Signal,
    terminate: Signal,
}

impl Interrupts {
    pub(super) fn new() -> Result<Self, Error> {
        let to_error = |error| Error::Failed(format!("failed to handle signals: {error}"));
        let interrupt = signal(SignalKind::interrupt()).map_err(to_error)?;
        let terminate = signal(SignalKind::terminate()).map_err(to_error)?;
        Ok(Self { interrupt, terminate })
    }

    /// Waits for the next of these signals.
    pub(super) async fn next(&mut self) {
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
        }
    }

    /// Runs `work`, but cancels it when a signal arrives, or if one is already pending.
    pub(super) async fn cancellable<T>(
        &mut self,
        work: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        tokio::select! {
            biased;
            () = self.next() => Err(Error::Interrupted(
                "Interrupted: repeat the command to complete it".to_owned(),
            )),
            // The box keeps the future of this function small.
            result = Box::pin(work) => result,
        }
    }
}
