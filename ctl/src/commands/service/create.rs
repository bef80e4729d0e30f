//! `swarmctl service create`

use std::sync::Arc;

use clap::{Args, ValueEnum};
use ctl_client::connection::connect::Host;
use ctl_client::error::Error;
use ctl_client::flags::container::dns::DnsFlags;
use ctl_client::flags::container::lists::ContainerLists;
use ctl_client::flags::parse::device::generic_resource;
use ctl_client::flags::parse::network::attachment;
use ctl_client::flags::parse::port::ports;
use ctl_client::flags::parse::{env, key_value, placement_preference};
use ctl_client::output;
use ctl_client::output::change_plan::PlanFlags;
use proto::control::plan_service_request::Change;
use proto::control::{CreateServiceRequest, PlanServiceRequest};
use types::ServiceSpec;
use types::constraint::Constraint;
use types::network::{NetworkAttachmentSpec, PublishedPort};
use types::preference::Preference;
use types::resources::GenericResources;
use types::route::Route;
use types::service::ServiceMode;

use super::flags::SpecFlags;
use super::local_ports;
use super::wait::{Operation, WaitFlags};
use crate::commands::content::reference::{Changes as ContentChanges, Reference, reference};
use crate::commands::registry::ImageFlags;
use crate::commands::route;

/// Create a service
#[derive(Args, Debug)]
#[command(
    override_usage = "swarmctl service create [OPTIONS] IMAGE [COMMAND] [ARG]...",
    after_help = "Examples:
  swarmctl service create --name web --replicas 3 web:1
  swarmctl service create --name web --network host --replicas-max-per-node 1 --replicas 5 web:1
  swarmctl service create --name web --network front --publish 8080:80 --replicas 3 web:1
  swarmctl service create --name shop --route shop.example.com,port=8080 shop:1
  swarmctl service create --mode global --constraint node.role==worker agent:2 --verbose
  swarmctl service create --volume db:/var/lib/postgresql --env-file db.env postgres:18
  swarmctl service create --limit-memory 64m --mount type=tmpfs,target=/tmp,tmpfs-size=16m web:1
  swarmctl service create --detach --restart-condition none job:1 sh -c 'echo done'"
)]
pub(crate) struct Create {
    /// Image, and a command that replaces the image's command
    #[arg(required = true, trailing_var_arg = true, value_name = "IMAGE [COMMAND] [ARG]")]
    words: Vec<String>,
    /// Service name [default: a random name]
    #[arg(long)]
    name: Option<String>,
    /// Service mode
    #[arg(long, value_enum, default_value = "replicated")]
    mode: ModeFlag,
    /// Service label
    #[arg(short, long, value_name = "KEY=VALUE", value_parser = key_value)]
    label: Vec<(String, String)>,
    /// Container label
    #[arg(long, value_name = "KEY=VALUE", value_parser = key_value)]
    container_label: Vec<(String, String)>,
    /// Placement constraint, such as node.labels.zone==a
    #[arg(long, value_name = "CONSTRAINT")]
    constraint: Vec<Constraint>,
    /// Placement preference, such as spread=node.labels.zone
    #[arg(long, value_name = "PREFERENCE", value_parser = placement_preference)]
    placement_pref: Vec<Preference>,
    /// Network attachment, by name or as name=web,alias=www
    #[arg(long, value_name = "NETWORK", value_parser = attachment)]
    network: Vec<NetworkAttachmentSpec>,
    /// Publish a port, such as 8080:80, 127.0.0.1:8080:80 or published=53,target=53,protocol=udp,mode=host
    #[arg(short, long, value_name = "PORT", value_parser = ports)]
    publish: Vec<Vec<PublishedPort>>,
    /// Serve HTTP and HTTPS under HOST[/PATH], such as shop.example.com,port=8080; further options:
    /// tls=auto|dns|off|secret:NAME, protocol=http|https|h2c, strip=true, timeout=60s, redirect=HOST,
    /// auth=secret:NAME, allow=CIDR+CIDR, compress, error-page=config:NAME, maintenance. A path
    /// inherits protections unless it has auth=off, allow=all or maintenance=false
    #[arg(long, value_name = "ROUTE")]
    route: Vec<Route>,
    /// Secret to expose, such as db-password or source=db-password,target=pw,uid=33,mode=0400;
    /// source=db-password,env=NAME makes it a variable instead of a file
    #[arg(long, value_name = "SECRET", value_parser = reference)]
    secret: Vec<Reference>,
    /// Config to expose, such as app.conf or source=app.conf,target=/etc/app.conf
    #[arg(long, value_name = "CONFIG", value_parser = reference)]
    config: Vec<Reference>,
    /// Supplementary group of the container user
    #[arg(long, value_name = "GROUP")]
    group: Vec<String>,
    /// Reserve a generic resource of the node, such as gpu=2
    #[arg(long, value_name = "KIND=NUMBER", value_parser = generic_resource)]
    generic_resource: Vec<(String, u64)>,
    #[command(flatten)]
    lists: ContainerLists,
    #[command(flatten)]
    image: ImageFlags,
    #[command(flatten)]
    dns: DnsFlags,
    #[command(flatten, next_help_heading = None::<&str>)]
    spec: SpecFlags,
    #[command(flatten, next_help_heading = None::<&str>)]
    plan: PlanFlags,
    #[command(flatten, next_help_heading = None::<&str>)]
    wait: WaitFlags,
}

