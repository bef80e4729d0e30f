//! Ctrl-C and SIGTERM, which must not end a command while it replaces a container.

use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::error::Error;

/// Handlers for SIGINT and SIGTERM. Once they are created, these signals no longer end the program.
pub(super) struct Interrupts {
    interrupt: Signal,
    terminate: Signal,
}

impl Interrupts {
    pub(super) fn new() -> Result<Self, Error> {
        let failed = |error| Error::Failed(format!("failed to handle signals: {error}"));
        let interrupt = signal(SignalKind::interrupt()).map_err(failed)?;
        let terminate = signal(SignalKind::terminate()).map_err(failed)?;
        Ok(Self { interrupt, terminate })
    }

    pub(super) async fn next(&mut self) {
        let Self { interrupt, terminate } = self;
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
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
            result = Box::pin(work) => result,
        }
    }
}
