//! Disaster recovery: from the loss of two of three managers at random moments, from a backup on a
//! new machine, from a damaged Raft log, and from an interrupted `init`.
//!
//! `SWARM_TEST_ROUNDS` is the number of losses. `SWARM_TEST_SEED` (default 1) selects their times.

use std::collections::BTreeSet;
use std::process::Stdio;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use Role::{Manager, Worker};
use anyhow::ensure;
use harness::demo::{MANAGERS, WORKERS};
use harness::{
    Lab, Node, Random, Signal, finish, number_from_env, short_or_long, wait_ok, wait_until, words,
};

const NODES: usize = MANAGERS + WORKERS;
const MANAGER_PORT: u16 = 2377;
/// Range of the time from the first writes to the loss of the managers, in milliseconds.
const LOSS_MS: std::ops::Range<usize> = 300..2000;
/// Timeout of a command that may wait for a quorum.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone, Copy)]
enum Role {
    Manager,
    Worker,
}

/// The role of the node with this index when the swarm is complete.
fn initial_role(node: usize) -> Role {
    if node < MANAGERS { Manager } else { Worker }
}

/// Runs a global service of the example image `web:1`, with a container on every node.
fn run_web(lab: &Lab) {
    lab.load_example("1").unwrap();
    lab.node(0).run("service create --name web --mode global --restart-delay 0s web:1");
}

/// Waits until `manager` lists the nodes with these indexes as ready, and in these roles.
fn wait_nodes(lab: &Lab, manager: usize, expected: &[(usize, Role)]) {
    let list_nodes = "node ls --format {{.Status}}:{{.Hostname}}:{{.ManagerStatus}}";
    wait_ok("the nodes to be ready", || {
        let nodes = lab.node(manager).ctl(&words(list_nodes))?;
        let is_ready = |(node, role): &(usize, Role)| {
            let prefix = format!("Ready:{}:", lab.node(*node).name());
            let status = nodes.lines().find_map(|line| line.strip_prefix(&prefix));
            status.is_some_and(|status| match role {
                Manager => matches!(status, "Leader" | "Reachable"),
                Worker => status.is_empty(),
            })
        };
        ensure!(expected.iter().all(is_ready), nodes);
        Ok(())
    });
}

/// Waits until no manager lists `raft-member-ID`, which is a Raft member without a node object.
fn wait_managers_joined(lab: &Lab) {
    for manager in &lab.nodes()[..MANAGERS] {
        wait_ok("the managers to join the Raft group", || {
            let nodes = manager.ctl(&["node", "ls"])?;
            ensure!(!nodes.contains("raft-member-"), nodes);
            Ok(())
        });
    }
}

/// Creates services without tasks until `is_over`. Returns the names of the acknowledged ones.
fn create_services(node: &Node, prefix: &str, is_over: &AtomicBool) -> Vec<String> {
    let mut acknowledged = vec![];
    for number in 0.. {
        if is_over.load(Ordering::Relaxed) {
            break;
        }
        let name = format!("{prefix}-{number}");
        let line = format!("service create -d --replicas 0 --name {name} web:1");
        let mut command = node.ctl_command(&words(&line));
        command.stdout(Stdio::null()).stderr(Stdio::null());
        let has_succeeded = finish(command.spawn().unwrap(), COMMAND_TIMEOUT);
        if has_succeeded {
            acknowledged.push(name);
        }
    }
    acknowledged
}

