//! Injects the faults of a schedule and ends them.
//!
//! The state of a node follows from all faults that are active on it, so any of them can overlap.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::os::unix::net::UnixStream;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use harness::{Random, Signal};

use super::cluster::Cluster;
use super::lost_disk::LostDisk;
use super::{installation, machine};
use crate::history::{Fault, Role, Span, Time};
use crate::schedule::{Action, FaultKind, Schedule, Target};

const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Time after which a changing partition cuts off other nodes.
const CHANGE_PERIOD: Duration = Duration::from_secs(2);
const CRASH_RESTART_DELAY: Duration = Duration::from_secs(2);
/// The time for which a requested restart or reboot keeps a daemon from starting.
const REQUESTED_OUTAGE: Duration = Duration::from_secs(1);
const CRASH_LOG_LINES: usize = 3;

pub(super) struct Injector<'a> {
    cluster: &'a Cluster,
    active: Vec<ActiveFault>,
    daemons: Vec<Daemon>,
    /// The nodes whose daemon was launched at this time, but does not accept connections yet.
    starting: BTreeMap<usize, Time>,
    lost_disk: Option<LostDisk>,
}

#[derive(Clone, Copy)]
enum Daemon {
    /// The PID in the PID namespace of the node.
    Running(u32),
    /// It starts as soon as this time has passed, so at once for zero, and no fault prevents it.
    Stopped(Time),
}

struct ActiveFault {
    /// While the fault is active, the end of its span is the planned end.
    fault: Fault,
    random: Random,
    /// The time at which a changing partition last selected its nodes.
    changed_at: Time,
    /// Nodes and PIDs of paused processes.
    paused: Vec<(usize, u32)>,
}

impl<'a> Injector<'a> {
    pub(super) fn new(cluster: &'a Cluster) -> Result<Self> {
        let mut daemons = Vec::new();
        for node in cluster.nodes() {
            let pids = cluster.lab().node(node).pids_of("swarmd")?;
            // Children of the daemon can have its name, but they started later.
            let pid = pids.into_iter().min().context("a daemon has exited")?;
            daemons.push(Daemon::Running(pid));
        }
        let starting = BTreeMap::new();
        Ok(Self { cluster, active: Vec::new(), daemons, starting, lost_disk: None })
    }

