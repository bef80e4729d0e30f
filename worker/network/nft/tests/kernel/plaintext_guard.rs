//! VXLAN packets of encrypted networks only pass through the tunnel. The networks 4097 and 70000
//! are encrypted, 4096 is not. The receiver has 10.0.0.3, fd00::2 and, in the tunnel, 10.99.0.2.

use std::collections::BTreeSet;
use std::net::UdpSocket;
use std::time::Duration;

use anyhow::Result;
use swarm_nft::plaintext_guard::{EncryptedNetworks, PlaintextGuard, TunnelDevice};
use test_machine::{Network, has_namespaces, uninterrupted};

use crate::lab::Namespace;

/// The MAC address of the known endpoint.
const MAC: [u8; 6] = [2, 0x42, 10, 0, 0, 1];

/// A VXLAN packet with this network identifier and source address.
fn packet(network: u32, mac: [u8; 6]) -> Vec<u8> {
    let header = [[8, 0, 0, 0], (network << 8).to_be_bytes()].concat();
    [&header[..], &[2; 6], &mac, b"inside"].concat()
}

/// Whether a VXLAN packet reaches the receiver.
fn passes(from: &Namespace, to: &str, socket: &UdpSocket, network: u32) -> Result<bool> {
    arrives(from, to, socket, &packet(network, MAC))
}

fn arrives(from: &Namespace, to: &str, socket: &UdpSocket, packet: &[u8]) -> Result<bool> {
    let any = if to.starts_with('[') { "[::]:0" } else { "0.0.0.0:0" };
    let sending = from.inside(|| Ok(UdpSocket::bind(any)?))?;
    if sending.send_to(packet, to).is_err() {
        return Ok(false);
    }
    let mut buffer = [0; 64];
    match uninterrupted(|| socket.recv(&mut buffer)) {
        Ok(read) => {
            assert_eq!(buffer[..read], *packet, "the packet that arrives is the one that was sent");
            Ok(true)
        }
        Err(_) => Ok(false),
    }
}

/// A sender and a receiver, with a second link that represents a tunnel.
fn connected(network: &Network) -> Result<(Namespace, Namespace)> {
    let sender = Namespace::on(network, 1)?;
    let receiver = Namespace::on(network, 2)?;
    let path = receiver.path();
    sender.ip(&format!("link add wg0 type veth peer name wg0 netns {path}"))?;
    for (end, number) in [(&sender, 1), (&receiver, 2)] {
        end.ip("link set wg0 up")?;
        end.ip(&format!("addr add 10.99.0.{number}/24 dev wg0"))?;
    }
    Ok((sender, receiver))
}

/// Two encrypted networks. Only on 4097 does the sending node have an endpoint, with [`MAC`].
fn encrypted() -> EncryptedNetworks {
    EncryptedNetworks {
        networks: BTreeSet::from([4097, 70_000]),
        port: 4789,
        device: Some(TunnelDevice {
            interface: "wg0".to_owned(),
            senders: [(4097, BTreeSet::from([([10, 99, 0, 1].into(), MAC)]))].into(),
        }),
    }
}

#[test]
fn packets_of_encrypted_networks_use_only_the_tunnel() -> Result<()> {
    if !has_namespaces() {
        return Ok(());
    }
    let network = Network::new()?;
    let (sender, receiver) = connected(&network)?;
    let socket = receiver.inside(|| Ok(UdpSocket::bind("[::]:4789")?))?;
    socket.set_read_timeout(Some(Duration::from_millis(200)))?;
    let policy = encrypted();
    // The rules work on the sender and on the receiver independently.
    for end in [&sender, &receiver] {
        let mut guard = PlaintextGuard::open(end.fd())?;
        for to in ["10.0.0.3:4789", "[fd00::2]:4789"] {
            assert!(passes(&sender, to, &socket, 4097)?, "not encrypted yet");
        }
        guard.replace(&policy)?;
        for to in ["10.0.0.3:4789", "[fd00::2]:4789"] {
            assert!(!passes(&sender, to, &socket, 4097)?, "{to}");
            assert!(!passes(&sender, to, &socket, 70_000)?, "{to}");
            assert!(passes(&sender, to, &socket, 4096)?, "another network");
        }
        assert!(passes(&sender, "10.99.0.2:4789", &socket, 4097)?, "through the tunnel");
        assert!(guard.verify()?.is_empty());
        // Another process adopts the rules without a gap.
        let mut successor = PlaintextGuard::open(end.fd())?;
        assert_eq!(successor.replace(&policy)?.changes, 0);
        let fewer = EncryptedNetworks { networks: BTreeSet::from([70_000]), ..policy.clone() };
        successor.replace(&fewer)?;
        assert!(passes(&sender, "10.0.0.3:4789", &socket, 4097)?);
        assert!(!passes(&sender, "10.0.0.3:4789", &socket, 70_000)?);
        successor.clear()?;
        assert!(passes(&sender, "10.0.0.3:4789", &socket, 70_000)?);
    }
    Ok(())
}

#[test]
fn tunnel_carries_only_frames_of_known_endpoints() -> Result<()> {
    if !has_namespaces() {
        return Ok(());
    }
    let network = Network::new()?;
    let (sender, receiver) = connected(&network)?;
    let bind = |port: u16| receiver.inside(|| Ok(UdpSocket::bind(("0.0.0.0", port))?));
    let vxlan = bind(4789)?;
    let other = bind(4790)?;
    for socket in [&vxlan, &other] {
        socket.set_read_timeout(Some(Duration::from_millis(200)))?;
    }
    let to = "10.99.0.2:4789";
    PlaintextGuard::open(receiver.fd())?.replace(&encrypted())?;
    assert!(arrives(&sender, to, &vxlan, &packet(4097, MAC))?);
    assert!(!arrives(&sender, to, &vxlan, &packet(4097, [2; 6]))?, "an endpoint of another node");
    assert!(!arrives(&sender, to, &vxlan, &packet(70_000, MAC))?, "not on this network");
    assert!(!arrives(&sender, to, &vxlan, &packet(4096, MAC))?, "not an encrypted network");
    assert!(!arrives(&sender, "10.99.0.2:4790", &other, b"another service")?);

    // A program on the sending node cannot use the tunnel for other packets either.
    PlaintextGuard::open(receiver.fd())?.clear()?;
    PlaintextGuard::open(sender.fd())?.replace(&encrypted())?;
    assert!(arrives(&sender, to, &vxlan, &packet(4097, [2; 6]))?, "only receivers check the MAC");
    assert!(!arrives(&sender, to, &vxlan, &packet(4096, MAC))?);
    assert!(!arrives(&sender, "10.99.0.2:4790", &other, b"another service")?);
    Ok(())
}
