//! The virtual machines that tests share: first without a swarm, then as one or three managers.

use std::fmt::Write as _;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use harness::image::WEB_PORT;
use harness::machine::Machine;
use harness::machine::system::System;

/// Timeout of a change in the cluster.
pub(crate) const CHANGE_MAX: Duration = Duration::from_secs(180);

/// The machines. After [`Self::join`], the service `web` has one task on each of them.
pub(crate) struct Cluster {
    pub(crate) machines: Vec<Machine>,
    /// Number of machines in the swarm, which are the first of `machines`.
    node_count: usize,
}

impl Cluster {
    /// Boots `count` machines from the disk of `system`, with their files in `dir`.
    pub(crate) fn boot(system: &System, dir: &Path, count: u8) -> Result<Self> {
        let machines: Result<_> =
            (1..=count).map(|number| Machine::new(number, system, dir)).collect();
        let mut cluster = Self { machines: machines?, node_count: 0 };
        cluster.measure("boot", |cluster| {
            for machine in &mut cluster.machines {
                machine.power_on()?;
            }
            cluster.machines.iter().try_for_each(Machine::wait_booted)
        })?;
        Ok(cluster)
    }

    /// Creates a swarm of the first machine.
    pub(crate) fn init(&mut self) -> Result<()> {
        let first = &self.machines[0];
        first.wait_until("swarmctl info", CHANGE_MAX)?;
        // Emulated machines are too slow to send a heartbeat every second.
        first.run("swarmctl init --dispatcher-heartbeat 5s")?;
        first.run("swarmctl image load /root/busybox.tar")?;
        self.node_count = 1;
        self.restore()
    }

    /// Adds the other machines to the swarm, and creates the service.
    pub(crate) fn join(&mut self) -> Result<()> {
        let [first, others @ ..] = &self.machines[..] else {
            anyhow::bail!("no machines");
        };
        let token = first.run("swarmctl join-token --quiet manager")?;
        // The client stops waiting after 20 s, but the node continues to join.
        let is_joining =
            "test \"$(swarmctl info --format '{{.Swarm.LocalNodeState}}')\" != inactive";
        let join =
            format!("swarmctl join --token {} {} || {is_joining}", token.trim(), first.address());
        for machine in others {
            machine.wait_until("swarmctl info", CHANGE_MAX)?;
            let start = Instant::now();
            machine.run(&join)?;
            report("join", start);
        }
        self.node_count = self.machines.len();
        self.restore()?;
        let load = "swarmctl image load /root/web.tar && swarmctl image load /root/busybox.tar";
        for machine in &self.machines {
            machine.run(load)?;
        }
        let create = format!(
            "swarmctl network create front && swarmctl service create --quiet --name web \
             --mode global --network front --publish {WEB_PORT}:{WEB_PORT} --restart-delay 0s web:1"
        );
        self.measure("start of three tasks with a published port", |cluster| {
            cluster.machines[0].run(&create).map(drop)
        })
    }

    /// Runs a step and prints its duration.
    pub(crate) fn measure<T>(
        &mut self,
        name: &str,
        step: impl FnOnce(&mut Self) -> Result<T>,
    ) -> Result<T> {
        let start = Instant::now();
        let result = step(self).with_context(|| name.to_owned())?;
        report(name, start);
        Ok(result)
    }

    /// Restores power and cables, waits for ready nodes, and removes all services except `web`.
    pub(crate) fn restore(&mut self) -> Result<()> {
        for machine in &mut self.machines {
            if !machine.is_on() {
                machine.power_on()?;
            }
            machine.plug()?;
        }
        if self.node_count == 0 {
            return Ok(());
        }
        // Every machine must list all nodes as ready: one leader, and the others as reachable.
        let follower_states = " Ready Reachable".repeat(self.node_count - 1);
        let ready = format!(
            "test \"$(swarmctl node ls --format '{{{{.Status}}}} {{{{.ManagerStatus}}}}' | sort | xargs)\" \
             = 'Ready Leader{follower_states}'"
        );
        for machine in &self.machines[..self.node_count] {
            machine.wait_until(&ready, CHANGE_MAX)?;
        }
        self.machines[0]
            .run("swarmctl service ls --format '{{.Name}}' | grep -vx web | xargs -r swarmctl service rm")
            .map(drop)
    }

    /// The index of the leader's machine.
    pub(crate) fn leader(&self) -> Result<usize> {
        let machine =
            self.machines.iter().find(|machine| machine.is_on()).context("all machines are off")?;
        let list = "swarmctl node ls --format '{{.Hostname}} {{.ManagerStatus}}' | grep Leader";
        let leader = machine.run(list)?;
        let name = leader.split_whitespace().next().unwrap_or_default();
        let index = self.machines.iter().position(|machine| machine.name() == name);
        index.with_context(|| format!("unknown leader {leader:?}"))
    }

    /// The state of the cluster and the end of each log, after a failed test.
    pub(crate) fn diagnosis(&self) -> String {
        let mut text = String::new();
        for machine in self.machines.iter().filter(|machine| machine.is_on()) {
            let state = machine.run(
                "swarmctl node ls; swarmctl service ps web; journalctl --unit swarmd --lines 30 -o cat; \
                 journalctl --dmesg --lines 5 -o cat",
            ).unwrap_or_else(|error| format!("{error:#}"));
            let _ = writeln!(text, "--- {} ---\n{state}", machine.name());
        }
        text
    }
}

/// Prints how to use the machines, and waits until the user stops this process.
pub(crate) fn wait_for_user<'a>(machines: impl IntoIterator<Item = &'a Machine>) -> Result<()> {
    // This process is PID 1 in its namespace, but the host's /proc shows the outer PID.
    let pid = std::fs::read_link("/proc/self")?;
    println!("\nThe machines are running. To use them in another terminal:");
    for machine in machines {
        println!("    nsenter --net --target {} ssh root@{}", pid.display(), machine.address());
    }
    println!("The service is at port {WEB_PORT} of these addresses.");
    println!("Press Ctrl-C to remove everything.");
    loop {
        std::thread::park();
    }
}

/// Prints the duration of a step.
pub(crate) fn report(name: &str, start: Instant) {
    println!("{:6.1} s  {name}", start.elapsed().as_secs_f64());
}
