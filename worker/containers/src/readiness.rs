//! Readiness of containers without a health check: they are ready once they listen on a port.
//! Containers with routes (host names that the HTTP proxy forwards to a port) must listen even if
//! they have a health check.
//!
//! Without this wait, clients would reach tasks whose program has not opened its sockets yet.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use background::blocking;
use network::Sandbox;
use tokio::time::Instant;
use types::Task;
use types::endpoint_table::EndpointTable;
use types::network::{Protocol, PublishedPort};
use types::route::Route;

use crate::problem::Problem;

/// Maximum time until a container without routes listens. Afterward it counts as ready, because a
/// port can be exposed without being used.
const LISTEN_TIMEOUT: Duration = Duration::from_secs(30);

/// How long a container that listens on one of its ports is given to open the others.
const OTHER_PORTS_TIMEOUT: Duration = Duration::from_secs(1);

/// Time after which users see for which ports a task waits. Most programs are faster.
const REPORTED_AFTER: Duration = Duration::from_secs(2);

/// The time between two checks is the time since the start divided by `INTERVAL_DIVISOR`, within
/// these limits. Fast programs are thus noticed early, and slow ones cost few checks.
const INTERVAL_MIN: Duration = Duration::from_millis(4);
const INTERVAL_MAX: Duration = Duration::from_secs(1);
const INTERVAL_DIVISOR: u32 = 16;

/// Time between two checks of a running container that listens on no published port.
const WATCH_INTERVAL: Duration = Duration::from_secs(5);

/// Time after which sockets are read again although their number is the same: one can have replaced
/// another.
const SOCKETS_READ_AGAIN_AFTER: Duration = Duration::from_secs(10);

/// Maximum number of ports in a message.
const PORTS_SHOWN_MAX: usize = 5;

/// Protocols whose listening sockets can be read from `/proc`.
const PROTOCOLS: [Protocol; 2] = [Protocol::Tcp, Protocol::Udp];

/// Ports on which clients reach a container.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Ports {
    awaited: BTreeSet<(Protocol, u16)>,
    /// Whether the `awaited` ports are published or routed, and not only exposed by the image.
    are_published: bool,
    /// Whether the task has an address of its own. Otherwise it may see the sockets of its node.
    has_address: bool,
    /// The ports of the routes that the service had when the task was created.
    routed: BTreeSet<(Protocol, u16)>,
    /// Set if a deployment has started the task: the time to listen on `routed`. Zero is unlimited.
    listen_timeout: Option<Duration>,
}

impl Ports {
    /// The published and routed ports of a task. If there are none, the ports that its image
    /// exposes to the networks of the task.
    pub(crate) fn new(task: &Task, endpoints: &EndpointTable, exposed: &[String]) -> Self {
        let service = endpoints.services.get(&task.service_id);
        let ingress_ports = service.iter().flat_map(|service| &service.ports);
        let target = |port: &PublishedPort| (port.protocol, port.target_port);
        let mut published: BTreeSet<_> =
            ingress_ports.chain(&task.host_ports).map(target).collect();
        let port_of = |route: &Route| (Protocol::Tcp, route.port);
        let mut routed: BTreeSet<_> = task.routes.iter().map(port_of).collect();
        published.extend(&routed);
        // A task without routes of its own is reached through the current routes of its service.
        if routed.is_empty() {
            let routes = service.iter().flat_map(|service| &service.routing.routes);
            published.extend(routes.filter(|route| route.redirect.is_none()).map(port_of));
        }
        let are_published = !published.is_empty();
        // Without a network, no client can reach the ports that are only exposed.
        let has_network = !task.attachments.is_empty() || task.spec.sidecar().is_some();
        let uses_exposed = !are_published && has_network && !task.ignores_exposed_ports;
        let mut awaited = if uses_exposed {
            exposed.iter().filter_map(|port| parse_exposed(port)).collect()
        } else {
            published
        };
        // SCTP ports cannot be checked, so the task does not wait for them.
        awaited.retain(|(protocol, _)| PROTOCOLS.contains(protocol));
        // The programs that listen on the ports of a sidecar may only start after it.
        if task.spec.is_sidecar() {
            awaited.clear();
            routed.clear();
        }
        let has_address = task.attachments.iter().any(|network| !network.addresses.is_empty());
        Self { awaited, are_published, has_address, routed, listen_timeout: task.listen_timeout }
    }

