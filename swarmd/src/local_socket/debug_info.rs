//! Details of this node for `swarmctl debug`, as JSON without secrets.

use itertools::Itertools as _;
use manager::ManagerStatus;
use manager::raft::Member;
use manager::store::State;
use serde_json::{Value, json};
use types::{Network, Timestamp};
use worker::NetworkStatistics;

/// The details, by topic. Topics of a manager are `null` on a worker.
pub(crate) fn collect(statistics: &NetworkStatistics, manager: Option<&ManagerStatus>) -> Value {
    let repairs =
        statistics.repairs.iter().map(|(kind, count)| json!({ "Kind": kind, "Count": count }));
    let mut network_json = json!({
        "Networks": statistics.networks,
        "Checks": statistics.passes,
        "FailedChanges": statistics.failed_changes,
        "Repairs": repairs.collect::<Vec<_>>(),
    });
    if let Some(ManagerStatus { state, .. }) = manager {
        let addresses = state.networks().map(|network| address_usage(state, network));
        network_json["Addresses"] = addresses.collect();
    }
    json!({
        "Raft": manager.map(raft_json),
        "Loops": manager.map(loops_json),
        "Store": manager.map(|manager| store_json(&manager.state)),
        "Network": network_json,
    })
}

fn raft_json(manager: &ManagerStatus) -> Value {
    let ManagerStatus { raft, log, .. } = manager;
    let hostname = |id: u64| {
        let mut nodes = manager.state.nodes();
        let found = nodes
            .find(|node| node.manager_status.as_ref().is_some_and(|status| status.raft_id == id));
        found.map(|node| node.hostname())
    };
    let format_id = |id: u64| format!("{id:016x}");
    let member_json = |member: &Member| {
        json!({
            "Member": format_id(member.id),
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
    let role = match (raft.is_leader, raft.leader) {
        (true, _) => "leader",
        (false, Some(_)) => "follower",
        (false, None) => "no leader",
    };
    json!({
        "Member": format_id(raft.member_id),
        "State": role,
        "Term": raft.term,
        "LastLog": log.last_log,
        "LastApplied": log.last_applied,
        "ChangingMembers": raft.is_changing,
        "Commits": log.commits,
        "CommitTime": mean_commit_time.map_or_else(String::new, |mean| format!("{mean:.1?}")),
        "Members": raft.members.iter().map(member_json).collect::<Vec<_>>(),
    })
}

/// The control loops, such as the scheduler, which run only on the leader.
fn loops_json(manager: &ManagerStatus) -> Value {
    let time = |at: Option<Timestamp>| at.map(|at| at.to_string());
    let loop_json = |status: &manager::LoopStatus| {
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
        "Loops": manager.loops.iter().map(loop_json).collect::<Vec<_>>(),
    })
}

fn store_json(state: &State) -> Value {
    let tasks = state.tasks().counts_by(|task| task.status.state).into_iter().sorted();
    let counts = tasks.map(|(key, count)| json!({ "TaskState": key.as_str(), "Count": count }));
    json!({
        "Version": state.version().index,
        "Nodes": state.nodes().count(),
        "Services": state.services().count(),
        "Tasks": state.tasks_count(),
        "Networks": state.networks().count(),
        "Secrets": state.secrets().count(),
        "Configs": state.configs().count(),
        "TaskStates": counts.collect::<Vec<_>>(),
    })
}

/// The users and the free addresses of a network. Of several subnets, the fullest counts.
fn address_usage(state: &State, network: &Network) -> Value {
    let subnets = network.subnets.iter().map(|subnet| subnet.subnet).join(", ");
    let free = network.subnets.iter().map(|subnet| state.allocations().free(network, subnet)).min();
    json!({
        "Network": network.spec.name,
        "Driver": network.spec.driver.to_string(),
        "Subnets": subnets,
        "FreeAddresses": free.map(|free| u64::try_from(free).unwrap_or(u64::MAX)),
        "Services": state.services_on_network(network.id).count(),
        "Tasks": state.tasks_on_network(network.id).count(),
    })
}
