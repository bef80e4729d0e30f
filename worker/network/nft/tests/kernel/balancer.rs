//! Virtual IPs: distribution, affinity, weights, hairpin, draining, rejection, both address
//! families.
//!
//! Machine N has the addresses 10.0.0.(N+1) and fd00::N, except that machine 1 has 10.0.0.1. A
//! request returns the label of the server, and the client's address as that server saw it.

use std::collections::BTreeMap;
use std::io::{ErrorKind, Read};
use std::net::IpAddr;

use anyhow::Result;
use rustix::thread::{CapabilitySet, capabilities, set_capabilities};
use swarm_nft::{Backend, Balancer, Frontend, Protocol, Service, Services};
use test_machine::network::Subnet;
use test_machine::{Network, has_namespaces, has_program, uninterrupted};

use crate::lab::{Namespace, SEED, Server, error_kind, request_udp};

const LABELS: [&str; 3] = ["one", "two", "three"];
/// The virtual IPs of the service.
const VIP_V4: &str = "10.0.0.201";
const VIP_V6: &str = "fd00::c8";

/// A client (machine 10) with the balancer, and three servers on port 80 (machines 1 to 3).
struct Scene {
    client: Namespace,
    backends: Vec<(Namespace, Server)>,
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

impl Scene {
    fn new() -> Result<Option<Self>> {
        if !has_namespaces() {
            return Ok(None);
        }
        let network = Network::new()?;
        let client = Namespace::on(&network, 10)?;
        let mut backends = Vec::new();
        for (label, number) in LABELS.iter().zip(1..) {
            let namespace = Namespace::on(&network, number)?;
            let server = namespace.serve(label, 80)?;
            backends.push((namespace, server));
        }
        let mut balancer = Balancer::open(client.fd(), SEED)?;
        balancer.replace(Services::from([
            (vip(VIP_V4), Service::new([backend_v4(1), backend_v4(2), backend_v4(3)])),
            (vip(VIP_V6), Service::new([backend_v6(1), backend_v6(2), backend_v6(3)])),
        ]))?;
        Ok(Some(Self { client, backends, balancer, _network: network }))
    }

    fn set(&mut self, address: &str, service: Service) -> Result<swarm_nft::Applied> {
        let changed = BTreeMap::from([(vip(address), Some(service))]);
        Ok(self.balancer.change(changed)?)
    }

