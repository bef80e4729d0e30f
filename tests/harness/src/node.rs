//! A node of a lab: a network namespace and a PID namespace with a daemon. The hub network connects
//! all nodes and the hub, a host outside of the cluster.

mod commands;
mod programs;
mod queries;

use std::collections::BTreeMap;
use std::fs::OpenOptions;
use std::io::{BufRead, BufReader, Write};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use parking_lot::Mutex;
use rustix::process::Signal;
use test_machine::cgroup::Cgroup;
use test_machine::network::{Network, Subnet};
use test_machine::{Namespace, eventually};

use crate::lab::NamedNamespace;
use crate::{HostOptions, LabOptions, Programs};

pub use commands::{Finished, words};
pub use queries::Task;

/// Number of lines of the daemon's log that an error includes.
pub(crate) const LOG_LINES_IN_ERRORS: usize = 5;

/// A machine of a lab, which can be powered on and off, and runs a daemon.
pub struct Node {
    name: String,
    named_namespace: NamedNamespace,
    net: Namespace,
    /// Last part of its addresses, starting at 1.
    number: u8,
    dir: PathBuf,
    cgroup: Cgroup,
    containers_cgroup: Cgroup,
    programs: Programs,
    daemon_args: Vec<String>,
    host: HostOptions,
    /// `None` while the node is powered off.
    init: Option<Init>,
}

/// PID 1 of the node. All processes of the node end with it.
struct Init {
    /// The parent of PID 1, outside of the PID namespace. It exits after PID 1.
    process: Child,
    /// The pipes for commands to PID 1 and for its responses.
    pipes: Mutex<(ChildStdin, BufReader<ChildStdout>)>,
}

impl Node {
    pub(crate) fn new(
        lab: &str,
        network: &Network,
        number: u8,
        lab_dir: &Path,
        options: &LabOptions,
    ) -> Result<Self> {
        let name = format!("n{number}");
        let dir = lab_dir.join(&name);
        std::fs::create_dir_all(&dir).with_context(|| format!("making {}", dir.display()))?;
        let (named_namespace, net) = NamedNamespace::create(format!("{lab}-{name}"), options)?;
        let cgroup = Cgroup::new(lab).child(&name);
        let node = Self {
            named_namespace,
            net,
            number,
            containers_cgroup: cgroup.child("containers"),
            cgroup,
            programs: options.programs.clone(),
            daemon_args: options.daemon_args.clone(),
            host: options.host.clone(),
            name,
            dir,
            init: None,
        };
        network.connect(&node.net, "eth0", number)?;
        if let Some(size_mib) = node.host.state_disk_mib {
            node.host.state_file_system.make_image(&node.disk(), size_mib)?;
        }
        Ok(node)
    }

    /// Replaces the programs. A running daemon keeps running the old ones until it is restarted.
    pub fn install(&mut self, programs: Programs) {
        self.programs = programs;
    }

    /// Hostname of the node.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// IPv4 address on the hub network.
    pub fn address(&self) -> IpAddr {
        Subnet::NODES.address(self.number).into()
    }

    /// IPv6 address on the hub network. The interface has it, but the daemon does not advertise it.
    pub fn address_v6(&self) -> IpAddr {
        Subnet::NODES.address_v6(self.number).into()
    }

    /// IPv4 address on the private network, see [`HostOptions::second_interface`].
    pub fn private_address(&self) -> IpAddr {
        Subnet::PRIVATE.address(self.number).into()
    }

    pub fn private_address_v6(&self) -> IpAddr {
        Subnet::PRIVATE.address_v6(self.number).into()
    }

    /// Runs `work` on a thread in the node's network namespace.
    pub fn inside<T: Send>(&self, work: impl FnOnce() -> Result<T> + Send) -> Result<T> {
        self.net.inside(work)
    }

    /// Runs `work` in the network namespace of a process, identified by its PID in the node.
    pub fn inside_of<T: Send>(
        &self,
        pid: u32,
        work: impl FnOnce() -> Result<T> + Send,
    ) -> Result<T> {
        let outer_pid = self.pid().context("the node is powered off")?;
        // The parent of PID 1 shares the node's mounts, so its root has the node's `/proc`.
        Namespace::open(format!("/proc/{outer_pid}/root/proc/{pid}/ns/net"))?.inside(work)
    }

    /// Directory with `state/`, `swarmd.sock` and `swarmd.log`.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// The daemon's state directory. With [`HostOptions::state_disk_mib`], it is only readable
    /// while the node is on, because only the node mounts the disk.
    pub fn state_dir(&self) -> PathBuf {
        let dir = self.state_dir_in_node();
        match (self.host.state_disk_mib, self.pid()) {
            (Some(_), Some(pid)) => {
                let dir = dir.strip_prefix("/").unwrap_or(&dir);
                Path::new(&format!("/proc/{pid}/root")).join(dir)
            }
            _ => dir,
        }
    }

    fn state_dir_in_node(&self) -> PathBuf {
        self.dir.join("state")
    }

