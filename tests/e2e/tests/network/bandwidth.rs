//! Bandwidth limits of containers. Only minimum durations are checked, as machines can be slow.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpListener};
use std::time::{Duration, Instant};

use harness::{HostOptions, Probe, wait_ok};

const MANAGER: usize = 0;
const SUBNETS: [&str; 2] = ["10.61.0.0/24", "10.62.0.0/24"];

/// Sends this many bytes on each of the two networks at the same time, and returns the duration.
fn transfer(from: &Probe, to: &Probe, bytes: usize) -> Duration {
    let connections = SUBNETS.map(|subnet| {
        let ip = wait_ok("an address", || to.address_in(subnet));
        let any_port = SocketAddr::new(ip, 0);
        let listener = to.within(|| Ok(TcpListener::bind(any_port)?)).unwrap();
        let address = listener.local_addr().unwrap();
        let sender = wait_ok("a connection", || from.connect(address));
        let (receiver, _peer) = listener.accept().unwrap();
        (sender, receiver)
    });
    let start = Instant::now();
    std::thread::scope(|scope| {
        for (mut sender, mut receiver) in connections {
            // The limit blocks the sender, which is not a failure.
            sender.set_write_timeout(None).unwrap();
            scope.spawn(move || sender.write_all(&vec![0; bytes]).unwrap());
            scope.spawn(move || receiver.read_exact(&mut vec![0; bytes]).unwrap());
        }
    });
    start.elapsed()
}

#[test]
fn bandwidth_is_limited_on_all_networks_together() {
    let Some(lab) = harness::lab_with_busybox(HostOptions::default(), &[]) else { return };
    let node = lab.node(MANAGER);
    lab.load_example("1").unwrap();
    for (name, subnet) in ["one", "two"].into_iter().zip(SUBNETS) {
        node.run(&format!("network create -d overlay --attachable --subnet {subnet} {name}"));
    }
    let limits = "--network-send-bps 512k --network-receive-bps 1m";
    node.run(&format!("service create -d --name capped --network one -p 8000:8080 {limits} web:1"));
    node.run("service create -d --name free --network one --network two web:1");
    let task = |service| Probe::of_service(&lab, MANAGER, service, 1).unwrap().remove(0);
    let capped = task("capped");
    let free = task("free");
    node.run("network connect two capped.1");

    // `capped` first sends, then receives. Each network carries half of the bytes that the limit
    // allows per second, so a shared limit makes a transfer take a second, less the initial burst.
    for (from, to, bytes) in [(&capped, &free, 256 << 10), (&free, &capped, 512 << 10)] {
        let duration = transfer(from, to, bytes);
        assert!(duration > Duration::from_millis(900), "{bytes}: {duration:?}");
    }
    wait_ok("the published port despite the limits", || lab.fetch(node.address(), 8000, "/"));

    // A limit for sending adds the device `sw-send` to the container.
    let run = "run --rm --label swarm.network-send-bps=1m busybox:1 /bin/busybox ls /sys/class/net";
    assert_eq!(harness::words(&node.run(run)), ["eth0", "lo", "sw-send"]);
    for (line, reason) in [
        ("run --network host --network-send-bps 1m busybox:1", "own interfaces"),
        ("run --label swarm.network-send-bps=fast busybox:1", "must be a size"),
        ("service create --network host --network-send-bps 1m web:1", "own interfaces"),
    ] {
        node.refuses(line, reason);
    }
}
