//! Readiness of containers without a health check: they are ready once they listen on a port.
//!
//! Otherwise, clients would reach tasks whose program has not opened its sockets yet.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::path::{Path, PathBuf};
use std::time::Duration;

use background::blocking;
use tokio::time::Instant;
use types::Task;
use types::endpoint_table::EndpointTable;
use types::network::{Protocol, PublishedPort};

use crate::problem::Problem;
use crate::sockets;

/// Maximum time until a container listens. Afterward it counts as ready, because a port can be
/// exposed without being used.
const LISTEN_TIMEOUT: Duration = Duration::from_secs(30);

/// Maximum time between the first and the last port on which it listens.
const OTHER_PORTS_TIMEOUT: Duration = Duration::from_secs(1);

/// Time after which users see for which ports a task waits. Most programs are faster.
const REPORTED_AFTER: Duration = Duration::from_secs(2);

/// Time between two checks: a part of the time since the start, within these limits.
const INTERVAL_MIN: Duration = Duration::from_millis(4);
const INTERVAL_MAX: Duration = Duration::from_secs(1);
const INTERVALS: u32 = 16;

/// Time between two checks of a running container that listens on no published port.
const WATCH_INTERVAL: Duration = Duration::from_secs(5);

/// Time after which sockets are read again although their number is the same: one can have replaced
/// another.
const SOCKETS_READ_AGAIN_AFTER: Duration = Duration::from_secs(10);

/// Maximum number of ports in a message.
const PORTS_SHOWN_MAX: usize = 5;

/// Protocols whose sockets are known.
const PROTOCOLS: [Protocol; 2] = [Protocol::Tcp, Protocol::Udp];

/// Ports on which clients reach a container.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Ports {
    ports: BTreeSet<(Protocol, u16)>,
    are_published: bool,
}

impl Ports {
    /// The published and routed ports of a task. If there are none, the ports that its image exposes to the
    /// networks of the task.
    pub(crate) fn new(task: &Task, endpoints: &EndpointTable, exposed: &[String]) -> Self {
        let service = endpoints.services.get(&task.service_id);
        let ingress = service.iter().flat_map(|service| &service.ports);
        let target = |port: &PublishedPort| (port.protocol, port.target_port);
        let mut published: BTreeSet<_> = ingress.chain(&task.host_ports).map(target).collect();
        let routes = service.iter().flat_map(|service| &service.routing.routes);
        published.extend(routes.map(|route| (Protocol::Tcp, route.port)));
        let are_published = !published.is_empty();
        let mut ports = match are_published || task.attachments.is_empty() {
            true => published,
            false => exposed.iter().filter_map(|port| parse(port)).collect(),
        };
        // The state of other sockets is unknown.
        ports.retain(|(protocol, _)| PROTOCOLS.contains(protocol));
        Self {
            ports,
            are_published,
        }
    }

    /// Waits until the container with this process listens on the ports, or does not need to.
    pub(crate) async fn until_ready(&self, pid: i32, problem: &Problem) {
        let (started, mut sockets) = (Instant::now(), Sockets::of(pid));
        let mut deadline = started + LISTEN_TIMEOUT;
        while !self.ports.is_empty() {
            let closed = self.closed(&mut sockets).await;
            if closed < self.ports.len() {
                deadline = deadline.min(Instant::now() + OTHER_PORTS_TIMEOUT);
            } else if started.elapsed() >= REPORTED_AFTER {
                problem.set(self.describe());
            }
            if closed == 0 || Instant::now() >= deadline {
                break;
            }
            let interval = started.elapsed() / INTERVALS;
            tokio::time::sleep(interval.clamp(INTERVAL_MIN, INTERVAL_MAX)).await;
        }
        if !self.must_listen(&mut sockets).await {
            problem.clear();
        }
    }

    /// Reports while a running container listens on none of its published ports.
    pub(crate) async fn watch(&self, pid: i32, problem: &Problem) -> Infallible {
        let mut sockets = Sockets::of(pid);
        loop {
            tokio::time::sleep(WATCH_INTERVAL).await;
            if !self.must_listen(&mut sockets).await {
                problem.clear();
                return std::future::pending().await;
            }
            problem.set(self.describe());
        }
    }

    /// Whether ports are published, but the container listens on none. Some programs only open a part
    /// of them, and others on request.
    async fn must_listen(&self, sockets: &mut Sockets) -> bool {
        let count = self.ports.len();
        self.are_published && count > 0 && self.closed(sockets).await == count
    }

    /// Number of ports on which the container does not listen.
    async fn closed(&self, sockets: &mut Sockets) -> usize {
        self.ports.difference(sockets.listening().await).count()
    }

    fn describe(&self) -> String {
        let ports = self.ports.iter().take(PORTS_SHOWN_MAX);
        let mut ports: Vec<_> = ports.map(|(it, port)| format!("{port}/{it}")).collect();
        if self.ports.len() > ports.len() {
            ports.push("…".to_owned());
        }
        let ports = ports.join(", ");
        format!("no program in the container listens on port {ports}")
    }
}

