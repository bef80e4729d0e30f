//! Connections to managers with this node's identity, for Raft and for the agent.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use proto::ca::GetRootCertificateRequest;
use proto::ca::ca_client::CaClient;
use tokio::sync::watch;
use tonic::Code;
use tonic::transport::Channel;
use transport::Tls;
use transport::tls::{DialOptions, ExpectRole};
use types::NodeRole;

use crate::address::interfaces::interface_addresses;
use crate::address::{self, InterfaceAddress};
use crate::state_dir::Settings;

type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// Time limit for checking whether a manager still accepts this node.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Clone)]
pub(crate) struct RaftDialer(pub(crate) Tls);

#[boxed::future]
impl manager::raft::Dialer for RaftDialer {
    async fn dial(&self, addr: &str) -> Result<Channel, BoxError> {
        Ok(self.0.connect(addr, ExpectRole::Manager, &DialOptions::default()).await?)
    }

    /// Changes with the certificate of this node, so that Raft reconnects. Peers reject requests on
    /// a connection whose certificate is no longer valid.
    fn generation(&self) -> u64 {
        self.0.generation()
    }
}

/// Why a manager and this node cannot communicate. This is the view of a single manager, whose
/// state can be outdated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rejection {
    /// One side does not accept the other's certificate, for example after a root rotation while
    /// the node was off.
    Certificate,
    /// The manager reports that this node was removed.
    Node,
}

/// Connects the agent to managers, and reports rejections.
#[derive(Clone)]
pub(crate) struct AgentDialer {
    pub(super) tls: Tls,
    pub(super) settings: Settings,
    /// Receives the latest rejection.
    pub(super) rejected: watch::Sender<Option<Rejection>>,
}

impl AgentDialer {
    fn report_rejection(&self, error: &(dyn std::error::Error + 'static)) {
        if transport::tls::refusal(error).is_some() {
            self.rejected.send_replace(Some(Rejection::Certificate));
        }
    }
}

#[boxed::future]
impl worker::ManagerDialer for AgentDialer {
    fn own_addresses(&self) -> Vec<IpAddr> {
        let entries = interface_addresses().unwrap_or_default();
        entries.iter().map(|entry| entry.address).filter(address::is_usable).collect()
    }

    async fn dial(&self, addr: &str) -> Result<Channel, worker::DialError> {
        let options = DialOptions::default();
        let addr = &reachable_addr(addr, &self.tls, &self.settings);
        let connected = self.tls.connect(addr, ExpectRole::Manager, &options).await;
        let channel = connected.inspect_err(|error| self.report_rejection(error))?;
        // This RPC probes the connection. Only removed nodes are denied it, so `PermissionDenied`
        // means `Rejection::Node`, while a TLS error means `Rejection::Certificate`.
        let client = CaClient::new(channel.clone());
        let probe = client.get_root_certificate(GetRootCertificateRequest {});
        if let Err(status) = tokio::time::timeout(PROBE_TIMEOUT, probe).await? {
            self.report_rejection(&status);
            if status.code() == Code::PermissionDenied {
                tracing::warn!(
                    manager = addr,
                    reason = status.message(),
                    "manager rejected connection"
                );
                self.rejected.send_replace(Some(Rejection::Node));
                return Err(status.into());
            }
        }
        Ok(channel)
    }
}

/// The address at which this node reaches the manager that advertises `addr`. This differs only
/// for its own manager. Both the agent and renewals of the certificate connect this way.
pub(crate) fn reachable_addr(addr: &str, tls: &Tls, settings: &Settings) -> String {
    // Behind NAT, a worker can advertise the same address as a manager, so the role is checked too.
    let is_manager = tls.identity().is_some_and(|own| own.role() == NodeRole::Manager);
    if !is_manager || addr != settings.advertise_addr {
        return addr.to_owned();
    }
    let machine = interface_addresses().unwrap_or_default();
    let direct = direct_addr(addr, &settings.listen_addr, &machine);
    direct.map_or_else(|| addr.to_owned(), |direct| direct.to_string())
}

/// The address of this manager's listener if `advertised` is a forwarded port, else `None`. A
/// forwarded port is often unreachable from the machine to which it leads.
fn direct_addr(advertised: &str, listen: &str, machine: &[InterfaceAddress]) -> Option<SocketAddr> {
    let advertised: SocketAddr = advertised.parse().ok()?;
    let mut listen: SocketAddr = listen.parse().ok()?;
    if listen.ip().is_unspecified() {
        listen.set_ip(if listen.is_ipv6() && advertised.is_ipv6() {
            Ipv6Addr::LOCALHOST.into()
        } else {
            Ipv4Addr::LOCALHOST.into()
        });
    }
    let is_forwarded =
        listen.port() != advertised.port() || address::is_foreign(advertised.ip(), machine);
    is_forwarded.then_some(listen)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn manager_behind_a_forwarded_port_dials_its_listener() {
        let machine =
            [InterfaceAddress { interface: "eth0".to_owned(), address: [10, 0, 0, 2].into() }];
        for (advertised, listen, expected) in [
            ("192.0.2.1:2377", "0.0.0.0:2377", Some("127.0.0.1:2377")),
            ("10.0.0.2:2377", "0.0.0.0:2377", None),
            ("10.0.0.2:12377", "0.0.0.0:2377", Some("127.0.0.1:2377")),
            ("10.0.0.2:12377", "[::]:2377", Some("127.0.0.1:2377")),
            ("[fd00::2]:12377", "[::]:2377", Some("[::1]:2377")),
            ("192.0.2.1:12377", "10.0.0.2:2377", Some("10.0.0.2:2377")),
        ] {
            let found = direct_addr(advertised, listen, &machine).map(|addr| addr.to_string());
            assert_eq!(found.as_deref(), expected, "{advertised} {listen}");
        }
    }
}
