//! `swarmctl network rm`

use std::io::{self, IsTerminal as _};

use clap::Args;
use ctl_client::connection::connect::Host;
use ctl_client::error::Error;
use ctl_client::output;
use proto::control::RemoveNetworkRequest;
use proto::local;

use super::scopes::{Found, Scopes};

/// Remove one or more networks
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl network rm web
  swarmctl network rm web db")]
pub struct Rm {
    /// Name, ID or unique ID prefix
    #[arg(required = true, value_name = "NETWORK")]
    networks: Vec<String>,
    /// Do not error if the network does not exist
    #[arg(short, long)]
    force: bool,
}

impl Rm {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let scopes = Scopes::connect(&host.clone().with_stale(false)).await?;
        let mut errors = vec![];
        for key in self.networks {
            match remove(&scopes, &key).await {
                Ok(Outcome::Removed) => output::line(key)?,
                Ok(Outcome::Declined) => {}
                Err(Error::Refused(status))
                    if self.force && status.code() == tonic::Code::NotFound =>
                {
                    // The network may only be missing in an old state.
                    errors.extend(ctl_client::connection::stale::check_confirmed().err());
                }
                Err(error) => errors.push(error),
            }
        }
        Error::join(errors)
    }
}

enum Outcome {
    Removed,
    /// The user has not confirmed the removal of the ingress network.
    Declined,
}

/// Removes the network of this node or of the swarm that `key` selects.
async fn remove(scopes: &Scopes, key: &str) -> Result<Outcome, Error> {
    let found = scopes.find(key).await?;
    let unique_key = found.unique_key().to_owned();
    match found {
        Found::Local(_) => {
            let request = local::RemoveNetworkRequest { key: unique_key };
            scopes.local()?.remove(request).await?;
        }
        Found::Swarm(response) => {
            let spec = response.network.and_then(|view| view.network?.spec);
            let is_ingress = spec.is_some_and(|spec| spec.ingress);
            let warning = format!("This will remove {key}, which published ports need.");
            if is_ingress && io::stdin().is_terminal() && !output::confirm(&warning).await? {
                return Ok(Outcome::Declined);
            }
            let request = RemoveNetworkRequest { key: unique_key };
            scopes.swarm.remove_network(request).await?;
        }
    }
    Ok(Outcome::Removed)
}
