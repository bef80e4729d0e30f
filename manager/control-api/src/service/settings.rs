//! Checks the labels for routes, trials, autoscaling, rebalancing and backups against a service and the
//! nodes. A trial is an update in steps: new tasks, the candidates, run beside the stable ones and
//! get a growing share of the traffic.

use store::State;
use types::autoscale::Autoscale;
use types::network::{NetworkTarget, PublishMode, PublishedPort};
use types::service::labels::{
    self, AUTOSCALE, BACKUP, REBALANCE, ROUTE, Settings, UPDATE_MATCH, UPDATE_MAX_ERROR_RATE,
    UPDATE_STEPS,
};
use types::trial::Step;
use types::update::UpdateOrder;
use types::{Service, ServiceSpec, cpus};

use crate::validate::REPLICAS_MAX;
use crate::{Error, Invalid};

/// The number of characters of a label's value that an error message quotes.
const QUOTED_CHARS_MAX: usize = 100;
/// The share of the traffic, in percent, at which the stable tasks get none.
const FULL_SHARE: u8 = 100;

/// Checks a service that replaces `stored`, or is new.
pub(crate) fn check(
    state: &State,
    stored: Option<&Service>,
    service: &Service,
) -> Result<(), Error> {
    let spec = &service.spec;
    let settings = spec.settings();
    let has_routes = !settings.routes.is_empty();
    for (key, value) in &spec.labels {
        // The first arms check labels that were parsed into `settings`. Any other invalid label is
        // tolerated if it is unchanged: it may have been stored for another program.
        let is_unchanged = stored.is_some_and(|stored| stored.spec.labels.get(key) == Some(value));
        let problem = match key.as_str() {
            ROUTE if has_routes => crate::route::check::routes_problem(state, stored, service)
                .or_else(|| crate::route::files::problem(state, stored, spec)),
            _ if needs_route(key, &settings) && !has_routes => {
                Some("it needs a route (--route), because only proxies see requests".to_owned())
            }
            UPDATE_STEPS if !settings.update_steps.is_empty() => mode_problem(spec)
                .or_else(|| steps_problem(service))
                .or_else(|| lower_share_problem(stored?, service, &settings.update_steps)),
            AUTOSCALE if settings.autoscale.is_some() => {
                mode_problem(spec).or_else(|| autoscale_problem(spec, settings.autoscale?))
            }
            REBALANCE if settings.rebalances => {
                mode_problem(spec).or_else(|| rebalance_problem(spec))
            }
            BACKUP if settings.backup.is_some() => {
                let of_value = labels::check(key, value).err().filter(|_| !is_unchanged);
                of_value
                    .or_else(|| mode_problem(spec))
                    .or_else(|| crate::backup::label_problem(state, service))
            }
            _ if is_unchanged => None,
            _ => labels::check(key, value).err(),
        };
        if let Some(problem) = problem {
            let shown: String = value.chars().take(QUOTED_CHARS_MAX).collect();
            let problem = format!("cannot use {shown:?}: {problem}");
            return Err(Invalid::new(format!("Labels[{key:?}]"), problem).into());
        }
    }
    crate::backup::check_shared_volumes(state, service)?;
    crate::network::sidecar::check(state, spec)?;
    Ok(())
}

/// Whether the setting in the label `key` only works with requests that pass a proxy, such as the
/// copying of requests to the candidates (`shadow`) or a target of requests per second (`rps`).
fn needs_route(key: &str, settings: &Settings) -> bool {
    match key {
        UPDATE_STEPS => settings.update_steps.iter().any(|step| step.shadow > 0),
        UPDATE_MATCH => !settings.update_matches.is_empty(),
        UPDATE_MAX_ERROR_RATE => settings.max_error_rate.is_some(),
        AUTOSCALE => settings.autoscale.is_some_and(|autoscale| autoscale.nano_rps > 0),
        _ => false,
    }
}

fn mode_problem(spec: &ServiceSpec) -> Option<String> {
    let is_replicated = spec.mode.replicas().is_some();
    (!is_replicated).then(|| format!("the mode must be replicated, not {}", spec.mode.as_str()))
}

/// The reason why stable tasks and candidates of this service cannot run side by side.
fn steps_problem(service: &Service) -> Option<String> {
    let spec = &service.spec;
    let ports = &spec.endpoint.ports;
    if let Some(port) = ports.iter().find(|port| port.mode == PublishMode::Host) {
        return Some(format!(
            "port {} is published in host mode, but only ingress mode divides connections",
            port.target_port
        ));
    }
    if let Some(mount) = spec.task.lasting_data()
        && spec.update_config.order != UpdateOrder::StartFirst
    {
        return Some(format!(
            "old and new tasks would use {} at the same time: if they may, set the update order \
             start-first",
            mount.source
        ));
    }
    // The remaining checks compare candidates and stable tasks, which only a trial has.
    service.open_trial()?;
    let stable = service.stable_spec();
    let is_kept = |old: &NetworkTarget| spec.task.networks.iter().any(|new| new.target == *old);
    if !stable.task.networks.iter().all(|old| is_kept(&old.target)) {
        return Some(
            "the stable tasks need all their networks: remove a network in an update without steps"
                .to_owned(),
        );
    }
    let target = |port: &PublishedPort| (port.target_port, port.protocol, port.mode);
    let stable_targets: Vec<_> = stable.endpoint.ports.iter().map(target).collect();
    let new_port = ports.iter().find(|port| !stable_targets.contains(&target(port)))?;
    Some(format!(
        "the stable tasks do not have the target port {}: publish it in an update of its own, or \
         remove the steps",
        new_port.target_port
    ))
}

/// Once the candidates have all traffic, changed steps must not send any back to the stable tasks.
/// Returns the problem if they would.
fn lower_share_problem(stored: &Service, changed: &Service, steps: &[Step]) -> Option<String> {
    let trial = changed.open_trial().filter(|trial| trial.share == FULL_SHARE)?;
    let mut remaining = steps.iter().skip(usize::from(trial.passed_steps));
    let lowers_share = remaining.any(|step| step.share < FULL_SHARE);
    (lowers_share && steps != stored.spec.update_steps()).then(|| {
        "the new tasks already have all visitors: promote the service or roll it back first"
            .to_owned()
    })
}

fn autoscale_problem(spec: &ServiceSpec, settings: Autoscale) -> Option<String> {
    let limit = spec.task.resources.limits.nano_cpus;
    // A task cannot exceed its limit, so the target must stay below it. A limit of 0 means none.
    let cpu_target_max = limit / 5 * 4;
    if settings.max > REPLICAS_MAX {
        return Some(format!("max can be at most {REPLICAS_MAX}"));
    }
    if limit > 0 && settings.nano_cpus > cpu_target_max {
        return Some(format!(
            "cpu can be at most {}, which is 80% of the limit of a task",
            cpus::decimal(cpu_target_max)
        ));
    }
    volumes::named_volumes(&spec.task).next().map(|mount| {
        format!("volume {} is local, so tasks on other nodes would not have its data", mount.source)
    })
}

fn rebalance_problem(spec: &ServiceSpec) -> Option<String> {
    if let Some(mount) = spec.task.lasting_data() {
        return Some(format!("tasks with data in {} never move", mount.source));
    }
    let interrupts = spec.update_config.order != UpdateOrder::StartFirst;
    interrupts.then(|| "rebalancing needs the update order start-first (--update-order)".to_owned())
}

#[cfg(test)]
mod tests;
