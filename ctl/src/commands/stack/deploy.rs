//! `swarmctl stack deploy`

use clap::Args;

use super::progress::WaitFlags;
use super::report;
use super::request::{DeployFlags, plan_or_problems};
use crate::commands::build::project::{BuiltServices, build, needs_build};
use crate::commands::route;
use crate::commands::service::Operation;
use crate::connection::connect::Host;
use crate::error::Error;

/// Deploy a new stack or update an existing stack
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl stack deploy --wait
  swarmctl stack deploy -c shop.yml shop
  swarmctl stack deploy -c shop.yml -c production.yml --prune --with-registry-auth shop

A service gets a route with `swarm.route: shop.example.com,port=8080` in `deploy.labels`. For your
own certificate, add `tls=secret:NAME`: the secret `cert` of the stack `shop` is `shop_cert`.")]
pub(crate) struct Deploy {
    #[command(flatten)]
    deploy: DeployFlags,
    #[command(flatten)]
    wait: WaitFlags,
    /// Use existing images instead of building those of services with a section "build"
    #[arg(long)]
    no_build: bool,
}

impl Deploy {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let project = self.deploy.load()?;
        let connection = host.connect().await?;
        let mut spec = project.stack();
        let extra_flags: &[&str] = &[];
        let mut built = BuiltServices::default();
        for (service, service_spec) in project.services.iter().zip(&mut spec.services) {
            if !self.no_build
                && needs_build(&connection, service).await?
                && let Some(digest) =
                    build(&connection, &project, service, extra_flags, &mut built).await?
            {
                self.deploy.pin_image(service_spec, &digest);
            }
        }
        let services = spec.services.clone();
        let request = self.deploy.request(&connection, spec).await?;
        let response = connection.control().deploy_stack(request).await?;
        let plan = plan_or_problems(&project, response)?;
        let name = &project.name;
        report::changes(&connection, name, &plan).await?;
        route::report(&connection, &services).await;
        Box::pin(self.wait.wait(&connection, name, &plan, Operation::Update)).await?;
        // A route is only usable once it has a certificate, so the wait includes certificates.
        let progress_command = "route ls";
        self.wait.wait_for(route::wait(&connection, &services), progress_command).await
    }
}
