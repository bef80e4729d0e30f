//! Changes by other programs are reverted and counted.

use std::collections::BTreeSet;
use std::time::Instant;

use swarm_network::ChangeKind;
use test_machine::{TIMEOUT, has_namespaces, short_or_long};

use crate::lab::{Lab, Namespace, Underlay, link_name, our_links};

/// A small random number generator, so that every run causes the same damage.
struct Random(u64);

impl Random {
    fn below(&mut self, limit: usize) -> usize {
        // SplitMix64.
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed ^ (mixed >> 31)) as usize % limit
    }
}

/// All kernel objects of the daemon's links, whose names start with `sw-`, as printed by the `ip`
/// and `bridge` programs: independent of the code under test.
fn kernel_entries(node: &Namespace) -> BTreeSet<String> {
    let links = node.ip("-o -d link show");
    let mut lines: BTreeSet<String> = links
        .lines()
        .filter(|line| line.contains("sw-"))
        .map(|line| {
            // A line is like `5: sw-0a@if2: <BROADCAST,UP> mtu 1450 master sw-in`.
            let words: Vec<&str> = line.split_ascii_whitespace().collect();
            let name = link_name(line);
            let value_of = |word: &str| {
                let at = words.iter().position(|candidate| *candidate == word);
                at.map_or("-", |at| words[at + 1]).to_owned()
            };
            let is_up = words[2].contains("UP");
            format!(
                "link {name} up={is_up} mtu={} master={} learning={} neigh_suppress={} id={}",
                value_of("mtu"),
                value_of("master"),
                value_of("learning"),
                value_of("neigh_suppress"),
                value_of("id")
            )
        })
        .collect();
    let tables = [
        ("fdb", node.run("bridge", "fdb show")),
        ("neighbour", node.ip("neighbour show nud permanent")),
        ("neighbour", node.ip("-6 neighbour show nud permanent")),
        ("address", node.ip("-o address show")),
    ];
    for (table, text) in tables {
        let ours = text.lines().filter(|line| line.contains("sw-"));
        let configured = ours.filter(|line| table != "fdb" || !is_created_by_kernel(line));
        // An address line starts with the index of its link, which changes when that is recreated.
        let unnumbered = configured.map(|line| match (table, line.split_once(':')) {
            ("address", Some((_, rest))) => rest.to_owned(),
            _ => line.to_owned(),
        });
        lines.extend(unnumbered.map(|line| format!("{table} {}", line.trim())));
    }
    lines
}

/// Whether the kernel has created an FDB entry: for a multicast group or an address of a port.
/// Ours on VXLAN devices are permanent too, but have a `dst`.
fn is_created_by_kernel(line: &str) -> bool {
    let patterns = ["33:33", "01:00:5e", "fe80", " permanent"];
    patterns.iter().any(|pattern| line.contains(pattern)) && !line.contains("dst")
}

/// Makes a random change to the links or entries of the node, and returns its command.
fn damage(node: &Namespace, random: &mut Random) -> String {
    let fdb = node.run("bridge", "fdb show");
    // The MAC addresses of containers start with 02:42.
    let entries: Vec<&str> = fdb.lines().filter(|line| line.starts_with("02:42")).collect();
    let permanent = node.ip("neighbour show nud permanent");
    let neighbors: Vec<&str> = permanent.lines().filter(|line| line.contains("sw-")).collect();
    let links = our_links(node);
    let link = &links[random.below(links.len())];
    // Entries are like `ADDRESS dev LINK`. Without any to delete, the last arm adds one instead.
    let command = match random.below(8) {
        0 if !entries.is_empty() => {
            let entry = entries[random.below(entries.len())];
            let words: Vec<&str> = entry.split_ascii_whitespace().collect();
            let table = if entry.contains("dst") { "self" } else { "master" }; // Selects the FDB.
            format!("bridge fdb del {} dev {} {table}", words[0], words[2])
        }
        1 if !neighbors.is_empty() => {
            let neighbor = neighbors[random.below(neighbors.len())];
            let words: Vec<&str> = neighbor.split_ascii_whitespace().collect();
            format!("ip neighbour del {} dev {}", words[0], words[2])
        }
        2 => format!("ip link set {link} down"),
        3 => format!("ip link del {link}"),
        4 => format!("ip link set {link} nomaster"),
        5 => format!("ip link set {link} mtu 1300"),
        6 => "ip link add sw-foreign type bridge".to_owned(),
        _ => format!("ip neighbour add 10.0.1.77 lladdr 02:42:00:00:00:77 dev {link}"),
    };
    let (program, args) = command.split_once(' ').unwrap();
    node.run(program, args);
    command
}

#[tokio::test]
async fn random_damage_is_repaired() {
    if !has_namespaces() {
        return;
    }
    let mut lab = Lab::with_nodes(2, Underlay::Ipv4);
    let web = lab.add_overlay(&["10.0.1.0/24 fd00:1::/64", "10.0.2.0/24"]);
    lab.add_overlay_with(&["10.0.9.0/24"], |spec| spec.ingress = true);
    let on_node_0 = lab.run_task(0, &[(web, "10.0.1.5/24 fd00:1::5/64")]).await;
    let on_node_1 = lab.run_task(1, &[(web, "10.0.1.6/24 fd00:1::6/64")]).await;
    lab.run_task(1, &[(web, "10.0.2.6/24")]).await;
    lab.await_all_converged().await;
    let healthy = kernel_entries(&lab.nodes[0].namespace);
    assert!(healthy.iter().any(|line| line.contains("10.0.1.6")), "{healthy:#?}");
    let mut random = Random(4); // With this seed, links and FDB entries are both damaged.
    for round in 0..short_or_long(8, 25) {
        let command = damage(&lab.nodes[0].namespace, &mut random);
        let start = Instant::now();
        loop {
            // The daemon must notice it without a request.
            let current = kernel_entries(&lab.nodes[0].namespace);
            if current == healthy {
                break;
            }
            let difference: Vec<_> = current.symmetric_difference(&healthy).collect();
            assert!(start.elapsed() < TIMEOUT, "round {round}, {command}: {difference:#?}");
            tokio::time::sleep(std::time::Duration::from_millis(20)).await;
        }
    }
    let counts = lab.daemon(0).counts();
    for kind in [ChangeKind::Link, ChangeKind::Forwarding] {
        assert!(counts.repairs[&kind] > 0, "{counts:?}");
    }
    assert_eq!(counts.refusals, 0, "the kernel has accepted all changes");
    let first = lab.container(on_node_0);
    let second = lab.container(on_node_1);
    first.reaches(second, "10.0.1.6".parse().unwrap()).unwrap();
    second.reaches(first, "fd00:1::5".parse().unwrap()).unwrap();
}