/// The sockets of a container.
struct Sockets {
    /// `/proc/PID/net`
    net: PathBuf,
    /// Numbers of sockets when `open` was read, with the time.
    read: Option<(String, Instant)>,
    open: BTreeSet<(Protocol, u16)>,
}

impl Sockets {
    fn of(pid: i32) -> Self {
        Self {
            net: Path::new("/proc").join(pid.to_string()).join("net"),
            read: None,
            open: BTreeSet::new(),
        }
    }

    /// Ports on which programs listen for other machines. The kernel searches all connections of the
    /// node for them, which takes milliseconds. This is only repeated if the number of sockets differs.
    async fn listening(&mut self) -> &BTreeSet<(Protocol, u16)> {
        let numbers = numbers_of_sockets(&self.net);
        let is_current = |(known, at): &(String, Instant)| {
            *known == numbers && at.elapsed() < SOCKETS_READ_AGAIN_AFTER
        };
        if !self.read.as_ref().is_some_and(is_current) {
            let net = self.net.clone();
            self.open = blocking(move || listening(&net)).await;
            self.read = Some((numbers, Instant::now()));
        }
        &self.open
    }
}

/// Numbers of TCP and UDP sockets in a network namespace.
fn numbers_of_sockets(net: &Path) -> String {
    let read = |file| std::fs::read_to_string(net.join(file)).unwrap_or_default();
    let all = read("sockstat") + &read("sockstat6");
    // `TCP: inuse 1 orphan 0 …`: the other numbers are those of the whole node.
    let lines = all.lines().filter(|line| !line.starts_with("sockets:"));
    let numbers = lines.filter_map(|line| line.split(' ').nth(2));
    numbers.collect::<Vec<_>>().join(" ")
}

/// Parses an exposed port of an image, such as `80/tcp`.
fn parse(exposed: &str) -> Option<(Protocol, u16)> {
    let (port, protocol) = exposed.split_once('/').unwrap_or((exposed, "tcp"));
    let protocol = match protocol {
        "tcp" => Protocol::Tcp,
        "udp" => Protocol::Udp,
        _ => return None,
    };
    Some((protocol, port.parse().ok()?))
}

/// Ports on which programs listen for other machines, according to `/proc/PID/net`.
fn listening(net: &Path) -> BTreeSet<(Protocol, u16)> {
    let addresses = |protocol| sockets::listening(net, protocol).into_iter();
    let of_protocol = |protocol| {
        let others = addresses(protocol).filter(|address| !address.ip().is_loopback());
        others.map(move |address| (protocol, address.port()))
    };
    PROTOCOLS.into_iter().flat_map(of_protocol).collect()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use types::NetworkId;
    use types::endpoint_table::ServiceEndpoint;
    use types::network::{Affinity, EndpointMode, NetworkAttachment};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn published_ports_without_a_program_are_reported() {
        let own = i32::try_from(std::process::id()).unwrap();
        for (are_published, expected) in [
            (
                true,
                "no program in the container listens on port 1/tcp, 2/tcp",
            ),
            (false, ""),
        ] {
            let ports = Ports {
                ports: [(Protocol::Tcp, 1), (Protocol::Tcp, 2)].into(),
                are_published,
            };
            let problem = Problem::default();
            let mut seen = problem.subscribe();
            ports.until_ready(own, &problem).await;
            assert!(
                seen.has_changed().unwrap(),
                "it is visible while the task waits"
            );
            assert_eq!(*seen.borrow_and_update(), expected);
        }
    }

    #[test]
    fn published_ports_take_precedence_over_exposed_ones() {
        let published = |target_port| PublishedPort {
            target_port,
            ..PublishedPort::default()
        };
        let mut task = types::testing::task(1);
        let exposed = ["80/tcp", "53/udp", "9/sctp", "x/tcp"].map(str::to_owned);
        let mut endpoints = EndpointTable::default();
        let ports = |task: &Task, endpoints: &EndpointTable| {
            let ports = Ports::new(task, endpoints, &exposed).ports;
            ports.into_iter().map(|(_, port)| port).collect::<Vec<_>>()
        };
        assert_eq!(ports(&task, &endpoints), [0u16; 0], "no one reaches it");
        task.attachments = vec![NetworkAttachment {
            network: NetworkId::from_number(1),
            addresses: vec![],
            aliases: vec![],
        }];
        assert_eq!(ports(&task, &endpoints), [80, 53]);
        let service = ServiceEndpoint {
            service: task.service_id,
            name: "web".to_owned(),
            mode: EndpointMode::default(),
            affinity: Affinity::default(),
            candidate_share: 0,
            routing: types::endpoint_table::Routing::default(),
            ports: vec![published(8080)],
            virtual_ips: vec![],
            aliases: vec![],
        };
        endpoints.services = [(task.service_id, Arc::new(service))].into();
        task.host_ports = vec![published(443)];
        assert_eq!(ports(&task, &endpoints), [443, 8080]);
    }
}
