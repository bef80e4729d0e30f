//! Random sequences of membership commands and failures on a model:
//! `SEED=n cargo xtask test -p swarm-manager random_sequences` runs one of them.
//!
//! The model executes single steps in random order, so every command, failure and change of leader
//! can come between any two steps. The letters of `node(1, "mm-")` are the desired role, the actual
//! role (`m` for manager) and the declared member (`-` for none). `group("V")` is a single voter.

use test_machine::{number_from_env, short_or_long};

use super::*;

const EVENTS_PER_SEQUENCE: usize = 80;
const MACHINES: u64 = 5;
const SETTLE_ROUNDS: usize = 100;
const PAUSE_SECONDS_MAX: u64 = 5;
/// The events to draw from. A repeated one is more likely.
const EVENTS: &str = "promote promote demote demote remove fail crash start elect daemon plan plan";

/// A machine with at most one Raft member.
#[derive(Clone, Copy, Debug, Default)]
struct Machine {
    member: Option<u64>,
    is_off: bool,
}

struct Model {
    random_state: u64,
    /// Machines and nodes by node number. All other numbers are member IDs.
    machines: BTreeMap<u64, Machine>,
    nodes: BTreeMap<u64, Node>,
    group: Status,
    /// Members that were removed from the group, and can never join it again.
    removed: BTreeSet<u64>,
    /// The highest member ID so far.
    last_member: u64,
    /// The leader's record of the members that no node declares.
    undeclared: Undeclared,
    now: Instant,
    /// Members whose machine has lost its disk.
    lost: BTreeSet<u64>,
    events: Vec<String>,
}

fn is_on(machines: &BTreeMap<u64, Machine>, member_id: u64) -> bool {
    machines.values().any(|machine| machine.member == Some(member_id) && !machine.is_off)
}

impl Model {
    fn new(seed: u64) -> Self {
        let mut machines: BTreeMap<u64, Machine> =
            (1..=MACHINES).map(|node_number| (node_number, Machine::default())).collect();
        machines.insert(1, Machine { member: Some(1), is_off: false });
        Self {
            random_state: seed,
            machines,
            nodes: [(1, node(1, "mm1"))].into(),
            group: group("V"),
            removed: BTreeSet::new(),
            last_member: 1,
            undeclared: Undeclared::default(),
            now: Instant::now(),
            lost: BTreeSet::new(),
            events: vec![],
        }
    }

