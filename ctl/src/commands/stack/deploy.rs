//! `swarmctl stack deploy`

use clap::Args;
use ctl_client::connection::connect::Host;
use ctl_client::error::Error;
use ctl_client::objections::StopAnyway;
use types::stack::Rules;

use super::checkout::FileSource;
use super::deployment::{Deployment, Ending};
use super::draft::Source;
use super::progress::WaitFlags;
use super::question::Question;
use super::request::DeployFlags;
use super::saving::SaveData;
use super::stored::Choice;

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
    #[command(flatten)]
    question: Question,
}

impl Deploy {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        run_as_docker(host, &self.deploy, self.question, Ending::Docker(self.wait)).await
    }
}

pub(super) async fn run_as_docker(
    host: &Host,
    flags: &DeployFlags,
    question: Question,
    ending: Ending<'_>,
) -> Result<(), Error> {
    let saving = SaveData::None;
    let objections = StopAnyway::default();
    let files = FileSource::new(host, flags, Choice::StoredOr(Rules::Docker));
    Deployment { question, saving, objections, ending }.run(Source::Files(files)).await
}
