//! `swarmctl deploy` and `swarmctl rollback`

use std::collections::BTreeSet;
use std::time::Duration;

use clap::Args;
use ctl_client::connection::connect::{Connection, Host};
use ctl_client::error::Error;
use ctl_client::objections::StopAnyway;
use ctl_client::output;
use ctl_client::output::change_plan::PlanFlags;
use proto::control::RollbackStackRequest;
use types::ChangePlan;
use types::deployment::data::DataProgress;
use types::stack::Rules;

use super::checkout::FileSource;
use super::data::DataReturn;
use super::deployment::{Deployment, Ending};
use super::draft::Source;
use super::ending::{Achieved, Waiting, print_result};
use super::files::StackName;
use super::question::Question;
use super::report;
use super::request::DeployFlags;
use super::saving::SaveData;
use super::stored::{Choice, RulesName};
use crate::commands::service::Operation;

/// Deploy the application of a Compose file, and wait until it runs
#[derive(Args, Debug)]
#[command(
    mut_arg("compose_file", |arg| arg.short('f').long("file").short_alias('c').alias("compose-file")),
    after_help = "Examples:
  swarmctl deploy
  swarmctl deploy --plan
  swarmctl deploy --env staging
  swarmctl deploy --images-from shop-staging
  swarmctl deploy -f compose.yaml -f production.yaml --env-file production.env shop

A new stack gets the rules of Compose: compose.override.yaml applies, and mounted paths such as
./data become volumes, to which this command sends their files. An existing stack keeps its rules."
)]
pub(crate) struct DeployApplication {
    #[command(flatten)]
    deploy: DeployFlags,
    /// Convert the stack to these rules [default: its present ones, or compose for a new stack]
    #[arg(long, value_enum)]
    rules: Option<RulesName>,
    /// Node for a new stack [default: the one with its paths and devices, or else with the fewest tasks]
    #[arg(long, value_name = "NODE")]
    node: Option<String>,
    /// Use the images of the last working deployment of this stack, and build none
    #[arg(long, value_name = "STACK", conflicts_with_all = ["no_build", "no_cache"])]
    images_from: Option<String>,
    /// Remove the stack and its volumes this long after its last deployment; 0 keeps it again
    #[arg(long, value_name = "DURATION", value_parser = types::duration::parse_with_days)]
    expires: Option<Duration>,
    #[command(flatten)]
    plan: PlanFlags,
    /// Save the data before a release with a pause of up to 60 s, or save none [default: all, within 10 s]
    #[arg(long, value_enum, value_name = "WHICH")]
    save_data: Option<SaveData>,
    #[command(flatten)]
    question: Question,
    #[command(flatten)]
    objections: StopAnyway,
    #[command(flatten)]
    waiting: Waiting,
}

impl DeployApplication {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let ending =
            if self.plan.plan { Ending::Plan(&self.plan) } else { Ending::Result(&self.waiting) };
        let deployment = Deployment {
            question: self.question,
            saving: self.save_data.unwrap_or(SaveData::Usual),
            objections: self.objections,
            ending,
        };
        let choice = Choice::new(self.rules, Rules::Compose);
        let files = FileSource {
            node: self.node,
            images_from: self.images_from,
            lifetime: self.expires,
            ..FileSource::new(host, &self.deploy, choice)
        };
        deployment.run(Source::Files(files)).await
    }
}

/// Undo the last change of an application, and wait until it runs
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl rollback
  swarmctl rollback --plan shop
  swarmctl rollback --to 3 shop
  swarmctl rollback --data shop

A rollback returns to the last deployment that worked before the present one. If you have changed
services by hand since you deployed, it only undoes those changes. A second rollback waits for the
first, or goes further back if that has ended. Migrations do not run, and data stays as it is.

With --data, the stack stops, and its volumes return to the copies that `deploy` has saved. Their
later data goes to the trash. The managers complete that, also if this command ends. Repeating it
without --to waits for the same return, and goes no further.")]
pub(crate) struct RollBackApplication {
    #[command(flatten)]
    stack: StackName,
    /// Return to this deployment of `stack history` instead, which can be a later one
    #[arg(long, value_name = "NUMBER")]
    to: Option<u64>,
    /// Also return the volumes to their data at the end of that deployment
    #[arg(long)]
    data: bool,
    /// With --data, do not ask
    #[arg(short, long, requires = "data")]
    yes: bool,
    #[command(flatten)]
    plan: PlanFlags,
    #[command(flatten)]
    objections: StopAnyway,
    #[command(flatten)]
    waiting: Waiting,
}

impl RollBackApplication {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let name = self.stack.clone().resolve_as_deploy()?;
        let connection = host.connect().await?;
        if self.data {
            return Box::pin(self.run_with_data(&connection, &name)).await;
        }
        let request = RollbackStackRequest {
            name: name.clone(),
            dry_run: self.plan.plan,
            to: self.to,
            only_backward: true,
        };
        let changes = connection.control().rollback_stack(request).await?.into_plan()?;
        if self.plan.plan {
            return self.plan.print(&changes);
        }
        report::print_changes(&connection, &name, &changes).await?;
        self.objections.apply(&connection, changes.services()).await?;
        self.wait(&connection, &name, &changes).await
    }

    async fn run_with_data(&self, connection: &Connection, name: &str) -> Result<(), Error> {
        let data = Box::pin(DataReturn::prepare(connection, name, self.to)).await?;
        if self.plan.plan {
            return self.plan.print(&data.plan());
        }
        data.print()?;
        if self.yes && data.has_unknown_copy() {
            let problem = "nothing was changed: repair the backups, or confirm without --yes that \
                           their volumes stay as they are";
            return Err(Error::Failed(problem.to_owned()));
        }
        // A return that has begun was confirmed already.
        if data.progress() == DataProgress::Planned
            && !self.yes
            && !output::confirm_or_recommend("The stack is unavailable meanwhile.", "--yes").await?
        {
            return Err(Error::Failed("canceled: nothing was changed".to_owned()));
        }
        let changes = tokio::select! {
            changes = data.run() => changes?,
            _ = tokio::signal::ctrl_c() => {
                return Err(Error::Interrupted(format!("\n{}", data.advice())));
            }
        };
        self.wait(connection, name, &changes).await
    }

    async fn wait(
        &self,
        connection: &Connection,
        name: &str,
        changes: &ChangePlan,
    ) -> Result<(), Error> {
        let Some(flags) = self.waiting.flags(name) else { return Ok(()) };
        Box::pin(flags.wait(connection, name, changes, Operation::Rollback)).await?;
        print_result(connection, name, Some(Achieved::Rollback), &BTreeSet::new()).await
    }
}
