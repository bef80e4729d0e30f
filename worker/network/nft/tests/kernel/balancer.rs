//! Virtual IPs in both address families: distribution, affinity, weights, draining, resets and
//! rejection. Machine 1, the first server, has the addresses 10.0.0.1 and fd00::1.

use std::collections::BTreeMap;
use std::io::{ErrorKind, Read};
use std::net::IpAddr;

use anyhow::Result;
use rustix::thread::{CapabilitySet, capabilities, set_capabilities};
use swarm_nft::{Backend, Balancer, Frontend, Protocol, Service, Services};
use test_machine::network::Subnet;
use test_machine::{Network, has_namespaces, has_program, uninterrupted};

use crate::lab::{Namespace, SHUFFLE_SEED, Server, error_kind, request_udp};

const LABELS: [&str; 3] = ["one", "two", "three"];
// The virtual IPs of the service, and their port 80.
const VIP_V4: &str = "10.0.0.201";
const VIP_V6: &str = "fd00::c8";
const WEB_V4: &str = "10.0.0.201:80";
const WEB_V6: &str = "[fd00::c8]:80";

/// The number of the client's machine.
const CLIENT: u8 = 10;

/// A client with the balancer, and three servers on port 80 (machines 1 to 3).
struct Fixture {
    client: Namespace,
    servers: Vec<(Namespace, Server)>,
    balancer: Balancer,
    _network: Network,
}

fn backend_v4(number: u8) -> Backend {
    Backend::new(Subnet::NODES.address(number).into())
}

fn backend_v6(number: u8) -> Backend {
    Backend::new(Subnet::NODES.address_v6(number).into())
}

fn vip(address: &str) -> Frontend {
    Frontend::address(address.parse().expect("an address"))
}

impl Fixture {
    fn new() -> Result<Option<Self>> {
        if !has_namespaces() {
            return Ok(None);
        }
        let network = Network::new()?;
        let client = Namespace::on(&network, CLIENT)?;
        let mut servers = Vec::new();
        for (label, number) in LABELS.iter().zip(1..) {
            let namespace = Namespace::on(&network, number)?;
            let server = namespace.serve(label, 80)?;
            servers.push((namespace, server));
        }
        let mut balancer = Balancer::open(client.fd(), SHUFFLE_SEED)?;
        balancer.replace(Services::from([
            (vip(VIP_V4), Service::new([backend_v4(1), backend_v4(2), backend_v4(3)])),
            (vip(VIP_V6), Service::new([backend_v6(1), backend_v6(2), backend_v6(3)])),
        ]))?;
        Ok(Some(Self { client, servers, balancer, _network: network }))
    }

    fn set_service(&mut self, address: &str, service: Service) -> Result<swarm_nft::Applied> {
        let changed = BTreeMap::from([(vip(address), Some(service))]);
        Ok(self.balancer.change(changed)?)
    }

    /// Gives the backend with this label the weight 0, with which it gets no new connections.
    /// Returns the resulting service without that backend.
    fn drain(&mut self, label: &str) -> Result<Service> {
        let index = LABELS.iter().position(|known| *known == label).expect("one of ours");
        let mut service = self.balancer.services()[&vip(VIP_V4)].clone();
        service.backends[index].weight = 0;
        let applied = self.set_service(VIP_V4, service.clone())?;
        assert_eq!(applied.flows_forgotten, 0, "no conntrack entry is deleted");
        service.backends.remove(index);
        Ok(service)
    }

    /// Number of responses per backend.
    fn counts(&self, to: &str, times: usize) -> Result<BTreeMap<String, usize>> {
        let mut counts = BTreeMap::new();
        for _ in 0..times {
            *counts.entry(self.client.request(to)?.label).or_default() += 1;
        }
        Ok(counts)
    }
}

#[test]
fn connections_are_distributed_round_robin() -> Result<()> {
    let Some(fixture) = Fixture::new()? else { return Ok(()) };
    for to in [WEB_V4, WEB_V6] {
        let counts = fixture.counts(to, 30)?;
        assert_eq!(counts.values().copied().collect::<Vec<_>>(), [10, 10, 10]);
    }
    // The server sees the client's address.
    assert_eq!(fixture.client.request(WEB_V4)?.client.ip(), Subnet::NODES.address(CLIENT));
    // All ports are balanced, and ping too. The backend itself rejects closed ports.
    let refused = fixture.client.request("10.0.0.201:81").expect_err("no server");
    assert_eq!(error_kind(&refused), Some(ErrorKind::ConnectionRefused));
    if has_program("ping") {
        fixture.client.run("ping", "-c1 -W3 10.0.0.201")?;
    }
    Ok(())
}

