//! The virtual machines that tests share: first without a swarm, then as one or three managers.

use std::fmt::Write as _;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use harness::image::WEB_PORT;
use harness::machine::Machine;
use harness::machine::system::System;

pub(crate) const CHANGE_TIMEOUT: Duration = Duration::from_secs(180);

/// The machines. After [`Self::join`], the service `web` has one task on each of them.
pub(crate) struct Cluster {
    pub(crate) machines: Vec<Machine>,
    /// Number of machines in the swarm, which are the first of `machines`.
    node_count: usize,
}

impl Cluster {
    /// Boots `count` machines from the disk of `system`, with their files in `dir`.
    pub(crate) fn boot(system: &System, dir: &Path, count: u8) -> Result<Self> {
        let create = |number| Machine::new(number, system, dir);
        let machines = (1..=count).map(create).collect::<Result<_>>()?;
        let mut cluster = Self { machines, node_count: 0 };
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
        first.wait_until("swarmctl info", CHANGE_TIMEOUT)?;
        // Emulated machines are too slow to send a heartbeat every second.
        first.run("swarmctl init --dispatcher-heartbeat 5s")?;
        first.run("swarmctl image load /root/busybox.tar")?;
        self.node_count = 1;
        self.restore_and_wait()
    }

    /// Adds the other machines to the swarm, and creates the service.
    pub(crate) fn join(&mut self) -> Result<()> {
        let [first, others @ ..] = &self.machines[..] else {
            anyhow::bail!("no machines");
        };
        let token = first.run("swarmctl join-token --quiet manager")?;
        // The client stops waiting after 20 s, but the node continues to join.
        let joining_test =
            "test \"$(swarmctl info --format '{{.Swarm.LocalNodeState}}')\" != inactive";
        let join_command =
            format!("swarmctl join --token {} {} || {joining_test}", token.trim(), first.address());
        for machine in others {
            machine.wait_until("swarmctl info", CHANGE_TIMEOUT)?;
            let start = Instant::now();
            machine.run(&join_command)?;
            print_duration("join", start);
        }
        self.node_count = self.machines.len();
        self.restore_and_wait()?;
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
        print_duration(name, start);
        Ok(result)
    }

    /// Restores power and network, waits for ready nodes, and removes all services except `web`.
    pub(crate) fn restore_and_wait(&mut self) -> Result<()> {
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
        let expected = format!("Ready Leader{}", " Ready Reachable".repeat(self.node_count - 1));
        let list = "swarmctl node ls --format '{{.Status}} {{.ManagerStatus}}' | sort | xargs";
        for machine in &self.machines[..self.node_count] {
            machine.wait_until(&format!("test \"$({list})\" = '{expected}'"), CHANGE_TIMEOUT)?;
        }
        let other_services = "swarmctl service ls --format '{{.Name}}' | grep -vx web";
        self.machines[0].run(&format!("{other_services} | xargs -r swarmctl service rm")).map(drop)
    }

    /// The index of the leader's machine.
    pub(crate) fn leader(&self) -> Result<usize> {
        let machine =
            self.machines.iter().find(|machine| machine.is_on()).context("all machines are off")?;
        let list = "swarmctl node ls --format '{{.Hostname}} {{.ManagerStatus}}' | grep Leader";
        let line = machine.run(list)?;
        let name = line.split_whitespace().next();
        let index = self.machines.iter().position(|machine| Some(machine.name()) == name);
        index.with_context(|| format!("unknown leader {line:?}"))
    }

    /// The state of the cluster and the end of each log, after a failed test.
    pub(crate) fn diagnosis(&self) -> String {
        let script = "swarmctl node ls; swarmctl service ps web; \
                      journalctl --unit swarmd --lines 30 -o cat; \
                      journalctl --dmesg --lines 5 -o cat";
        let mut text = String::new();
        for machine in self.machines.iter().filter(|machine| machine.is_on()) {
            let state = machine.run(script).unwrap_or_else(|error| format!("{error:#}"));
            writeln!(text, "--- {} ---\n{state}", machine.name()).expect("a `String` cannot fail");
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

/// Prints the duration of a step that began at `start`.
pub(crate) fn print_duration(name: &str, start: Instant) {
    println!("{:6.1} s  {name}", start.elapsed().as_secs_f64());
}
