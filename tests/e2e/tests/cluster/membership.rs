//! Random membership commands and failures with five daemons. Afterward, the Raft members are
//! exactly the nodes whose desired role is manager, and every manager accepts changes.
//!
//! A *machine* is an index in the lab; index 0 has the hostname `n1`. A *node* is the object that
//! represents it in the swarm. A machine gets a new node each time that it joins.
//!
//! `SWARM_TEST_ROUNDS` is the number of commands: by default 15, or 200 in a long run.
//! `SWARM_TEST_SEED` (default 1) selects them.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Stdio;
use std::time::Instant;

use anyhow::{Context as _, Result, bail, ensure};
use harness::{Lab, Random, Signal, number_from_env, short_or_long, wait_ok, words};
use serde_json::Value;

const MACHINES: usize = 5;
const INITIAL_MANAGERS: usize = 3;
const MANAGER_PORT: u16 = 2377;
/// Roles, and the names of the files with their join tokens.
const ROLES: [&str; 2] = ["worker", "manager"];

/// A node object, from `node inspect`.
struct NodeObject(Value);

impl NodeObject {
    fn id(&self) -> &str {
        self.0["ID"].as_str().unwrap()
    }

    fn hostname(&self) -> &str {
        self.0["Description"]["Hostname"].as_str().unwrap_or("")
    }

    fn is_desired_manager(&self) -> bool {
        self.0["Spec"]["Role"] == "manager"
    }

    fn is_ready(&self) -> bool {
        self.0["Status"]["State"] == "ready"
    }

    fn is_leader(&self) -> bool {
        self.0["ManagerStatus"]["Leader"] == true
    }

    /// `None` if the node is not a member of the Raft group.
    fn raft_address(&self) -> Option<&str> {
        self.0["ManagerStatus"]["Addr"].as_str()
    }

    fn is_reachable(&self) -> bool {
        self.0["ManagerStatus"]["Reachability"] == "reachable"
    }
}

/// The swarm from the perspective of one machine.
struct Info(Value);

impl Info {
    fn state(&self) -> &str {
        self.0["LocalNodeState"].as_str().unwrap()
    }

    fn node_id(&self) -> &str {
        self.0["NodeID"].as_str().unwrap()
    }

    /// Whether the machine runs a manager that serves the control API.
    fn has_control(&self) -> bool {
        self.0["ControlAvailable"] == true
    }

    /// Addresses of the managers that it knows. On managers, these are the voters.
    fn managers(&self) -> BTreeSet<&str> {
        let managers = self.0["RemoteManagers"].as_array().unwrap();
        managers.iter().filter_map(|manager| manager["Addr"].as_str()).collect()
    }
}

/// Runs the random commands, and tracks the state of the machines.
struct Sequence<'a> {
    lab: &'a mut Lab,
    random: Random,
    started_at: Instant,
    /// Whether the daemon of each machine runs.
    is_running: [bool; MACHINES],
    /// Last node ID of each machine, unless it was asked to leave.
    ids: [Option<String>; MACHINES],
    /// Number of commands by result.
    results: BTreeMap<String, usize>,
}

