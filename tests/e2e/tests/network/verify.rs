//! `swarmctl network verify` reports, repairs and counts damage, and reports unreachable nodes.

use anyhow::ensure;
use harness::{Lab, Probe, wait_ok};
use serde_json::Value;

/// Runs `network verify` on the manager with this index, for `networks` or else for all. Returns
/// the report of each node, and whether the command succeeded.
fn verify(lab: &Lab, manager: usize, networks: &[&str]) -> (Vec<Value>, bool) {
    let words = [&["network", "verify", "--format", "json"], networks].concat();
    let output = lab.node(manager).ctl_command(&words).output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    let reports = text.lines().map(|line| serde_json::from_str(line).unwrap());
    (reports.collect(), output.status.success())
}

/// Waits until no node reports differences.
fn wait_no_differences(lab: &Lab) {
    wait_ok("all nodes to match the endpoint table", || {
        let (nodes, is_success) = verify(lab, 0, &[]);
        ensure!(is_success && nodes.len() == lab.nodes().len(), "{nodes:?}");
        Ok(())
    });
}

#[test]
fn network_verify_reports_and_repairs_differences() {
    let Some(mut lab) = harness::swarm(2, 1) else { return };
    lab.node(0).run("network create -d overlay --subnet 10.70.0.0/24 front");
    lab.node(0).run("network create -d overlay back");
    lab.node(0).run(
        "service create -d --replicas 3 --replicas-max-per-node 1 --network front --name web web:1",
    );
    let web = Probe::of_service(&lab, 0, "web", 3).unwrap();
    wait_no_differences(&lab);

    let network_id = lab.node(0).run("network inspect --format {{.Id}} front");
    // The bridge of an overlay network is named after the last 10 of the 25 digits of its ID.
    let bridge = format!("sw-o{}", &network_id.trim()[15..]);
    let damaged_task = web.iter().find(|task| task.node == 1).unwrap();
    let address = damaged_task.address_in("10.70.0.0/24").unwrap();
    // Damage a container and a bridge. The daemon is not notified of changes inside a container, so
    // only `network verify` finds that damage.
    damaged_task.ip(&["addr", "del", &format!("{address}/24"), "dev", "eth0"]).unwrap();
    lab.node(2).net().ip(&format!("link del {bridge}")).unwrap();
    let (nodes, is_success) = verify(&lab, 1, &[]);
    assert!(!is_success);
    assert_eq!(nodes[0]["State"], "good", "{nodes:?}");
    assert_eq!(nodes[1]["State"], "repaired", "{nodes:?}");
    let differences = nodes[1]["Details"]["Differences"].to_string();
    assert!(differences.contains(&format!("add {address}/24 to eth0")), "{differences}");
    assert_eq!(nodes[1]["Details"]["Repairs"]["container"], 1);
    wait_no_differences(&lab);
    // The kernel reports the deleted bridge, so the daemon may have repaired it before `verify`
    // ran. Only the counter of repairs is certain.
    let (nodes, _) = verify(&lab, 0, &[]);
    assert_ne!(nodes[2]["Details"]["Repairs"]["link"], 0, "{nodes:?}");
    // Both managers have the same number of records about networks, tasks, services and nodes.
    assert_eq!(nodes[0]["Records"], nodes[1]["Records"]);
    // All tasks reach the repaired address again.
    for task in &web {
        let whoami = task.whoami(std::net::SocketAddr::new(address, 8080)).unwrap();
        assert_eq!(whoami["host"], damaged_task.hostname());
    }

    // Only nodes with tasks on the network take part.
    let node_count = |network| verify(&lab, 0, &[network]).0.len();
    assert_eq!([node_count("front"), node_count("back")], [3, 0]);
    lab.node(0).refuses("network verify nope", "network nope not found");

    // With a short grace period, the node `n3` is soon marked as down.
    lab.node(0).run("update --disconnect-grace 1500ms");
    lab.node_mut(2).power_off();
    wait_ok("the node to be down", || {
        let (nodes, is_success) = verify(&lab, 0, &[]);
        ensure!(!is_success, "{nodes:?}");
        ensure!(nodes[2]["Problem"] == "the node is down", "{nodes:?}");
        Ok(())
    });
    lab.node(0).refuses("network verify", "1 of 3 nodes had differences: n3");
}