/// Kills the daemons of the lost managers during writes through all managers. Returns the services
/// that the survivor has acknowledged. Those of the others may be missing from its Raft log.
fn lose_managers(lab: &Lab, loss: &Loss) -> Vec<String> {
    let is_over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let is_over = &is_over;
        let writers: Vec<_> = (0..MANAGERS)
            .map(|manager| {
                let prefix = format!("r{}m{manager}", loss.round);
                scope.spawn(move || create_services(lab.node(manager), &prefix, is_over))
            })
            .collect();
        // The moment of the loss, not a wait for a condition.
        std::thread::sleep(loss.delay);
        let kills: Vec<_> = loss
            .lost
            .iter()
            .map(|manager| {
                scope.spawn(move || lab.node(*manager).stop_daemon(Signal::KILL).unwrap())
            })
            .collect();
        kills.into_iter().for_each(|kill| kill.join().unwrap());
        is_over.store(true, Ordering::Relaxed);
        let mut acknowledged_by_manager: Vec<_> =
            writers.into_iter().map(|writer| writer.join().unwrap()).collect();
        acknowledged_by_manager.swap_remove(loss.survivor)
    })
}

/// Everything that a recovery must keep.
fn preserved_state(node: &Node) -> Vec<String> {
    let mut lines =
        ["worker", "manager"].map(|role| node.run(&format!("join-token -q {role}"))).to_vec();
    lines.push(node.run("swarm ca"));
    lines.push(node.run("secret ls -q"));
    lines.push(node.run("network ls -q"));
    lines
}

#[test]
fn workers_reconnect_to_a_restored_swarm_at_another_address() {
    let Some(mut lab) = harness::lab() else { return };
    lab.form_swarm(1, 2).unwrap();
    run_web(&lab);
    let key_file = lab.dir().join("key");
    let wrong_key_file = lab.dir().join("wrong");
    std::fs::write(&key_file, "correct horse").unwrap();
    std::fs::write(&wrong_key_file, "battery staple").unwrap();
    let backup_file = lab.dir().join("swarm.backup");
    let backup = format!("backup --key-file {} {}", key_file.display(), backup_file.display());
    lab.node(0).run(&backup);
    // This service is not in the backup, so it must be missing after the restore.
    let container_pids = lab.node(1).container_pids().unwrap();
    lab.node(0).run("service create -d --constraint node.hostname==n2 --name later web:1");
    lab.wait_running("later", 1);
    lab.node(1).refuses(&backup, "run this command on a manager");
    let token = lab.node(0).run("join-token -q manager");
    lab.node_mut(0).power_off();

    let restored = lab.add_node().unwrap();
    lab.node(restored).start_daemon().unwrap();
    let address = lab.node(restored).address();
    let restore = |key_file: &std::path::Path| {
        format!(
            "restore --key-file {} --advertise-addr {address} {}",
            key_file.display(),
            backup_file.display()
        )
    };
    lab.node(restored).refuses(&restore(&wrong_key_file), "wrong passphrase");
    lab.node(1).refuses(&restore(&key_file), "this node is part of swarm");
    let info = lab.node(restored).run("info --format {{.Swarm.LocalNodeState}}");
    assert_eq!(info, "inactive\n");
    lab.node(restored).run(&restore(&key_file));
    wait_nodes(&lab, restored, &[(1, Worker), (2, Worker), (restored, Manager)]);
    assert_eq!(lab.node(restored).run("join-token -q manager"), token);
    let services = lab.node(restored).run("service ls --format {{.Name}}");
    assert_eq!(services, "web\n", "the backup is older than the other service");
    wait_until("only the saved task", || Ok(lab.node(1).container_pids()? == container_pids));

    // The workers also follow the new manager after a restart.
    lab.node(2).stop_daemon(Signal::KILL).unwrap();
    lab.node(2).start_daemon().unwrap();
    wait_nodes(&lab, restored, &[(2, Worker)]);
    // The previous manager returns, and becomes a worker.
    lab.node_mut(0).power_on().unwrap();
    lab.node(0).start_daemon().unwrap();
    wait_nodes(&lab, restored, &[(0, Worker), (1, Worker), (2, Worker), (restored, Manager)]);
    // As the only member of its old Raft group, it has a quorum. If it did not step down, it
    // could accept writes that the restored swarm never sees.
    lab.node(0).wait_printed("node ls", "not a swarm manager");
}

mod slow {
    use super::*;

