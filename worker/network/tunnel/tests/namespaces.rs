//! Two machines in network namespaces: intact traffic, no plaintext, key rotation and spoofing.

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
const INDEX_A: u32 = 1;
const INDEX_B: u32 = 2;
const TIMEOUT: Duration = Duration::from_secs(60);
const TCP_PORT: u16 = 7000;
const UDP_PORT: u16 = 9;

/// Bytes that depend on their position. The primes keep the pattern from repeating with packets.
fn pattern(len: usize) -> Vec<u8> {
    (0..len).map(|at| (at / 7 + at % 251) as u8).collect()
}

/// Sends `len` bytes from one machine to the other and compares the received bytes.
fn transfer(from: &Machine, to: &Machine, address: SocketAddr, len: usize) {
    let listener = to.run(move || TcpListener::bind(address).unwrap());
    let sender = from.namespace.spawn(move || {
        let mut stream = TcpStream::connect_timeout(&address, TIMEOUT)?;
        Ok(stream.write_all(&pattern(len))?)
    });
    let (mut stream, _) = listener.accept().unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    let mut received = vec![];
    stream.read_to_end(&mut received).unwrap();
    sender.join().unwrap().unwrap();
    assert!(received == pattern(len), "the data differs: {} of {len} bytes", received.len());
}

#[test]
fn streams_are_intact_for_all_address_families() {
    let bytes = short_or_long(2, 16) * MIB;
    for underlay in [Family::V4, Family::V6] {
        let Some(mut machines) = Machines::new() else { return };
        machines.connect(underlay);
        let Machines { a, b, .. } = &machines;
        for (family, port) in [(Family::V4, TCP_PORT), (Family::V6, TCP_PORT + 1)] {
            transfer(a, b, SocketAddr::new(overlay_address(INDEX_B, family), port), bytes);
            transfer(b, a, SocketAddr::new(overlay_address(INDEX_A, family), port), bytes);
        }
        let counters = machines.a.tunnel().counters();
        assert!(counters.sealed.load(Ordering::Relaxed) > 1000, "2 MiB need over 1000 packets");
        assert_eq!(counters.spoofed.load(Ordering::Relaxed), 0);
    }
}

#[test]
fn no_plaintext_is_sent() {
    const PLAINTEXT: &[u8] = b"plaintext that must not appear";
    let Some(mut machines) = Machines::new() else { return };
    let capture = machines.b.namespace.inside(Capture::start).unwrap();
    let send = |machines: &Machines| {
        machines.a.run(|| {
            let socket = UdpSocket::bind("0.0.0.0:0").unwrap();
            // Without a tunnel there may be no route or no neighbor entry.
            let _ = socket.send_to(PLAINTEXT, (overlay_address(INDEX_B, Family::V4), UDP_PORT));
        });
    };
    // The text is sent before the tunnels exist, while they run, and after each has stopped.
    send(&machines);
    machines.connect(Family::V4);
    send(&machines);
    let receiver = machines.b.run(|| {
        let socket = UdpSocket::bind((overlay_address(INDEX_B, Family::V4), UDP_PORT)).unwrap();
        socket.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
        socket
    });
    eventually("a datagram", || {
        send(&machines);
        let mut buffer = [0; 100];
        let length = uninterrupted(|| receiver.recv(&mut buffer))?;
        Ok(&buffer[..length] == PLAINTEXT)
    })
    .unwrap();
    machines.b.stop();
    send(&machines);
    machines.a.stop();
    send(&machines);
    let captured = capture.frames();
    let frames: Vec<_> = captured.iter().filter(|frame| is_underlay(frame)).collect();
    let port_bytes = tunnel::PORT.to_be_bytes(); // `holds` searches them anywhere in a frame.
    let encrypted_count = frames.iter().filter(|frame| frame.holds(&port_bytes)).count();
    assert!(encrypted_count > 2, "expected two handshake messages and data: {}", frames.len());
    for frame in frames {
        assert!(!frame.holds(PLAINTEXT), "plaintext: {frame:?}");
        assert!(is_link_control(frame) || frame.holds(&port_bytes), "{frame:?}");
    }
}

#[test]
fn key_rotation_does_not_interrupt_streams() {
    let Some(mut machines) = Machines::new() else { return };
    machines.connect(Family::V4);
    let address = SocketAddr::new(overlay_address(INDEX_B, Family::V4), TCP_PORT);
    let listener = machines.b.run(move || TcpListener::bind(address).unwrap());
    let sender = machines.a.namespace.spawn(move || {
        let mut stream = TcpStream::connect_timeout(&address, TIMEOUT).unwrap();
        // A handshake delays a write briefly; WireGuard notices a lost session only after 15 s.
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
    // Rotations while the sender writes. Each publishes a key, prefers it and drops the old one.
    for _ in 0..3 {
        machines.a.keys.push(PrivateKey::generate());
        machines.b.keys.push(PrivateKey::generate());
        machines.update();
        machines.a.keys.rotate_left(1);
        machines.b.keys.rotate_left(1);
        machines.update();
        eventually("a session for the preferred keys", || {
            Ok(machines.a.tunnel().is_established(INDEX_B))
        })
        .unwrap();
        machines.a.keys.truncate(1);
        machines.b.keys.truncate(1);
        machines.update();
    }
    let sent = sender.join().unwrap().unwrap();
    assert_eq!(reader.join().unwrap(), sent);
}

#[test]
fn node_cannot_use_addresses_of_other_nodes() {
    let Some(mut machines) = Machines::new() else { return };
    machines.connect(Family::V4);
    let third_node = 3;
    machines.b.owner_of_peer_address = Some(third_node); // Node b expects a's address there.
    machines.update();
    machines.a.run(|| {
        let socket = UdpSocket::bind("0.0.0.0:0").unwrap();
        socket.connect((overlay_address(INDEX_B, Family::V4), UDP_PORT)).unwrap();
        socket.send(b"x").unwrap();
    });
    let counters = machines.b.tunnel().counters();
    eventually("b to drop the packet as spoofed", || {
        Ok(counters.spoofed.load(Ordering::Relaxed) > 0)
    })
    .unwrap();
    assert_eq!(counters.opened.load(Ordering::Relaxed), 0, "nothing is delivered");
}
