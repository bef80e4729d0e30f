//! Traffic between two machines in network namespaces, and its visibility on the cable.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

mod machines;

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use test_machine::capture::Capture;
use test_machine::{eventually, short_or_long, uninterrupted};
use tunnel::PrivateKey;

use machines::{Family, Machine, Machines, is_link_control, is_underlay, overlay_address};

const MIB: usize = 1 << 20;
/// The node indexes of the machines `a` and `b`, from which their addresses are derived.
const A: u32 = 1;
const B: u32 = 2;
const TCP_PORT: u16 = 7000;
const UDP_PORT: u16 = 9;

/// Bytes that depend on their position.
fn pattern(len: usize) -> Vec<u8> {
    (0..len).map(|at| (at / 7 + at % 251) as u8).collect()
}

/// Sends `len` bytes from one machine to the other and compares the received bytes.
fn transfer(from: &Machine, to: &Machine, address: SocketAddr, len: usize) {
    let listener = to.run(move || TcpListener::bind(address).unwrap());
    let sender = from.namespace.spawn(move || {
        let mut stream = TcpStream::connect_timeout(&address, Duration::from_secs(20))?;
        Ok(stream.write_all(&pattern(len))?)
    });
    let (mut stream, _) = listener.accept().unwrap();
    stream.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
    let mut received = vec![];
    stream.read_to_end(&mut received).unwrap();
    sender.join().unwrap().unwrap();
    assert!(received == pattern(len), "{} of {len} bytes, or other ones", received.len());
}

#[test]
fn streams_are_intact_for_all_address_families() {
    let bytes = short_or_long(2, 16) * MIB;
    for underlay in [Family::V4, Family::V6] {
        let Some(mut machines) = Machines::new() else { return };
        machines.connect(underlay);
        for (family, port) in [(Family::V4, TCP_PORT), (Family::V6, TCP_PORT + 1)] {
            let a = &machines.a;
            let b = &machines.b;
            transfer(a, b, SocketAddr::new(overlay_address(B, family), port), bytes);
            transfer(b, a, SocketAddr::new(overlay_address(A, family), port), bytes);
        }
        let counters = machines.a.tunnel().counters();
        assert!(counters.sealed.load(Ordering::Relaxed) > 1000, "the data uses the tunnel");
        assert_eq!(counters.spoofed.load(Ordering::Relaxed), 0);
    }
}

#[test]
fn no_plaintext_is_sent() {
    const MARK: &[u8] = b"plaintext that must not appear";
    let Some(mut machines) = Machines::new() else { return };
    let capture = machines.b.namespace.inside(Capture::start).unwrap();
    let send = |machines: &Machines| {
        machines.a.run(|| {
            let socket = UdpSocket::bind("0.0.0.0:0").unwrap();
            // Without a tunnel there may be no route or no neighbor entry.
            let _ = socket.send_to(MARK, (overlay_address(B, Family::V4), UDP_PORT));
        });
    };
    // The text is sent before the tunnels exist, while they run, and after each has stopped.
    send(&machines);
    machines.connect(Family::V4);
    send(&machines);
    let receiver = machines.b.run(|| {
        let socket = UdpSocket::bind((overlay_address(B, Family::V4), UDP_PORT)).unwrap();
        socket.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
        socket
    });
    eventually("a datagram", || {
        send(&machines);
        let mut buffer = [0; 100];
        let length = uninterrupted(|| receiver.recv(&mut buffer))?;
        Ok(&buffer[..length] == MARK)
    })
    .unwrap();
    machines.b.stop();
    send(&machines);
    machines.a.stop();
    send(&machines);
    let frames = capture.frames();
    let frames: Vec<_> = frames.iter().filter(|frame| is_underlay(frame)).collect();
    let wireguard_port = tunnel::PORT.to_be_bytes();
    let encrypted = frames.iter().filter(|frame| frame.holds(&wireguard_port)).count();
    assert!(encrypted > 2, "expected a handshake and data: {} frames", frames.len());
    for frame in frames {
        assert!(!frame.holds(MARK), "plaintext: {frame:?}");
        assert!(is_link_control(frame) || frame.holds(&wireguard_port), "{frame:?}");
    }
}

#[test]
fn key_rotation_does_not_interrupt_streams() {
    let Some(mut machines) = Machines::new() else { return };
    machines.connect(Family::V4);
    let address = SocketAddr::new(overlay_address(B, Family::V4), TCP_PORT);
    let listener = machines.b.run(move || TcpListener::bind(address).unwrap());
    let sender = machines.a.namespace.spawn(move || {
        let mut stream = TcpStream::connect_timeout(&address, Duration::from_secs(20)).unwrap();
        // A handshake delays a write briefly; a lost session would stall it for 15 s and fail here.
        stream.set_write_timeout(Some(Duration::from_secs(10))).unwrap();
        let block = pattern(64 * 1024);
        let mut sent = 0usize;
        let started = Instant::now();
        while started.elapsed() < Duration::from_secs(4) {
            stream.write_all(&block).unwrap();
            sent += block.len();
        }
        Ok(sent)
    });
    let (mut stream, _) = listener.accept().unwrap();
    let reader = std::thread::spawn(move || {
        let mut received = vec![];
        stream.read_to_end(&mut received).unwrap();
        received.len()
    });
    for _ in 0..3 {
        // The steps of a rotation: publish a new key, prefer it, and remove the old one.
        machines.a.keys.push(PrivateKey::generate());
        machines.b.keys.push(PrivateKey::generate());
        machines.update();
        machines.a.keys.rotate_left(1);
        machines.b.keys.rotate_left(1);
        machines.update();
        eventually("the new keys to be in use", || Ok(machines.a.tunnel().is_established(B)))
            .unwrap();
        machines.a.keys.truncate(1);
        machines.b.keys.truncate(1);
        machines.update();
    }
    assert_eq!(sender.join().unwrap().unwrap(), reader.join().unwrap());
}

#[test]
fn node_cannot_use_addresses_of_other_nodes() {
    let Some(mut machines) = Machines::new() else { return };
    machines.connect(Family::V4);
    // For node b, the address of node a belongs to a third node.
    machines.b.owner_of_peer_address = Some(3);
    machines.update();
    machines.a.run(|| {
        let socket = UdpSocket::bind("0.0.0.0:0").unwrap();
        socket.connect((overlay_address(B, Family::V4), UDP_PORT)).unwrap();
        socket.send(b"x").unwrap();
    });
    let counters = machines.b.tunnel().counters();
    eventually("b to drop the packet as spoofed", || {
        Ok(counters.spoofed.load(Ordering::Relaxed) > 0)
    })
    .unwrap();
    assert_eq!(counters.opened.load(Ordering::Relaxed), 0, "nothing is delivered");
}
