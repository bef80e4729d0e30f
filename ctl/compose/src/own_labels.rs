//! Checks the `swarm.*` labels, which are settings. Some belong in `labels` (the container) and
//! others in `deploy.labels` (the service), which is easy to confuse.

use types::Labels;
use types::bandwidth::{Bandwidth, RECEIVE_LABEL, SEND_LABEL};
use types::service::labels;

use crate::fields::Item;

const CONTAINER_LABELS: [&str; 2] = [RECEIVE_LABEL, SEND_LABEL];

/// Checks the key `labels` of a service.
pub(crate) fn check_container(service: &Item, labels: &Labels) {
    if let Err(problem) = Bandwidth::of(labels) {
        service.error(problem);
    }
    for key in labels.keys().map(String::as_str) {
        if labels::ALL.contains(&key) {
            service.warning(format_args!("label {key} has no effect: move it to deploy.labels"));
        } else if key.starts_with("swarm.network-") && !CONTAINER_LABELS.contains(&key) {
            service.warning(format_args!(
                "label {key:?} has no effect: use {RECEIVE_LABEL} or {SEND_LABEL}"
            ));
        }
    }
}

/// Checks the key `deploy.labels`.
pub(crate) fn check_service(deploy: &Item, labels: &Labels) {
    for key in CONTAINER_LABELS.iter().filter(|key| labels.contains_key(**key)) {
        deploy.warning(format_args!(
            "label {key} has no effect: move it to the labels outside of deploy"
        ));
    }
}
