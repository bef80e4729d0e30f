//! Results of `swarmctl doctor`: problems of a machine and of the connections between nodes.

use std::net::{IpAddr, SocketAddr};

use crate::finding::Finding;
use crate::{NodeId, Timestamp};

/// A node that the other nodes try to reach during a check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CheckedNode {
    pub node: NodeId,
    /// Its addresses for VXLAN and WireGuard packets.
    pub data_path: Vec<IpAddr>,
    /// The address on which it listens, if it is a manager.
    pub manager: Option<SocketAddr>,
    /// The other addresses of a manager. It is enough that one of its addresses works.
    pub other_manager_addrs: Vec<SocketAddr>,
}

/// Parameters of a check, the same for all nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HostCheckOrder {
    /// All nodes that are not down.
    pub nodes: Vec<CheckedNode>,
    /// UDP port of VXLAN.
    pub data_path_port: u16,
    /// The UDP port that WireGuard is about to need. It is checked instead of the present one.
    pub planned_wireguard_port: Option<u16>,
}

/// Says how to open a UDP port on a machine for `sources`, or for everyone if there are none. The
/// packets may also be dropped outside of the machine, even if it has a `firewall`.
#[must_use]
pub fn opening_advice(firewall: Option<Firewall>, port: u16, sources: &[IpAddr]) -> String {
    let port = format!("{port}/udp");
    let sources: Vec<String> = sources.iter().map(ToString::to_string).collect();
    let command = |firewall: Firewall| {
        let commands = sources.iter().map(|source| firewall.command(&[&port], Some(source)));
        commands
            .reduce(|all, next| format!("{all} && {next}"))
            .unwrap_or_else(|| firewall.command(&[&port], None))
    };
    if let Some(firewall) = firewall {
        let remark = firewall.reboot_remark();
        return format!(
            "run `{}` there{remark}, and check the firewall of its provider",
            command(firewall)
        );
    }
    let callers = if sources.is_empty() { "everyone".to_owned() } else { sources.join(", ") };
    format!("allow {port} from {callers} in its firewall and in that of its provider")
}

/// Packets that do not arrive at another node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BlockedPath {
    pub from: NodeId,
    pub to: NodeId,
    /// Port and protocol, such as `4789/udp`.
    pub port: String,
    /// Size of the lost packets if smaller ones do arrive; 0 if packets of all sizes are lost.
    pub packet_bytes: u32,
}

/// Result of checking a machine and its connections to the other nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HostCheck {
    /// Problems of the machine.
    pub findings: Vec<Finding>,
    /// Packets that did not arrive, to or from this node.
    pub blocked: Vec<BlockedPath>,
    /// Time of the machine's clock.
    pub time: Timestamp,
    /// Difference between `time` and the clock of the leader, in milliseconds. The leader sets it.
    pub clock_offset_ms: i64,
    /// The firewall that is active on the machine.
    pub firewall: Option<Firewall>,
    /// In a mesh, the nodes that this one does not reach.
    pub unreached: Vec<NodeId>,
    /// In a mesh, the nodes that this one only reaches through a manager.
    pub relayed: Vec<NodeId>,
    /// The UDP port of WireGuard. `None` stands for the default.
    pub wireguard_port: Option<u16>,
    /// Whether another program has that port, so that no tunnel can start.
    pub is_wireguard_port_taken: bool,
}

/// The program that manages the firewall of a machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Firewall {
    Ufw,
    Firewalld,
    Iptables,
}

impl Firewall {
    pub const ALL: [Self; 3] = [Self::Ufw, Self::Firewalld, Self::Iptables];

    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Ufw => "ufw",
            Self::Firewalld => "firewalld",
            Self::Iptables => "iptables",
        }
    }

    /// A remark to append to the advice to run [`Self::command`], if a reboot undoes that command.
    /// It does not suggest `iptables-save`, which would also store the rules that swarmd, Docker and
    /// fail2ban have added for the moment.
    #[must_use]
    pub fn reboot_remark(self) -> &'static str {
        match self {
            Self::Ufw | Self::Firewalld => "",
            Self::Iptables => {
                " (to survive a reboot, each `-I INPUT ...` must also be a line of the table \
                 *filter in /etc/iptables/rules.v4, rules.v6 or /etc/sysconfig/iptables)"
            }
        }
    }

    /// The shell command that opens ports, for everyone or for the address or subnet `source`. Each
    /// port has the form `4789/udp`, as in [`BlockedPath::port`]; other texts are skipped.
    #[must_use]
    pub fn command(self, ports: &[impl AsRef<str>], source: Option<&str>) -> String {
        let is_ipv6 = source.is_some_and(|source| source.contains(':'));
        let family = if is_ipv6 { "ipv6" } else { "ipv4" };
        let iptables = if is_ipv6 { "ip6tables" } else { "iptables" };
        let ports = ports.iter().filter_map(|port| port.as_ref().split_once('/'));
        // A rule is a whole command for ufw and iptables, but only an argument for firewalld.
        let opening_rule = |(port, protocol)| match (self, source) {
            (Self::Ufw, None) => format!("ufw allow {port}/{protocol}"),
            (Self::Ufw, Some(source)) => {
                format!("ufw allow proto {protocol} from {source} to any port {port}")
            }
            (Self::Firewalld, None) => format!("--add-port={port}/{protocol}"),
            (Self::Firewalld, Some(source)) => format!(
                "--add-rich-rule='rule family={family} source address={source} \
                 port port={port} protocol={protocol} accept'"
            ),
            (Self::Iptables, _) => {
                let from = source.map(|source| format!(" -s {source}")).unwrap_or_default();
                format!("{iptables} -I INPUT{from} -p {protocol} --dport {port} -j ACCEPT")
            }
        };
        let rules: Vec<String> = ports.map(opening_rule).collect();
        match self {
            Self::Ufw | Self::Iptables => rules.join(" && "),
            Self::Firewalld => {
                format!("firewall-cmd --permanent {} && firewall-cmd --reload", rules.join(" "))
            }
        }
    }
}
