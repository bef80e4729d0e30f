//! The time limit of commands that wait for the swarm.

use std::sync::OnceLock;
use std::time::Duration;

use clap::Args;
use tokio::time::Instant;

use crate::error::Error;
use crate::output::human::go_duration;

#[derive(Args, Clone, Copy, Debug, Default)]
pub struct WaitTimeout {
    /// Wait at most this long, then exit with 1; the operation continues [default: 0, no limit]
    #[arg(long, value_name = "DURATION", value_parser = parse)]
    wait_timeout: Option<Duration>,
}

impl WaitTimeout {
    pub fn is_set(self) -> bool {
        self.wait_timeout.is_some()
    }

    /// Awaits `wait`, and fails if the time limit expires first. The error then recommends
    /// `progress_command`, such as `service ps web`.
    pub async fn limit<T>(
        self,
        wait: impl Future<Output = Result<T, Error>>,
        progress_command: &str,
    ) -> Result<T, Error> {
        // A command that waits for several services has one limit for all of them.
        static FIRST_WAIT_START: OnceLock<Instant> = OnceLock::new();
        // The box keeps the future of this function small.
        let wait = Box::pin(wait);
        let Some(timeout) = self.wait_timeout.filter(|timeout| !timeout.is_zero()) else {
            return wait.await;
        };
        let elapsed = FIRST_WAIT_START.get_or_init(Instant::now).elapsed();
        tokio::time::timeout(timeout.saturating_sub(elapsed), wait).await.unwrap_or_else(|_| {
            Err(Error::Failed(format!(
                "timed out after {}: the operation continues; use `swarmctl {progress_command}` to \
                 check progress",
                go_duration(timeout)
            )))
        })
    }
}

/// Parses a duration, or seconds as in Docker Compose.
fn parse(text: &str) -> Result<Duration, String> {
    match text.parse::<u32>() {
        Ok(seconds) => Ok(Duration::from_secs(seconds.into())),
        Err(_) => types::duration::parse(text),
    }
}
