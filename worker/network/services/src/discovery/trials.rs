//! DNS names during a canary or blue-green deployment, in which a service has *stable* tasks (the
//! old side) and *candidate* tasks (the new side). DNS cannot divide traffic by percentage, so the
//! names of the service resolve to only one side, and `next.NAME` resolves to the candidates.

use std::collections::{BTreeMap, BTreeSet};

use datapath_client::{RecordSet, TaskRecord};
use types::endpoint_table::{EndpointTable, TaskEndpoint};
use types::{NetworkId, ServiceId};

/// The services whose names resolve to their candidates: these have a share of the traffic and
/// serve on this network, and either the share is 100 % or no stable task serves there.
pub(super) fn resolving_to_candidates(
    network: NetworkId,
    endpoints: &EndpointTable,
) -> BTreeSet<ServiceId> {
    let serves = |service: ServiceId, is_candidate: bool| {
        endpoints.tasks.values().any(|task| {
            (task.service, task.is_candidate) == (service, is_candidate)
                && task.serving
                && task.attachments.iter().any(|attachment| attachment.network == network)
        })
    };
    let candidate_serves = |service| serves(service, true);
    let stable_serves = |service| serves(service, false);
    let in_trial = endpoints
        .services
        .values()
        .filter(|service| service.candidate_share > 0 && candidate_serves(service.service));
    let switched = in_trial
        .filter(|service| service.candidate_share == 100 || !stable_serves(service.service));
    switched.map(|service| service.service).collect()
}

/// Lists a task under `next.NAME`, for each name in the set of its service.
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

/// Removes a task from the answers for its service, and drops its name and hostname, which a task
/// of the other side can also have. The names that contain its ID still resolve.
pub(super) fn hide(record: &mut TaskRecord, task: &TaskEndpoint) {
    record.is_serving = false;
    record.names.retain(|name| *name != task.name && *name != task.hostname);
}