    /// Number of responses per backend.
    fn counts(&self, to: &str, times: usize) -> Result<BTreeMap<String, usize>> {
        let mut counts = BTreeMap::new();
        for _ in 0..times {
            *counts.entry(self.client.request(to)?.0).or_default() += 1;
        }
        Ok(counts)
    }
}

#[test]
fn connections_are_distributed_round_robin() -> Result<()> {
    let Some(scene) = Scene::new()? else { return Ok(()) };
    for to in ["10.0.0.201:80", "[fd00::c8]:80"] {
        let counts = scene.counts(to, 30)?;
        assert_eq!(counts.values().copied().collect::<Vec<_>>(), [10, 10, 10]);
    }
    // The server sees the client's address.
    assert_eq!(scene.client.request("10.0.0.201:80")?.1, IpAddr::from([10, 0, 0, 11]));
    // All ports are balanced, and ping too. The backend itself rejects closed ports.
    let refused = scene.client.request("10.0.0.201:81").expect_err("no server");
    assert_eq!(error_kind(&refused), Some(ErrorKind::ConnectionRefused));
    if has_program("ping") {
        scene.client.run("ping", "-c1 -W3 10.0.0.201")?;
    }
    Ok(())
}

#[test]
fn udp_flows_move_from_removed_backend() -> Result<()> {
    let Some(mut scene) = Scene::new()? else { return Ok(()) };
    let socket = scene.client.udp("10.0.0.201:80")?;
    let (first_label, _) = request_udp(&socket)?;
    for _ in 0..5 {
        assert_eq!(request_udp(&socket)?.0, first_label, "a flow keeps its backend");
    }
    let index = LABELS.iter().position(|label| *label == first_label).expect("one of ours");
    let mut service = scene.balancer.services()[&vip(VIP_V4)].clone();
    service.backends[index].weight = 0;
    let applied = scene.set(VIP_V4, service.clone())?;
    assert_eq!(applied.flows_forgotten, 0);
    assert_eq!(request_udp(&socket)?.0, first_label, "flows to draining backends continue");
    service.backends.remove(index);
    let applied = scene.set(VIP_V4, service)?;
    assert_eq!(applied.flows_forgotten, 1);
    assert_ne!(request_udp(&socket)?.0, first_label);
    Ok(())
}

#[test]
fn unanswered_handshake_moves_to_another_backend() -> Result<()> {
    let Some(mut scene) = Scene::new()? else { return Ok(()) };
    // For the client, machine 99 (10.0.0.100) exists but does not respond.
    let unreachable = "neigh replace 10.0.0.100 lladdr 02:00:00:00:de:ad dev eth0 nud permanent";
    scene.client.ip(unreachable)?;
    scene.set(VIP_V4, Service::new([backend_v4(99)]))?;
    let mut pending = scene.client.start_connecting("10.0.0.201:80")?;
    let applied = scene.set(VIP_V4, Service::new([backend_v4(2)]))?;
    assert_eq!(applied.flows_forgotten, 1);
    assert_eq!(pending.request()?.0, "two");
    Ok(())
}

#[test]
fn connections_to_draining_backend_continue() -> Result<()> {
    let Some(mut scene) = Scene::new()? else { return Ok(()) };
    let mut conversation = scene.client.connect("10.0.0.201:80")?;
    let (label, _) = conversation.request()?;
    let index = LABELS.iter().position(|known| *known == label).expect("one of ours");
    let mut service = scene.balancer.services()[&vip(VIP_V4)].clone();
    service.backends[index].weight = 0;
    scene.set(VIP_V4, service.clone())?;
    assert_eq!(conversation.request()?.0, label);
    assert!(!scene.counts("10.0.0.201:80", 12)?.contains_key(&label));
    service.backends.remove(index);
    scene.set(VIP_V4, service)?;
    assert_eq!(conversation.request()?.0, label);
    let counts = scene.counts("10.0.0.201:80", 12)?;
    assert_eq!(counts.values().copied().collect::<Vec<_>>(), [6, 6]);
    Ok(())
}

/// A task disappears silently, as when its node fails. Its clients wait for data, on a virtual IP
/// and on its own address.
#[test]
fn connections_to_removed_backend_are_reset() -> Result<()> {
    let Some(mut scene) = Scene::new()? else { return Ok(()) };
    scene.set(VIP_V4, Service::new([backend_v4(1)]))?;
    scene.set(VIP_V6, Service::new([backend_v6(1)]))?;
    let mut waiting = Vec::new();
    for to in ["10.0.0.201:80", "[fd00::c8]:80", "10.0.0.1:80", "[fd00::1]:80"] {
        let mut conversation = scene.client.connect(to)?;
        assert_eq!(conversation.request()?.0, "one");
        waiting.push((to, conversation));
    }
    let (first_backend, _) = &scene.backends[0];
    first_backend.ip("link set eth0 down")?;
    scene.set(VIP_V4, Service::new([backend_v4(2)]))?;
    scene.set(VIP_V6, Service::default())?;
    // A service without backends at the task's own address resets the connections with the task.
    for address in ["10.0.0.1", "fd00::1"] {
        let applied = scene.set(address, Service::default())?;
        assert!(applied.flows_forgotten >= 2, "those to the VIP and to {address}");
    }
    for (to, mut conversation) in waiting {
        let read = uninterrupted(|| conversation.0.read(&mut [0])).expect_err(to);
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
    let Some(mut scene) = Scene::new()? else { return Ok(()) };
    let mut conversation = scene.client.connect("10.0.0.1:80")?;
    assert_eq!(conversation.request()?.0, "one");
    let services = scene.balancer.services().clone();
    let ended = [Subnet::NODES.address(1).into()].into();
    let balancer = &mut scene.balancer;
    let rejected = without_permission(|| balancer.replace_and_reset(services.clone(), ended));
    assert!(rejected.is_err(), "{rejected:?}");
    assert_eq!(balancer.replace(services.clone())?.flows_forgotten, 1);
    assert_eq!(balancer.replace(services)?.flows_forgotten, 0);
    Ok(())
}

#[test]
fn service_without_backends_rejects_connections() -> Result<()> {
    let Some(mut scene) = Scene::new()? else { return Ok(()) };
    scene.set(VIP_V4, Service::default())?;
    scene.set(VIP_V6, Service::new([backend_v6(1).with_weight(0)]))?;
    for (tcp, udp) in [("10.0.0.201:80", "10.0.0.201:9"), ("[fd00::c8]:80", "[fd00::c8]:9")] {
        let refused = scene.client.request(tcp).expect_err("no backend");
        assert_eq!(error_kind(&refused), Some(ErrorKind::ConnectionRefused));
        // A local UDP sender learns of the rejection at once, as `EPERM` from `send`.
        let refused = request_udp(&scene.client.udp(udp)?).expect_err("no backend");
        assert_eq!(error_kind(&refused), Some(ErrorKind::PermissionDenied));
    }
    scene.set(VIP_V4, Service::new([backend_v4(2)]))?;
    assert_eq!(scene.client.request("10.0.0.201:80")?.0, "two");
    Ok(())
}

#[test]
fn sticky_clients_keep_their_backend() -> Result<()> {
    let Some(mut scene) = Scene::new()? else { return Ok(()) };
    scene.set(VIP_V4, Service::new([backend_v4(1), backend_v4(2), backend_v4(3)]).sticky())?;
    scene.set(VIP_V6, Service::new([backend_v6(1), backend_v6(2), backend_v6(3)]).sticky())?;
    assert_eq!(scene.counts("10.0.0.201:80", 10)?.len(), 1);
    assert_eq!(scene.counts("[fd00::c8]:80", 10)?.len(), 1);
    // Other clients use other backends: change the address of this one.
    let mut seen = std::collections::BTreeSet::new();
    for number in 100..130 {
        scene.client.ip("addr flush dev eth0 scope global")?;
        scene.client.ip(&format!("addr add 10.0.0.{number}/24 dev eth0"))?;
        seen.insert(scene.client.request("10.0.0.201:80")?.0);
    }
    assert_eq!(seen.len(), 3);
    Ok(())
}

#[test]
fn connections_follow_weights() -> Result<()> {
    let Some(mut scene) = Scene::new()? else { return Ok(()) };
    scene.set(
        VIP_V4,
        Service::new([backend_v4(1).with_weight(30), backend_v4(2).with_weight(10)]),
    )?;
    let counts = scene.counts("10.0.0.201:80", 40)?;
    assert_eq!(counts.get("one"), Some(&30), "{counts:?}");
    assert_eq!(counts.get("two"), Some(&10), "{counts:?}");
    Ok(())
}

#[test]
fn task_reaches_itself_through_the_vip() -> Result<()> {
    let Some(scene) = Scene::new()? else { return Ok(()) };
    let (task, _) = &scene.backends[0];
    let mut balancer = Balancer::open(task.fd(), SEED)?;
    balancer.replace(Services::from([
        (vip(VIP_V4), Service::new([backend_v4(1)])),
        (vip(VIP_V6), Service::new([backend_v6(1)])),
    ]))?;
    assert_eq!(task.request("10.0.0.201:80")?, ("one".to_owned(), IpAddr::from([10, 0, 0, 1])));
    assert_eq!(task.request("[fd00::c8]:80")?.0, "one");
    Ok(())
}

#[test]
fn backend_port_can_differ() -> Result<()> {
    let Some(mut scene) = Scene::new()? else { return Ok(()) };
    let address: IpAddr = VIP_V4.parse()?;
    let tcp = Frontend::port(address, Protocol::Tcp, 8080);
    let service = Service::new([backend_v4(3).with_port(80)]);
    scene.balancer.change(BTreeMap::from([(tcp, Some(service))]))?;
    assert_eq!(scene.client.request("10.0.0.201:8080")?.0, "three");
    // The same port number of another protocol is not published.
    let refused = request_udp(&scene.client.udp("10.0.0.201:8080")?).expect_err("only tcp");
    assert_eq!(error_kind(&refused), Some(ErrorKind::ConnectionRefused));
    Ok(())
}
