//! `swarmctl stack deploy`

use clap::Args;
use ctl_client::connection::connect::Host;
use ctl_client::error::Error;
use types::stack::Rules;

use super::deployment::{Deployment, Question};
use super::progress::WaitFlags;
use super::request::DeployFlags;
use super::stored::Choice;
use crate::commands::route;

/// Deploy a new stack or update an existing stack
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl stack deploy --wait
  swarmctl stack deploy -c shop.yml shop
  swarmctl stack deploy -c shop.yml -c production.yml --prune --with-registry-auth shop

A new stack gets the rules of `docker stack deploy`. For those of Compose, use `swarmctl deploy`.

A service gets a route with `swarm.route: shop.example.com,port=8080` in `deploy.labels`. For your
own certificate, add `tls=secret:NAME`: the secret `cert` of the stack `shop` is `shop_cert`.")]
pub(crate) struct Deploy {
    #[command(flatten)]
    deploy: DeployFlags,
    #[command(flatten)]
    wait: WaitFlags,
    /// Do not ask about the risks of sending files
    #[arg(short, long)]
    yes: bool,
}

impl Deploy {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let choice = Choice::StoredOr(Rules::Docker);
        let mut deployment = Deployment::read(host, &self.deploy, choice).await?;
        let question = if self.yes { Question::Never } else { Question::AboutFiles };
        let changes = Box::pin(deployment.apply(question)).await?;
        route::print_states(&deployment.connection, &deployment.spec.services).await;
        deployment.wait(self.wait, &changes).await
    }
}
