//! `swarmctl stack stop` and `swarmctl stack start`

use clap::Args;
use ctl_client::connection::connect::{Connection, Host};
use ctl_client::error::Error;
use ctl_client::output;
use proto::control::{StartStackRequest, StopStackRequest};
use types::ChangePlan;
use types::change_plan::ObjectEffect;
use types::deployment::verdict::Goal;

use super::all_services;
use super::ending::Waiting;
use super::files::StackName;
use crate::commands::service::Operation;
use crate::commands::service::progress::Watch;
use crate::commands::service::wait::warn_of_silent_nodes;

/// Stop a stack or some of its services, and keep their settings, data and backups
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl stack stop shop
  swarmctl stack stop shop web worker

Services stop in the reverse order of depends_on. They stay stopped until `swarmctl stack start`,
also in a deployment.")]
pub(crate) struct Stop {
    #[command(flatten)]
    selection: Selection,
}

/// Start the stopped services of a stack
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl stack start shop
  swarmctl stack start shop web

The services on which a named one depends start too.")]
pub(crate) struct Start {
    #[command(flatten)]
    selection: Selection,
}

#[derive(Args, Debug)]
struct Selection {
    #[command(flatten)]
    stack: StackName,
    /// Services of the stack [default: all]
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,
    #[command(flatten)]
    waiting: Waiting,
}

impl Stop {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let Selection { stack, services, waiting } = self.selection;
        let name = stack.resolve(host).await?;
        let connection = host.connect().await?;
        let request = StopStackRequest { name: name.clone(), services: services.clone() };
        let plan = connection.control().stop_stack(request).await?.into_plan()?;
        print_changes(&plan, "Stopping")?;
        let Some(flags) = waiting.flags(&name) else { return Ok(()) };
        let ending = Box::pin(wait_for_end(&connection, &name, &plan));
        flags.unless_detached(ending, &format!("stack ps {name}")).await?;
        print_result(&name, &services, &plan, "is stopped")
    }
}

impl Start {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let Selection { stack, services, waiting } = self.selection;
        let name = stack.resolve(host).await?;
        let connection = host.connect().await?;
        let request = StartStackRequest { name: name.clone(), services: services.clone() };
        let plan = connection.control().start_stack(request).await?.into_plan()?;
        print_changes(&plan, "Starting")?;
        let Some(flags) = waiting.flags(&name) else { return Ok(()) };
        Box::pin(flags.wait(&connection, &name, &plan, Operation::Start)).await?;
        print_result(&name, &services, &plan, "is started")
    }
}

/// Waits until the tasks of the services have ended, including the runs of scheduled jobs.
async fn wait_for_end(
    connection: &Connection,
    stack: &str,
    plan: &ChangePlan,
) -> Result<(), Error> {
    let mut views = all_services(connection, stack).await?;
    views.retain(|view| plan.objects.iter().any(|object| object.name == view.service.spec.name));
    let services = Vec::from_iter(views.into_iter().map(|view| (view.service, Goal::OtherChange)));
    let mut watch = Watch::start(connection, &services).await?;
    loop {
        let reports = watch.next().await?;
        let present = || reports.services.iter().flatten();
        if let Some(report) = present().find(|report| !report.progress.service.is_turned_off) {
            let name = &report.progress.service.spec.name;
            return Err(Error::Failed(format!("another command has started service {name} again")));
        }
        if present().all(|report| report.verdict.is_reached()) {
            present().for_each(warn_of_silent_nodes);
            return Ok(());
        }
    }
}

fn print_changes(plan: &ChangePlan, verb: &str) -> Result<(), Error> {
    output::warnings(&plan.warnings);
    for object in plan.objects.iter().filter(|object| object.effect != ObjectEffect::Keep) {
        output::line(format!("{verb} service {}", object.name))?;
    }
    Ok(())
}

fn print_result(
    stack: &str,
    services: &[String],
    plan: &ChangePlan,
    state: &str,
) -> Result<(), Error> {
    if services.is_empty() {
        return Ok(output::line(format!("Stack {stack} {state}."))?);
    }
    for object in &plan.objects {
        output::line(format!("Service {} {state}.", object.name))?;
    }
    Ok(())
}
