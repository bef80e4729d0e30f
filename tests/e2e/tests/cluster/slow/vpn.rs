//! The client reaches machines through a VPN, on which the swarm must not depend.
//!
//! The VPN is a second bridge with the MTU of Tailscale. Machine N has the address 100.64.0.N in it,
//! and 203.0.113.N if it is public.

use anyhow::ensure;
use harness::fleet::Fleet;
use harness::image::WEB_PORT;
use harness::wait_ok;

const PORT: u16 = 8080;
/// Needs many packets of the full size.
const BULK_BYTES: usize = 300_000;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Reach {
    Public,
    Vpn,
    Both,
    /// In the VPN, and with a public address at which a firewall drops everything.
    Firewalled,
}

fn machines(reaches: &[Reach]) -> Option<Fleet> {
    if !harness::has_package("nft", "nftables") {
        return None;
    }
    let fleet = Fleet::new(harness::lab()?, reaches.len()).unwrap();
    let hub = fleet.lab.hub();
    hub.ip("link add vpn up mtu 1280 type bridge").unwrap();
    hub.ip("addr add 100.64.0.254/24 dev vpn").unwrap();
    hub.ip("addr add 203.0.113.254/24 dev br0").unwrap();
    for ((node, reach), number) in fleet.lab.nodes().iter().zip(reaches).zip(1..) {
        let net = node.net();
        net.ip("addr flush scope global").unwrap();
        if *reach != Reach::Vpn {
            net.ip(&format!("addr add 203.0.113.{number}/24 dev eth0")).unwrap();
            net.ip("route replace default via 203.0.113.254").unwrap();
        }
        if *reach != Reach::Public {
            let peer = format!("peer name tailscale0 mtu 1280 netns {}", net.path());
            hub.ip(&format!("link add vpn{number} up mtu 1280 master vpn type veth {peer}"))
                .unwrap();
            net.ip(&format!("addr add 100.64.0.{number}/24 dev tailscale0")).unwrap();
            net.ip("link set tailscale0 up").unwrap();
        }
        if *reach == Reach::Firewalled {
            let script = "add table inet test; \
                add chain inet test incoming { type filter hook input priority 0; }; \
                add rule inet test incoming iifname eth0 drop";
            net.run("nft", script).unwrap();
        }
    }
    Some(fleet)
}

/// Runs a command that installs swarm.
fn install(fleet: &Fleet, line: &str) {
    fleet.swarmctl(&format!("{line} --release {}", fleet.release().unwrap().display())).unwrap();
}

/// Gives each node the only task of a service, and downloads from all of them through `entry`.
fn assert_all_are_reached_through(fleet: &Fleet, entry: &str) {
    let image = fleet.dir().join("web.tar");
    harness::image::write_example_image(&fleet.lab.programs().web, "1", &image).unwrap();
    fleet.swarmctl(&format!("image load {}", image.display())).unwrap();
    for (node, port) in fleet.lab.nodes().iter().zip(PORT..) {
        let name = node.name();
        let flags = format!("--constraint node.hostname=={name} -p {port}:{WEB_PORT}");
        fleet.swarmctl(&format!("service create -d --name at-{name} {flags} web:1")).unwrap();
        wait_ok(&format!("the task on {name}"), || {
            let address = std::net::SocketAddr::new(entry.parse()?, port);
            let path = format!("/bytes/{BULK_BYTES}");
            let timeout = std::time::Duration::from_secs(5);
            let page = fleet.lab.hub().inside(|| harness::http::get(address, &path, timeout))?;
            ensure!(page.len() == BULK_BYTES);
            Ok(())
        });
    }
}

#[test]
fn public_manager_gets_nodes_inside_and_outside_of_the_vpn() {
    let Some(fleet) = machines(&[Reach::Both, Reach::Public, Reach::Vpn]) else { return };
    install(&fleet, "init ssh://root@100.64.0.1");
    install(&fleet, "node add ssh://root@203.0.113.2 ssh://root@100.64.0.3");
    assert_all_are_reached_through(&fleet, "203.0.113.2");
}

#[test]
fn machines_that_only_reach_each_other_in_the_vpn_form_a_swarm() {
    let Some(fleet) = machines(&[Reach::Firewalled, Reach::Firewalled, Reach::Vpn]) else { return };
    install(&fleet, "init ssh://root@100.64.0.1");
    install(&fleet, "node add --role manager ssh://root@100.64.0.2 ssh://root@100.64.0.3");
    assert_all_are_reached_through(&fleet, "100.64.0.2");
}
