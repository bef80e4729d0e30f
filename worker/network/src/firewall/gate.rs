//! Makes published ports obey the firewall of the host, with the rules of [`nft::gate`] and their
//! program on the loopback interface. Both outlast the daemon.

use std::io;
use std::os::fd::OwnedFd;

use netlink_packet_route::tc::TcHandle;
use nft::gate::LOOPBACK_INDEX;
use nft::{Difference, Frontend};
use tokio::sync::watch;
use types::finding::{Check, Finding};
use types::network::PublishedPort;

use super::{Callers, closed_ports, iptables};
use crate::bpf_programs;
use crate::inputs::NetworkInputs;
use crate::message::classifier::{self, Position};
use crate::socket::Socket;

/// The protocol is `ETH_P_ALL`, and the priority is one that other programs are unlikely to use.
const FILTER: Position = Position { hook: TcHandle::MIN_EGRESS, priority: 0x7377, protocol: 3 };

/// The number of ports that a finding names. A range can have thousands.
const NAMED_PORTS_MAX: usize = 10;

/// The clients that reach the published ports of a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum PortAccess {
    /// Those that the input rules of the host accept.
    #[default]
    AsFirewallAllows,
    /// Everyone, as with Docker.
    Everyone,
}

/// The effect that the gate has at present.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum GateState {
    /// Connections are translated without it.
    Bypassed,
    #[default]
    Working,
    /// The host has a firewall, but its kernel cannot run the gate.
    Closed,
}

impl GateState {
    /// Reports those of the ports that seem closed, with the remedy. Blocks.
    pub(crate) fn finding(self, ports: &[PublishedPort]) -> Option<Finding> {
        let public = ports.iter().filter(|port| {
            port.published_port != 0 && port.host_ip.is_none_or(|address| !address.is_loopback())
        });
        let mut names =
            Vec::from_iter(public.map(|port| format!("{}/{}", port.published_port, port.protocol)));
        names.dedup();
        if names.is_empty() || self == Self::Bypassed {
            return None;
        }
        if self == Self::Closed {
            return Some(Finding::warning(
                Check::Firewall,
                "published ports are closed, because this kernel cannot let them obey the firewall",
                "use a kernel with nft_dup and cls_bpf, or open them to everyone with `swarmd \
                 --ports-bypass-firewall`",
            ));
        }
        let (firewall, mut closed) = closed_ports(&names, Callers::Visitors)?;
        closed.truncate(NAMED_PORTS_MAX);
        (!closed.is_empty()).then(|| {
            Finding::warning(
                Check::Firewall,
                format!("{} closes the published port {}", firewall.name(), closed.join(", ")),
                format!(
                    "to let visitors in, run `{}` there{}",
                    firewall.command(&closed, None),
                    firewall.reboot_remark()
                ),
            )
        })
    }
}

#[derive(Debug, Default)]
pub(crate) struct Gate {
    access: PortAccess,
    state: watch::Sender<GateState>,
    /// It is kept even without rules, because closing its socket waits until the kernel has freed them.
    rules: Option<nft::gate::Gate>,
    /// The program, once it is attached.
    program: Option<OwnedFd>,
    /// The ports that the rules admit; `None` unless the gate is complete.
    ports: Option<Vec<Frontend>>,
    /// Whether the kernel is known to have nothing of the gate.
    is_removed: bool,
}

impl Gate {
    pub(crate) fn new(access: PortAccess, state: watch::Sender<GateState>) -> Self {
        Self { access, state, ..Self::default() }
    }

    pub(crate) fn state(&self) -> GateState {
        *self.state.borrow()
    }

    /// Whether it has failed, so that its state depends on the rules of others.
    pub(crate) fn has_failed(&self) -> bool {
        self.rules.is_some() && self.ports.is_none() && !self.is_removed
    }

    /// Admits the connections to these ports, unless the user or the swarm wants no gate.
    pub(crate) fn update(
        &mut self,
        inputs: &NetworkInputs,
        ports: Vec<Frontend>,
    ) -> io::Result<()> {
        let settings = inputs.endpoints.settings.as_ref();
        if self.access == PortAccess::Everyone || settings.is_some_and(|own| !own.obeys_firewall) {
            self.state.send_replace(GateState::Bypassed);
            return self.remove();
        }
        let is_needed = !ports.is_empty() || self.ports.is_some();
        let result = if is_needed { self.install(ports) } else { self.remove() };
        self.state.send_replace(match result {
            Ok(()) => GateState::Working,
            Err(_) if may_have_firewall() => GateState::Closed,
            Err(_) => GateState::Bypassed,
        });
        result
    }

    fn install(&mut self, ports: Vec<Frontend>) -> io::Result<()> {
        if self.ports.take().is_none_or(|known| known != ports) {
            self.is_removed = false;
            self.rules()?;
            if self.program.is_none() {
                let program = bpf::load_classifier(&bpf_programs::return_copies())?;
                attach(&program)?;
                self.program = Some(program);
            }
            self.rules()?.replace(&ports).map_err(io::Error::other)?;
        }
        self.ports = Some(ports);
        Ok(())
    }

    /// Removes the gate, also that of an earlier daemon.
    pub(crate) fn remove(&mut self) -> io::Result<()> {
        if !self.is_removed {
            self.ports = None;
            self.program = None;
            self.rules()?.clear().map_err(io::Error::other)?;
            // The kernel rejects the request if there is no program.
            Socket::open()?.execute(&[classifier::detach(LOOPBACK_INDEX, FILTER)])?;
            self.is_removed = true;
        }
        Ok(())
    }

    /// Restores the program and the rules. Returns the differences, or `None` if there is no gate.
    pub(crate) fn repair(&mut self) -> Option<Result<Difference, nft::Error>> {
        self.ports.as_ref()?;
        if attach(self.program.as_ref()?).is_err() {
            // The next update tries again, and reports the error.
            self.program = None;
            self.ports = None;
        }
        self.rules.as_mut().map(nft::gate::Gate::repair)
    }

    fn rules(&mut self) -> io::Result<&mut nft::gate::Gate> {
        Ok(match &mut self.rules {
            Some(rules) => rules,
            missing => missing.insert(nft::gate::Gate::open_here().map_err(io::Error::other)?),
        })
    }
}

fn attach(program: &OwnedFd) -> io::Result<()> {
    let [hooks, filter] = classifier::attach(LOOPBACK_INDEX, FILTER, program);
    let mut socket = Socket::open()?;
    socket.execute(&[hooks])?;
    socket.execute_one(filter)
}

/// Rules that cannot be read count as a firewall.
fn may_have_firewall() -> bool {
    iptables::has_legacy_table() || nft::foreign::filters_input().unwrap_or(true)
}
