//! Warns a new node if its firewall blocks the other nodes.

use proto::ca::GetRootCertificateResponse;
use proto::objects;
use types::finding::{Check, Finding};
use types::network::{DATA_PATH_PORT_DEFAULT, GOSSIP_PORT, IMAGE_PORT, WIREGUARD_PORT_DEFAULT};

/// Placeholder for the addresses of the other nodes in the suggested firewall command.
const NODES: &str = "NODES";

/// The settings of a swarm that decide on which ports its nodes reach each other.
#[derive(Clone, Copy)]
pub(crate) struct NodeTraffic {
    pub(crate) is_mesh: bool,
    pub(crate) data_path_port: u16,
    pub(crate) wireguard_port: u16,
}

impl From<&GetRootCertificateResponse> for NodeTraffic {
    fn from(response: &GetRootCertificateResponse) -> Self {
        let port = |number: Option<u32>| number.and_then(|number| u16::try_from(number).ok());
        Self {
            is_mesh: response.is_mesh,
            data_path_port: port(response.data_path_port).unwrap_or(DATA_PATH_PORT_DEFAULT),
            wireguard_port: port(response.wireguard_port).unwrap_or(WIREGUARD_PORT_DEFAULT),
        }
    }
}

/// Returns a warning if the firewall blocks ports that other nodes must reach. `manager_addr` is
/// the address of this node if it is a manager.
pub(crate) async fn warnings(
    manager_addr: Option<&str>,
    traffic: NodeTraffic,
) -> Vec<objects::Finding> {
    let manager_port = manager_addr.and_then(|addr| addr.rsplit(':').next()?.parse().ok());
    let mut ports: Vec<String> =
        manager_port.iter().map(|port: &u16| format!("{port}/tcp")).collect();
    if traffic.is_mesh {
        // All other traffic passes WireGuard, to whose port only managers must admit packets.
        ports.extend(manager_port.map(|_| format!("{}/udp", traffic.wireguard_port)));
    } else {
        let udp = [GOSSIP_PORT, traffic.data_path_port, traffic.wireguard_port];
        ports.push(format!("{IMAGE_PORT}/tcp"));
        ports.extend(udp.map(|port| format!("{port}/udp")));
    }
    let check = move || worker::closed_ports(&ports, worker::Callers::Nodes);
    match tokio::task::spawn_blocking(check).await {
        Ok(Some((firewall, closed))) if !closed.is_empty() => {
            let name = firewall.name();
            let problem =
                format!("{name} blocks {}, which the other nodes must reach", closed.join(", "));
            let command = firewall.command(&closed, Some(NODES));
            let remark = firewall.reboot_remark();
            let remedy = format!(
                "run this with their address or subnet in place of {NODES}{remark}: {command}"
            );
            vec![(&Finding::warning(Check::Firewall, problem, remedy)).into()]
        }
        // The check is only advice, so its failure is ignored too.
        _ => vec![],
    }
}
