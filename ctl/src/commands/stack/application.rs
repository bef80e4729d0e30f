//! `swarmctl deploy`

use clap::Args;
use ctl_client::connection::connect::Host;
use ctl_client::error::Error;
use ctl_client::flags::wait_timeout::WaitTimeout;
use ctl_client::output;
use ctl_client::output::change_plan::PlanFlags;
use types::stack::Rules;

use super::deployment::{Deployment, Question};
use super::progress::WaitFlags;
use super::request::DeployFlags;
use super::stored::{Choice, RulesName};
use super::{addresses, all_services, failure, plan, report};

/// Deploy the application of a Compose file, and wait until it runs
#[derive(Args, Debug)]
#[command(
    mut_arg("compose_file", |arg| arg.short('f').long("file").short_alias('c').alias("compose-file")),
    after_help = "Examples:
  swarmctl deploy
  swarmctl deploy --plan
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
    #[command(flatten)]
    plan: PlanFlags,
    /// Do not ask if the deployment has a risk
    #[arg(short, long)]
    yes: bool,
    /// Return as soon as the swarm has stored the deployment
    #[arg(short, long, overrides_with = "wait")]
    detach: bool,
    /// Wait until the application runs, which is the default
    #[arg(long, overrides_with = "detach", default_value = "true")]
    wait: bool,
    #[command(flatten)]
    timeout: WaitTimeout,
    /// Suppress progress output
    #[arg(short, long)]
    quiet: bool,
}

impl DeployApplication {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let choice = Choice::new(self.rules, Rules::Compose);
        let mut deployment = Deployment::read(host, &self.deploy, choice).await?;
        let name = deployment.project.name.clone();
        if self.rules.is_none() && deployment.rules == Rules::Docker {
            output::note(format!(
                "Stack {name} keeps Docker's rules: `--rules compose` converts it."
            ));
        }
        if !deployment.leftovers().is_empty() {
            output::note(format!(
                "warning: stack {name} keeps services that the files lack or do not enable ({}): \
                 --prune removes them",
                failure::list(&deployment.leftovers())
            ));
        }
        if self.plan.plan {
            return Box::pin(plan::print(deployment, self.plan.format.as_ref())).await;
        }
        let question = if self.yes { Question::Never } else { Question::AboutRisks };
        let changes = Box::pin(deployment.apply(question)).await?;
        if self.detach || !self.wait {
            output::note(format!("Use `swarmctl stack ps {name}` to check progress."));
            return Ok(());
        }
        deployment.wait(WaitFlags::waiting(self.timeout, self.quiet), &changes).await?;

        let views = all_services(&deployment.connection, &name).await?;
        let mut services = Vec::from_iter(views.into_iter().map(|view| view.service));
        if services.iter().any(|service| service.open_trial().is_some()) {
            output::line(format!("Stack {name} waits for `swarmctl stack promote {name}`."))?;
        } else if report::has_changes(&changes) {
            output::line(format!("Stack {name} is deployed."))?;
        }
        let leftovers = deployment.leftovers();
        services.retain(|service| !leftovers.contains(service.spec.name.as_str()));
        addresses::print(&deployment.connection, &services).await
    }
}
