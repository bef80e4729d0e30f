//! Names during a trial. DNS has no shares, so the names of a service list one side, and
//! `next.NAME` the candidates.

use std::collections::{BTreeMap, BTreeSet};

use datapath_client::{RecordSet, TaskRecord};
use types::endpoint_table::{EndpointTable, TaskEndpoint};
use types::{NetworkId, ServiceId};

/// The services whose names list their candidates: at 100 %, or with a share and without a stable
/// task.
pub(super) fn switched(network: NetworkId, endpoints: &EndpointTable) -> BTreeSet<ServiceId> {
    let serves = |service: ServiceId, is_candidate: bool| {
        endpoints.tasks.values().any(|task| {
            (task.service, task.is_candidate) == (service, is_candidate)
                && task.serving
                && task.attachments.iter().any(|attachment| attachment.network == network)
        })
    };
    let tried = endpoints
        .services
        .values()
        .filter(|service| service.candidate_share > 0 && serves(service.service, true));
    let switched =
        tried.filter(|service| service.candidate_share == 100 || !serves(service.service, false));
    switched.map(|service| service.service).collect()
}

/// Lists a task under `next.NAME`, for each name in the set of its service.
pub(super) fn add_candidate(
    sets: &mut BTreeMap<String, RecordSet>,
    service: RecordSet,
    task: &TaskRecord,
) {
    let next = |name: &String| format!("next.{name}");
    let set = sets.entry(next(&service.owner)).or_insert_with_key(|owner| RecordSet {
        owner: owner.clone(),
        names: service.names.iter().map(next).collect(),
        virtual_ips: vec![],
        ..service
    });
    set.tasks.push(TaskRecord { names: vec![], ..task.clone() });
}

/// Leaves a task only the names that the other side does not have.
pub(super) fn hide(record: &mut TaskRecord, task: &TaskEndpoint) {
    record.is_serving = false;
    record.names.retain(|name| *name != task.name && *name != task.hostname);
}
