//! Details of this node for `swarmctl debug`, as JSON without secrets.

use std::collections::BTreeMap;

use manager::ManagerStatus;
use manager::raft::Member;
use manager::store::State;
use serde_json::{Value, json};
use types::{Network, TaskState, Timestamp};
use worker::NetworkStatistics;

/// The details, by topic. Topics of a manager are `null` on a worker.
pub(crate) fn collect(networks: &NetworkStatistics, manager: Option<&ManagerStatus>) -> Value {
    let repair = |(kind, count): (&String, &u64)| json!({ "Kind": kind, "Count": count });
    let mut network = json!({
        "Networks": networks.networks,
        "Checks": networks.passes,
        "FailedChanges": networks.failed_changes,
        "Repairs": networks.repairs.iter().map(repair).collect::<Vec<_>>(),
    });
    if let Some(manager) = manager {
        let state = &manager.state;
        let addresses = state.networks().map(|network| address_usage(state, network));
        network["Addresses"] = addresses.collect();
    }
    json!({
        "Raft": manager.map(raft),
        "Loops": manager.map(loops),
        "Store": manager.map(|manager| store(&manager.state)),
        "Network": network,
    })
}

fn raft(manager: &ManagerStatus) -> Value {
    let ManagerStatus { raft, log, .. } = manager;
    let hostname = |id: u64| {
        let has_raft_id = |node: &&std::sync::Arc<types::Node>| {
            let status = node.manager_status.as_ref();
            status.is_some_and(|status| status.raft_id == id)
        };
        manager.state.nodes().find(has_raft_id).map(|node| node.hostname())
    };
    let member = |member: &Member| {
        json!({
            "Member": format!("{:016x}", member.id),
            "Hostname": hostname(member.id),
            "Address": member.addr,
            "Role": if member.voter { "voter" } else { "learner" },
            "Leader": raft.leader == Some(member.id),
            "Reachable": member.reachable,
            // Only the leader knows the index of the last log entry of each member.
            "LastLog": log.matched.get(&member.id),
        })
    };
    let commits = u32::try_from(log.commits).unwrap_or(u32::MAX);
    let mean_commit_time = log.commit_time.checked_div(commits);
    json!({
        "Member": format!("{:016x}", raft.member_id),
        "State": match (raft.is_leader, raft.leader) {
            (true, _) => "leader",
            (false, Some(_)) => "follower",
            (false, None) => "no leader",
        },
        "Term": raft.term,
        "LastLog": log.last_log,
        "LastApplied": log.last_applied,
        "ChangingMembers": raft.is_changing,
        "Commits": log.commits,
        "CommitTime": mean_commit_time.map_or_else(String::new, |mean| format!("{mean:.1?}")),
        "Members": raft.members.iter().map(member).collect::<Vec<_>>(),
    })
}

/// The control loops, such as the scheduler, which run only on the leader.
fn loops(manager: &ManagerStatus) -> Value {
    let time = |at: Option<Timestamp>| at.map(|at| at.to_string());
    let status = |status: &manager::LoopStatus| {
        let (error_at, error) = status.last_error.clone().unzip();
        json!({
            "Loop": status.name,
            "LastRun": time(status.last_run),
            "Lag": status.lag,
            "Queue": status.queue_length,
            "Restarts": status.failures,
            "Errors": status.errors,
            "LastErrorAt": time(error_at),
            "LastError": error,
        })
    };
    json!({
        "Running": manager.raft.is_leader,
        "Loops": manager.loops.iter().map(status).collect::<Vec<_>>(),
    })
}

fn store(state: &State) -> Value {
    let mut tasks = BTreeMap::<TaskState, usize>::new();
    for task in state.tasks() {
        *tasks.entry(task.status.state).or_default() += 1;
    }
    let count = |(state, count): (&TaskState, &usize)| json!({ "TaskState": state.as_str(), "Count": count });
    json!({
        "Version": state.version().index,
        "Nodes": state.nodes().count(),
        "Services": state.services().count(),
        "Tasks": state.tasks_count(),
        "Networks": state.networks().count(),
        "Secrets": state.secrets().count(),
        "Configs": state.configs().count(),
        "TaskStates": tasks.iter().map(count).collect::<Vec<_>>(),
    })
}

/// `FreeAddresses` is that of the fullest subnet of the network.
fn address_usage(state: &State, network: &Network) -> Value {
    let subnets: Vec<String> =
        network.subnets.iter().map(|subnet| subnet.subnet.to_string()).collect();
    let free = network.subnets.iter().map(|subnet| state.allocations().free(network, subnet)).min();
    json!({
        "Network": network.spec.name,
        "Driver": network.spec.driver.to_string(),
        "Subnets": subnets.join(", "),
        "FreeAddresses": free.map(|free| u64::try_from(free).unwrap_or(u64::MAX)),
        "Services": state.services_on_network(network.id).count(),
        "Tasks": state.tasks_on_network(network.id).count(),
    })
}
