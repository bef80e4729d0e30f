//! Random membership commands and failures with complete managers. `Simulation::start` takes the
//! number of managers and the number of workers.
//!
//! A failing test prints its seed; `SEED=n cargo xtask test -p swarm-tests random_membership` runs
//! it alone. `SEEDS=n` runs the first n.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use swarm_tests::simulation::{Loss, Simulation};
use test_machine::{number_from_env, short_or_long};
use tokio::time::Instant;
use types::service::ServiceMode;
use types::{Node, NodeId, NodeRole, ServiceSpec};

use crate::convergence::random::Random;

const EVENTS_PER_SEQUENCE: usize = 12;
const MANAGERS_MAX: usize = 5;
/// Maximum time between two events, so that most of them interrupt earlier ones.
const PAUSE_MAX_MS: usize = 1500;
/// Simulated time in which the managers must accept a change.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(60);

struct Sequence {
    cluster: Simulation,
    seed: u64,
    random: Random,
    /// Machines that cannot reach the others.
    separated: BTreeSet<usize>,
    /// Names of the services whose creation was acknowledged.
    written: Vec<String>,
}

impl Sequence {
    fn random_below(&mut self, limit: usize) -> usize {
        usize::try_from(self.random.roll(limit as u64)).expect("it is below the limit")
    }

    /// Applies the event that a random number selects. An unsafe failure becomes a repair.
    async fn random_event(&mut self) {
        let index = self.random_below(self.cluster.managers.len());
        let node = self.cluster.managers[index].node_id;
        let event = self.random_below(10);
        eprintln!("seed {}: event {event} at {node}", self.seed);
        match event {
            0 | 1 => self.join().await,
            2 => self.set_role(node, NodeRole::Manager).await,
            3 | 4 => self.set_role(node, NodeRole::Worker).await,
            5 => self.remove(node).await,
            6 if self.is_expendable(index) => self.cluster.crash(index, Loss::Process),
            7 if self.is_expendable(index) => self.cluster.crash(index, Loss::Power),
            8 if self.is_expendable(index) => {
                self.separated.insert(index);
                self.apply_partition();
            }
            _ => self.repair().await,
        }
        let pause = self.random_below(PAUSE_MAX_MS);
        tokio::time::sleep(Duration::from_millis(pause as u64)).await;
        self.run_daemons().await;
    }

    async fn join(&mut self) {
        let leader = self.leader().await;
        let state = self.manager(leader).store().state();
        let managers = state.nodes().filter(|node| node.spec.role == NodeRole::Manager);
        if managers.count() < MANAGERS_MAX {
            self.cluster.add_manager_in_background().await;
        }
    }

    /// Promotes or demotes a node, unless it was removed or the managers reject it.
    async fn set_role(&mut self, id: NodeId, role: NodeRole) {
        let leader = self.leader().await;
        let api = self.manager(leader).api();
        if let Ok(view) = api.get_node(id.as_str()) {
            let mut spec = view.node.spec.clone();
            spec.role = role;
            drop(api.update_node(id, view.node.meta.version, spec).await);
        }
    }

    /// Removes a demoted node, even if it does not respond.
    async fn remove(&mut self, id: NodeId) {
        let leader = self.leader().await;
        let force = true;
        drop(self.manager(leader).api().remove_node(id.as_str(), force).await);
    }

    async fn repair(&mut self) {
        self.separated.clear();
        self.apply_partition();
        for index in 0..self.cluster.managers.len() {
            if self.cluster.managers[index].is_off {
                self.cluster.restart(index).await;
            }
        }
    }

    fn apply_partition(&self) {
        let alone = |index: &usize| [self.cluster.managers[*index].node_id];
        let nodes: Vec<[NodeId; 1]> = self.separated.iter().map(alone).collect();
        let groups: Vec<&[NodeId]> = nodes.iter().map(<[NodeId; 1]>::as_slice).collect();
        self.cluster.network.partition(&groups);
    }

    /// Lets each connected machine start or stop its manager according to the role of its node.
    async fn run_daemons(&mut self) {
        for index in 0..self.cluster.managers.len() {
            if !self.separated.contains(&index) {
                self.cluster.apply_node_role(index).await;
            }
        }
    }

    fn manager(&self, index: usize) -> &manager::Manager {
        self.cluster.managers[index].manager().expect("it runs")
    }

    /// Machines whose managers run and can communicate.
    fn connected(&self) -> impl Iterator<Item = usize> {
        let machines = self.cluster.managers.iter().enumerate();
        let running = machines.filter(|(_, machine)| machine.manager().is_some());
        running.map(|(index, _)| index).filter(|index| !self.separated.contains(index))
    }

