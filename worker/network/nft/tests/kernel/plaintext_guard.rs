//! VXLAN packets of encrypted networks only pass through the tunnel.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::net::{TcpStream, UdpSocket};
use std::time::Duration;

use anyhow::Result;
use swarm_nft::plaintext_guard::{EncryptedNetworks, PlaintextGuard, TunnelDevice};
use test_machine::{Network, eventually, has_namespaces, uninterrupted};

use crate::lab::{Namespace, TIMEOUT};

// VXLAN network identifiers. One needs more than 16 bits, so that all three bytes matter.
const ENCRYPTED: u32 = 4097;
const ENCRYPTED_EMPTY: u32 = 70_000;
const PLAIN: u32 = 4096;

// The VXLAN port of the receiver, on the physical network and in the tunnel.
const DIRECT_V4: &str = "10.0.0.3:4789";
const DIRECT_V6: &str = "[fd00::2]:4789";
const TUNNELED: &str = "10.99.0.2:4789";

/// The MAC address of the sender's only endpoint.
const MAC: [u8; 6] = [2, 0x42, 10, 0, 0, 1];
const OTHER_MAC: [u8; 6] = [2; 6];

/// A VXLAN header (flags, then the identifier in three bytes) and a frame from `source_mac`.
fn vxlan(vni: u32, source_mac: [u8; 6]) -> Vec<u8> {
    let header = [[8, 0, 0, 0], (vni << 8).to_be_bytes()].concat();
    [&header[..], &OTHER_MAC, &source_mac, b"inside"].concat()
}

/// Whether a datagram reaches `socket`, however long a busy machine delays it.
fn arrives(from: &Namespace, to: &str, socket: &UdpSocket, packet: &[u8]) -> Result<bool> {
    socket.set_read_timeout(Some(TIMEOUT))?;
    transmit(from, to, socket, packet)
}

/// A drop shows as `EPERM` in the sender, or as a timeout.
fn is_dropped(from: &Namespace, to: &str, socket: &UdpSocket, packet: &[u8]) -> Result<bool> {
    socket.set_read_timeout(Some(Duration::from_millis(200)))?;
    Ok(!transmit(from, to, socket, packet)?)
}

fn transmit(from: &Namespace, to: &str, socket: &UdpSocket, packet: &[u8]) -> Result<bool> {
    let any = if to.starts_with('[') { "[::]:0" } else { "0.0.0.0:0" };
    let sending_socket = from.inside(|| Ok(UdpSocket::bind(any)?))?;
    if sending_socket.send_to(packet, to).is_err() {
        return Ok(false);
    }
    let mut buffer = [0; 64];
    let Ok(read) = uninterrupted(|| socket.recv(&mut buffer)) else { return Ok(false) };
    assert_eq!(buffer[..read], *packet, "the packet that arrives is the one that was sent");
    Ok(true)
}

/// A sender and a receiver, with a second link that represents a tunnel.
fn connected_pair(network: &Network) -> Result<(Namespace, Namespace)> {
    let sender = Namespace::on(network, 1)?;
    let receiver = Namespace::on(network, 2)?;
    let path = receiver.path();
    sender.ip(&format!("link add wg0 type veth peer name wg0 netns {path}"))?;
    for (end, number) in [(&sender, 1), (&receiver, 2)] {
        end.ip("link set wg0 up")?;
        end.ip(&format!("addr add 10.99.0.{number}/24 dev wg0"))?;
    }
    // The kernel activates a new link later than `ip` returns, and drops its packets until then.
    for to in [DIRECT_V4, DIRECT_V6, TUNNELED] {
        eventually(to, || {
            let connection = sender.inside(|| Ok(TcpStream::connect(to)))?;
            Ok(connection.is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused))
        })?;
    }
    Ok((sender, receiver))
}