    fn log_path(&self) -> PathBuf {
        self.dir.join("swarmd.log")
    }

    fn disk(&self) -> PathBuf {
        self.dir.join("state.ext4")
    }

    pub fn socket(&self) -> PathBuf {
        self.dir.join("swarmd.sock")
    }

    /// Host PID of the parent of the node's PID 1, which shares the node's mounts and network.
    pub fn pid(&self) -> Option<u32> {
        self.init.as_ref().map(|init| init.process.id())
    }

    /// Name of the network namespace.
    pub fn namespace(&self) -> &str {
        self.named_namespace.name()
    }

    /// The network namespace itself.
    pub fn net(&self) -> &Namespace {
        &self.net
    }

    /// The cgroup of the whole node. Only its children have processes, as version 2 demands.
    pub fn cgroup(&self) -> &Cgroup {
        &self.cgroup
    }

    /// The cgroup of PID 1, the daemon and the shims.
    pub fn daemon_cgroup(&self) -> Cgroup {
        self.cgroup.child("daemon")
    }

    /// The parent cgroup of the containers. The daemon creates it with the first one, and adds
    /// siblings for builds, backups and plugins.
    pub fn containers_cgroup(&self) -> &Cgroup {
        &self.containers_cgroup
    }

    /// The path of [`Self::containers_cgroup`], relative to the root of each hierarchy.
    pub fn cgroup_parent(&self) -> &str {
        self.containers_cgroup.path()
    }

    pub fn is_on(&self) -> bool {
        self.init.is_some()
    }

    /// Powers on the node without starting the daemon. `bin/node-init.rs` defines the arguments.
    pub fn power_on(&mut self) -> Result<()> {
        let mut command = Command::new(&self.programs.node_init);
        command.args(["outer", self.namespace(), &self.name, self.daemon_cgroup().path()]);
        // The daemon must not read the configuration of a swarmd that is installed on this host.
        command.env("SWARMD_CONFIG_FILE", "/dev/null");
        if self.host.systemd_cgroups {
            command.arg("cgroups");
        }
        if self.host.state_disk_mib.is_some() {
            command.arg("disk").arg(self.disk()).arg(self.state_dir_in_node());
        }
        let mut process = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .with_context(|| format!("starting {}", self.programs.node_init.display()))?;
        let stdin = process.stdin.take().context("the input is a pipe")?;
        let stdout = BufReader::new(process.stdout.take().context("the output is a pipe")?);
        self.init = Some(Init { process, pipes: Mutex::new((stdin, stdout)) });
        self.send_to_init("ping")?; // PID 1 responds once it has created its mounts.
        Ok(())
    }

    /// Powers off the node: kills all its processes and closes all its connections.
    pub fn power_off(&mut self) {
        if let Some(mut init) = self.init.take() {
            // Closing its input ends PID 1, so the kernel kills all other processes of the node.
            drop(init.pipes);
            // A paused container would keep PID 1 from ending. Only its end matters, not its status.
            while init.process.try_wait().is_ok_and(|status| status.is_none()) {
                self.cgroup.make_killable();
                std::thread::sleep(Duration::from_millis(5));
            }
        }
    }

    /// Disconnects the network link.
    pub fn unplug(&self) -> Result<()> {
        self.net.ip("link set eth0 down").map(drop)
    }

    pub fn plug(&self) -> Result<()> {
        self.net.ip("link set eth0 up")?;
        // The kernel has removed the route through the hub when the link went down.
        Subnet::NODES.route_remote(&self.net)
    }

    /// Sets the MTU of the link to the hub network, in bytes.
    pub fn set_mtu(&self, mtu: u32) -> Result<()> {
        self.net.ip(&format!("link set eth0 mtu {mtu}")).map(drop)
    }

    /// Starts the daemon and waits for its socket. Returns its PID in the node.
    pub fn start_daemon(&self) -> Result<u32> {
        let pid = self.launch_daemon()?;
        eventually("the daemon's socket", || {
            let is_listening = std::os::unix::net::UnixStream::connect(self.socket()).is_ok();
            ensure!(is_listening, "{}", self.log_tail(LOG_LINES_IN_ERRORS));
            Ok(true)
        })?;
        Ok(pid)
    }

    /// Starts the daemon without waiting for it.
    pub fn launch_daemon(&self) -> Result<u32> {
        self.launch(&self.programs.swarmd, &self.daemon_options())
    }

    /// The complete command line of the daemon, without the program.
    pub fn daemon_options(&self) -> Vec<String> {
        let path_arg = |path: &Path| path.to_string_lossy().into_owned();
        let options = [
            ("--state-dir", path_arg(&self.state_dir_in_node())),
            ("--socket", path_arg(&self.socket())),
            ("--shim", path_arg(&self.programs.shim)),
            ("--cgroup-parent", self.cgroup_parent().to_owned()),
            // The registry on the hub has no certificate.
            ("--insecure-registry", Subnet::NODES.ipv4_subnet()),
        ];
        let mut args = options.map(|(flag, value)| [flag.to_owned(), value]).concat();
        args.extend_from_slice(&self.daemon_args);
        args
    }