    /// The sockets that count, in the process `pid` with this sandbox. Visitors reach a program at
    /// each IPv4 address of the sandbox, but not at others, such as that of a VPN.
    pub(crate) fn sockets(&self, pid: i32, sandbox: Option<Sandbox>) -> Sockets {
        let reachable = sandbox.filter(|_| self.are_published).map(|sandbox| {
            let addresses = sandbox.interfaces.iter().flat_map(|interface| &interface.addresses);
            addresses.map(|address| address.addr()).filter(IpAddr::is_ipv4).collect()
        });
        Sockets { reachable, ..Sockets::of(pid) }
    }

    /// Waits until a container with routes listens. A task that a deployment starts has a listen
    /// timeout: it needs the ports of all routes, and fails when the timeout has passed. For other
    /// tasks one port is enough, so that a wrong route does not take down the other routes.
    pub(crate) async fn wait_for_routes(
        &self,
        sockets: &mut Sockets,
        problem: &Problem,
    ) -> Result<(), String> {
        if self.routed.is_empty() {
            return Ok(());
        }
        let started = Instant::now();
        let is_any_enough = self.listen_timeout.is_none();
        loop {
            let open = sockets.listening().await;
            let has_all_routed = self.routed.is_subset(open);
            if has_all_routed || (is_any_enough && !self.awaited.is_disjoint(open)) {
                problem.clear();
                return Ok(());
            }
            let reason = not_listening_message(&(&self.routed - open));
            let advice = route_advice(&(open - &self.routed));
            let elapsed = started.elapsed();
            if let Some(limit) =
                self.listen_timeout.filter(|limit| !limit.is_zero() && elapsed >= *limit)
            {
                return Err(format!("{reason} after {limit:?} (--update-listen-timeout){advice}"));
            }
            if elapsed >= REPORTED_AFTER {
                problem.set(reason + &advice);
            }
            tokio::time::sleep(check_interval(elapsed)).await;
        }
    }

    /// Waits until the container listens on all ports, or a timeout has passed.
    pub(crate) async fn wait_until_ready(&self, sockets: &mut Sockets, problem: &Problem) {
        let started = Instant::now();
        let mut deadline = started + LISTEN_TIMEOUT;
        while !self.awaited.is_empty() {
            let closed_count = self.closed_count(sockets).await;
            if closed_count < self.awaited.len() {
                deadline = deadline.min(Instant::now() + OTHER_PORTS_TIMEOUT);
            } else if started.elapsed() >= REPORTED_AFTER {
                problem.set(self.waiting_message());
            }
            if closed_count == 0 || Instant::now() >= deadline {
                break;
            }
            tokio::time::sleep(check_interval(started.elapsed())).await;
        }
        // The task now counts as ready. If its clients reach no program, users still see why.
        if !self.listens_on_no_published_port(sockets).await {
            problem.clear();
        }
    }

    /// Waits until the container listens as for [`Self::wait_until_ready`], but without a limit. If
    /// no port is known, any TCP port counts. The loopback address never does, because many
    /// databases listen there while they create their files, and then restart.
    pub(crate) async fn until_listening(&self, sockets: &mut Sockets) {
        let started = Instant::now();
        let mut first_open_at = None;
        loop {
            let open = sockets.listening().await;
            let is_listening = if self.awaited.is_empty() {
                self.has_address && open.iter().any(|(protocol, _)| *protocol == Protocol::Tcp)
            } else {
                self.awaited.is_subset(open)
                    || (!self.awaited.is_disjoint(open)
                        && first_open_at.get_or_insert_with(Instant::now).elapsed()
                            >= OTHER_PORTS_TIMEOUT)
            };
            if is_listening {
                return;
            }
            tokio::time::sleep(check_interval(started.elapsed())).await;
        }
    }

