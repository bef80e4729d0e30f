//! Checks the `swarm.*` labels, which are settings. Some belong in `labels` (the container) and
//! others in `deploy.labels` (the service), which is easy to confuse.

use types::Labels;
use types::bandwidth::{Bandwidth, RECEIVE_LABEL, SEND_LABEL};
use types::blocked::BLOCKED_LABEL;
use types::service::labels::ALL as SERVICE_LABELS;

use crate::fields::Item;

const CONTAINER_LABELS: [&str; 3] = [RECEIVE_LABEL, SEND_LABEL, BLOCKED_LABEL];
/// The prefix of the bandwidth labels. Any other label with it is probably misspelled.
const BANDWIDTH_PREFIX: &str = "swarm.network-";

/// Checks the key `labels`, and reports problems at the item of its service.
pub(crate) fn check_container_labels(service: &Item, labels: &Labels) {
    if let Err(problem) = Bandwidth::of(labels) {
        service.error(problem);
    }
    for key in labels.keys().map(String::as_str) {
        if SERVICE_LABELS.contains(&key) {
            service.warning(format_args!("label {key} has no effect: move it to deploy.labels"));
        } else if key.starts_with(BANDWIDTH_PREFIX) && !CONTAINER_LABELS.contains(&key) {
            service.warning(format_args!(
                "label {key:?} has no effect: use {RECEIVE_LABEL} or {SEND_LABEL}"
            ));
        }
    }
}

/// Checks the key `deploy.labels`.
pub(crate) fn check_deploy_labels(deploy: &Item, labels: &Labels) {
    for key in CONTAINER_LABELS.iter().filter(|key| labels.contains_key(**key)) {
        deploy.warning(format_args!(
            "label {key} has no effect: move it to the labels outside of deploy"
        ));
    }
}
