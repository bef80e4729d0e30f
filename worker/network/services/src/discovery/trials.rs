//! DNS names during a canary or blue-green deployment, in which a service has *stable* tasks (the
//! old side) and *candidate* tasks (the new side). DNS cannot divide traffic by percentage, so the
//! names of the service resolve to only one side, and `next.NAME` resolves to the candidates.

use std::collections::{BTreeMap, BTreeSet};

use datapath_client::{RecordSet, TaskRecord};
use types::endpoint_table::{EndpointTable, TaskEndpoint};
use types::{NetworkId, ServiceId};

/// The services whose names resolve to their candidates. The candidates have a share of the traffic
/// and serve on this network, and either the share is 100 % or no stable task serves there.
pub(super) fn resolving_to_candidates(
    network: NetworkId,
    endpoints: &EndpointTable,
) -> BTreeSet<ServiceId> {
    let serving_tasks = |service: ServiceId| {
        endpoints.tasks.values().filter(move |task| {
            task.service == service
                && task.serving
                && task.attachments.iter().any(|attachment| attachment.network == network)
        })
    };
    let candidate_serves = |service| serving_tasks(service).any(|task| task.is_candidate);
    let stable_serves = |service| serving_tasks(service).any(|task| !task.is_candidate);
    endpoints
        .services
        .values()
        .filter(|entry| entry.candidate_share > 0 && candidate_serves(entry.service))
        .filter(|entry| entry.candidate_share == 100 || !stable_serves(entry.service))
        .map(|entry| entry.service)
        .collect()
}

/// Lists a task under `next.NAME`, for each name of its service. That record set has no virtual IP,
/// which would lead to both sides, and the task's own names stay in its service's set.
pub(super) fn add_candidate(
    sets: &mut BTreeMap<String, RecordSet>,
    service_set: RecordSet,
    task: &TaskRecord,
) {
    let next = |name: &String| format!("next.{name}");
    let set = sets.entry(next(&service_set.owner)).or_insert_with_key(|owner| RecordSet {
        owner: owner.clone(),
        names: service_set.names.iter().map(next).collect(),
        virtual_ips: vec![],
        ..service_set
    });
    set.tasks.push(TaskRecord { names: vec![], ..task.clone() });
}

/// Removes a task of the side to which the names do not resolve from the answers. It loses its name
/// and hostname, which the other side can also have. The names that contain its ID still resolve.
pub(super) fn hide(record: &mut TaskRecord, task: &TaskEndpoint) {
    record.is_serving = false;
    record.names.retain(|name| *name != task.name && *name != task.hostname);
}
