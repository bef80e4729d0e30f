//! Time for which a stopping task continues to serve, so that no client loses a request.

use std::time::Duration;

use types::Task;
use types::endpoint_table::{EndpointTable, TaskEndpoint};
use types::network::{NetworkAttachment, TASK_DNS_TTL_SECS};

/// Time for connections that are in flight, and for nodes to remove the task from their load
/// balancers. The leader holds back a stop until the nodes confirm that removal, but its wait is
/// limited. A node changes its rules within 500 ms unless it is overloaded.
const PROPAGATION_TIME: Duration = Duration::from_millis(750);

/// The time between the request to stop a running task and its stop signal.
pub(crate) fn stop_delay(task: &Task, endpoints: &EndpointTable) -> Duration {
    if let Some(delay) = task.spec.container.stop_delay {
        return delay;
    }
    // No client can reach a task without addresses.
    if task.attachments.iter().all(|attachment| attachment.addresses.is_empty()) {
        return Duration::ZERO;
    }
    // Waiting for DNS caches to expire only helps if clients can switch to another task. When the
    // service is removed or has a single task, a longer delay would only prolong the interruption.
    let can_switch = endpoints.services.contains_key(&task.service_id)
        && endpoints.tasks.values().any(|other| is_alternative(other, task, endpoints));
    if can_switch {
        PROPAGATION_TIME + Duration::from_secs(TASK_DNS_TTL_SECS.into())
    } else {
        PROPAGATION_TIME
    }
}

/// Whether DNS offers `other` in place of `task`: it serves the same service on a shared network.
/// The ingress network does not count, because it has no DNS names.
fn is_alternative(other: &TaskEndpoint, task: &Task, endpoints: &EndpointTable) -> bool {
    let is_shared_with_dns = |attachment: &NetworkAttachment| {
        let network = endpoints.networks.get(&attachment.network);
        network.is_some_and(|network| !network.spec.ingress)
            && task.attachments.iter().any(|own| own.network == attachment.network)
    };
    other.serving
        && other.task != task.id
        && other.service == task.service_id
        && other.attachments.iter().any(is_shared_with_dns)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use types::endpoint_table::ServiceEndpoint;
    use types::network::{Affinity, EndpointMode, Network, NetworkSpec};
    use types::{Meta, NetworkId, NodeId, TaskId};

    use super::*;

    const INGRESS: u128 = 1;
    const OVERLAY: u128 = 2;

    fn attachment(network: u128) -> NetworkAttachment {
        NetworkAttachment {
            network: NetworkId::from_number(network),
            addresses: vec!["10.0.1.5/24".parse().unwrap()],
            aliases: vec![],
        }
    }

    /// A table with the test task's service, and a second task of it that serves on this network.
    fn table_with_other_task(other_network: u128) -> EndpointTable {
        let service = crate::tests::task(1).service_id;
        let mut endpoints = EndpointTable::default();
        for number in [INGRESS, OVERLAY] {
            let id = NetworkId::from_number(number);
            let spec = NetworkSpec { ingress: number == INGRESS, ..NetworkSpec::default() };
            let network = Network { id, meta: Meta::default(), spec, subnets: vec![] };
            endpoints.networks.insert(id, Arc::new(network));
        }
        let task = TaskId::from_number(2);
        let task_endpoint = TaskEndpoint {
            task,
            service,
            slot: 2,
            node: NodeId::from_number(1),
            name: "web.2".to_owned(),
            hostname: String::new(),
            attachments: vec![attachment(other_network)],
            serving: true,
            early_clients: types::endpoint_table::EarlyClients::None,
            weight: 1,
            may_have_rival: false,
            is_listed_early: false,
            shared_address: None,
            other_routes: vec![],
            is_candidate: false,
        };
        endpoints.tasks.insert(task, Arc::new(task_endpoint));
        let service_endpoint = ServiceEndpoint {
            service,
            name: "web".to_owned(),
            mode: EndpointMode::Vip,
            affinity: Affinity::None,
            candidate_share: 0,
            routing: types::endpoint_table::Routing::default(),
            ports: vec![],
            own_addresses: vec![],
            virtual_ips: vec![],
            aliases: vec![],
        };
        endpoints.services.insert(service, Arc::new(service_endpoint));
        endpoints
    }

    /// A task only outlasts the DNS cache if its clients can switch to another task.
    #[test]
    fn task_serves_longer_than_clients_cache_its_address() {
        let ttl = Duration::from_secs(TASK_DNS_TTL_SECS.into());
        let removed = EndpointTable { services: [].into(), ..table_with_other_task(OVERLAY) };
        let mut not_serving = table_with_other_task(OVERLAY);
        for other in not_serving.tasks.values_mut() {
            Arc::make_mut(other).serving = false;
        }
        for (case, own_network, endpoints, outlasts_cache) in [
            ("rolling update", OVERLAY, table_with_other_task(OVERLAY), true),
            ("published ports only", INGRESS, table_with_other_task(INGRESS), false),
            ("other network", INGRESS, table_with_other_task(OVERLAY), false),
            ("single task", OVERLAY, not_serving, false),
            ("removed service", OVERLAY, removed, false),
        ] {
            let mut task = crate::tests::task(1);
            assert_eq!(stop_delay(&task, &endpoints), Duration::ZERO, "{case}: no network");
            task.attachments = vec![attachment(own_network)];
            let delay = stop_delay(&task, &endpoints);
            assert!(delay >= PROPAGATION_TIME, "{case}");
            assert_eq!(delay > ttl, outlasts_cache, "{case}");
            let requested = Duration::from_secs(30);
            Arc::make_mut(&mut task.spec).container.stop_delay = Some(requested);
            assert_eq!(stop_delay(&task, &endpoints), requested, "{case}");
        }
    }
}
