//! Small machines, each with its own disk, memory limit and wall clock.
//!
//! The daemon and all that it starts run under the harness's `at-time`, and so does `swarmctl`.
//! Monotonic clocks and the times that the kernel gives to files stay those of the host.

use std::io::Write as _;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};
use harness::cgroup::Controller;
use harness::{Lab, LabOptions, Node, Programs, RAFT_TIMING, TIMEOUT};

use super::record;
use crate::history::Span;
use crate::run::application::FIRST_MANAGER;
use crate::run::cluster::{Cluster, abort_on_signals};
use crate::run::machine::{self, hub_port, own_disk, path_in};
use crate::year::{ForcedStop, NODES, Usage};

const DISK_MIB: u32 = 300;
// Of 512 MiB, a kernel leaves about 450 MiB, and a daemon gives its containers 384 MiB.
const MEMORY_BYTES: u64 = 450 << 20;
const CONTAINERS_MEMORY_BYTES: u64 = 384 << 20;
const HOUR_SECONDS: i64 = 3600;
const DAY_SECONDS: i64 = 24 * HOUR_SECONDS;
/// The file in the lab's directory from which `swarmctl` gets the offset of its clock.
const OFFSET_FILE: &str = "offset";
/// A tenth of the default, so that the Raft log reaches its full size in the first half of a year.
const SNAPSHOT_INTERVAL: u32 = 1000;

/// Creates the lab, without daemons.
pub(super) fn create(managers: usize) -> Result<Cluster> {
    ensure!(cfg!(target_arch = "x86_64"), "--days only works on x86-64");
    let is_aborted = abort_on_signals()?;
    let programs = Programs::find()?;
    let mut options = LabOptions::new(programs.clone());
    options.host.state_disk_mib = Some(DISK_MIB);
    let mut lab = Lab::new(options)?;
    let swarmctl = lab.dir().join("swarmctl");
    let script = format!(
        "#!/bin/sh\nread -r offset < '{}'\nexec '{}' \"$offset\" '{}' \"$@\"\n",
        lab.dir().join(OFFSET_FILE).display(),
        at_time(&programs).display(),
        programs.swarmctl.display()
    );
    std::fs::write(&swarmctl, script)?;
    std::fs::set_permissions(&swarmctl, std::fs::Permissions::from_mode(0o755))?;
    lab.install(Programs { swarmctl, ..programs });
    for _ in 0..NODES {
        lab.add_node()?;
    }
    Cluster::new(lab, managers, is_aborted)
}

fn at_time(programs: &Programs) -> PathBuf {
    programs.node_init.with_file_name("at-time")
}

pub(super) struct Machines<'a> {
    pub(super) cluster: &'a Cluster,
    /// How far the right time of the run is ahead of the host's.
    offset_seconds: i64,
    /// The counter of each disk at the beginning of the day.
    written_kib: [u64; NODES],
}

impl<'a> Machines<'a> {
    pub(super) fn form_swarm(cluster: &'a Cluster, managers: usize) -> Result<Self> {
        let mut machines = Self { cluster, offset_seconds: 0, written_kib: [0; NODES] };
        machines.advance_date()?;
        cluster.nodes().try_for_each(|node| machines.start_daemon(node, 0))?;
        let address = cluster.addresses[FIRST_MANAGER];
        let init =
            format!("init --advertise-addr {address} --snapshot-interval {SNAPSHOT_INTERVAL}");
        cluster.ctl_within(TIMEOUT, FIRST_MANAGER, &init)?;
        for node in 1..NODES {
            cluster.lab().join(node, if node < managers { "manager" } else { "worker" })?;
        }
        Ok(machines)
    }

    /// Moves the right time to a minute after the next midnight in UTC, when daily jobs are due.
    fn advance_date(&mut self) -> Result<()> {
        let now = i64::try_from(UNIX_EPOCH.elapsed()?.as_secs())? + self.offset_seconds;
        self.offset_seconds += DAY_SECONDS - now % DAY_SECONDS + 60;
        Ok(std::fs::write(self.cluster.dir.join(OFFSET_FILE), self.offset(0) + "\n")?)
    }

    /// The argument of `at-time` for a clock with this error.
    fn offset(&self, error_hours: i64) -> String {
        format!("{:+}", self.offset_seconds + error_hours * HOUR_SECONDS)
    }

    pub(super) fn begin_next_day(&mut self) -> Result<()> {
        self.advance_date()?;
        for node in self.cluster.nodes() {
            self.written_kib[node] = self.read_written_kib(node)?;
        }
        // All requests are sent first, so that the nodes have different dates only for a moment.
        let requests = self.cluster.nodes().map(|node| self.request_time(node, 0));
        requests.collect::<Result<Vec<_>>>()?.into_iter().try_for_each(confirm_time)
    }

    pub(super) fn set_clock(&self, node: usize, error_hours: i64) -> Result<()> {
        confirm_time(self.request_time(node, error_hours)?)
    }

    fn request_time(&self, node: usize, error_hours: i64) -> Result<UnixStream> {
        let socket = path_in(self.cluster.lab().node(node), "/run/swarm/clock.sock")?;
        let mut stream = UnixStream::connect(socket).context("failed to reach at-time")?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        writeln!(stream, "{}", self.offset(error_hours))?;
        Ok(stream)
    }