#[test]
fn udp_flows_move_from_removed_backend() -> Result<()> {
    let Some(mut fixture) = Fixture::new()? else { return Ok(()) };
    let socket = fixture.client.udp(WEB_V4)?;
    let first_label = request_udp(&socket)?.label;
    for _ in 0..5 {
        assert_eq!(request_udp(&socket)?.label, first_label, "a flow keeps its backend");
    }
    let without_backend = fixture.drain(&first_label)?;
    assert_eq!(request_udp(&socket)?.label, first_label, "flows to draining backends continue");
    assert_eq!(fixture.set_service(VIP_V4, without_backend)?.flows_forgotten, 1);
    assert_ne!(request_udp(&socket)?.label, first_label);
    Ok(())
}

#[test]
fn unanswered_handshake_moves_to_another_backend() -> Result<()> {
    let Some(mut fixture) = Fixture::new()? else { return Ok(()) };
    // For the client, this backend exists but does not respond.
    let silent = backend_v4(99);
    let entry = format!("{} lladdr 02:00:00:00:de:ad dev eth0 nud permanent", silent.address);
    fixture.client.ip(&format!("neigh replace {entry}"))?;
    fixture.set_service(VIP_V4, Service::new([silent]))?;
    let mut pending = fixture.client.start_connecting(WEB_V4)?;
    let applied = fixture.set_service(VIP_V4, Service::new([backend_v4(2)]))?;
    assert_eq!(applied.flows_forgotten, 1);
    assert_eq!(pending.request()?.label, "two");
    Ok(())
}

#[test]
fn connections_to_draining_backend_continue() -> Result<()> {
    let Some(mut fixture) = Fixture::new()? else { return Ok(()) };
    let mut connection = fixture.client.connect(WEB_V4)?;
    let label = connection.request()?.label;
    let without_backend = fixture.drain(&label)?;
    assert_eq!(connection.request()?.label, label);
    assert!(!fixture.counts(WEB_V4, 12)?.contains_key(&label));
    fixture.set_service(VIP_V4, without_backend)?;
    assert_eq!(connection.request()?.label, label);
    let counts = fixture.counts(WEB_V4, 12)?;
    assert_eq!(counts.values().copied().collect::<Vec<_>>(), [6, 6]);
    Ok(())
}

/// A task disappears silently, as when its node fails. Its clients wait for data, on a virtual IP
/// and on its own address.
#[test]
fn connections_to_removed_backend_are_reset() -> Result<()> {
    let Some(mut fixture) = Fixture::new()? else { return Ok(()) };
    fixture.set_service(VIP_V4, Service::new([backend_v4(1)]))?;
    fixture.set_service(VIP_V6, Service::new([backend_v6(1)]))?;
    let mut waiting = Vec::new();
    for to in [WEB_V4, WEB_V6, "10.0.0.1:80", "[fd00::1]:80"] {
        let mut connection = fixture.client.connect(to)?;
        assert_eq!(connection.request()?.label, "one");
        waiting.push((to, connection));
    }
    let (first_backend, _) = &fixture.servers[0];
    first_backend.ip("link set eth0 down")?;
    fixture.set_service(VIP_V4, Service::new([backend_v4(2)]))?;
    fixture.set_service(VIP_V6, Service::default())?;
    // To report that the task has ended, its own address becomes a service without backends.
    for address in ["10.0.0.1", "fd00::1"] {
        let applied = fixture.set_service(address, Service::default())?;
        assert!(applied.flows_forgotten >= 2, "those to the VIP and to {address}");
    }
    for (to, mut connection) in waiting {
        let read = uninterrupted(|| connection.stream.read(&mut [0])).expect_err(to);
        assert_eq!(read.kind(), ErrorKind::ConnectionReset, "{to}");
    }
    Ok(())
}

/// Runs `work` on a thread whose requests the kernel rejects.
fn without_permission<T: Send>(work: impl FnOnce() -> T + Send) -> T {
    let drop_and_work = || {
        let mut sets = capabilities(None).expect("readable");
        sets.effective.remove(CapabilitySet::NET_ADMIN);
        set_capabilities(None, sets).expect("a thread can drop capabilities");
        work()
    };
    std::thread::scope(|scope| {
        let thread = scope.spawn(drop_and_work);
        thread.join().expect("requests do not panic")
    })
}