    /// A program that only shares the image of a server opens no port, and needs no repair.
    fn waiting_message(&self) -> String {
        let reason = not_listening_message(&self.awaited);
        if self.are_published {
            return reason;
        }
        format!(
            "starts within {LISTEN_TIMEOUT:?}, or at once with a health check: {reason}, which its \
             image exposes"
        )
    }

    /// Sets `problem` as long as a running container listens on none of its published ports.
    pub(crate) async fn watch(&self, mut sockets: Sockets, problem: &Problem) -> ! {
        loop {
            tokio::time::sleep(WATCH_INTERVAL).await;
            if !self.listens_on_no_published_port(&mut sockets).await {
                problem.clear();
                std::future::pending::<!>().await;
            }
            problem.set(not_listening_message(&self.awaited));
        }
    }

    /// Whether ports are published, but the container listens on none. One open port is enough,
    /// because some programs use only a part of their ports, or open the rest on demand.
    async fn listens_on_no_published_port(&self, sockets: &mut Sockets) -> bool {
        let count = self.awaited.len();
        self.are_published && count > 0 && self.closed_count(sockets).await == count
    }

    /// Number of ports on which the container does not listen.
    async fn closed_count(&self, sockets: &mut Sockets) -> usize {
        self.awaited.difference(sockets.listening().await).count()
    }
}

fn check_interval(since_start: Duration) -> Duration {
    (since_start / INTERVAL_DIVISOR).clamp(INTERVAL_MIN, INTERVAL_MAX)
}

/// The end of a message about a route, which names a port that the container has opened instead.
fn route_advice(other_ports: &BTreeSet<(Protocol, u16)>) -> String {
    let other = other_ports.iter().find(|(protocol, _)| *protocol == Protocol::Tcp);
    other.map_or_else(String::new, |(_, port)| {
        format!("; it listens on {port}: use `port={port}` in the route")
    })
}

fn not_listening_message(closed: &BTreeSet<(Protocol, u16)>) -> String {
    let mut shown: Vec<_> = closed
        .iter()
        .take(PORTS_SHOWN_MAX)
        .map(|(protocol, port)| format!("{port}/{protocol}"))
        .collect();
    if closed.len() > shown.len() {
        shown.push("…".to_owned());
    }
    format!("no program in the container listens on port {}", shown.join(", "))
}

/// The sockets of a container.
pub(crate) struct Sockets {
    /// `/proc/PID`
    process: PathBuf,
    /// The addresses that count besides the wildcard; `None` for all but the loopback.
    reachable: Option<BTreeSet<IpAddr>>,
    /// The result of [`socket_counts`] when `open` was last read, and the time of that read.
    last_read: Option<(String, Instant)>,
    open: BTreeSet<(Protocol, u16)>,
}

impl Sockets {
    fn of(pid: i32) -> Self {
        Self {
            process: Path::new("/proc").join(pid.to_string()),
            reachable: None,
            last_read: None,
            open: BTreeSet::new(),
        }
    }

    /// Ports on which programs listen for other machines. Reading them takes milliseconds, so the
    /// result is reused while it is recent and the number of sockets stays the same.
    async fn listening(&mut self) -> &BTreeSet<(Protocol, u16)> {
        let counts = socket_counts(&self.process.join("net"));
        let is_current = |(counts_then, read_at): &(String, Instant)| {
            *counts_then == counts && read_at.elapsed() < SOCKETS_READ_AGAIN_AFTER
        };
        if !self.last_read.as_ref().is_some_and(is_current) {
            let process = self.process.clone();
            let reachable = self.reachable.clone();
            self.open = blocking(move || read_open_ports(&process, reachable.as_ref())).await;
            self.last_read = Some((counts, Instant::now()));
        }
        &self.open
    }
}

