//! Settings that are stored as service labels: routes, trials (updates that run new tasks beside
//! the old ones), autoscaling, rebalancing and backups. This module edits them, and checks their conditions.

use clap::Args;
use ctl_client::error::Error;
use types::ServiceSpec;
use types::route::{Route, host_and_path};
use types::service::labels::{
    self, AUTOSCALE, BACKUP, BACKUP_COMMAND, REBALANCE, ROUTE, UPDATE_LISTEN_TIMEOUT, UPDATE_MATCH,
    UPDATE_MAX_ERROR_RATE, UPDATE_STEPS,
};

#[derive(Args, Clone, Debug, Default)]
#[command(next_help_heading = "Releases and scaling")]
pub(crate) struct SettingFlags {
    /// Try updates beside the old tasks (canary) with these shares of the connections, such as
    /// 5%:10m,50%; a step without a duration waits for `service promote`; shadow-20% copies
    /// requests of routes; empty removes the steps
    #[arg(long, value_name = "STEPS", value_parser = label_parser(UPDATE_STEPS))]
    update_steps: Option<String>,
    /// Send requests of routes to the new tasks of a trial if they have cookie:NAME=VALUE or
    /// header:NAME=VALUE
    #[arg(long, value_name = "CONDITION", value_parser = label_parser(UPDATE_MATCH))]
    update_match: Vec<String>,
    /// Take the --update-failure-action if the new tasks of a trial fail this many more requests
    /// than the old, such as 2%
    #[arg(long, value_name = "PERCENT", value_parser = label_parser(UPDATE_MAX_ERROR_RATE))]
    update_max_error_rate: Option<String>,
    /// Time in which the new tasks of an update must listen on the ports of their routes; 0 has no
    /// limit [default: 5m]
    #[arg(long, value_name = "DURATION", value_parser = label_parser(UPDATE_LISTEN_TIMEOUT))]
    update_listen_timeout: Option<String>,
    /// Scale to this many CPUs in use (cpu) or requests per second (rps) per task,
    /// such as min=2,max=20,cpu=0.5,cooldown=5m; empty ends it
    #[arg(long, value_name = "OPTIONS", value_parser = label_parser(AUTOSCALE))]
    autoscale: Option<String>,
    /// Move tasks to nodes with fewer tasks automatically; needs --update-order start-first
    #[arg(long, value_name = "BOOL", value_parser = label_parser(REBALANCE))]
    #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    rebalance: Option<String>,
    /// Save the local volumes on a schedule, such as every=1h,keep=30d,pause=10s,failover=off; needs
    /// `backup setup`; empty ends it
    #[arg(long, value_name = "OPTIONS", value_parser = label_parser(BACKUP), help_heading = "Backups")]
    backup: Option<String>,
    /// Shell command that runs in the task before each backup; empty removes it
    #[arg(long, value_name = "COMMAND", help_heading = "Backups")]
    backup_command: Option<String>,
}

/// A parser for a flag that accepts the valid values of the label `key`.
fn label_parser(key: &'static str) -> impl Fn(&str) -> Result<String, String> + Clone {
    move |value| labels::check(key, value).map(|()| value.trim().to_owned())
}

impl SettingFlags {
    pub(crate) fn apply(self, spec: &mut ServiceSpec) {
        let conditions = (!self.update_match.is_empty()).then(|| self.update_match.join(" "));
        for (key, value) in [
            (UPDATE_STEPS, self.update_steps),
            (UPDATE_MATCH, conditions),
            (UPDATE_MAX_ERROR_RATE, self.update_max_error_rate),
            (UPDATE_LISTEN_TIMEOUT, self.update_listen_timeout),
            (AUTOSCALE, self.autoscale),
            (REBALANCE, self.rebalance),
            (BACKUP, self.backup),
            (BACKUP_COMMAND, self.backup_command),
        ] {
            let Some(value) = value else { continue };
            // An empty value, or `--rebalance=false`, turns the setting off. Backups are on by
            // default, so their empty label stays.
            if (value.is_empty() && key != BACKUP) || (key == REBALANCE && value == "false") {
                spec.labels.remove(key);
            } else {
                spec.labels.insert(key.to_owned(), value);
            }
        }
    }
}

/// Removes and adds routes. An added route replaces an existing one with the same host and path.
pub(super) fn change_routes(
    spec: &mut ServiceSpec,
    removed: &[String],
    added: &[Route],
) -> Result<(), Error> {
    if removed.is_empty() && added.is_empty() {
        return Ok(());
    }
    // `ServiceSpec::routes` ignores an invalid label, which would then be overwritten unnoticed.
    let label = spec.labels.get(ROUTE).map_or("", String::as_str);
    let mut routes = types::route::list(label)
        .map_err(|problem| Error::Failed(format!("label {ROUTE}: {problem}")))?;
    for text in removed {
        let not_found = || Error::Failed(format!("service {} has no route {text:?}", spec.name));
        // Options after a comma, such as `port=80`, do not identify a route.
        let name = text.split(',').next().unwrap_or_default();
        let (host, path) = host_and_path(name).map_err(|_| not_found())?;
        let index = routes.iter().position(|route| route.host == host && route.path == path);
        routes.remove(index.ok_or_else(not_found)?);
    }
    routes.retain(|route| !added.iter().any(|new| new.has_name_of(route)));
    routes.extend_from_slice(added);
    spec.set_routes(&routes);
    Ok(())
}

/// Fails if the autoscaler owns the number of replicas.
pub(super) fn check_scalable(spec: &ServiceSpec) -> Result<(), Error> {
    if spec.autoscale().is_none() {
        return Ok(());
    }
    Err(Error::Failed(format!(
        "service {} scales automatically: change min and max with `service update --autoscale`, or \
         end it with --autoscale \"\"",
        spec.name
    )))
}