    /// A random number below `limit` (splitmix64).
    fn random_below(&mut self, limit: u64) -> u64 {
        self.random_state = self.random_state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.random_state;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed ^ (mixed >> 31)) % limit
    }

    fn one_in(&mut self, count: u64) -> bool {
        self.random_below(count) == 0
    }

    fn choose<T: Copy>(&mut self, items: &[T]) -> T {
        items[usize::try_from(self.random_below(items.len() as u64)).unwrap()]
    }

    fn update_reachability(&mut self) {
        for member in &mut self.group.members {
            member.reachable = is_on(&self.machines, member.id);
        }
    }

    fn has_quorum(&self, assumed_failed: Option<u64>) -> bool {
        let voters = self.group.members.iter().filter(|member| member.voter);
        let reachable =
            voters.clone().filter(|voter| voter.reachable && Some(voter.id) != assumed_failed);
        reachable.count() > voters.count() / 2
    }

    fn random_event(&mut self) {
        let node_number = 1 + self.random_below(MACHINES);
        let machine = self.machines[&node_number];
        let event = self.choose(&EVENTS.split(' ').collect::<Vec<_>>());
        match event {
            "promote" => self.promote(node_number),
            "demote" => self.demote(node_number),
            "remove" => self.remove(node_number),
            // A crash can destroy the disk. A failure that would cost the quorum becomes a plan.
            "fail" | "crash" if self.has_quorum(machine.member) => {
                let has_lost_disk = event == "crash" && self.one_in(2);
                let mut member = machine.member;
                if has_lost_disk {
                    self.lost.extend(member.take());
                }
                self.machines.insert(node_number, Machine { member, is_off: true });
            }
            "start" => self.machines.entry(node_number).or_default().is_off = false,
            "elect" => self.elect(),
            "daemon" => self.run_daemon(node_number),
            _ => self.reconcile(),
        }
        self.events.push(format!("event {event} at {node_number}"));
        let pause = Duration::from_secs(self.random_below(PAUSE_SECONDS_MAX + 1));
        self.now += pause;
        self.update_reachability();
    }

    /// Joins or promotes a node.
    fn promote(&mut self, node_number: u64) {
        let joined = self.nodes.entry(node_number).or_insert_with(|| node(node_number, "mm-"));
        joined.spec.role = NodeRole::Manager;
    }

    /// Demotes a node. Like the control API, it keeps the last manager and the quorum.
    fn demote(&mut self, node_number: u64) {
        let Some(node) = self.nodes.get(&node_number) else { return };
        let managers = || self.nodes.values().filter(|other| other.spec.role == NodeRole::Manager);
        let other_voters: Vec<&Member> = managers()
            .filter(|other| other.id != node.id)
            .filter_map(|other| self.voter_of(other))
            .collect();
        let reachable = other_voters.iter().filter(|voter| voter.reachable).count();
        let keeps_quorum = self.voter_of(node).is_none() || reachable > other_voters.len() / 2;
        if managers().count() > 1 && keeps_quorum {
            self.nodes.get_mut(&node_number).unwrap().spec.role = NodeRole::Worker;
        }
    }

    fn voter_of(&self, node: &Node) -> Option<&Member> {
        let id = node.manager_status.as_ref()?.raft_id;
        self.group.members.iter().find(|member| member.id == id && member.voter)
    }

    /// Removes a node. Like the control API, it requires that a demotion is complete.
    fn remove(&mut self, node_number: u64) {
        let is_worker = |node: &Node| {
            let roles = [node.spec.role, node.role];
            roles == [NodeRole::Worker; 2] && node.manager_status.is_none()
        };
        if self.nodes.get(&node_number).is_some_and(is_worker) {
            self.nodes.remove(&node_number);
            self.machines.insert(node_number, Machine::default());
        }
    }

    /// A random reachable voter begins a new term as leader.
    fn elect(&mut self) {
        let candidates =
            self.group.members.iter().filter(|member| member.voter && member.reachable);
        let ids: Vec<u64> = candidates.map(|member| member.id).collect();
        self.group.member_id = self.choose(&ids);
        self.undeclared = Undeclared::default();
    }

    /// The daemon of a node performs its next step.
    fn run_daemon(&mut self, node_number: u64) {
        let (Some(node), Some(machine)) =
            (self.nodes.get_mut(&node_number), self.machines.get_mut(&node_number))
        else {
            return;
        };
        if machine.is_off {
            return;
        }
        let is_removed = machine.member.is_some_and(|id| self.removed.contains(&id));
        if node.spec.role == NodeRole::Manager {
            // A promoted node renews its certificate, which makes it a manager.
            node.role = NodeRole::Manager;
        }
        match node.spec.role {
            NodeRole::Worker if node.manager_status.is_none() => {
                node.role = NodeRole::Worker;
                machine.member = None;
            }
            NodeRole::Worker => {}
            NodeRole::Manager if machine.member.is_none() || is_removed => {
                self.last_member += 1;
                machine.member = Some(self.last_member);
            }
            NodeRole::Manager => {
                node.manager_status = machine
                    .member
                    .map(|raft_id| ManagerStatus { raft_id, addr: format!("a{raft_id}") });
            }
        }
    }

    fn plan(&mut self) -> Vec<Step> {
        let removed = &self.removed;
        let nodes = self.nodes.values();
        let is_removed = |id| removed.contains(&id);
        plan(&self.group, is_removed, nodes, &mut self.undeclared, self.now)
    }

    /// The leader executes the first step that succeeds.
    fn reconcile(&mut self) {
        for step in self.plan() {
            self.events.push(format!("{step:?}"));
            match step {
                Step::Complete => self.group.is_changing = false,
                Step::Release(released) => {
                    let mut nodes = self.nodes.values_mut();
                    let node = nodes.find(|node| node.id == released).unwrap();
                    node.manager_status = None;
                    // Workers sort before managers, so this completes a demotion but no promotion.
                    node.role = node.role.min(node.spec.role);
                }
                // The leader cannot remove itself, and transfers its leadership instead.
                Step::Remove(id) if id == self.group.member_id => self.elect(),
                Step::Remove(id) => {
                    self.group.members.retain(|member| member.id != id);
                    self.removed.insert(id);
                    self.group.is_changing = self.one_in(4);
                }
                Step::Add { id, .. } if !is_on(&self.machines, id) => continue,
                Step::Add { id, addr } => {
                    self.group.members.retain(|member| member.id != id);
                    // The step may end early, with a learner or with an unfinished change.
                    let voter = self.one_in(2);
                    self.group.is_changing = voter && self.one_in(4);
                    self.group.members.push(Member { id, addr, voter, reachable: true });
                }
            }
            return;
        }
    }

    fn declared(&self) -> BTreeSet<u64> {
        let members = self.nodes.values().filter_map(|node| node.manager_status.as_ref());
        members.map(|status| status.raft_id).collect()
    }

    fn voters(&self) -> BTreeSet<u64> {
        let voters = self.group.members.iter().filter(|member| member.voter);
        voters.map(|voter| voter.id).collect()
    }

    fn check_invariants(&self) {
        assert!(self.has_quorum(None), "the group has lost its quorum");
        let without_node = &self.voters() - &self.declared();
        assert!(without_node.is_subset(&self.lost), "{without_node:?} belong to no node");
    }

    /// Turns all machines on, and checks that the group converges to the declared managers.
    fn settle(&mut self) {
        for machine in self.machines.values_mut() {
            machine.is_off = false;
        }
        for _ in 0..SETTLE_ROUNDS {
            self.update_reachability();
            self.check_invariants();
            (1..=MACHINES).for_each(|node_number| self.run_daemon(node_number));
            self.reconcile();
            self.now += Duration::from_secs(1);
        }
        assert_eq!(self.plan(), []);
        let managers = self
            .nodes
            .iter()
            .filter(|(_, node)| node.spec.role == NodeRole::Manager)
            .filter_map(|(node_number, _)| self.machines[node_number].member);
        assert_eq!(self.voters(), managers.collect());
        assert_eq!(self.voters(), self.declared());
        assert!(self.nodes.values().all(|node| node.role == node.spec.role));
    }
}

#[test]
fn random_sequences_end_with_the_declared_managers() {
    let only_seed: Option<u64> = number_from_env("SEED");
    for seed in only_seed.map_or(0..short_or_long(500, 10_000), |seed| seed..seed + 1) {
        let mut model = Model::new(seed);
        let run = std::panic::AssertUnwindSafe(|| {
            for _ in 0..EVENTS_PER_SEQUENCE {
                model.random_event();
                model.check_invariants();
            }
            model.settle();
        });
        if let Err(panic) = std::panic::catch_unwind(run) {
            eprintln!("{:#?}", model.events);
            eprintln!("SEED={seed} cargo xtask test -p swarm-manager random_sequences");
            std::panic::resume_unwind(panic);
        }
    }
}