/// The counts of sockets in a network namespace by protocol, as a text that is only compared.
fn socket_counts(net: &Path) -> String {
    // A file is missing if the node has no IPv6, or if the process has exited.
    let read = |file| std::fs::read_to_string(net.join(file)).unwrap_or_default();
    let all = read("sockstat") + &read("sockstat6");
    // In a protocol's line, `TCP: inuse 1 orphan 0 …`, only the first number is of this namespace.
    let lines = all.lines().filter(|line| !line.starts_with("sockets:"));
    let counts = lines.filter_map(|line| line.split(' ').nth(2));
    counts.collect::<Vec<_>>().join(" ")
}

/// Parses an exposed port of an image, such as `80/tcp`.
fn parse_exposed(exposed: &str) -> Option<(Protocol, u16)> {
    let (port, protocol) = exposed.split_once('/').unwrap_or((exposed, "tcp"));
    let protocol = match protocol {
        "tcp" => Protocol::Tcp,
        "udp" => Protocol::Udp,
        _ => return None,
    };
    Some((protocol, port.parse().ok()?))
}

/// Ports on which programs listen for other machines, in the network namespace of `process`.
fn read_open_ports(
    process: &Path,
    reachable: Option<&BTreeSet<IpAddr>>,
) -> BTreeSet<(Protocol, u16)> {
    let counts = |ip: IpAddr| {
        ip.is_unspecified() || reachable.map_or(!ip.is_loopback(), |own| own.contains(&ip))
    };
    let of_protocol = |protocol| {
        let addresses = network::listening(process, protocol).into_iter();
        addresses
            .filter(|address| counts(address.ip()))
            .map(move |address| (protocol, address.port()))
    };
    PROTOCOLS.into_iter().flat_map(of_protocol).collect()
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;
    use std::sync::Arc;

    use types::NetworkId;
    use types::endpoint_table::ServiceEndpoint;
    use types::network::{Affinity, EndpointMode, NetworkAttachment};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn published_ports_without_a_program_are_reported() {
        let own_pid = i32::try_from(std::process::id()).unwrap();
        // No program listens on ports 1 and 2. An empty text means that there is no problem.
        for (are_published, expected) in
            [(true, "no program in the container listens on port 1/tcp, 2/tcp"), (false, "")]
        {
            let ports = Ports {
                awaited: [(Protocol::Tcp, 1), (Protocol::Tcp, 2)].into(),
                are_published,
                has_address: true,
                routed: BTreeSet::new(),
                listen_timeout: None,
            };
            let problem = Problem::default();
            let mut seen = problem.subscribe();
            ports.wait_until_ready(&mut Sockets::of(own_pid), &problem).await;
            assert!(seen.has_changed().unwrap(), "it is visible while the task waits");
            assert_eq!(*seen.borrow_and_update(), expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn new_version_must_listen_on_the_ports_of_all_routes() {
        let own_pid = i32::try_from(std::process::id()).unwrap();
        let listener = TcpListener::bind("0.0.0.0:0").unwrap();
        let open_port = listener.local_addr().unwrap().port();
        let timeout = Duration::from_secs(300);
        let limit = Some(timeout);
        let failure = "no program in the container listens on port 1/tcp after 300s (--update-listen-timeout)";
        // No program listens on port 1. An expected `None` means that the task keeps waiting.
        for (route_ports, listen_timeout, expected) in [
            (vec![open_port], limit, Some(Ok(()))),
            (vec![open_port, 1], limit, Some(Err(failure.to_owned()))),
            (vec![open_port, 1], None, Some(Ok(()))),
            (vec![1], None, None),
            (vec![1], Some(Duration::ZERO), None),
        ] {
            let route = |port| format!("p{port}.example,port={port}").parse().unwrap();
            let task = Task {
                routes: route_ports.into_iter().map(route).collect(),
                listen_timeout,
                ..types::testing::task(1)
            };
            let ports = Ports::new(&task, &EndpointTable::default(), &[]);
            let problem = Problem::default();
            let mut sockets = Sockets::of(own_pid);
            let waiting = ports.wait_for_routes(&mut sockets, &problem);
            let result = tokio::time::timeout(2 * timeout, waiting).await;
            // The advice depends on the other sockets of this machine.
            let without_advice = |error: String| error.split(';').next().unwrap().to_owned();
            let outcome = result.ok().map(|result| result.map_err(without_advice));
            assert_eq!(outcome, expected, "{ports:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn container_listens_once_its_known_ports_or_any_other_are_open() {
        let own_pid = i32::try_from(std::process::id()).unwrap();
        let listeners = ["0.0.0.0:0", "127.0.0.1:0"].map(|at| TcpListener::bind(at).unwrap());
        let [open, loopback] = listeners.each_ref().map(|one| one.local_addr().unwrap().port());
        // No program listens on port 1. The expected value is the wait in seconds, if it ends.
        for (awaited, has_address, expected) in [
            (vec![open], false, Some(0)),
            (vec![open, 1], true, Some(OTHER_PORTS_TIMEOUT.as_secs())),
            (vec![1], true, None),
            (vec![loopback], true, None),
            (vec![], true, Some(0)),
            (vec![], false, None),
        ] {
            let ports = Ports {
                awaited: awaited.into_iter().map(|port| (Protocol::Tcp, port)).collect(),
                are_published: true,
                has_address,
                routed: BTreeSet::new(),
                listen_timeout: None,
            };
            let started = Instant::now();
            let mut sockets = Sockets::of(own_pid);
            let waiting = ports.until_listening(&mut sockets);
            let result = tokio::time::timeout(2 * LISTEN_TIMEOUT, waiting).await;
            assert_eq!(result.ok().map(|()| started.elapsed().as_secs()), expected, "{ports:?}");
        }
    }

    #[test]
    fn wrong_port_of_a_route_names_the_open_one() {
        let open = [(Protocol::Udp, 53), (Protocol::Tcp, 80)].into();
        assert_eq!(route_advice(&open), "; it listens on 80: use `port=80` in the route");
        assert_eq!(route_advice(&[(Protocol::Udp, 53)].into()), "");
    }

    #[test]
    fn published_ports_take_precedence_over_exposed_ones() {
        let published = |target_port| PublishedPort { target_port, ..PublishedPort::default() };
        let mut task = types::testing::task(1);
        let exposed = ["80/tcp", "53/udp", "9/sctp", "x/tcp"].map(str::to_owned);
        let mut endpoints = EndpointTable::default();
        let awaited_ports = |task: &Task, endpoints: &EndpointTable| {
            let awaited = Ports::new(task, endpoints, &exposed).awaited;
            awaited.into_iter().map(|(_, port)| port).collect::<Vec<_>>()
        };
        assert!(awaited_ports(&task, &endpoints).is_empty(), "it has no network");
        task.attachments = vec![NetworkAttachment {
            network: NetworkId::from_number(1),
            addresses: vec![],
            aliases: vec![],
        }];
        assert_eq!(awaited_ports(&task, &endpoints), [80, 53]);
        task.ignores_exposed_ports = true;
        assert!(awaited_ports(&task, &endpoints).is_empty(), "no client expects them");
        let service = ServiceEndpoint {
            service: task.service_id,
            name: "web".to_owned(),
            mode: EndpointMode::default(),
            affinity: Affinity::default(),
            candidate_share: 0,
            routing: types::endpoint_table::Routing::default(),
            ports: vec![published(8080)],
            own_addresses: vec![],
            virtual_ips: vec![],
            aliases: vec![],
        };
        endpoints.services = [(task.service_id, Arc::new(service))].into();
        task.host_ports = vec![published(443)];
        assert_eq!(awaited_ports(&task, &endpoints), [443, 8080]);
    }
}
