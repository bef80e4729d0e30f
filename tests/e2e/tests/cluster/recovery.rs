//! Disaster recovery: two of three managers are lost at random moments while services are created,
//! and one manager continues. Then the swarm moves to a new machine with a backup.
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
/// Range of the time from the first writes to the loss of the managers, in milliseconds.
const LOSS_MS: std::ops::Range<usize> = 300..2000;
/// Timeout of a command that may wait for a quorum.
const COMMAND_MAX: Duration = Duration::from_secs(10);

#[derive(Clone, Copy)]
enum Role {
    Manager,
    Worker,
}

/// Runs a command that must fail, and returns its error.
fn error_of(node: &Node, line: &str) -> String {
    node.try_run(line).unwrap_err().to_string()
}

/// Runs a global service with a container on every node.
fn run_web(lab: &Lab) {
    lab.load_example("1").unwrap();
    lab.node(0).run("service create --name web --mode global --restart-delay 0s web:1");
}

/// Waits until `manager` lists the nodes with these indexes as ready, and in these roles.
fn wait_nodes(lab: &Lab, manager: usize, expected: &[(usize, Role)]) {
    let list = "node ls --format {{.Status}}:{{.Hostname}}:{{.ManagerStatus}}";
    wait_ok("the nodes to be ready", || {
        let nodes = lab.node(manager).ctl(&words(list))?;
        let is_ready = |(node, role): &(usize, Role)| {
            let start = format!("Ready:{}:", lab.node(*node).name());
            let status = nodes.lines().find_map(|line| line.strip_prefix(&*start));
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
fn wait_joined(lab: &Lab) {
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
        if finish(command.spawn().unwrap(), COMMAND_MAX) {
            acknowledged.push(name);
        }
    }
    acknowledged
}

/// Kills the daemons of the lost managers during writes through all managers. Returns the services
/// that the survivor has acknowledged.
fn lose_managers(lab: &Lab, loss: &Loss) -> Vec<String> {
    let is_over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let is_over = &is_over;
        let writers: Vec<_> = (0..MANAGERS)
            .map(|manager| {
                let prefix = format!("r{}m{manager}", loss.round);
                let writer =
                    scope.spawn(move || create_services(lab.node(manager), &prefix, is_over));
                (manager, writer)
            })
            .collect();
        // The moment of the loss, not a wait for a condition.
        std::thread::sleep(loss.moment);
        let kills: Vec<_> = loss
            .lost
            .iter()
            .map(|manager| {
                scope.spawn(move || lab.node(*manager).stop_daemon(Signal::KILL).unwrap())
            })
            .collect();
        kills.into_iter().for_each(|kill| kill.join().unwrap());
        is_over.store(true, Ordering::Relaxed);
        let mut acknowledged = vec![];
        for (manager, writer) in writers {
            let written = writer.join().unwrap();
            if manager == loss.survivor {
                acknowledged = written;
            }
        }
        acknowledged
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

mod slow {
    use super::*;

    #[test]
    fn workers_reconnect_to_a_restored_swarm_at_another_address() {
        let Some(mut lab) = harness::lab() else { return };
        lab.form_swarm(1, 2).unwrap();
        run_web(&lab);
        let key = lab.dir().join("key");
        let wrong_key = lab.dir().join("wrong");
        std::fs::write(&key, "correct horse").unwrap();
        std::fs::write(&wrong_key, "battery staple").unwrap();
        let file = lab.dir().join("swarm.backup");
        let backup = format!("backup --key-file {} {}", key.display(), file.display());
        lab.node(0).run(&backup);
        lab.node(0).run("service create -d --replicas 0 --name later web:1");
        lab.node(1).refuses(&backup, "run this command on a manager");
        let token = lab.node(0).run("join-token -q manager");
        let running = lab.node(1).container_pids().unwrap();
        lab.node_mut(0).power_off();

        let restored = lab.add_node().unwrap();
        lab.node(restored).start_daemon().unwrap();
        let address = lab.node(restored).address();
        let restore = |key: &std::path::Path| {
            format!(
                "restore --key-file {} --advertise-addr {address} {}",
                key.display(),
                file.display()
            )
        };
        lab.node(restored).refuses(&restore(&wrong_key), "wrong passphrase");
        lab.node(1).refuses(&restore(&key), "this node is part of swarm");
        let info = lab.node(restored).run("info --format {{.Swarm.LocalNodeState}}");
        assert_eq!(info, "inactive\n");
        lab.node(restored).run(&restore(&key));
        wait_nodes(&lab, restored, &[(1, Worker), (2, Worker), (restored, Manager)]);
        assert_eq!(lab.node(restored).run("join-token -q manager"), token);
        let services = lab.node(restored).run("service ls --format {{.Name}}");
        assert_eq!(services, "web\n", "the backup is older than the other service");
        assert_eq!(lab.node(1).container_pids().unwrap(), running);

        // The workers also follow the new manager after a restart.
        lab.node(2).stop_daemon(Signal::KILL).unwrap();
        lab.node(2).start_daemon().unwrap();
        wait_nodes(&lab, restored, &[(2, Worker)]);
        // The previous manager returns, and becomes a worker.
        lab.node_mut(0).power_on().unwrap();
        lab.node(0).start_daemon().unwrap();
        wait_nodes(&lab, restored, &[(0, Worker), (1, Worker), (2, Worker), (restored, Manager)]);
        wait_until_worker(lab.node(0));
    }

    #[test]
    fn survivor_recovers_the_swarm_after_each_loss() {
        let Some(mut lab) = harness::lab() else { return };
        let seed = number_from_env("SWARM_TEST_SEED").unwrap_or(1);
        // The second round also loses the disks.
        let rounds = number_from_env("SWARM_TEST_ROUNDS").unwrap_or(short_or_long(2, 3));
        println!("SWARM_TEST_SEED={seed} SWARM_TEST_ROUNDS={rounds}");
        let mut random = Random::new(seed);
        lab.form_swarm(MANAGERS, WORKERS).unwrap();
        run_web(&lab);
        lab.node(0).run("network create -d overlay front");
        let key = lab.dir().join("secret");
        std::fs::write(&key, "content").unwrap();
        lab.node(0).run(&format!("secret create key {}", key.display()));

        // A forced new cluster is refused while the other managers respond, and on a worker.
        let error = error_of(lab.node(0), "init --force-new-cluster --yes");
        for other in [1, 2] {
            let address = format!("{}:2377", lab.node(other).address());
            assert!(error.contains(&address), "{error}");
        }
        let worker = lab.node(MANAGERS);
        worker.refuses("init --force-new-cluster --yes", "this node is a worker");

        let role = |node: usize| if node < MANAGERS { Manager } else { Worker };
        let all: Vec<_> = (0..NODES).map(|node| (node, role(node))).collect();
        let mut acknowledged = BTreeSet::new();
        for round in 0..rounds {
            wait_nodes(&lab, 0, &all);
            for node in lab.nodes() {
                node.remark(&format!("round {round}")).unwrap();
            }
            let start = Instant::now();
            let loss = Loss::new(round, &mut random);
            let running = loss.recover(&mut lab, &mut acknowledged);
            let recovery_time = start.elapsed();
            loss.restore_managers(&mut lab);
            wait_nodes(&lab, loss.survivor, &all);
            wait_joined(&lab);
            acknowledged.insert(loss.create_under_another_leader(&lab));
            assert_eq!(loss.containers(&lab), running, "all containers keep running");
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
    survivor: usize,
    /// Like `survivor`, these are indexes of nodes in the lab.
    lost: Vec<usize>,
    /// Time from the start of the write load.
    moment: Duration,
    /// Whether the disks of the lost managers are lost, too.
    is_wiped: bool,
}

impl Loss {
    fn new(round: usize, random: &mut Random) -> Self {
        let survivor = random.below(MANAGERS);
        Self {
            round,
            survivor,
            lost: (0..MANAGERS).filter(|index| *index != survivor).collect(),
            moment: Duration::from_millis((LOSS_MS.start + random.below(LOSS_MS.len())) as u64),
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

    /// Loses the managers, and recovers the swarm with everything that the survivor has
    /// acknowledged. Returns the containers, none of which has stopped.
    fn recover(&self, lab: &mut Lab, acknowledged: &mut BTreeSet<String>) -> Vec<Vec<u32>> {
        let before = preserved_state(lab.node(self.survivor));
        let running = self.containers(lab);
        assert!(running.iter().all(|pids| pids.len() == 1), "{running:?}");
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
        assert_eq!(self.containers(lab), running, "{self:?}: all containers keep running");
        running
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

    /// Another manager leads while the daemon of the survivor restarts. Returns the service that it
    /// has created.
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
        std::fs::remove_dir_all(lab.node(*node).dir().join("state")).unwrap();
        lab.node_mut(*node).power_on().unwrap();
        lab.node(*node).start_daemon().unwrap();
        let remote = lab.node(survivor).address();
        let join = format!("join --token {} {remote}", token.trim());
        lab.node(*node).run(&join);
        let format = "{{.Spec.Labels}} {{.Spec.Availability}}";
        let spec = lab.node(survivor).ctl(&["node", "inspect", "--format", format, &name]);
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
    let snapshot = lab.node(1).dir().join("state/raft/snapshot");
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
    let copy = lab.node(1).dir().join("state/removed/raft/snapshot");
    assert_eq!(std::fs::read(copy).unwrap(), b"damaged");
    // The repaired manager votes again.
    wait_joined(&lab);
    lab.node(0).stop_daemon(Signal::KILL).unwrap();
    wait_ok("a new leader", || lab.node(1).try_run("node update --label-add a=b self"));
}

/// Waits until a replaced manager has stepped down. As the only member of its old Raft group, it
/// has a quorum, and could otherwise accept writes that the restored swarm never sees.
fn wait_until_worker(node: &Node) {
    node.wait_printed("node ls", "not a swarm manager");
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
        finish(client, COMMAND_MAX);
        node.start_daemon().unwrap();
        wait_ok("a state that is not pending", || {
            let state = node.ctl(&["info", "--format", "{{.Swarm.LocalNodeState}}"])?;
            ensure!(["active\n", "inactive\n"].contains(&&*state), state);
            Ok(())
        });
        if key.exists() {
            node.run("leave --force");
        }
        node.stop_daemon(Signal::TERM).unwrap();
    }
}