    /// Sends a signal to the daemon and waits until it exits.
    pub fn stop_daemon(&self, signal: Signal) -> Result<()> {
        self.send_to_init(&format!("stop\t{}", signal.as_raw())).map(drop)
    }

    /// Sends a signal to a process, identified by its PID in the node.
    pub fn signal(&self, pid: u32, signal: Signal) -> Result<()> {
        self.send_to_init(&format!("signal\t{pid}\t{}", signal.as_raw())).map(drop)
    }

    /// PIDs (in the node) of all processes with this program name.
    pub fn pids_of(&self, program: &str) -> Result<Vec<u32>> {
        self.request_pids(&format!("pids\t{program}"))
    }

    /// PIDs (in the node) of the init processes of all containers.
    pub fn container_pids(&self) -> Result<Vec<u32>> {
        self.request_pids("children\tswarm-shim")
    }

    fn request_pids(&self, command: &str) -> Result<Vec<u32>> {
        self.send_to_init(command)?.split_whitespace().map(|pid| Ok(pid.parse()?)).collect()
    }

    /// Runs `swarmctl` on this node and returns its output. Fails unless the exit code is 0.
    pub fn ctl(&self, args: &[&str]) -> Result<String> {
        let output = self.ctl_command(args).output().context("running swarmctl")?;
        if !output.status.success() {
            bail!(
                "swarmctl {} on {}: {}{}",
                args.join(" "),
                self.name,
                String::from_utf8_lossy(&output.stderr).trim(),
                output.status.code().map_or_else(String::new, |code| format!(" (exit {code})")),
            );
        }
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }

    /// A `swarmctl` command for this node that the caller can customize.
    pub fn ctl_command(&self, args: &[&str]) -> Command {
        let mut command = Command::new(&self.programs.swarmctl);
        command.arg("-H").arg(format!("unix://{}", self.socket().display())).args(args);
        command
    }

    pub fn ctl_json(&self, args: &[&str]) -> Result<serde_json::Value> {
        let text = self.ctl(args)?;
        serde_json::from_str(&text).with_context(|| format!("{args:?} printed {text:?}"))
    }

    /// The last lines of the daemon's log. Before its first start there is no log, and no lines.
    pub fn log_tail(&self, lines: usize) -> String {
        let log = std::fs::read_to_string(self.log_path()).unwrap_or_default();
        // The daemon may be in the middle of a line.
        let complete = log.rsplit_once('\n').map_or("", |(complete, _)| complete);
        let all: Vec<&str> = complete.lines().collect();
        all[all.len().saturating_sub(lines)..].join("\n")
    }

    /// Resident memory in KiB of a process, identified by its PID in the node.
    pub fn memory_kib(&self, pid: u32) -> Result<u64> {
        Ok(self.send_to_init(&format!("rss\t{pid}"))?.parse()?)
    }

    /// CPU time of all current and past processes of the node.
    pub fn cpu_time(&self) -> Result<Duration> {
        Ok(self.cgroup.cpu_times()?.total)
    }

    /// Proportional set size of all processes, in KiB, by program name.
    pub fn memory_by_program(&self) -> Result<BTreeMap<String, u64>> {
        let answer = self.send_to_init("pss")?;
        let mut sums = BTreeMap::new();
        for entry in answer.split('\t').filter(|entry| !entry.is_empty()) {
            let (name, kib) = entry.rsplit_once('=').context("name=KiB")?;
            *sums.entry(name.to_owned()).or_insert(0) += kib.parse::<u64>()?;
        }
        Ok(sums)
    }

    /// Sends a command to PID 1 and returns the response. `bin/node-init.rs` defines the protocol.
    fn send_to_init(&self, command: &str) -> Result<String> {
        let init = self.init.as_ref().with_context(|| format!("{} is powered off", self.name))?;
        let mut pipes = init.pipes.lock();
        let (stdin, stdout) = &mut *pipes;
        writeln!(stdin, "{command}").context("sending a command to pid 1")?;
        stdin.flush()?;
        let mut answer = String::new();
        stdout.read_line(&mut answer).context("reading the response of pid 1")?;
        match answer.trim_end_matches('\n').split_once('\t') {
            Some(("ok", rest)) => Ok(rest.to_owned()),
            Some(("error", rest)) => bail!("{}: {command:?}: {rest}", self.name),
            Some(_) | None => bail!("{}: pid 1 has exited ({answer:?})", self.name),
        }
    }

    /// Keeps all processes running after the lab is dropped.
    pub(crate) fn leave_running(&mut self) {
        // Otherwise, closing the pipe would power off the node. An error means that it is off.
        drop(self.send_to_init("stay"));
        self.init = None;
    }

    /// Appends a line to the daemon's log, to mark the steps of a test.
    pub fn remark(&self, text: &str) -> Result<()> {
        let mut log = OpenOptions::new().append(true).create(true).open(self.log_path())?;
        writeln!(log, "=== {text}")?;
        Ok(())
    }
}