    #[test]
    fn survivor_recovers_the_swarm_after_each_loss() {
        let Some(mut lab) = harness::lab() else { return };
        let seed = number_from_env("SWARM_TEST_SEED").unwrap_or(1);
        // Every second round also loses the disks, so two rounds cover both kinds of loss.
        let rounds = number_from_env("SWARM_TEST_ROUNDS").unwrap_or(short_or_long(2, 3));
        println!("SWARM_TEST_SEED={seed} SWARM_TEST_ROUNDS={rounds}");
        let mut random = Random::new(seed);
        lab.form_swarm(MANAGERS, WORKERS).unwrap();
        run_web(&lab);
        lab.node(0).run("network create -d overlay front");
        let secret_file = lab.dir().join("secret");
        std::fs::write(&secret_file, "content").unwrap();
        lab.node(0).run(&format!("secret create key {}", secret_file.display()));

        // A forced new cluster is refused while the other managers respond, and on a worker.
        let error = lab.node(0).try_run("init --force-new-cluster --yes").unwrap_err().to_string();
        for other in [1, 2] {
            let address = format!("{}:{MANAGER_PORT}", lab.node(other).address());
            assert!(error.contains(&address), "{error}");
        }
        let worker = lab.node(MANAGERS);
        worker.refuses("init --force-new-cluster --yes", "this node is a worker");

        let all: Vec<_> = (0..NODES).map(|node| (node, initial_role(node))).collect();
        let mut acknowledged = BTreeSet::new();
        for round in 0..rounds {
            wait_nodes(&lab, 0, &all);
            // This marks the round in the log of each daemon.
            for node in lab.nodes() {
                node.remark(&format!("round {round}")).unwrap();
            }
            let start = Instant::now();
            let loss = Loss::new(round, &mut random);
            let container_pids = loss.cause_and_recover(&mut lab, &mut acknowledged);
            let recovery_time = start.elapsed();
            loss.restore_managers(&mut lab);
            wait_nodes(&lab, loss.survivor, &all);
            wait_managers_joined(&lab);
            acknowledged.insert(loss.create_under_another_leader(&lab));
            assert_eq!(loss.containers(&lab), container_pids, "all containers keep running");
            println!(
                "{loss:?}: {} services so far, recovered after {recovery_time:?}, complete after {:?}",
                acknowledged.len(),
                start.elapsed()
            );
        }
    }
}

/// The loss of all managers except one.
#[derive(Debug)]
struct Loss {
    round: usize,
    /// The index in the lab of the manager that remains.
    survivor: usize,
    /// The indexes of the other managers.
    lost: Vec<usize>,
    /// Time from the first writes to the loss.
    delay: Duration,
    /// Whether the disks of the lost managers are lost, too.
    is_wiped: bool,
}

impl Loss {
    fn new(round: usize, random: &mut Random) -> Self {
        let survivor = random.below(MANAGERS);
        let delay_ms = LOSS_MS.start + random.below(LOSS_MS.len());
        Self {
            round,
            survivor,
            lost: (0..MANAGERS).filter(|index| *index != survivor).collect(),
            delay: Duration::from_millis(delay_ms as u64),
            is_wiped: round % 2 == 1,
        }
    }

    fn remaining(&self) -> impl Iterator<Item = usize> {
        (0..NODES).filter(|index| !self.lost.contains(index))
    }

    /// Containers of the remaining nodes.
    fn containers(&self, lab: &Lab) -> Vec<Vec<u32>> {
        let nodes = self.remaining().map(|node| lab.node(node));
        nodes.map(|node| node.container_pids().unwrap()).collect()
    }