#[test]
fn rejected_resets_are_repeated() -> Result<()> {
    let Some(mut fixture) = Fixture::new()? else { return Ok(()) };
    let mut connection = fixture.client.connect("10.0.0.1:80")?;
    assert_eq!(connection.request()?.label, "one");
    let services = fixture.balancer.services().clone();
    // The connections of ended tasks must be reset. If that fails, the next change does it once.
    let ended = [Subnet::NODES.address(1).into()].into();
    let balancer = &mut fixture.balancer;
    let rejected = without_permission(|| balancer.replace_and_reset(services.clone(), ended));
    assert!(rejected.is_err(), "{rejected:?}");
    assert_eq!(balancer.replace(services.clone())?.flows_forgotten, 1);
    assert_eq!(balancer.replace(services)?.flows_forgotten, 0);
    Ok(())
}

#[test]
fn service_without_backends_rejects_connections() -> Result<()> {
    let Some(mut fixture) = Fixture::new()? else { return Ok(()) };
    fixture.set_service(VIP_V4, Service::default())?;
    fixture.set_service(VIP_V6, Service::new([backend_v6(1).with_weight(0)]))?;
    for address in [WEB_V4, WEB_V6] {
        let refused = fixture.client.request(address).expect_err("no backend");
        assert_eq!(error_kind(&refused), Some(ErrorKind::ConnectionRefused));
        // A local UDP sender learns of the rejection at once, as `EPERM` from `send`. The rules
        // cover all ports, also port 9, on which no server listens.
        let other_port = address.replace(":80", ":9");
        let refused = request_udp(&fixture.client.udp(&other_port)?).expect_err("no backend");
        assert_eq!(error_kind(&refused), Some(ErrorKind::PermissionDenied));
    }
    fixture.set_service(VIP_V4, Service::new([backend_v4(2)]))?;
    assert_eq!(fixture.client.request(WEB_V4)?.label, "two");
    Ok(())
}

#[test]
fn sticky_clients_keep_their_backend() -> Result<()> {
    let Some(mut fixture) = Fixture::new()? else { return Ok(()) };
    fixture.set_service(VIP_V4, Service::new([1, 2, 3].map(backend_v4)).sticky())?;
    fixture.set_service(VIP_V6, Service::new([1, 2, 3].map(backend_v6)).sticky())?;
    assert_eq!(fixture.counts(WEB_V4, 10)?.len(), 1);
    assert_eq!(fixture.counts(WEB_V6, 10)?.len(), 1);
    // Other clients use other backends: change the address of this one.
    let mut seen = std::collections::BTreeSet::new();
    for number in 100..130 {
        fixture.client.ip("addr flush dev eth0 scope global")?;
        fixture.client.ip(&format!("addr add 10.0.0.{number}/24 dev eth0"))?;
        seen.insert(fixture.client.request(WEB_V4)?.label);
    }
    assert_eq!(seen.len(), 3);
    Ok(())
}

#[test]
fn connections_follow_weights() -> Result<()> {
    let Some(mut fixture) = Fixture::new()? else { return Ok(()) };
    let weighted = [backend_v4(1).with_weight(30), backend_v4(2).with_weight(10)];
    fixture.set_service(VIP_V4, Service::new(weighted))?;
    let counts = fixture.counts(WEB_V4, 40)?;
    assert_eq!(counts.get("one"), Some(&30), "{counts:?}");
    assert_eq!(counts.get("two"), Some(&10), "{counts:?}");
    Ok(())
}

#[test]
fn task_reaches_itself_through_the_vip() -> Result<()> {
    let Some(fixture) = Fixture::new()? else { return Ok(()) };
    let (task, _) = &fixture.servers[0];
    let mut balancer = Balancer::open(task.fd(), SHUFFLE_SEED)?;
    balancer.replace(Services::from([
        (vip(VIP_V4), Service::new([backend_v4(1)])),
        (vip(VIP_V6), Service::new([backend_v6(1)])),
    ]))?;
    let answer = task.request(WEB_V4)?;
    assert_eq!((answer.label.as_str(), answer.client.ip()), ("one", backend_v4(1).address));
    assert_eq!(task.request(WEB_V6)?.label, "one");
    Ok(())
}

#[test]
fn backend_port_can_differ() -> Result<()> {
    let Some(mut fixture) = Fixture::new()? else { return Ok(()) };
    let address: IpAddr = VIP_V4.parse()?;
    let tcp = Frontend::port(address, Protocol::Tcp, 8080);
    let service = Service::new([backend_v4(3).with_port(80)]);
    fixture.balancer.change(BTreeMap::from([(tcp, Some(service))]))?;
    assert_eq!(fixture.client.request("10.0.0.201:8080")?.label, "three");
    // The same port number of another protocol is not published.
    let refused = request_udp(&fixture.client.udp("10.0.0.201:8080")?).expect_err("only tcp");
    assert_eq!(error_kind(&refused), Some(ErrorKind::ConnectionRefused));
    Ok(())
}
