//! Denial of service attacks on a manager's port: idle connections, slow connections and
//! handshakes. The managers keep their leader and accept writes.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use swarm_tests::cluster::{Cluster, TIMEOUT};
use swarmd::RaftTiming;
use tokio::io::AsyncWriteExt as _;
use tokio::net::{TcpSocket, TcpStream};
use tokio::task::JoinSet;
use transport::tls::pinned_channel;

use crate::security::caller::fetch_roots;

/// Number of connections that never finish a handshake. Half of them send its start, half nothing.
const STALLED_CONNECTIONS: usize = 2000;
/// Number of tasks that perform complete handshakes.
const HANDSHAKERS: usize = 4;
/// Number of services created during the attack.
const WRITES: usize = 20;
/// Fast writes could end before the flood has any effect, so the test waits for these handshakes.
const HANDSHAKES_MIN: usize = 100;
/// The start of a ClientHello of 512 bytes that is never completed.
const PARTIAL_CLIENT_HELLO: &[u8] = &[22, 3, 1, 2, 0, 1, 0, 1, 252, 3, 3];

/// One of four loopback addresses that no manager uses, with any port, to imitate several hosts.
fn attacker_addr(number: usize) -> SocketAddr {
    let offset = u8::try_from(number % 4).unwrap();
    SocketAddr::from(([127, 0, 0, 66 + offset], 0))
}

async fn dial(from: SocketAddr, to: SocketAddr) -> std::io::Result<TcpStream> {
    let socket = TcpSocket::new_v4()?;
    socket.bind(from)?;
    socket.connect(to).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn floods_do_not_interrupt_leader_or_writes() {
    // Both ends of every connection need a file descriptor in this process.
    let limit = getrlimit(Resource::Nofile);
    let raised_limit = Rlimit { current: limit.maximum, maximum: limit.maximum };
    setrlimit(Resource::Nofile, raised_limit).unwrap();
    // Attackers and managers share the CPUs. The test checks isolation at the port, not the speed
    // of this machine.
    let timing = RaftTiming { heartbeat_ms: 100, election_min_ms: 1000, election_max_ms: 1500 };
    let mut cluster = Cluster::new().managers(3).timing(timing).start().await.unwrap();
    let leader = cluster.wait_for_leader().await.unwrap();
    let target: SocketAddr = cluster.machines[leader].advertise_addr().unwrap().parse().unwrap();
    let roots = fetch_roots(&cluster.machines[leader]).await;
    let mut flood = JoinSet::new();
    for number in 0..STALLED_CONNECTIONS {
        flood.spawn(async move {
            loop {
                let Ok(mut stream) = dial(attacker_addr(number), target).await else {
                    tokio::task::yield_now().await;
                    continue;
                };
                // Errors are ignored, because the manager may close the connection at any time.
                if number % 2 == 0 {
                    drop(stream.write_all(PARTIAL_CLIENT_HELLO).await);
                }
                // Keep the connection until the manager closes it, then replace it.
                drop(stream.readable().await);
            }
        });
    }
    let handshakes = Arc::<AtomicUsize>::default();
    for _ in 0..HANDSHAKERS {
        let roots = roots.clone();
        let handshakes = handshakes.clone();
        flood.spawn(async move {
            loop {
                // Complete handshakes without a request.
                if pinned_channel(&target.to_string(), &roots).await.is_ok() {
                    handshakes.fetch_add(1, Ordering::Relaxed);
                }
            }
        });
    }
    let writing = async {
        for number in 0..WRITES {
            let machine = &cluster.machines[number % cluster.machines.len()];
            let replicas = 0;
            machine.create_service(&format!("s{number}"), replicas).await.unwrap();
            let view = cluster.machines[leader].view_as_manager().await.unwrap();
            assert!(view.leader, "the leader changed at write {number}");
        }
        while handshakes.load(Ordering::Relaxed) < HANDSHAKES_MIN {
            let view = cluster.machines[leader].view_as_manager().await.unwrap();
            assert!(view.leader, "the leader changed");
            tokio::time::sleep(std::time::Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(2 * TIMEOUT, writing).await.unwrap();
    println!("{} anonymous handshakes during the test", handshakes.load(Ordering::Relaxed));
    flood.shutdown().await;
    // A new node can join while the manager still closes the attackers' connections.
    cluster.join("late", types::NodeRole::Worker).await.unwrap();
    cluster.shutdown().await;
}