impl Sequence<'_> {
    /// One membership command, often with a failure or repair right before it.
    fn round(&mut self, round: usize) {
        for node in self.lab.nodes() {
            // This marks the round in the log of each daemon.
            node.remark(&format!("round {round}")).unwrap();
        }
        if self.random.below(2) == 0 {
            self.fail_or_repair();
        }
        let machine = self.random.below(MACHINES);
        let choice = self.random.below(8);
        let Some(id) = self.refresh_id(machine) else { return self.join(machine) };
        let manager = self.random_manager();
        // Of eight commands, three promote, two demote, one leaves and two remove a node. Any of
        // them may be rejected. `node promote` would wait, so that no command could overlap with it.
        match choice {
            0..=2 => self.run_command(manager, &format!("node update --role manager {id}")),
            3 | 4 => self.run_command(manager, &format!("node demote {id}")),
            5 if self.is_running[machine] => self.leave(machine),
            _ => self.remove(manager, &id),
        };
    }

    /// Kills a daemon, powers off its machine, or starts it again.
    fn fail_or_repair(&mut self) {
        let machine = self.random.below(MACHINES);
        let is_power_loss = self.random.below(2) == 0;
        if !self.is_running[machine] {
            return self.start(machine);
        }
        if !self.is_expendable(machine) {
            return;
        }
        self.is_running[machine] = false;
        if is_power_loss {
            self.report(&format!("power off {}", self.name(machine)));
            self.lab.node_mut(machine).power_off();
        } else {
            self.report(&format!("kill the daemon of {}", self.name(machine)));
            self.lab.node(machine).stop_daemon(Signal::KILL).unwrap();
        }
    }

    fn start(&mut self, machine: usize) {
        self.report(&format!("start {}", self.name(machine)));
        if !self.lab.node(machine).is_on() {
            self.lab.node_mut(machine).power_on().unwrap();
        }
        self.lab.node(machine).start_daemon().unwrap();
        self.is_running[machine] = true;
    }

    fn join(&mut self, machine: usize) {
        if !self.is_running[machine] {
            self.start(machine);
        }
        let manager = self.random_manager();
        let address = self.lab.node(manager).address();
        let token_file = self.lab.dir().join(ROLES[self.random.below(ROLES.len())]);
        let join = format!("join --token-file {} {address}", token_file.display());
        self.run_command(machine, &join);
        self.refresh_id(machine);
    }

    fn leave(&mut self, machine: usize) -> bool {
        // Without --force, only workers leave.
        let command = if self.is_expendable(machine) { "leave --force" } else { "leave" };
        self.ids[machine] = None;
        self.run_command(machine, command)
    }

    /// Removes a random node that is down. If none is, removes the node `id` by force.
    fn remove(&mut self, manager: usize, id: &str) -> bool {
        // A manager without a quorum fails to list the nodes. Then none counts as down.
        let list_nodes = ["node", "ls", "--format", "{{.Status}} {{.ID}}"];
        let list = self.lab.node(manager).ctl(&list_nodes).unwrap_or_default();
        let down: Vec<&str> = list.lines().filter_map(|line| line.strip_prefix("Down ")).collect();
        let remove = match down.len() {
            0 => format!("node rm --force {id}"),
            count => format!("node rm {}", down[self.random.below(count)]),
        };
        self.run_command(manager, &remove)
    }

    /// Runs a command, which may be rejected but must end. Counts its result, and returns whether
    /// it succeeded.
    fn run_command(&mut self, machine: usize, text: &str) -> bool {
        let start = Instant::now();
        let mut command = self.lab.node(machine).ctl_command(&words(text));
        command.stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().unwrap();
        let name = self.name(machine);
        let what = format!("`{text}` on {name} to end");
        wait_ok(&what, || child.try_wait()?.context("it still runs"));
        let output = child.wait_with_output().unwrap();
        let errors = String::from_utf8_lossy(&output.stderr).trim().to_owned();
        let result = if output.status.success() { "done" } else { &errors };
        assert!(!result.is_empty(), "`{text}` failed without a reason");
        self.report(&format!("{name}: {text}: {result} ({:?})", start.elapsed()));
        // Results are counted by verb, such as `demote` in `node demote ID`.
        let verb = words(text).into_iter().find(|word| *word != "node").unwrap();
        *self.results.entry(format!("{verb}: {result}")).or_default() += 1;
        output.status.success()
    }

    fn name(&self, machine: usize) -> &str {
        self.lab.node(machine).name()
    }

    fn report(&self, event: &str) {
        println!("{:7.3} {event}", self.started_at.elapsed().as_secs_f64());
    }

    fn info(&self, machine: usize) -> Result<Info> {
        let info = self.lab.node(machine).ctl_json(&["info", "--format", "{{json .Swarm}}"])?;
        Ok(Info(info))
    }

    /// Records and returns the node ID of a machine; `None` if it is in no swarm. Panics if the
    /// machine has left without a `leave` command or the removal of its node.
    fn refresh_id(&mut self, machine: usize) -> Option<String> {
        if !self.is_running[machine] {
            return self.ids[machine].clone();
        }
        let info = self.info(machine).unwrap();
        if info.state() != "inactive" {
            self.ids[machine] = Some(info.node_id().to_owned());
            return self.ids[machine].clone();
        }
        if let Some(id) = self.ids[machine].take() {
            let (_, objects) = self.wait_for_leader();
            let has_node = objects.iter().any(|object| object.id() == id);
            assert!(!has_node, "{} has left, but no one asked it to", self.name(machine));
        }
        None
    }

    /// Running machines that are managers.
    fn managers(&self) -> Vec<usize> {
        let is_manager = |machine: &usize| {
            self.is_running[*machine] && self.info(*machine).is_ok_and(|info| info.has_control())
        };
        (0..MACHINES).filter(is_manager).collect()
    }

    fn random_manager(&mut self) -> usize {
        // The number is drawn only once, so that a seed gives the same sequence however long the
        // wait takes. 60 is a multiple of 1 to 5, so the choice among the managers is uniform.
        let number = self.random.below(60);
        wait_ok("a manager", || {
            let managers = self.managers();
            let manager = managers.get(number % managers.len().max(1));
            manager.copied().context("none is active")
        })
    }

    /// Waits for a leader that accepts changes. Returns the running managers and all node objects.
    fn wait_for_leader(&self) -> (Vec<usize>, Vec<NodeObject>) {
        wait_ok("a leader that accepts changes", || {
            let managers = self.managers();
            for manager in &managers {
                let objects = self.node_objects(*manager)?;
                let name = self.lab.node(*manager).name();
                if objects.iter().any(|object| object.is_leader() && object.hostname() == name) {
                    // A new leader has applied all previous changes once it accepts one.
                    let label = format!("time={}", self.started_at.elapsed().as_millis());
                    let update = ["node", "update", "--label-add", &label, "self"];
                    self.lab.node(*manager).ctl(&update)?;
                    let objects = self.node_objects(*manager)?;
                    return Ok((managers, objects));
                }
            }
            bail!("managers {managers:?} have none")
        })
    }

    fn node_objects(&self, manager: usize) -> Result<Vec<NodeObject>> {
        let node = self.lab.node(manager);
        let list = node.ctl(&["node", "ls", "-q"])?;
        let inspect = [&["node", "inspect"][..], &words(&list)].concat();
        let inspected = node.ctl_json(&inspect)?;
        let objects = inspected.as_array().context("it prints a list")?;
        Ok(objects.iter().cloned().map(NodeObject).collect())
    }

    /// Whether the managers keep their quorum without this machine, even during membership changes.
    fn is_expendable(&self, machine: usize) -> bool {
        let (managers, objects) = self.wait_for_leader();
        let other_manager_ids: BTreeSet<String> = managers
            .iter()
            .filter(|other| **other != machine)
            .filter_map(|other| Some(self.info(*other).ok()?.node_id().to_owned()))
            .collect();
        let members = objects
            .iter()
            .filter(|object| object.is_desired_manager() || object.raft_address().is_some());
        let (alive, unavailable): (Vec<&NodeObject>, _) =
            members.partition(|object| other_manager_ids.contains(object.id()));
        // The certain voters must outnumber all that are or may become voters but cannot vote.
        let voters =
            alive.iter().filter(|object| object.is_desired_manager() && object.is_reachable());
        voters.count() > unavailable.len()
    }

    /// Starts all machines and lets them join. Waits until every manager reports the same state:
    /// one node for each machine, and the desired managers as Raft members.
    fn settle(&mut self) {
        for machine in 0..MACHINES {
            if !self.is_running[machine] {
                self.start(machine);
            }
        }
        wait_ok("the declared members", || {
            let (managers, objects) = self.wait_for_leader();
            for machine in 0..MACHINES {
                if self.refresh_id(machine).is_none() {
                    self.join(machine);
                } else if self.knows_no_manager(machine, &managers, &objects) {
                    self.leave(machine);
                }
            }
            let has_machine =
                |object: &NodeObject| self.ids.iter().flatten().any(|id| id == object.id());
            // Managers list a Raft member without a node object as `raft-member-ID`. Such an entry
            // is not a node that this test could remove.
            let is_obsolete = |object: &&NodeObject| {
                !has_machine(object) && !object.hostname().starts_with("raft-member")
            };
            let obsolete_ids: Vec<String> =
                objects.iter().filter(is_obsolete).map(|object| object.id().into()).collect();
            for id in obsolete_ids {
                self.run_command(managers[0], &format!("node demote {id}"));
                self.run_command(managers[0], &format!("node rm --force {id}"));
            }
            for manager in managers {
                self.check_members(manager)?;
            }
            Ok(())
        });
    }

    /// Whether all managers that a machine knows were replaced while it was off. It cannot find the
    /// new ones, so it must leave and join again.
    fn knows_no_manager(&self, machine: usize, managers: &[usize], objects: &[NodeObject]) -> bool {
        let info = self.info(machine).unwrap();
        // A manager that was removed while it was off still lists itself, which does not count.
        let has_node = objects.iter().any(|object| object.id() == info.node_id());
        let mut addresses = managers
            .iter()
            .filter(|other| has_node || **other != machine)
            .map(|other| format!("{}:{MANAGER_PORT}", self.lab.node(*other).address()));
        !addresses.any(|address| info.managers().contains(address.as_str()))
    }

    fn check_members(&self, manager: usize) -> Result<()> {
        let objects = self.node_objects(manager)?;
        let names: Vec<&str> = objects.iter().map(NodeObject::hostname).collect();
        ensure!(names.len() == MACHINES, "the nodes are {names:?}");
        for object in &objects {
            let is_member = object.raft_address().is_some() && object.is_reachable();
            let is_settled = object.is_ready() && is_member == object.is_desired_manager();
            ensure!(is_settled, "{}", object.0);
        }
        let info = self.info(manager)?;
        let members: BTreeSet<&str> = objects.iter().filter_map(NodeObject::raft_address).collect();
        ensure!(info.managers() == members, "{members:?}, but {}", info.0);
        Ok(())
    }

    /// Creates a service of the image `web:1` through each manager, with a task on each node.
    fn run_services(&mut self) {
        self.lab.load_example("1").unwrap();
        let managers = self.managers();
        for manager in &managers {
            let create = format!("service create -d --mode global --name web{manager} web:1");
            assert!(self.run_command(*manager, &create), "{create}");
        }
        let expected_replicas = vec![format!("{MACHINES}/{MACHINES}"); managers.len()];
        wait_ok("all tasks to run", || {
            let list = self.lab.node(managers[0]).try_run("service ls --format {{.Replicas}}")?;
            ensure!(words(&list) == expected_replicas, list);
            Ok(())
        });
    }
}