    fn start_daemon(&self, index: usize, clock_error_hours: i64) -> Result<()> {
        let lab = self.cluster.lab();
        let node = lab.node(index);
        let script = node.dir().join("boot.sh");
        std::fs::write(&script, include_str!("boot.sh"))?;
        let text = |path: &Path| path.display().to_string();
        let state = text(&node.dir().join("state"));
        node.cgroup().limit_memory(MEMORY_BYTES)?;
        node.containers_cgroup().limit_memory(CONTAINERS_MEMORY_BYTES)?;
        let mut arguments = vec![
            text(&script),
            text(&node.daemon_cgroup().entrance(Controller::Memory)?),
            text(&node.daemon_cgroup().entrance(Controller::Freezer)?),
            state.clone(),
            text(&at_time(lab.programs())),
            self.offset(clock_error_hours),
            text(&lab.programs().swarmd),
            format!("--state-dir={state}"),
            format!("--socket={}", node.socket().display()),
            // The cgroups of builds and backups are siblings of this one.
            format!("--cgroup-parent={}/all", node.cgroup_parent()),
            format!("--insecure-registry={}/32", lab.outside_addresses()[0]),
        ];
        arguments.extend(RAFT_TIMING.map(str::to_owned));
        node.launch(Path::new("/bin/sh"), &arguments)?;
        self.cluster.retry(TIMEOUT, || {
            let problem = || format!("{} has no daemon: {}", node.name(), node.log_tail(5));
            UnixStream::connect(node.socket()).map(drop).with_context(problem)
        })
    }

    pub(super) fn cut_power(&self, nodes: &[usize]) -> Result<()> {
        let start = self.cluster.clock.now();
        let result = machine::cut_power(self.cluster, nodes);
        let span = Span::new(start, self.cluster.clock.now());
        let stops = nodes.iter().map(|&node| ForcedStop::PowerCut { node, span });
        record(self.cluster, |year| year.forced_stops.extend(stops));
        result
    }

    pub(super) fn boot(&self, node: usize, clock_error_hours: i64) -> Result<()> {
        machine::wait_for_disk(self.cluster, node)?;
        let image = self.cluster.lab().node(node).dir().join("state.ext4");
        let checked = Command::new("e2fsck").arg("-p").arg(image).output()?;
        // The exit code is 1 after a repair.
        ensure!(matches!(checked.status.code(), Some(0 | 1)), "e2fsck has failed: {checked:?}");
        self.cluster.lab_mut().node_mut(node).power_on()?;
        self.cluster.hub.ip(&format!("link set {} up", hub_port(node)))?;
        self.start_daemon(node, clock_error_hours)
    }

    /// Stops all processes of a node for a time.
    pub(super) fn freeze_for(&self, node: usize, length: Duration) -> Result<()> {
        let cgroup = self.cluster.lab().node(node).cgroup().clone();
        cgroup.freeze()?;
        std::thread::sleep(length);
        cgroup.thaw()
    }

    pub(super) fn make_read_only(&self, node: usize) -> Result<()> {
        let device = self.device(node)?;
        let name = device.file_name().context("a device has a name")?;
        let trigger = Path::new("/sys/fs/ext4").join(name).join("trigger_fs_error");
        std::fs::write(trigger, "chaos test")?;
        let probe = self.cluster.lab().node(node).state_dir().join("probe");
        ensure!(std::fs::write(probe, "").is_err(), "the disk is still writable");
        Ok(())
    }

    /// The directory in `/sys` of the loop device that is a node's disk.
    fn device(&self, node: usize) -> Result<PathBuf> {
        let id = own_disk(self.cluster, self.cluster.lab().node(node))?.metadata()?.dev();
        let link = format!("/sys/dev/block/{}:{}", rustix::fs::major(id), rustix::fs::minor(id));
        Ok(std::fs::canonicalize(link)?)
    }

    fn read_written_kib(&self, node: usize) -> Result<u64> {
        // The seventh field counts sectors of 512 bytes: see Documentation/block/stat.rst of Linux.
        let counters = std::fs::read_to_string(self.device(node)?.join("stat"))?;
        Ok(counters.split_whitespace().nth(6).context("no counter of writes")?.parse::<u64>()? / 2)
    }

    pub(super) fn measure(&self, node: usize) -> Result<Usage> {
        let disk = rustix::fs::statvfs(self.cluster.lab().node(node).state_dir())?;
        let used = disk.f_blocks - disk.f_bfree;
        Ok(Usage {
            disk_percent: (used * 100).div_ceil(used + disk.f_bavail),
            written_kib: self.read_written_kib(node)? - self.written_kib[node],
            memory_kib: memory_kib(self.cluster.lab().node(node))?,
        })
    }
}

fn confirm_time(stream: UnixStream) -> Result<()> {
    let response = std::io::read_to_string(stream)?;
    ensure!(response == "ok", "failed to set a clock: {response}");
    Ok(())
}

fn memory_kib(node: &Node) -> Result<u64> {
    let mut sum = 0;
    for program in ["swarmd", "swarm-proxy", "swarm-datapath"] {
        // Children of a program can have its name, but they started later.
        let first = node.pids_of(program)?.into_iter().min();
        let pid = first.with_context(|| format!("{} does not run {program}", node.name()))?;
        let status = std::fs::read_to_string(path_in(node, &format!("/proc/{pid}/status"))?)?;
        let kib = status.split_whitespace().skip_while(|word| *word != "RssAnon:").nth(1);
        sum += kib.context("the status lacks RssAnon")?.parse::<u64>()?;
    }
    Ok(sum)
}
