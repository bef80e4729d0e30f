//! A manager advertises the address of a load balancer, which forwards only the manager's port.

use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};

use harness::image::ImageRecipe;
use harness::{Lab, has_containers, wait_ok};

const MANAGER_PORT: u16 = 2377;

/// Imitates a load balancer outside of the cluster: a thread forwards `from` to `to` with its own
/// source address. Like many gateways, it drops connections from the target (no hairpinning).
fn forward(lab: &Lab, from: SocketAddr, to: SocketAddr) {
    let listener = lab.outside(|| Ok(TcpListener::bind(from)?)).unwrap();
    lab.stay_outside(move || {
        for client in listener.incoming().flatten() {
            if client.peer_addr()?.ip() == to.ip() {
                continue;
            }
            let server = TcpStream::connect(to)?;
            // One thread copies each direction, until either side closes or fails.
            for (mut reader, mut writer) in
                [(client.try_clone()?, server.try_clone()?), (server, client)]
            {
                writer.set_nodelay(true)?;
                std::thread::spawn(move || {
                    drop(std::io::copy(&mut reader, &mut writer));
                    writer.shutdown(Shutdown::Both)
                });
            }
        }
        Ok(())
    });
}

#[test]
fn manager_advertises_a_load_balancer() {
    if !has_containers() {
        return;
    }
    let Some(mut lab) = harness::lab() else { return };
    for _ in 0..2 {
        let index = lab.add_node().unwrap();
        lab.node(index).start_daemon().unwrap();
    }
    let manager = lab.node(0);
    let worker = lab.node(1);
    let [outside_ipv4, _ipv6] = lab.outside_addresses();
    let balancer = SocketAddr::new(outside_ipv4, MANAGER_PORT);
    forward(&lab, balancer, SocketAddr::new(manager.address(), MANAGER_PORT));
    let init = format!("init --advertise-addr {}", balancer.ip());
    // The address of the balancer cannot carry the traffic of overlay networks.
    manager.refuses(&init, "add --data-path-addr");
    let printed = manager.run(&format!("{init} --data-path-addr {}", manager.address()));
    let join_command =
        printed.lines().find_map(|line| line.trim().strip_prefix("swarmctl ")).unwrap();
    assert!(join_command.ends_with(&balancer.to_string()), "{join_command}");
    worker.run(join_command);
    // Each node shows its own address, and not that of the balancer.
    for node in [manager, worker] {
        let inspect = format!("node inspect --format {{{{.Status.Addr}}}} {}", node.name());
        assert_eq!(manager.run(&inspect).trim(), node.address().to_string());
    }

    // Images, `exec` and overlay networks use the nodes' own addresses.
    lab.load_image(&ImageRecipe::busybox()).unwrap();
    manager.run("network create -d overlay back");
    for name in [manager.name(), worker.name()] {
        let flags = format!("--name on-{name} --constraint node.hostname=={name} --network back");
        manager.run(&format!(
            "service create --update-monitor 0s -q {flags} --stop-signal KILL --wait-timeout 60s busybox:1"
        ));
    }
    wait_ok("the other task", || {
        manager.try_run("exec on-n2.1 /bin/busybox ping -c 1 -W 1 tasks.on-n1")
    });

    // In a root rotation, the worker renews its certificate through the balancer, the manager not.
    manager.run("swarm ca --rotate --quiet --wait-timeout 60s");
}
