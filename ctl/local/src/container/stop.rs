//! `swarmctl container stop` and `restart`

use std::time::Duration;

use clap::Args;
use ctl_client::connection::connect::Host;
use ctl_client::error::Error;
use proto::local::{RestartRequest, StopRequest};
use syntax::duration::grace_period;

use super::each::{Fallback, for_each_container};
use super::kill::parse_signal;

/// Stop one or more running containers
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl container stop web
  swarmctl container stop --timeout 60 db cache
  swarmctl stop web.3                 A task of any node, which its service replaces")]
pub struct Stop {
    /// Name, ID or unique ID prefix
    #[arg(required = true, value_name = "CONTAINER")]
    containers: Vec<String>,
    #[command(flatten)]
    flags: StopFlags,
}

/// Restart one or more containers
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl container restart web
  swarmctl container restart --signal SIGINT db")]
pub struct Restart {
    /// Name, ID or unique ID prefix
    #[arg(required = true, value_name = "CONTAINER")]
    containers: Vec<String>,
    #[command(flatten)]
    flags: StopFlags,
}

#[derive(Args, Clone, Debug)]
struct StopFlags {
    /// Signal to send [default: that of the container]
    #[arg(short, long)]
    signal: Option<String>,
    /// Seconds to wait before killing the container (-1 = forever) [default: those of the container]
    #[arg(short, long, alias = "time", value_name = "SECONDS", value_parser = grace_period, allow_hyphen_values = true)]
    timeout: Option<Duration>,
}

impl StopFlags {
    /// The grace period in a request. The "forever" of `-1` saturates to the largest value.
    fn timeout_nanos(&self) -> Option<u64> {
        self.timeout.map(|timeout| u64::try_from(timeout.as_nanos()).unwrap_or(u64::MAX))
    }
}

impl Stop {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let connection = host.connect().await?;
        let flags = self.flags;
        // A key that names no local container stops the task of that name, with this signal.
        let task_signal = flags.signal.as_deref().map(parse_signal).transpose()?;
        let fallback = Fallback::StopTask(task_signal, flags.timeout);
        for_each_container(&connection, self.containers, fallback, async |client, key| {
            let request = StopRequest {
                key,
                grace_period: flags.timeout_nanos(),
                signal: flags.signal.clone().unwrap_or_default(),
            };
            client.stop(request).await
        })
        .await
    }
}

impl Restart {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let connection = host.connect().await?;
        let flags = self.flags;
        for_each_container(&connection, self.containers, Fallback::Fail, async |client, key| {
            let request = RestartRequest {
                key,
                grace_period: flags.timeout_nanos(),
                signal: flags.signal.clone().unwrap_or_default(),
            };
            client.restart(request).await
        })
        .await
    }
}