// The variants have `//` comments, because clap would show doc comments in the help.
#[derive(Clone, Copy, Debug, ValueEnum)]
enum ModeFlag {
    // `--replicas` tasks
    Replicated,
    // One task on each eligible node
    Global,
    // `--replicas` tasks that run once to completion
    ReplicatedJob,
    // One task on each eligible node that runs once to completion
    GlobalJob,
}

impl Create {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        // `into_spec` consumes `self`, so the flags that are needed afterwards are copied first.
        let wait_flags = self.wait;
        let plan_flags = self.plan.clone();
        let secrets = self.secret.clone();
        let configs = self.config.clone();
        let image_flags = self.image;
        env::warn_unset(&self.lists.env);
        let mut spec = self.into_spec(|name| std::env::var(name).ok())?;
        let connection = host.connect().await?;
        ContentChanges::find(&connection, &secrets, &configs).await?.apply(&mut spec);
        let request = CreateServiceRequest {
            spec: Some((&spec).into()),
            image: Some(image_flags.options(&connection, &spec).await?),
        };
        let control = connection.control();
        if plan_flags.plan {
            let change = Some(Change::Create(request));
            let planned = control.plan_service(PlanServiceRequest { change }).await?;
            return plan_flags.print(&planned.into_plan()?);
        }
        let created = control.create_service(request).await?;
        output::warnings(&created.warnings);
        let service = created.into_service()?;
        local_ports::warn_if_occupied(&connection, &service).await;
        route::print_states(&connection, std::slice::from_ref(&service.spec)).await;
        output::line(service.id)?;
        wait_flags.wait(&connection, &service, Operation::Update).await?;
        wait_flags.print_saved_paths(&connection, &service, None).await;
        Ok(())
    }

    fn into_spec(self, getenv: impl Fn(&str) -> Option<String>) -> Result<ServiceSpec, Error> {
        let mut words = self.words.into_iter();
        let image = words.next().expect("clap requires the image");
        let mut spec = ServiceSpec {
            // The managers replace an empty name by a random one.
            name: self.name.unwrap_or_default(),
            labels: self.label.into_iter().collect(),
            mode: match self.mode {
                ModeFlag::Replicated => ServiceMode::default(),
                ModeFlag::Global => ServiceMode::Global {},
                // `SpecFlags::apply` sets both numbers from their flags. Without `--replicas`, the
                // job has as many tasks as `--max-concurrent`.
                ModeFlag::ReplicatedJob => ServiceMode::ReplicatedJob {
                    max_concurrent: 1,
                    total_completions: self.spec.max_concurrent.unwrap_or(1),
                },
                ModeFlag::GlobalJob => ServiceMode::GlobalJob {},
            },
            ..ServiceSpec::default()
        };
        let removed_routes = &[];
        super::settings::change_routes(&mut spec, removed_routes, &self.route)?;
        spec.endpoint.ports = self.publish.into_iter().flatten().collect();
        let task = Arc::make_mut(&mut spec.task);
        task.placement.constraints = self.constraint;
        task.placement.preferences = self.placement_pref;
        task.networks = self.network;
        let container = &mut task.container;
        container.image = image.into();
        container.args = words.collect();
        container.labels = self.container_label.into_iter().collect();
        container.groups = self.group;
        self.lists.apply(container, getenv)?;
        self.dns.apply(container);
        task.resources.reservations.generic =
            GenericResources(self.generic_resource.into_iter().collect());
        self.spec.apply(&mut spec)?;
        Ok(spec)
    }
}

#[cfg(test)]
mod tests;
