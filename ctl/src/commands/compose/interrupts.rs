//! Ctrl-C and SIGTERM, which must not end a command while it replaces a container.

use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::error::Error;

/// From its creation on, these signals no longer end the program.
pub(super) struct Interrupts([Signal; 2]);

impl Interrupts {
    pub(super) fn new() -> Result<Self, Error> {
        let failed = |error| Error::Failed(format!("failed to handle signals: {error}"));
        let interrupt = signal(SignalKind::interrupt()).map_err(failed)?;
        let terminate = signal(SignalKind::terminate()).map_err(failed)?;
        Ok(Self([interrupt, terminate]))
    }

    pub(super) async fn next(&mut self) {
        let [interrupt, terminate] = &mut self.0;
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
        }
    }

    /// Cancels the work at a signal, also at one that has arrived before.
    pub(super) async fn cancel<T>(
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
