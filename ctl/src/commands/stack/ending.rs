//! The end of `swarmctl deploy` and `swarmctl rollback`: the options of their wait, and their result.

use std::collections::BTreeSet;

use clap::Args;
use ctl_client::connection::connect::Connection;
use ctl_client::error::Error;
use ctl_client::flags::node;
use ctl_client::flags::wait_timeout::WaitTimeout;
use ctl_client::output;

use super::progress::WaitFlags;
use super::{addresses, all_services};
use crate::commands::route;

#[derive(Args, Debug)]
pub(super) struct Waiting {
    /// Return as soon as the swarm has stored the change
    #[arg(short, long, overrides_with = "wait")]
    detach: bool,
    /// Wait until the change is complete, which is the default
    #[arg(long, overrides_with = "detach", default_value = "true")]
    wait: bool,
    #[command(flatten)]
    timeout: WaitTimeout,
    /// Suppress progress output
    #[arg(short, long)]
    quiet: bool,
}

impl Waiting {
    /// The flags for the wait. If the user wants none, prints how to follow the stack instead.
    pub(super) fn flags(&self, stack: &str) -> Option<WaitFlags> {
        if self.detach || !self.wait {
            output::note(format!("Use `swarmctl stack ps {stack}` to check progress."));
            return None;
        }
        Some(WaitFlags::waiting(self.timeout, self.quiet))
    }
}

/// The change that a command has completed.
#[derive(Clone, Copy)]
pub(super) enum Achieved {
    Deployment,
    Rollback,
    Copy,
}

/// Prints what the stack now is, and the addresses of all but the leftovers.
#[boxed::local_future]
pub(super) async fn print_result(
    connection: &Connection,
    name: &str,
    achieved: Option<Achieved>,
    leftovers: &BTreeSet<&str>,
) -> Result<(), Error> {
    // A distant client waits only once for these three requests.
    let (views, routes, nodes) = tokio::join!(
        all_services(connection, name),
        route::list(connection),
        node::nodes(connection)
    );
    let mut services = Vec::from_iter(views?.into_iter().map(|view| view.service));
    match achieved {
        _ if services.iter().any(|service| service.open_trial().is_some()) => {
            output::line(format!("Stack {name} waits for `swarmctl stack promote {name}`."))?;
        }
        Some(Achieved::Deployment) => output::line(format!("Stack {name} is deployed."))?,
        Some(Achieved::Rollback) => output::line(format!("Stack {name} is rolled back."))?,
        Some(Achieved::Copy) => output::line(format!("Stack {name} runs with the copied data."))?,
        None => {}
    }
    services.retain(|service| !leftovers.contains(service.spec.name.as_str()));
    addresses::print(connection, &services, routes, nodes).await
}
