//! `swarmctl stack deploy`

use clap::Args;
use compose::Project;
use ctl_client::connection::connect::{Connection, Host};
use ctl_client::error::Error;
use ctl_local::build::project::{BuiltServices, build, needs_build};
use types::StackSpec;

use super::progress::WaitFlags;
use super::report;
use super::request::{DeployFlags, plan_or_problems};
use crate::commands::route;
use crate::commands::service::Operation;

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
        let project = self.deploy.load(host, self.no_build)?;
        let connection = host.connect().await?;
        let mut spec = project.stack();
        if !self.no_build {
            self.build_images(&connection, &project, &mut spec).await?;
        }
        let services = spec.services.clone();
        let request = self.deploy.request(&connection, spec).await?;
        let response = connection.control().deploy_stack(request).await?;
        let changes = plan_or_problems(&project, response)?;
        let name = &project.name;
        report::print_changes(&connection, name, &changes).await?;
        route::print_states(&connection, &services).await;
        Box::pin(self.wait.wait(&connection, name, &changes, Operation::Update)).await?;
        // A route is only usable once it has a certificate, so the wait includes certificates.
        let certificates = route::wait_for_certificates(&connection, &services);
        let progress_command = "route ls";
        self.wait.unless_detached(certificates, progress_command).await
    }

    /// Builds the images of the services that need it, and pins them to their digests in `spec`,
    /// which lists the services in the order of `project`.
    async fn build_images(
        &self,
        connection: &Connection,
        project: &Project,
        spec: &mut StackSpec,
    ) -> Result<(), Error> {
        let flags: &[&str] = &[];
        // An image that is the base of several services is only built once.
        let mut built = BuiltServices::default();
        for (index, service) in project.services.iter().enumerate() {
            if needs_build(connection, service).await?
                && let Some(digest) = build(connection, project, service, flags, &mut built).await?
            {
                // A job such as a migration often names this image, and has no build of its own.
                for (other_index, other) in project.services.iter().enumerate() {
                    let shares_image = other.build.is_none() && other.image() == service.image();
                    if other_index == index || shares_image {
                        self.deploy.pin_image(&mut spec.services[other_index], &digest);
                    }
                }
            }
        }
        Ok(())
    }
}
