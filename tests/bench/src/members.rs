//! The longest time without a confirmed write in the example `postgres-cluster`, next to the same
//! members as plain processes.

mod plain;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Instant;

use anyhow::{Context as _, Result, ensure};
use harness::playground::{LAPTOP, Playground};
use harness::postgres_cluster::{self, MEMBERS, PORT, PUBLISHING_OVERRIDE, Writer};
use harness::{Lab, LabOptions, Programs, eventually};

use self::plain::Plain;
use crate::results::Results;

const MACHINES: [usize; 3] = [0, 1, 2];
const EVENTS: [(&str, Event); 3] = [
    ("update", |cluster, _| cluster.update()),
    ("reboots", |cluster, _| cluster.reboot_all()),
    ("lost_leader", lose_leader),
];

type Event = fn(&mut dyn Cluster, &Writer) -> Result<()>;

/// Three machines, each with a member of etcd and one of the database.
trait Cluster {
    fn lab(&self) -> &Lab;
    /// Fails unless the members of this machine pass their health checks now.
    fn check(&self, machine: usize) -> Result<()>;
    /// The machine whose database accepts writes.
    fn leader(&self) -> Result<usize>;
    /// Restarts all members, one at a time.
    fn update(&mut self) -> Result<()>;
    /// Reboots all machines, one at a time.
    fn reboot_all(&mut self) -> Result<()>;
    fn power_off(&mut self, machine: usize) -> Result<()>;
    fn power_on(&mut self, machine: usize) -> Result<()>;

    fn wait_until_healthy(&self) -> Result<()> {
        let check_all = || MACHINES.into_iter().try_for_each(|machine| self.check(machine));
        eventually("the checks of all members", || check_all().map(|()| true))
    }
}

pub(crate) fn measure(programs: &Programs, results: &mut Results) -> Result<()> {
    let new_lab = || Lab::new(LabOptions::new(programs.clone()));
    let mut swarm = Swarm::deploy(Playground::start(new_lab()?)?)?;
    measure_gaps("members", &mut swarm, PORT, results)?;

    swarm.run("swarmctl build --quiet --output type=tar,dest=files.tar image")?;
    let mut plain = Plain::unpack(new_lab()?, &swarm.dir())?;
    drop(swarm);
    plain.start()?;
    measure_gaps("members.plain", &mut plain, plain::PORT, results)?;
    for (event, _) in EVENTS {
        results.add_difference(&format!("members.{event}"), &format!("members.plain.{event}"));
    }
    Ok(())
}

fn measure_gaps(
    prefix: &str,
    cluster: &mut dyn Cluster,
    port: u16,
    results: &mut Results,
) -> Result<()> {
    let lab = cluster.lab();
    let addresses = MACHINES.map(|machine| SocketAddr::new(lab.node(machine).address(), port));
    let writer = Writer::start(lab.hub(), addresses.to_vec(), &password_file(lab));
    cluster.wait_until_healthy()?;
    wait_for_write(&writer)?;
    for (name, event) in EVENTS {
        let start = Instant::now();
        event(cluster, &writer).context(name)?;
        cluster.wait_until_healthy()?;
        wait_for_write(&writer)?;
        let gap = writer.longest_gap(start);
        let lost = writer.lost_rows(cluster.lab().hub())?;
        ensure!(lost.is_empty(), "{prefix}.{name} has lost the confirmed rows {lost:?}");
        results.add(&format!("{prefix}.{name}"), "s", vec![gap.as_secs_f64()]);
    }
    Ok(())
}

fn password_file(lab: &Lab) -> PathBuf {
    lab.dir().join("password")
}

/// Gives the writer and the job `migrate`, which reads `copy`, the same password.
fn write_password(lab: &Lab, copy: &Path) -> Result<()> {
    [&password_file(lab), copy].iter().try_for_each(|path| Ok(std::fs::write(path, "example")?))
}

fn wait_for_write(writer: &Writer) -> Result<()> {
    let now = Instant::now();
    eventually("a confirmed write", || writer.check_confirmed(now).map(|()| true))
}

/// The machine loses its link first, so that no one sees its connections close.
fn lose_leader(cluster: &mut dyn Cluster, writer: &Writer) -> Result<()> {
    let leader = cluster.leader()?;
    cluster.lab().node(leader).unplug()?;
    cluster.power_off(leader)?;
    wait_for_write(writer)?;
    cluster.lab().node(leader).plug()?;
    cluster.power_on(leader)
}

/// The example as its guide deploys it, on three managers.
struct Swarm(Playground);

impl Swarm {
    fn deploy(playground: Playground) -> Result<Self> {
        let mut this = Self(playground);
        let status = this.0.run_on_laptop("playground postgres-cluster >&2")?;
        ensure!(status.success(), "failed to create the swarm");
        std::fs::write(this.dir().join("compose.override.yaml"), PUBLISHING_OVERRIDE)?;
        write_password(this.lab(), &this.dir().join("password"))?;
        this.run("swarmctl deploy --quiet --wait-timeout 10m")?;
        Ok(this)
    }

    /// The copy of the example on the laptop.
    fn dir(&self) -> PathBuf {
        self.lab().node(LAPTOP).dir().join("system/plain/root/postgres-cluster")
    }

    /// Standard output only has results, so the command prints to standard error.
    fn run(&mut self, line: &str) -> Result<()> {
        let status = self.0.run_on_laptop(&format!("exec >&2; cd postgres-cluster; {line}"))?;
        ensure!(status.success(), "`{line}` has failed");
        Ok(())
    }
}

impl Cluster for Swarm {
    fn lab(&self) -> &Lab {
        self.0.lab()
    }

    /// The scheduler selects the machines, so this checks the members with the machine's number.
    fn check(&self, machine: usize) -> Result<()> {
        let manager = self.lab().node(0);
        manager.try_run(&format!("exec pg_etcd{} etcdctl endpoint health", machine + 1))?;
        manager.try_run(&format!("exec {} check-db", MEMBERS[machine])).map(drop)
    }

    fn leader(&self) -> Result<usize> {
        let hostname = postgres_cluster::leader_node(self.lab().node(0))?;
        Ok(hostname.trim_start_matches("machine-").parse::<usize>()? - 1)
    }

    fn update(&mut self) -> Result<()> {
        self.run("echo 'ENV VERSION=2' >> image/Dockerfile")?;
        self.run("swarmctl deploy --quiet --wait-timeout 10m")
    }

    fn reboot_all(&mut self) -> Result<()> {
        self.run("swarmctl node reboot --all")
    }

    fn power_off(&mut self, machine: usize) -> Result<()> {
        self.run(&format!("playground power-off machine-{}", machine + 1))
    }

    fn power_on(&mut self, machine: usize) -> Result<()> {
        self.run(&format!("playground power-on machine-{}", machine + 1))
    }
}