    /// Whether the other managers are a quorum without this machine, at each step of the changes in
    /// progress: the remaining voters must outnumber all members that do not respond.
    fn is_expendable(&self, index: usize) -> bool {
        let others = self.connected().filter(|other| *other != index);
        let alive: BTreeSet<u64> =
            others.map(|other| self.manager(other).raft().member_id()).collect();
        self.connected().all(|other| {
            let manager = self.manager(other);
            let status = manager.raft().current_status();
            let state = manager.store().state();
            let voting = status.members.iter().filter(|member| member.voter);
            let voters: BTreeSet<u64> = voting.map(|member| member.id).collect();
            let member_id =
                |node: &Arc<Node>| node.manager_status.as_ref().map(|raft| raft.raft_id);
            let managers = state.nodes().filter(|node| node.spec.role == NodeRole::Manager);
            // These voters respond, and are not about to be demoted.
            let remaining: BTreeSet<u64> = managers
                .filter_map(member_id)
                .filter(|id| voters.contains(id) && alive.contains(id))
                .collect();
            let members: BTreeSet<u64> =
                state.nodes().filter_map(member_id).chain(voters.iter().copied()).collect();
            let silent_count = members.difference(&alive).count();
            // A joining manager knows no voters yet.
            voters.is_empty() || (!status.is_changing && remaining.len() > silent_count)
        })
    }

    /// Waits until the connected managers have a leader.
    async fn leader(&self) -> usize {
        let leads = |index: &usize| self.manager(*index).status().raft.is_leader;
        let deadline = Instant::now() + PROGRESS_TIMEOUT;
        loop {
            if let Some(leader) = self.connected().find(leads) {
                return leader;
            }
            assert!(Instant::now() < deadline, "the connected managers have no leader");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    /// Creates a service, and retries until the connected managers accept it or time runs out.
    async fn write(&mut self) {
        let deadline = Instant::now() + PROGRESS_TIMEOUT;
        for attempt in 0.. {
            let name = format!("s{}-{attempt}", self.written.len());
            let mut spec = ServiceSpec {
                name: name.clone(),
                mode: ServiceMode::Replicated { replicas: 0 },
                ..ServiceSpec::default()
            };
            Arc::make_mut(&mut spec.task).container.image = "web:1".into();
            let leader = self.leader().await;
            let created = self.manager(leader).api().create_service(spec).await;
            match created {
                Ok(_) => return self.written.push(name),
                Err(error) => assert!(
                    Instant::now() < deadline,
                    "the connected managers accept no changes: {error}"
                ),
            }
        }
    }

    /// Repairs all failures, and waits until the voters are exactly the declared managers. Then
    /// checks that no acknowledged write was lost.
    async fn settle(&mut self) {
        self.repair().await;
        let deadline = Instant::now() + Duration::from_secs(120);
        loop {
            self.run_daemons().await;
            let leader = self.leader().await;
            let manager = self.manager(leader);
            let status = manager.raft().current_status();
            let state = manager.store().state();
            let members: BTreeSet<u64> = status.members.iter().map(|member| member.id).collect();
            let all_vote = status.members.iter().all(|member| member.voter);
            let running_id = |node: &Arc<Node>| {
                let machine =
                    self.cluster.managers.iter().find(|other| other.node_id == node.id)?;
                Some(machine.manager()?.raft().member_id())
            };
            let managers = || state.nodes().filter(|node| node.spec.role == NodeRole::Manager);
            let running: BTreeSet<u64> = managers().filter_map(running_id).collect();
            let statuses = state.nodes().filter_map(|node| node.manager_status.as_ref());
            let declared: BTreeSet<u64> = statuses.map(|raft| raft.raft_id).collect();
            let is_complete = all_vote && managers().count() == members.len();
            if is_complete && members == running && members == declared {
                break;
            }
            assert!(
                Instant::now() < deadline,
                "members {members:x?}, declared {declared:x?}, running {running:x?}"
            );
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        self.write().await;
        let leader = self.leader().await;
        let state = self.manager(leader).store().state();
        for name in &self.written {
            assert!(state.service_by_name(name).is_some(), "service {name} is lost");
        }
    }
}

async fn run(seed: u64) {
    let mut sequence = Sequence {
        cluster: Simulation::start(1 + usize::try_from(seed % 3).expect("it is small"), 0).await,
        seed,
        random: Random::new(seed),
        separated: BTreeSet::new(),
        written: vec![],
    };
    for _ in 0..EVENTS_PER_SEQUENCE {
        sequence.random_event().await;
        sequence.write().await;
    }
    sequence.settle().await;
}

#[test]
fn random_membership_changes_end_with_the_declared_managers() {
    let seeds = match number_from_env::<u64>("SEED") {
        Some(seed) => seed..seed + 1,
        None => 0..number_from_env("SEEDS").unwrap_or(short_or_long(6, 60)),
    };
    // Threads share the sequences, because each of them has its own simulated time.
    let seeds = Mutex::new(seeds);
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    std::thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| {
                while let Some(seed) = { seeds.lock().next() } {
                    run_in_own_runtime(seed);
                }
            });
        }
    });
}

