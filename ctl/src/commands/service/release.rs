//! Flags for trials, autoscaling and rebalancing. Each one sets the service label `swarm.NAME`.

use clap::Args;
use types::ServiceSpec;
use types::feature_level::{RELEASE_LEVEL, required_level, unsupporting_manager};
use types::service::labels::{self, AUTOSCALE, REBALANCE, UPDATE_STEPS};

use crate::connection::connect::Connection;
use crate::error::Error;
use crate::flags::node::nodes;

#[derive(Args, Clone, Debug, Default)]
#[command(next_help_heading = "Releases and scaling")]
pub(crate) struct ReleaseFlags {
    /// Try updates beside the old tasks with these shares of the connections, such as 5%:10m,50%; a step
    /// without a duration waits for `service promote`; empty removes the steps
    #[arg(long, value_name = "STEPS", value_parser = label(UPDATE_STEPS))]
    update_steps: Option<String>,
    /// Scale to this many CPUs in use per task, such as min=2,max=20,cpu=0.5,cooldown=5m; empty ends it
    #[arg(long, value_name = "OPTIONS", value_parser = label(AUTOSCALE))]
    autoscale: Option<String>,
    /// Move tasks to nodes with fewer tasks automatically; needs --update-order start-first
    #[arg(long, value_name = "BOOL", value_parser = label(REBALANCE), num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    rebalance: Option<String>,
}

fn label(key: &'static str) -> impl Fn(&str) -> Result<String, String> + Clone {
    move |value| labels::check(key, value).map(|()| value.trim().to_owned())
}

impl ReleaseFlags {
    pub(crate) fn apply(self, spec: &mut ServiceSpec) {
        for (key, value) in [
            (UPDATE_STEPS, self.update_steps),
            (AUTOSCALE, self.autoscale),
            (REBALANCE, self.rebalance),
        ] {
            match value.as_deref() {
                None => {}
                Some("" | "false") => drop(spec.labels.remove(key)),
                Some(value) => drop(spec.labels.insert(key.to_owned(), value.to_owned())),
            }
        }
    }
}

/// Fails if the autoscaler owns the number of replicas.
pub(super) fn check_scalable(spec: &ServiceSpec) -> Result<(), Error> {
    match spec.autoscale() {
        None => Ok(()),
        Some(_) => Err(Error::Failed(format!(
            "service {} scales automatically: change min and max with `service update --autoscale`, or end it \
             with --autoscale \"\"",
            spec.name
        ))),
    }
}

/// Fails if a manager would store these settings as labels without any effect, and update all tasks at once.
pub(crate) async fn check_managers(
    connection: &Connection,
    specs: &[ServiceSpec],
) -> Result<(), Error> {
    if specs
        .iter()
        .all(|spec| required_level(spec) < RELEASE_LEVEL)
    {
        return Ok(());
    }
    let nodes = nodes(connection).await?;
    match unsupporting_manager(
        nodes.iter().filter(|it| it.description.is_some()),
        RELEASE_LEVEL,
    ) {
        None => Ok(()),
        Some(manager) => Err(Error::Failed(format!(
            "manager {} does not support update steps, autoscaling and rebalancing: upgrade all managers first",
            manager.hostname()
        ))),
    }
}