    /// Loses the managers during writes, which it adds to `acknowledged`, and recovers the swarm
    /// with all of them. Returns the PIDs of the containers, none of which has stopped.
    fn cause_and_recover(
        &self,
        lab: &mut Lab,
        acknowledged: &mut BTreeSet<String>,
    ) -> Vec<Vec<u32>> {
        let before = preserved_state(lab.node(self.survivor));
        let container_pids = self.containers(lab);
        assert!(container_pids.iter().all(|pids| pids.len() == 1), "{container_pids:?}");
        acknowledged.extend(lose_managers(lab, self));
        for node in &self.lost {
            lab.node_mut(*node).power_off();
        }
        let survivor = lab.node(self.survivor);
        survivor.run("init --force-new-cluster --yes");
        let names = survivor.run("service ls --format {{.Name}}");
        let names: BTreeSet<String> = names.lines().map(str::to_owned).collect();
        let missing: Vec<_> = acknowledged.difference(&names).collect();
        assert!(missing.is_empty(), "{self:?}: lost {missing:?}");
        assert_eq!(preserved_state(survivor), before);
        let role = |node: usize| if node == self.survivor { Manager } else { Worker };
        let ready = self.remaining().map(|node| (node, role(node)));
        wait_nodes(lab, self.survivor, &ready.collect::<Vec<_>>());
        assert_eq!(self.containers(lab), container_pids, "{self:?}: all containers keep running");
        container_pids
    }

    /// The lost managers return or are replaced, and become managers again.
    fn restore_managers(&self, lab: &mut Lab) {
        if self.is_wiped {
            replace_machines(lab, self.survivor, &self.lost)
        } else {
            bring_back(lab, self.survivor, &self.lost)
        }
        let names: Vec<_> = self.lost.iter().map(|node| lab.node(*node).name()).collect();
        let promote = format!("node promote {}", names.join(" "));
        lab.node(self.survivor).run(&promote);
    }

    /// Proves that the returned managers vote: they elect a leader and create a service while the
    /// daemon of the survivor is stopped. Returns the name of that service.
    fn create_under_another_leader(&self, lab: &Lab) -> String {
        lab.node(self.survivor).stop_daemon(Signal::TERM).unwrap();
        let name = format!("led-{}", self.round);
        let line = format!("service create -d --replicas 0 --name {name} web:1");
        wait_ok("a new leader", || lab.node(self.lost[0]).ctl(&words(&line)));
        lab.node(self.survivor).start_daemon().unwrap();
        name
    }
}

/// The lost managers return with their disks. Together they have a quorum of the old Raft group,
/// but they must become workers without accepting a write.
fn bring_back(lab: &mut Lab, survivor: usize, lost: &[usize]) {
    for node in lost {
        lab.node_mut(*node).power_on().unwrap();
    }
    // This does not wait for the daemons: the first has no quorum before the second starts.
    for node in lost {
        lab.node(*node).launch_daemon().unwrap();
    }
    let is_over = AtomicBool::new(false);
    let lab = &*lab;
    std::thread::scope(|scope| {
        let is_over = &is_over;
        let writers: Vec<_> = lost
            .iter()
            .map(|node| scope.spawn(move || create_services(lab.node(*node), "obsolete", is_over)))
            .collect();
        let workers: Vec<_> = lost.iter().map(|node| (*node, Worker)).collect();
        wait_nodes(lab, survivor, &workers);
        is_over.store(true, Ordering::Relaxed);
        for writer in writers {
            let accepted = writer.join().unwrap();
            assert!(accepted.is_empty(), "an old manager accepted {accepted:?}");
        }
    });
}

/// New machines replace the lost ones, with their labels and availability.
fn replace_machines(lab: &mut Lab, survivor: usize, lost: &[usize]) {
    for node in lost {
        let name = lab.node(*node).name().to_owned();
        lab.node(survivor)
            .run(&format!("node update --label-add disk={name} --availability pause {name}"));
        let token = lab.node(survivor).run(&format!("token create -q --node {name}"));
        std::fs::remove_dir_all(lab.node(*node).state_dir()).unwrap();
        lab.node_mut(*node).power_on().unwrap();
        lab.node(*node).start_daemon().unwrap();
        let remote = lab.node(survivor).address();
        let join = format!("join --token {} {remote}", token.trim());
        lab.node(*node).run(&join);
        let template = "{{.Spec.Labels}} {{.Spec.Availability}}";
        let spec = lab.node(survivor).ctl(&["node", "inspect", "--format", template, &name]);
        assert_eq!(spec.unwrap().trim(), format!("map[disk:{name}] pause"));
        lab.node(survivor).run(&format!("node update --availability active {name}"));
    }
    let nodes = lab.node(survivor).run("node ls -q");
    assert_eq!(nodes.lines().count(), NODES, "{nodes}");
}

