//! Connections that begin at the moment in which the kernel switches to other rules.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, UdpSocket};
use std::sync::atomic::{AtomicU16, Ordering};

use anyhow::Result;
use swarm_nft::mesh::{NodeBridges, NodeNat};
use swarm_nft::{Backend, Balancer, Frontend, Protocol, Service, Services};
use test_machine::network::Subnet;
use test_machine::{Network, has_namespaces};

use crate::lab::{Namespace, SHUFFLE_SEED};

/// Number of the machine that sends to a service at its own address.
const SENDER: u8 = 10;
const PORT: u16 = 80;
/// Each connection is one UDP packet from a new source port, counted from `FIRST_SOURCE_PORT`.
const CONNECTIONS: u16 = 20_000;
const FIRST_SOURCE_PORT: u16 = 1024;

fn sender_address() -> Ipv4Addr {
    Subnet::NODES.address(SENDER)
}

/// A service whose rules differ in each round: one, two or three of its backends have a weight.
fn service(round: u8) -> Service {
    Service::new((1..=3).map(|machine| {
        let weight = u32::from(machine <= 1 + round % 3);
        Backend::new(Subnet::NODES.address(machine).into()).with_weight(weight)
    }))
}

/// Begins connections to a service at the client's address while `change` replaces its backends.
/// Returns how many were not translated, and thus wait as packets in the client's own socket.
fn count_untranslated(
    client: &Namespace,
    mut change: impl FnMut(Service) -> Result<()>,
) -> Result<usize> {
    let receiver = client.inside(|| Ok(UdpSocket::bind((sender_address(), PORT))?))?;
    let sent = AtomicU16::new(0);
    change(service(0))?;
    std::thread::scope(|scope| {
        let sender = scope.spawn(|| {
            client.inside(|| {
                for index in 0..CONNECTIONS {
                    let socket = UdpSocket::bind((sender_address(), FIRST_SOURCE_PORT + index))?;
                    socket.send_to(b"?", (sender_address(), PORT))?;
                    sent.fetch_add(1, Ordering::SeqCst);
                }
                Ok(())
            })
        });
        for round in (0..=u8::MAX).cycle() {
            change(service(round))?;
            // Waits for the next packet, so that none overlaps with two changes. In a cluster,
            // changes are much further apart.
            let sent_before = sent.load(Ordering::SeqCst);
            while sent.load(Ordering::SeqCst) == sent_before && !sender.is_finished() {
                std::thread::yield_now();
            }
            if sender.is_finished() {
                break;
            }
        }
        sender.join().expect("the sender does not panic")
    })?;
    receiver.set_nonblocking(true)?;
    Ok(std::iter::from_fn(|| receiver.recv(&mut [0]).ok()).count())
}

#[test]
fn no_connection_to_a_virtual_ip_misses_the_backends() -> Result<()> {
    if !has_namespaces() {
        return Ok(());
    }
    let network = Network::new()?;
    let client = Namespace::on(&network, SENDER)?;
    let mut balancer = Balancer::open(client.fd(), SHUFFLE_SEED)?;
    let frontend = Frontend::address(IpAddr::V4(sender_address()));
    let missed = count_untranslated(&client, |service| {
        balancer.change(BTreeMap::from([(frontend, Some(service))]))?;
        Ok(())
    })?;
    assert_eq!(missed, 0);
    Ok(())
}

#[test]
fn no_connection_to_a_published_port_misses_the_backends() -> Result<()> {
    if !has_namespaces() {
        return Ok(());
    }
    let network = Network::new()?;
    let node = Namespace::on(&network, SENDER)?;
    let mut rules = NodeNat::open(node.fd(), SHUFFLE_SEED)?;
    rules.replace(NodeBridges::default(), Services::new())?; // Creates the tables.
    let [ipv4_port, _] = Frontend::published(Protocol::Udp, PORT);
    let missed = count_untranslated(&node, |service| {
        rules.change(BTreeMap::from([(ipv4_port, Some(service))]))?;
        Ok(())
    })?;
    assert_eq!(missed, 0);
    Ok(())
}