mod slow {
    use super::*;

    #[test]
    fn five_daemons_survive_random_membership_commands() {
        let Some(mut lab) = harness::lab() else { return };
        let seed = number_from_env("SWARM_TEST_SEED").unwrap_or(1);
        let rounds = number_from_env("SWARM_TEST_ROUNDS").unwrap_or(short_or_long(15, 200));
        // The output is visible if the test fails.
        println!("SWARM_TEST_SEED={seed} SWARM_TEST_ROUNDS={rounds} cargo xtask test five_daemons");
        lab.form_swarm(INITIAL_MANAGERS, MACHINES - INITIAL_MANAGERS).unwrap();
        // With these short times, a failed node is marked as down within a few rounds.
        lab.node(0).run("update --dispatcher-heartbeat 500ms --disconnect-grace 1500ms");
        for role in ROLES {
            let token = lab.node(0).ctl(&["join-token", "-q", role]).unwrap();
            std::fs::write(lab.dir().join(role), token).unwrap();
        }
        let mut sequence = Sequence {
            lab: &mut lab,
            random: Random::new(seed),
            started_at: Instant::now(),
            is_running: [true; MACHINES],
            ids: [const { None }; MACHINES],
            results: BTreeMap::new(),
        };
        for machine in 0..MACHINES {
            sequence.refresh_id(machine);
        }
        for round in 0..rounds {
            sequence.round(round);
        }
        println!("{rounds} commands in {:?}", sequence.started_at.elapsed());
        for (result, count) in &sequence.results {
            println!("{count:4} {result}");
        }
        sequence.settle();
        println!("converged after {:?}", sequence.started_at.elapsed());
        sequence.run_services();
    }
}
