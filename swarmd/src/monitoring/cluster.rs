//! Metrics of the whole cluster: nodes, services, tasks and networks.

use itertools::Itertools as _;
use manager::control_api::ServiceView;
use manager::store::State;
use types::network::Protocol;
use types::node::NodeState;
use types::trial::{Side, Trial};
use types::update::UpdateState;
use types::{Service, TaskState};

use super::family::{Family, Group, Samples, counter, gauge};
use super::scrape::Scrape;

pub(super) static GROUP: Group = Group {
    title: "Cluster",
    // The line break wraps the generated reference page.
    about: "Only on the leader, because the state of other managers can be old. Queries with `max \
            by` also work during a change of\nthe leader.",
    families: FAMILIES,
};

/// The labels of a metric with one series per service.
const SERVICE: &[&str] = &["service"];

const FAMILIES: &[Family] = &[
    gauge("swarm_cluster_nodes", "Number of nodes", &["state"], |scrape, out| {
        let Some(state) = leader_state(scrape) else { return };
        for node_state in
            [NodeState::Ready, NodeState::Down, NodeState::Disconnected, NodeState::Unknown]
        {
            let nodes = state.nodes().filter(|node| node.status.state == node_state);
            out.add([&node_state.to_string()], nodes.count());
        }
    }),
    gauge(
        "swarm_cluster_node_ready",
        "1 if the node is ready",
        &["node_id", "hostname"],
        |scrape, out| {
            for node in leader_state(scrape).into_iter().flat_map(State::nodes) {
                let labels = [node.id.as_str(), &node.hostname()];
                out.add(labels, node.status.state == NodeState::Ready);
            }
        },
    ),
    gauge(
        "swarm_cluster_tasks",
        "Number of tasks, including those that have ended",
        &["state"],
        |scrape, out| {
            let Some(state) = leader_state(scrape) else { return };
            let counts = state.tasks().counts_by(|task| task.status.state);
            for task_state in TaskState::ALL {
                let count = counts.get(&task_state).copied().unwrap_or(0);
                out.add([task_state.as_str()], count);
            }
        },
    ),
    gauge("swarm_service_desired_tasks", "Desired number of tasks", SERVICE, |scrape, out| {
        add_per_service(scrape, out, |view| view.desired_tasks);
    }),
    gauge("swarm_service_running_tasks", "Number of running tasks", SERVICE, |scrape, out| {
        add_per_service(scrape, out, |view| view.running_tasks);
    }),
    gauge(
        "swarm_service_update_paused",
        "1 if the last update or rollback was paused after failures",
        SERVICE,
        |scrape, out| {
            add_per_service(scrape, out, |view| {
                let update = view.service.update_status.as_ref().map(|status| status.state);
                u64::from(matches!(update, Some(UpdateState::Paused | UpdateState::RollbackPaused)))
            });
        },
    ),
    gauge("swarm_service_trial_step", "Present step of a trial, from 1", SERVICE, |scrape, out| {
        for (service, trial) in trials(scrape) {
            out.add([&service.spec.name], u64::from(trial.passed_steps) + 1);
        }
    }),
    gauge(
        "swarm_service_trial_share_ratio",
        "Share of new connections for the candidates of a trial",
        SERVICE,
        |scrape, out| {
            for (service, trial) in trials(scrape) {
                let percent = f64::from(trial.share);
                out.add([&service.spec.name], percent / 100.0);
            }
        },
    ),
    gauge(
        "swarm_service_trial_tasks",
        "Running tasks on each side of a trial",
        &["service", "side"],
        |scrape, out| {
            let Some(state) = leader_state(scrape) else { return };
            for (service, _) in trials(scrape) {
                for side in [Side::Stable, Side::Candidate] {
                    let running = state.tasks_of_service(service.id).filter(|task| {
                        let is_running =
                            task.is_runnable() && task.status.state == TaskState::Running;
                        is_running && service.side(task) == side
                    });
                    out.add([&service.spec.name, side.as_str()], running.count());
                }
            }
        },
    ),
    counter(
        "swarm_service_ended_tasks",
        "Tasks that ended without a request. Each one is restarted unless the restart policy forbids it",
        &["service", "state"],
        |scrape, out| {
            let Some(leader) = scrape.leader() else { return };
            for ((service_id, task_state), count) in &leader.ended_tasks {
                if let Some(service) = leader.state.service(*service_id) {
                    out.add([&service.spec.name, task_state.as_str()], *count);
                }
            }
        },
    ),
    gauge(
        "swarm_network_free_addresses",
        "Free addresses in the smallest subnet of an overlay network",
        &["network"],
        |scrape, out| {
            let Some(state) = leader_state(scrape) else { return };
            for network in state.networks() {
                let free_in = |subnet| state.allocations().free(network, subnet);
                if let Some(least_free) = network.subnets.iter().map(free_in).min() {
                    // An IPv6 subnet can have more addresses than a `u64` counts.
                    out.add([&network.spec.name], u64::try_from(least_free).unwrap_or(u64::MAX));
                }
            }
        },
    ),
    gauge(
        "swarm_backup_late",
        "1 if the last backup is older than twice its interval",
        &["name"],
        |scrape, out| {
            for record in backup_records(scrape) {
                out.add([&record.name], record.is_late);
            }
        },
    ),
    gauge(
        "swarm_backup_log_behind_seconds",
        "Time for which the log of a PostgreSQL has not been current; 0 for other backups",
        &["name"],
        |scrape, out| {
            for record in backup_records(scrape) {
                let late = record.log.as_ref().filter(|log| !log.is_current());
                let age = late.map(|log| types::Timestamp::now().since(log.behind_since));
                out.add([&record.name], age.unwrap_or_default().as_secs());
            }
        },
    ),
    gauge(
        "swarm_backup_unrestorable",
        "1 if the repository is damaged, or the last restore test has failed",
        &["name"],
        |scrape, out| {
            for record in leader_state(scrape).into_iter().flat_map(State::present_backup_records) {
                out.add([&record.name], record.is_unrestorable());
            }
        },
    ),
    gauge(
        "swarm_backup_timestamp_seconds",
        "Time of the last successful backup; 0 without one",
        &["name"],
        |scrape, out| {
            for record in backup_records(scrape) {
                out.add(
                    [&record.name],
                    record.result.saved_at.since(types::Timestamp::default()).as_secs(),
                );
            }
        },
    ),
    gauge("swarm_published_ports", "Ports that services publish", &["protocol"], |scrape, out| {
        let Some(state) = leader_state(scrape) else { return };
        for protocol in [Protocol::Tcp, Protocol::Udp, Protocol::Sctp] {
            let ports = state.services().flat_map(|service| &service.endpoint.ports);
            let count = ports.filter(|port| port.protocol == protocol).count();
            out.add([&protocol.to_string()], count);
        }
    }),
];

/// The state of the cluster; `None` unless this node is the leader.
fn leader_state(scrape: &Scrape) -> Option<&State> {
    scrape.leader().map(|leader| &*leader.state)
}

fn backup_records(scrape: &Scrape) -> &[types::backup::BackupRecord] {
    leader_state(scrape).and_then(State::backups).map_or(&[], |backups| &backups.records)
}

/// The canary and blue-green deployments that have no result yet.
fn trials(scrape: &Scrape) -> impl Iterator<Item = (&Service, Trial)> {
    let services = leader_state(scrape).into_iter().flat_map(State::services);
    services.filter_map(|service| Some((&**service, service.open_trial()?)))
}

fn add_per_service(scrape: &Scrape, out: &mut Samples<'_>, value: impl Fn(&ServiceView) -> u64) {
    let Some(state) = leader_state(scrape) else { return };
    for service in state.services() {
        let view = ServiceView::new(state, service);
        out.add([&service.spec.name], value(&view));
    }
}
