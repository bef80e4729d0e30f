//! A running host, and the test steps that need no second host. A *host* is a kind of server, and
//! the *node* is where swarm runs: the virtual *machine* itself, or an LXC container on it.

use std::net::TcpStream;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use harness::Machine;
use harness::machine::hub::{NAME as HUB, REGISTRY};

use super::{Host, PreparedHost};
use crate::cluster::CHANGE_TIMEOUT;

/// The addresses of the machines. The hub, on which this test and its servers run, is not among
/// them, so firewalls treat it as any client.
const NODE_SUBNET: &str = "10.0.0.0/28";

/// A port on which every node of a swarm listens, and which firewalls only open for other nodes.
const PEER_PORT: u16 = 7946;

/// The time after which a connection counts as dropped.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Timeout of long steps. The installation starts thousands of processes, which is slow under
/// emulation.
const LONG_TIMEOUT: Duration = Duration::from_mins(15);

pub(super) struct Node {
    pub(super) host: &'static Host,
    pub(super) machine: Machine,
}

impl Node {
    pub(super) fn start(prepared: &PreparedHost, dir: &Path) -> Result<Self> {
        let mut machine = Machine::new(prepared.number, &prepared.system, dir)?;
        machine.power_on()?;
        Ok(Self { host: prepared.host, machine })
    }

    /// Runs a script on the node. It ends at the first error.
    pub(super) fn run(&self, script: &str) -> Result<String> {
        self.machine.run(&self.command(script)).context(self.host.name)
    }

    /// Like [`Self::run`], for a script that can take minutes.
    pub(super) fn run_long(&self, script: &str) -> Result<String> {
        self.machine.run_within(&self.command(script), LONG_TIMEOUT).context(self.host.name)
    }

    /// Repeats a script on the node until it succeeds.
    pub(super) fn wait_until(&self, script: &str) -> Result<()> {
        self.machine.wait_until(&self.command(script), CHANGE_TIMEOUT).context(self.host.name)
    }

    /// Quotes a script, and puts the prefix `enter` before it, which leads from machine to node.
    fn command(&self, script: &str) -> String {
        format!("{} sh -ec '{}'", self.host.enter, script.replace('\'', r"'\''"))
    }

    /// Waits until all services have started, the firewall among them, and the network works.
    pub(super) fn wait_booted(&self) -> Result<()> {
        self.machine.wait_booted()?;
        self.wait_until("systemctl is-system-running --wait | grep -x -e running -e degraded")?;
        self.wait_until(&format!("curl -fsS http://{HUB}"))
    }

    /// Checks the host, opens the documented ports, trusts the registry, and runs the installer.
    pub(super) fn install(&self) -> Result<()> {
        self.run(self.host.check)?;
        if let Some(script) = self.host.open_ports {
            self.run(&format!("NODES={NODE_SUBNET}\n{script}"))?;
        }
        let install = format!(
            "curl -fsS --create-dirs -o /etc/docker/certs.d/{REGISTRY}/ca.crt http://{HUB}/ca.crt
            cd /root
            curl -fsS http://{HUB}/$(uname -m).tar | tar -x --no-same-owner
            swarmd-*/install.sh"
        );
        self.run_long(&install).map(drop)
    }

    /// Checks that the host still has the properties that distinguish its kind, and that its
    /// firewall, if it has one, still blocks the port for peers from outside of the cluster.
    pub(super) fn check_host(&self) -> Result<()> {
        self.run(self.host.check)?;
        let address = (self.machine.address(), PEER_PORT).into();
        let is_open = TcpStream::connect_timeout(&address, CONNECT_TIMEOUT).is_ok();
        let name = self.host.name;
        let must_be_open = self.host.open_ports.is_none(); // Only without a firewall.
        ensure!(is_open == must_be_open, "{name}: port {PEER_PORT} is open for the hub: {is_open}");
        Ok(())
    }

    /// The state of the node and the end of its logs after a failure, with the output of `commands`.
    pub(super) fn diagnosis(&self, commands: &str) -> String {
        let node_report = self.run_long(&format!(
            "set +e; exec 2>&1
            systemctl --failed --no-legend; uptime; free -m; timeout 60 swarmctl doctor
            {commands}
            journalctl --unit swarmd --lines 60 -o cat"
        ));
        // The node may be an LXC container, which cannot read the kernel's log, so use the machine.
        let kernel_log = self.machine.run("dmesg | tail");
        let parts = [node_report, kernel_log]
            .map(|part| part.unwrap_or_else(|error| format!("{error:#}\n")));
        format!("--- {} ---\n{}", self.host.name, parts.concat())
    }
}
