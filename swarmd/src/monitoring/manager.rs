//! Metrics of a manager: Raft, store and leader loops.

use manager::{LoopStatus, ManagerStatus};

use super::family::{Family, Group, Samples, Value, counter, gauge};
use super::scrape::Scrape;

pub(super) static GROUP: Group = Group {
    title: "Manager",
    about: "On every manager. The leader loops only run on the leader.",
    families: FAMILIES,
};

/// The labels of a metric with one series per control loop of the leader, such as the scheduler.
const LOOP: &[&str] = &["loop"];

const FAMILIES: &[Family] = &[
    gauge("swarm_raft_has_leader", "1 if the Raft group has a leader", &[], |scrape, out| {
        set_on_manager(scrape, out, |manager| manager.raft.leader.is_some());
    }),
    gauge("swarm_raft_is_leader", "1 if this manager is the leader", &[], |scrape, out| {
        set_on_manager(scrape, out, |manager| manager.raft.is_leader);
    }),
    gauge("swarm_raft_term", "Number of the current term", &[], |scrape, out| {
        set_on_manager(scrape, out, |manager| manager.raft.term);
    }),
    gauge("swarm_raft_log_index", "Index of the last entry in the log", &[], |scrape, out| {
        set_on_manager(scrape, out, |manager| manager.log.last_log);
    }),
    gauge("swarm_raft_applied_index", "Index of the last applied entry", &[], |scrape, out| {
        set_on_manager(scrape, out, |manager| manager.log.last_applied);
    }),
    gauge("swarm_raft_members", "Members of the Raft group", &["role"], |scrape, out| {
        if let Some(manager) = &scrape.manager {
            let members = &manager.raft.members;
            let voters = members.iter().filter(|member| member.voter).count();
            out.add(["voter"], voters);
            out.add(["learner"], members.len() - voters);
        }
    }),
    gauge(
        "swarm_raft_unreachable_members",
        "Members that do not respond to the leader; only on the leader",
        &[],
        |scrape, out| {
            let members = scrape.leader().map(|leader| leader.raft.members.iter());
            out.set_some(members.map(|all| all.filter(|member| !member.reachable).count()));
        },
    ),
    counter(
        "swarm_raft_commits",
        "Entries that this manager has committed as leader",
        &[],
        |scrape, out| set_on_manager(scrape, out, |manager| manager.log.commits),
    ),
    counter(
        "swarm_raft_commit_seconds",
        "Total time until these entries were committed",
        &[],
        |scrape, out| set_on_manager(scrape, out, |manager| manager.log.commit_time),
    ),
    gauge("swarm_store_version", "Index of the last change of the store", &[], |scrape, out| {
        set_on_manager(scrape, out, |manager| manager.state.version().index);
    }),
    gauge("swarm_store_objects", "Number of stored objects", &["kind"], |scrape, out| {
        if let Some(ManagerStatus { state, .. }) = &scrape.manager {
            out.add(["node"], state.nodes().count());
            out.add(["service"], state.services().count());
            out.add(["task"], state.tasks_count());
            out.add(["network"], state.networks().count());
            out.add(["secret"], state.secrets().count());
            out.add(["config"], state.configs().count());
        }
    }),
    gauge("swarm_loop_last_run_timestamp_seconds", "Time of the last run", LOOP, |scrape, out| {
        for status in loops(scrape) {
            if let Some(last_run) = status.last_run {
                out.add([status.name], last_run);
            }
        }
    }),
    gauge("swarm_loop_lag", "Number of log entries not processed yet", LOOP, |scrape, out| {
        for status in scrape.leader().into_iter().flat_map(|leader| &leader.loops) {
            out.add([status.name], status.lag);
        }
    }),
    gauge(
        "swarm_loop_queue_length",
        "Number of decisions that are not committed yet, or of messages not delivered yet",
        LOOP,
        |scrape, out| {
            for status in scrape.leader().into_iter().flat_map(|leader| &leader.loops) {
                out.add([status.name], status.queue_length);
            }
        },
    ),
    counter("swarm_loop_errors", "Errors, including restarts", LOOP, |scrape, out| {
        loops(scrape).for_each(|status| out.add([status.name], status.errors));
    }),
    counter("swarm_loop_restarts", "Restarts after a panic", LOOP, |scrape, out| {
        loops(scrape).for_each(|status| out.add([status.name], status.failures));
    }),
    gauge("swarm_dispatcher_sessions", "Nodes connected to this manager", &[], |scrape, out| {
        set_on_manager(scrape, out, |manager| manager.sessions);
    }),
];

/// Sets the value if this node is a manager.
fn set_on_manager<V: Value>(
    scrape: &Scrape,
    out: &mut Samples<'_>,
    value: impl Fn(&ManagerStatus) -> V,
) {
    out.set_some(scrape.manager.as_ref().map(value));
}

/// The loops of this manager, also if it no longer leads: their last runs and errors remain.
fn loops(scrape: &Scrape) -> impl Iterator<Item = &LoopStatus> {
    scrape.manager.iter().flat_map(|manager| &manager.loops)
}
