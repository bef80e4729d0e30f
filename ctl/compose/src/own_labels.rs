//! Checks the `swarm.*` labels, which are settings. Some belong in `labels` (the container) and
//! others in `deploy.labels` (the service), which is easy to confuse. The warnings give the position of
//! such a label, and the managers refuse it.

use types::bandwidth::{Bandwidth, RECEIVE_LABEL, SEND_LABEL};
use types::schedule::{self, Overlap};
use types::service::labels::{
    OF_CONTAINERS as CONTAINER_LABELS, advice_if_unknown, is_of_services,
};
use types::{Labels, Schedule, ServiceSpec};

use crate::fields::Item;

/// The prefix of the bandwidth labels. Any other label with it is probably misspelled.
const BANDWIDTH_PREFIX: &str = "swarm.network-";

/// Checks the key `labels`, and reports problems at the item of its service.
pub(crate) fn check_container_labels(service: &Item, labels: &Labels) {
    if let Err(problem) = Bandwidth::of(labels) {
        service.error(problem);
    }
    for key in labels.keys().map(String::as_str) {
        if is_of_services(key) {
            service.warning(format_args!("label {key} has no effect: move it to deploy.labels"));
        } else if key.starts_with(BANDWIDTH_PREFIX) && !CONTAINER_LABELS.contains(&key) {
            service.warning(format_args!(
                "label {key:?} has no effect: use {RECEIVE_LABEL} or {SEND_LABEL}"
            ));
        } else {
            warn_if_unknown(service, key);
        }
    }
}

fn warn_if_unknown(item: &Item, key: &str) {
    if let Some(advice) = advice_if_unknown(key) {
        item.warning(format_args!("label {key:?} has no effect: {advice}"));
    }
}

/// Checks the key `deploy.labels`.
pub(crate) fn check_deploy_labels(deploy: &Item, labels: &Labels) {
    labels.keys().for_each(|key| warn_if_unknown(deploy, key));
    for key in CONTAINER_LABELS.iter().filter(|key| labels.contains_key(**key)) {
        deploy.warning(format_args!(
            "label {key} has no effect: move it to the labels outside of deploy"
        ));
    }
}

/// Reads the schedule in the labels of a service. The managers check its expression and time zone.
pub(crate) fn read_schedule(deploy: &Item, spec: &ServiceSpec) -> Option<Schedule> {
    let [expression, timezone, overlap, window] = schedule::LABELS.map(|key| {
        let value = spec.labels.get(key)?.trim();
        (!value.is_empty()).then(|| (deploy.child(format!("labels.{key}"), deploy.node), value))
    });
    let (item, expression) = expression?;
    if deploy.context.is_local() {
        item.warning("it has no effect: only jobs of a swarm have a schedule");
        return None;
    }
    if !spec.mode.is_job() {
        item.error("only a job has a schedule: add \"mode: replicated-job\"");
    }
    let overlap = overlap.and_then(|(item, text)| item.ok_or_report(text, parse_overlap(text)));
    let window =
        window.and_then(|(item, text)| item.ok_or_report(text, types::duration::parse(text)));
    Some(Schedule {
        expression: expression.to_owned(),
        timezone: timezone.map_or("", |(_, name)| name).to_owned(),
        overlap: overlap.unwrap_or_default(),
        window: window.unwrap_or(schedule::WINDOW_DEFAULT),
    })
}

fn parse_overlap(text: &str) -> Result<Overlap, &'static str> {
    match text {
        "forbid" => Ok(Overlap::Forbid),
        "allow" => Ok(Overlap::Allow),
        "replace" => Ok(Overlap::Replace),
        _ => Err("use forbid, allow or replace"),
    }
}