#[test]
fn damaged_log_is_repaired_while_there_is_a_quorum() {
    let Some(mut lab) = harness::lab() else { return };
    lab.form_swarm(3, 0).unwrap();
    wait_nodes(&lab, 0, &[(0, Manager), (1, Manager), (2, Manager)]);
    let snapshot = lab.node(1).state_dir().join("raft/snapshot");
    lab.node(1).stop_daemon(Signal::TERM).unwrap();
    // The daemon reads the snapshot first, and reports its damage as that of the Raft log.
    std::fs::write(&snapshot, "damaged").unwrap();
    // Without a quorum, the damaged files could be the only copy, so the daemon keeps them.
    lab.node(2).stop_daemon(Signal::TERM).unwrap();
    lab.node(1).start_daemon().unwrap();
    lab.node(1).wait_output("info", "the Raft log is damaged");
    assert_eq!(std::fs::read(&snapshot).unwrap(), b"damaged");

    lab.node(2).start_daemon().unwrap();
    wait_nodes(&lab, 0, &[(0, Manager), (1, Manager), (2, Manager)]);
    let copy = lab.node(1).state_dir().join("removed/raft/snapshot");
    assert_eq!(std::fs::read(copy).unwrap(), b"damaged");
    // The repaired manager votes again.
    wait_managers_joined(&lab);
    lab.node(0).stop_daemon(Signal::KILL).unwrap();
    wait_ok("a new leader", || lab.node(1).try_run("node update --label-add a=b self"));
}

/// The daemon is killed at several moments after `init` has written the node's private key.
#[test]
fn interrupted_creation_of_a_swarm_is_completed_or_undone() {
    let Some(mut lab) = harness::lab() else { return };
    let index = lab.add_node().unwrap();
    let node = lab.node(index);
    let key = node.state_dir().join("certificates/swarm-node.key");
    let address = node.address().to_string();
    let init = ["init", "--advertise-addr", &address];
    for delay in [0, 50, 100, 200].map(Duration::from_millis) {
        node.start_daemon().unwrap();
        let client =
            node.ctl_command(&init).stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
        wait_until("the identity", || Ok(key.exists()));
        std::thread::sleep(delay);
        node.stop_daemon(Signal::KILL).unwrap();
        // `init` may succeed or fail, depending on the moment of the kill.
        let has_succeeded = finish(client, COMMAND_TIMEOUT);
        node.start_daemon().unwrap();
        let state = wait_ok("a state that is not pending", || {
            let state = node.ctl(&["info", "--format", "{{.Swarm.LocalNodeState}}"])?;
            ensure!(["active\n", "inactive\n"].contains(&&*state), state);
            Ok(state)
        });
        if state == "inactive\n" {
            assert!(!has_succeeded, "{delay:?}: a confirmed swarm is undone");
            assert!(!key.exists(), "{delay:?}: the identity remains");
            node.ctl(&init).unwrap();
        }
        // Whether it was completed or repeated, the swarm has all its parts and accepts writes.
        wait_nodes(&lab, index, &[(index, Manager)]);
        node.wait_output("network ls --format {{.Name}}", "ingress");
        assert!(node.run("join-token -q worker").starts_with("SWMTKN-1-"));
        node.run("node update --label-add a=b self");
        node.run("leave --force");
        node.stop_daemon(Signal::TERM).unwrap();
    }
}