/// Two encrypted networks. Only on [`ENCRYPTED`] does the sending node have an endpoint.
fn encrypted_networks() -> EncryptedNetworks {
    EncryptedNetworks {
        networks: BTreeSet::from([ENCRYPTED, ENCRYPTED_EMPTY]),
        port: 4789,
        device: Some(TunnelDevice {
            interface: "wg0".to_owned(),
            senders: [(ENCRYPTED, BTreeSet::from([([10, 99, 0, 1].into(), MAC)]))].into(),
        }),
    }
}

#[test]
fn packets_of_encrypted_networks_use_only_the_tunnel() -> Result<()> {
    if !has_namespaces() {
        return Ok(());
    }
    let network = Network::new()?;
    let (sender, receiver) = connected_pair(&network)?;
    let socket = receiver.inside(|| Ok(UdpSocket::bind("[::]:4789")?))?;
    let policy = encrypted_networks();
    let passes = |to: &str, vni| arrives(&sender, to, &socket, &vxlan(vni, MAC));
    let drops = |to: &str, vni| is_dropped(&sender, to, &socket, &vxlan(vni, MAC));
    // The rules work on the sender and on the receiver independently.
    for end in [&sender, &receiver] {
        let mut guard = PlaintextGuard::open(end.fd())?;
        for to in [DIRECT_V4, DIRECT_V6] {
            assert!(passes(to, ENCRYPTED)?, "not encrypted yet");
        }
        guard.replace(&policy)?;
        for to in [DIRECT_V4, DIRECT_V6] {
            assert!(drops(to, ENCRYPTED)?, "{to}");
            assert!(drops(to, ENCRYPTED_EMPTY)?, "{to}");
            assert!(passes(to, PLAIN)?, "another network");
        }
        assert!(passes(TUNNELED, ENCRYPTED)?, "through the tunnel");
        assert!(guard.verify()?.is_empty(), "the kernel has no other rules");
        // Another process adopts the rules without a gap.
        let mut successor = PlaintextGuard::open(end.fd())?;
        assert_eq!(successor.replace(&policy)?.changes, 0);
        let fewer =
            EncryptedNetworks { networks: BTreeSet::from([ENCRYPTED_EMPTY]), ..policy.clone() };
        successor.replace(&fewer)?;
        assert!(passes(DIRECT_V4, ENCRYPTED)?);
        assert!(drops(DIRECT_V4, ENCRYPTED_EMPTY)?);
        successor.clear()?;
        assert!(passes(DIRECT_V4, ENCRYPTED_EMPTY)?);
    }
    Ok(())
}

#[test]
fn tunnel_carries_only_frames_of_known_endpoints() -> Result<()> {
    if !has_namespaces() {
        return Ok(());
    }
    let network = Network::new()?;
    let (sender, receiver) = connected_pair(&network)?;
    let bind = |port: u16| receiver.inside(|| Ok(UdpSocket::bind(("0.0.0.0", port))?));
    let vxlan_socket = bind(4789)?;
    let other_socket = bind(4790)?;
    let passes = |vni, mac| arrives(&sender, TUNNELED, &vxlan_socket, &vxlan(vni, mac));
    let drops = |vni, mac| is_dropped(&sender, TUNNELED, &vxlan_socket, &vxlan(vni, mac));
    let drops_other_port =
        || is_dropped(&sender, "10.99.0.2:4790", &other_socket, b"another service");
    PlaintextGuard::open(receiver.fd())?.replace(&encrypted_networks())?;
    assert!(passes(ENCRYPTED, MAC)?);
    assert!(drops(ENCRYPTED, OTHER_MAC)?, "an endpoint of another node");
    assert!(drops(ENCRYPTED_EMPTY, MAC)?, "not on this network");
    assert!(drops(PLAIN, MAC)?, "not an encrypted network");
    assert!(drops_other_port()?);

    // A program on the sending node cannot use the tunnel for other packets either.
    PlaintextGuard::open(receiver.fd())?.clear()?;
    PlaintextGuard::open(sender.fd())?.replace(&encrypted_networks())?;
    assert!(passes(ENCRYPTED, OTHER_MAC)?, "only receivers check the MAC");
    assert!(drops(PLAIN, MAC)?);
    assert!(drops_other_port()?);
    Ok(())
}