fn run_in_own_runtime(seed: u64) {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .start_paused(true)
        .build()
        .expect("the system has resources");
    let run = std::panic::AssertUnwindSafe(|| runtime.block_on(run(seed)));
    if let Err(panic) = std::panic::catch_unwind(run) {
        eprintln!("SEED={seed} cargo xtask test -p swarm-tests random_membership");
        std::panic::resume_unwind(panic);
    }
}

#[tokio::test(start_paused = true)]
async fn all_managers_show_which_of_them_respond() {
    let mut cluster = Simulation::start(5, 0).await;
    let leader = cluster.wait_for_leader().await;
    let failed = (leader + 1) % 5;
    let shown = |cluster: &Simulation| {
        let managers = cluster.managers.iter().filter_map(|manager| manager.manager());
        let node = cluster.managers[failed].node_id;
        let reachable =
            managers.map(|manager| manager.api().get_node(node.as_str()).unwrap().reachable);
        reachable.collect::<BTreeSet<_>>()
    };
    cluster.crash(failed, Loss::Process);
    let all_show =
        |expected| move |cluster: &Simulation| shown(cluster) == BTreeSet::from([expected]);
    cluster.until("it is unreachable", all_show(false)).await;
    cluster.restart(failed).await;
    cluster.until("it is reachable", all_show(true)).await;
}

/// A demoted node can be removed, even if it never responds again.
#[tokio::test(start_paused = true)]
async fn dead_manager_can_be_demoted_and_removed() {
    let mut cluster = Simulation::start(3, 0).await;
    let leader = cluster.wait_for_leader().await;
    let dead = (leader + 1) % 3;
    let id = cluster.managers[dead].node_id;
    cluster.crash(dead, Loss::Power);
    let manager = cluster.managers[leader].manager().unwrap();
    let has_noticed =
        |_: &Simulation| manager.status().raft.members.iter().any(|member| !member.reachable);
    cluster.until("the leader notices", has_noticed).await;
    let node = manager.api().get_node(id.as_str()).unwrap().node;
    let mut spec = node.spec.clone();
    spec.role = NodeRole::Worker;
    manager.api().update_node(id, node.meta.version, spec).await.unwrap();
    let force = true;
    manager.api().remove_node(id.as_str(), force).await.unwrap();
    assert_eq!(manager.raft().current_status().members.len(), 2);
    assert!(manager.store().state().node(id).is_none());
}

/// Repeats a promotion and an immediate demotion, on a cluster with one manager.
#[tokio::test(start_paused = true)]
async fn promotion_and_immediate_demotion_leave_no_voter() {
    let mut cluster = Simulation::start(1, 0).await;
    cluster.add_manager_in_background().await;
    let id = cluster.managers[1].node_id;
    for pause_ms in (0..400).step_by(short_or_long(80, 20)) {
        for role in [NodeRole::Manager, NodeRole::Worker] {
            // The update is repeated until the manager accepts it.
            loop {
                let api = cluster.managers[0].manager().unwrap().api();
                let node = api.get_node(id.as_str()).unwrap().node;
                let mut spec = node.spec.clone();
                spec.role = role;
                if api.update_node(id, node.meta.version, spec).await.is_ok() {
                    break;
                }
            }
            cluster.apply_node_role(1).await;
            tokio::time::sleep(Duration::from_millis(pause_ms)).await;
        }
    }
    let manager = cluster.managers[0].manager().unwrap();
    let is_alone = |_: &Simulation| {
        let state = manager.store().state();
        let is_released = state.node(id).is_some_and(|node| node.manager_status.is_none());
        is_released && manager.raft().current_status().members.len() == 1
    };
    cluster.until("the group has one member", is_alone).await;
    cluster.create_service("web", 0).await;
}