    /// Runs until the schedule and all faults have ended, and the operator's commands are done.
    pub(super) fn run(&mut self, schedule: &Schedule, is_done: impl Fn() -> bool) -> Result<()> {
        let mut steps = schedule.steps.iter().peekable();
        loop {
            self.cluster.ensure_not_aborted()?;
            let now = self.cluster.clock.now();
            while let Some(step) = steps.next_if(|step| step.at <= now) {
                if let Action::Fault { kind, target, lasts } = step.action {
                    let random = Random::new(schedule.seed.wrapping_add(step.id as u64));
                    self.start(step.id, kind, target, lasts, random);
                }
            }
            self.serve_requests();
            self.advance()?;
            let are_faults_over =
                steps.peek().is_none() && self.active.is_empty() && self.lost_disk.is_none();
            if are_faults_over && now >= schedule.length && is_done() {
                return Ok(());
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Keeps a fault on a node while `work` runs. Its daemon may still be starting afterward.
    pub(super) fn with_fault(
        &mut self,
        kind: FaultKind,
        node: usize,
        work: impl FnOnce() -> Result<()>,
    ) -> Result<()> {
        let step = self.cluster.history().schedule.unused_step_id();
        // However short a fault is, it lasts until the next `advance`.
        self.start(step, kind, Target::Node(node), Duration::ZERO, Random::new(0));
        let worked = work();
        worked.and(self.advance())
    }

    /// Restarts the daemons and machines that an upgrade or a reboot has asked for.
    fn serve_requests(&mut self) {
        let cluster = self.cluster;
        for node in cluster.nodes() {
            let Some(kind) = installation::take_request(cluster.lab().node(node)) else { continue };
            let step = cluster.history().schedule.unused_step_id();
            self.start(step, kind, Target::Node(node), REQUESTED_OUTAGE, Random::new(0));
        }
    }

    fn start(
        &mut self,
        step: usize,
        mut kind: FaultKind,
        target: Target,
        lasts: Duration,
        random: Random,
    ) {
        let cluster = self.cluster;
        let mut nodes: Vec<usize> = match target {
            Target::Node(node) => vec![node],
            Target::Leader => vec![cluster.roles().leader],
            Target::Database => {
                let leader = cluster.roles().database;
                leader.or(cluster.witness.database_node()).into_iter().collect()
            }
            Target::All => cluster.nodes().collect(),
        };
        if kind == FaultKind::LostDisk {
            // A lost disk begins as a power loss. The volume is removed when the power returns.
            kind = FaultKind::PowerLoss;
            if let Some(lost) = nodes.first().and_then(|node| LostDisk::begin(cluster, step, *node))
            {
                self.lost_disk = Some(lost);
            }
        }
        if kind == FaultKind::FullDisk {
            nodes.retain(|node| cluster.lab().node(*node).is_on());
        }
        let now = cluster.clock.now();
        let fault = Fault { step, kind, nodes, span: Span::new(now, now + lasts), container: None };
        let mut active = ActiveFault { fault, random, changed_at: now, paused: Vec::new() };
        if let Err(error) = self.inject(&mut active, target) {
            record_skipped(cluster, format!("{kind:?}: {error:#}"));
            // Even a failed power cut leaves the nodes off, so it must stay active to be undone.
            if kind != FaultKind::PowerLoss {
                return;
            }
        }
        if !active.fault.nodes.is_empty() {
            cluster.print(&active.fault.to_string());
            for &node in &active.fault.nodes {
                // The line only helps to read the log.
                drop(cluster.lab().node(node).remark(&active.fault.to_string()));
            }
            self.active.push(active);
        }
    }

    /// Applies a fault. If it finds no process to hit, it clears the fault's list of nodes.
    fn inject(&mut self, active: &mut ActiveFault, target: Target) -> Result<()> {
        use FaultKind as Kind;
        let cluster = self.cluster;
        let nodes = active.fault.nodes.clone();
        match active.fault.kind {
            Kind::KillDaemon => self.signal_daemons(active, Signal::KILL),
            Kind::StopDaemon => self.signal_daemons(active, Signal::TERM),
            Kind::Upgrade => {
                installation::replace_programs(cluster, &nodes, active.fault.step)?;
                self.signal_daemons(active, Signal::TERM);
            }
            Kind::PauseDaemon => self.signal_daemons(active, Signal::STOP),
            Kind::KillDataPath => active.signal_datapath_and_proxy(cluster, Signal::KILL),
            Kind::PauseDataPath => active.signal_datapath_and_proxy(cluster, Signal::STOP),
            Kind::KillShim | Kind::KillContainer => {
                active.signal_container(cluster, target, Signal::KILL)
            }
            Kind::PauseShim | Kind::PauseContainer => {
                active.signal_container(cluster, target, Signal::STOP)
            }
            Kind::PowerLoss | Kind::LostDisk => {
                // `start` has already turned a lost disk into a power loss.
                for &node in &nodes {
                    self.daemons[node] = Daemon::Stopped(Time::ZERO);
                }
                machine::cut_power(cluster, &nodes)?;
            }
            Kind::Partition | Kind::OneWayPartition | Kind::ChangingPartition | Kind::Loss => {
                active.filter_packets(cluster)?;
            }
            Kind::Delay => nodes.iter().try_for_each(|&node| delay(cluster, node))?,
            Kind::FullDisk => {
                nodes.iter().try_for_each(|&node| machine::fill_disk(cluster, node))?
            }
            Kind::LostAddress => bail!("only the operator knows the next address"),
            Kind::ClockJump => {
                bail!("all nodes share the kernel's date, which no time namespace can shift");
            }
        }
        Ok(())
    }

    /// A daemon that is already off cannot be paused, but other faults still keep it from starting.
    fn signal_daemons(&mut self, active: &mut ActiveFault, signal: Signal) {
        for node in active.fault.nodes.clone() {
            if let Daemon::Running(pid) = self.daemons[node] {
                active.signal(self.cluster, node, pid, signal);
                if signal != Signal::STOP {
                    self.daemons[node] = Daemon::Stopped(Time::ZERO);
                }
            } else if signal == Signal::STOP {
                active.fault.nodes.retain(|other| *other != node);
            }
        }
    }

    /// Ends and records the faults whose time is over, restores nodes, and changes partitions.
    fn advance(&mut self) -> Result<()> {
        let cluster = self.cluster;
        let now = cluster.clock.now();
        let is_over = |active: &mut ActiveFault| active.fault.span.end <= now;
        let ended: Vec<ActiveFault> = self.active.extract_if(.., is_over).collect();
        for active in &ended {
            active.revert(cluster)?;
        }
        for active in &mut self.active {
            let is_changing = active.fault.kind == FaultKind::ChangingPartition;
            if is_changing && now >= active.changed_at + CHANGE_PERIOD {
                active.changed_at = now;
                active.filter_packets(cluster)?;
            }
        }
        self.restore_nodes()?;
        if self.lost_disk.as_mut().is_some_and(|lost| lost.try_finish(cluster)) {
            self.lost_disk = None;
        }
        for ActiveFault { mut fault, .. } in ended {
            fault.span.end = cluster.clock.now();
            cluster.history().faults.push(fault);
        }
        Ok(())
    }

    fn is_active(&self, node: usize, kinds: &[FaultKind]) -> bool {
        let mut faults = self.active.iter().map(|active| &active.fault);
        faults.any(|fault| kinds.contains(&fault.kind) && fault.nodes.contains(&node))
    }

    /// Gives each node its power, its free space and its daemon, unless a fault is active. Records
    /// daemons that have exited by themselves.
    pub(super) fn restore_nodes(&mut self) -> Result<()> {
        let cluster = self.cluster;
        for node in cluster.nodes() {
            if self.is_active(node, &[FaultKind::PowerLoss]) {
                continue;
            }
            let is_on = cluster.lab().node(node).is_on();
            if !is_on {
                machine::restore_power(cluster, node)?;
                if let Some(lost) = &mut self.lost_disk {
                    lost.remove_volume(cluster, node)?;
                }
            }
            let is_full = cluster.roles().full_disks.contains(&node);
            if is_full && !self.is_active(node, &[FaultKind::FullDisk]) {
                machine::free_disk(cluster, node)?;
            }
            let daemon_faults = [FaultKind::KillDaemon, FaultKind::StopDaemon, FaultKind::Upgrade];
            if !self.is_active(node, &daemon_faults) {
                self.restore_daemon(node)?;
            }
        }
        Ok(())
    }

    fn restore_daemon(&mut self, index: usize) -> Result<()> {
        let cluster = self.cluster;
        let lab = cluster.lab();
        let now = cluster.clock.now();
        let node = lab.node(index);
        match self.daemons[index] {
            Daemon::Running(pid) if !machine::path_in(node, &format!("/proc/{pid}"))?.exists() => {
                let name = node.name();
                let log = node.log_tail(CRASH_LOG_LINES);
                let crash = format!("the daemon of {name} had exited at {now:.1?}: {log}");
                cluster.print(&crash);
                cluster.history().end.crashes.push(crash);
                self.daemons[index] = Daemon::Stopped(now + CRASH_RESTART_DELAY);
            }
            Daemon::Stopped(until) if now >= until => {
                // The last daemon may still be stopping. After a power loss, there is none.
                drop(node.stop_daemon(Signal::KILL));
                self.daemons[index] = Daemon::Running(node.launch_daemon()?);
                self.starting.entry(index).or_insert(now);
            }
            Daemon::Running(_) if self.starting.contains_key(&index) => {
                if UnixStream::connect(node.socket()).is_ok()
                    && let Some(launched) = self.starting.remove(&index)
                {
                    cluster.history().daemon_starts.push((index, Span::new(launched, now)));
                }
            }
            Daemon::Running(_) | Daemon::Stopped(_) => {}
        }
        Ok(())
    }
}

impl ActiveFault {
    fn signal(&mut self, cluster: &Cluster, node: usize, pid: u32, signal: Signal) {
        // The process may have exited in the meantime.
        drop(cluster.lab().node(node).signal(pid, signal));
        if signal == Signal::STOP {
            self.paused.push((node, pid));
        }
    }

    fn signal_datapath_and_proxy(&mut self, cluster: &Cluster, signal: Signal) {
        for node in std::mem::take(&mut self.fault.nodes) {
            let pids = ["swarm-datapath", "swarm-proxy"]
                .map(|name| cluster.lab().node(node).pids_of(name));
            // A node without power fails to list its processes.
            for pid in pids.into_iter().flat_map(Result::unwrap_or_default) {
                self.signal(cluster, node, pid, signal);
                self.fault.nodes.push(node);
            }
        }
        self.fault.nodes.dedup();
    }

    /// Sends a signal to one container of the nodes, or to its shim.
    fn signal_container(&mut self, cluster: &Cluster, target: Target, signal: Signal) {
        let nodes = std::mem::take(&mut self.fault.nodes);
        if cluster.history().schedule.tests_postgres() {
            return self.signal_any_container(cluster, &nodes, signal);
        }
        let mut victims = cluster.witness.running();
        victims.retain(|victim| {
            let is_database = victim.container.role == Role::Database;
            nodes.contains(&victim.container.node) && (is_database || target != Target::Database)
        });
        let Some(victim) = victims.get(self.random.below(victims.len().max(1))) else { return };
        // `NSpid` lists the PID in each nested namespace. The PID in the node is the last one for a
        // shim, and the one before the last for a container.
        let pid = if matches!(self.fault.kind, FaultKind::KillShim | FaultKind::PauseShim) {
            shim_of(victim.pid).and_then(|shim| status_number(shim, "NSpid:", 0))
        } else {
            status_number(victim.pid, "NSpid:", 1)
        };
        if let Some(pid) = pid.and_then(|pid| u32::try_from(pid).ok()) {
            self.signal(cluster, victim.container.node, pid, signal);
            self.fault.nodes = vec![victim.container.node];
            self.fault.container = Some(victim.container.name.clone());
        }
    }

    /// Like [`Self::signal_container`], for containers that do not report to the witness.
    fn signal_any_container(&mut self, cluster: &Cluster, nodes: &[usize], signal: Signal) {
        let is_for_shim = matches!(self.fault.kind, FaultKind::KillShim | FaultKind::PauseShim);
        let mut victims = Vec::new();
        for &index in nodes {
            let lab = cluster.lab();
            let node = lab.node(index);
            let pids = if is_for_shim { node.pids_of("swarm-shim") } else { node.container_pids() };
            // A node without power fails to list its processes.
            victims.extend(pids.unwrap_or_default().into_iter().map(|pid| (index, pid)));
        }
        if let Some(&(node, pid)) = victims.get(self.random.below(victims.len().max(1))) {
            self.signal(cluster, node, pid, signal);
            self.fault.nodes = vec![node];
        }
    }

    /// Drops packets in the hub, the bridge between the nodes, with a table for this fault. ARP
    /// still works, so senders receive no errors.
    fn filter_packets(&mut self, cluster: &Cluster) -> Result<()> {
        let mut matches = Vec::new();
        for node in &self.fault.nodes {
            let from = port_condition("iifname", *node);
            let to = port_condition("oifname", *node);
            match self.fault.kind {
                FaultKind::OneWayPartition => matches.push(from),
                // The condition matches one packet in ten.
                FaultKind::Loss => matches.push(format!("{to} numgen random mod 10 0")),
                FaultKind::ChangingPartition => {
                    // Each other node is cut off with a probability of one half.
                    for other in cluster.nodes().filter(|_| self.random.below(2) == 0) {
                        matches.push(format!("{from} {}", port_condition("oifname", other)));
                        matches.push(format!("{} {to}", port_condition("iifname", other)));
                    }
                }
                _ => matches.extend([from, to]), // A complete partition.
            }
        }
        let table = format!("bridge step{}", self.fault.step);
        let mut script = format!(
            "add table {table}; flush table {table}; \
             add chain {table} forward {{ type filter hook forward priority 0; }}"
        );
        for condition in matches {
            write!(script, "; add rule {table} forward ether type != arp {condition} drop")?;
        }
        cluster.hub.run("nft", &script).map(drop)
    }

    /// Reverts pauses, packet filters and delays. [`Injector::restore_nodes`] reverts the rest.
    fn revert(&self, cluster: &Cluster) -> Result<()> {
        for &(node, pid) in &self.paused {
            // Another fault may have ended the process.
            drop(cluster.lab().node(node).signal(pid, Signal::CONT));
        }
        match self.fault.kind {
            FaultKind::Partition
            | FaultKind::OneWayPartition
            | FaultKind::ChangingPartition
            | FaultKind::Loss => {
                cluster.hub.run("nft", &format!("delete table bridge step{}", self.fault.step))?;
            }
            FaultKind::Delay => {
                for node in &self.fault.nodes {
                    // Another delay may have removed it.
                    let delete = format!("qdisc del dev {} root", machine::hub_port(*node));
                    drop(cluster.hub.run("tc", &delete));
                }
            }
            _ => {}
        }
        Ok(())
    }
}

/// An nftables condition for the interface of a node on the hub.
fn port_condition(direction: &str, node: usize) -> String {
    format!("{direction} {}", machine::hub_port(node))
}

/// Delays the packets to a node. Without netem, they wait in the queue of a slow link.
fn delay(cluster: &Cluster, node: usize) -> Result<()> {
    let port = machine::hub_port(node);
    let replace =
        |queue: &str| cluster.hub.run("tc", &format!("qdisc replace dev {port} root {queue}"));
    if replace("netem delay 50ms 30ms").is_err() {
        replace("tbf rate 1mbit burst 16kb latency 200ms")?;
        let reason = "Delay: the kernel lacks netem, so a link of 1 Mbit/s replaces it";
        record_skipped(cluster, reason.to_owned());
    }
    Ok(())
}

fn record_skipped(cluster: &Cluster, reason: String) {
    cluster.print(&format!("cannot inject {reason}"));
    let mut history = cluster.history();
    if !history.skipped.contains(&reason) {
        history.skipped.push(reason);
    }
}

/// The parent of a container's process, unless the shim has been killed.
fn shim_of(pid: i32) -> Option<i32> {
    let parent = status_number(pid, "PPid:", 0)?;
    let name = std::fs::read_to_string(format!("/proc/{parent}/comm")).ok()?;
    (name.trim_end() == "swarm-shim").then_some(parent)
}

/// A number in a line of a process's status, counted from the end of the line.
fn status_number(pid: i32, field: &str, from_end: usize) -> Option<i32> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let numbers = status.lines().find_map(|line| line.strip_prefix(field))?;
    numbers.split_whitespace().nth_back(from_end)?.parse().ok()
}
