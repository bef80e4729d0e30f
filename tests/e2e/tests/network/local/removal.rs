//! Removing and pruning networks: those that `swarmctl` and Docker's API select, and those kept.

use std::collections::BTreeSet;

use harness::Node;
use harness::docker::http::request;

use super::{SLEEP, run_container};

fn network_names(node: &Node) -> BTreeSet<String> {
    let listed = node.run("network ls --format {{.Name}}");
    listed.lines().map(str::to_owned).collect()
}

/// Checks that an action removes exactly these networks.
#[track_caller]
fn assert_removes(node: &Node, expected: &[&str], action: impl FnOnce()) {
    let before = network_names(node);
    action();
    let after = network_names(node);
    let removed: Vec<&String> = before.difference(&after).collect();
    assert_eq!(removed, expected);
}

#[track_caller]
fn assert_api_status(node: &Node, call: &str, body: &str, status: u16) {
    let response = request(node, call, body).unwrap();
    assert_eq!(response.status, status, "{call}: {}", response.text());
}

/// Returns the ID of the new network.
fn create_network(node: &Node, options: &str) -> String {
    node.run(&format!("network create {options}")).trim().to_owned()
}

/// The caller has created the local network `early` before the node was in a swarm.
pub(super) fn names_of_both_scopes_are_not_confused(node: &Node) {
    let service = "service create -d --name lost --network early busybox:1";
    node.refuses(service, "cannot use networks of a single node");
    node.refuses("network create early", "already exists on this node");
    node.refuses("network create --scope local ingress", "already exists in the swarm");

    // A stack does not know local networks, so it can create a network with the same name.
    create_network(node, "--scope local twin_default");
    let file = node.dir().join("twin.yaml");
    let stack = "services: {idle: {image: 'busybox:1', deploy: {replicas: 0}}}";
    std::fs::write(&file, stack).unwrap();
    node.run(&format!("stack deploy -d -c {} twin", file.display()));
    let ambiguity = "exists on this node and in the swarm";
    node.refuses("run --rm --network twin_default busybox:1 /bin/busybox true", ambiguity);
    node.refuses("network rm twin_default", ambiguity);
    let body = r#"{"Image": "busybox:1", "HostConfig": {"NetworkMode": "twin_default"}}"#;
    assert_api_status(node, "POST /containers/create", body, 400);
    assert_api_status(node, "DELETE /networks/twin_default", "", 400);
    node.run("stack rm twin");
    assert_removes(node, &["early", "twin_default"], || {
        node.run("network rm early twin_default");
    });
}

pub(super) fn network_rm_keeps_other_and_used_networks(node: &Node) {
    let by_ctl = |id: &str| drop(node.run(&format!("network rm {id}")));
    let by_api = |id: &str| assert_api_status(node, &format!("DELETE /networks/{id}"), "", 204);
    let front_ends: [&dyn Fn(&str); 2] = [&by_ctl, &by_api];
    for remove in front_ends {
        for scope in ["local", "swarm"] {
            // The second network is named after the ID of the first, and only matches after it.
            let id = create_network(node, &format!("--scope {scope} by-id"));
            create_network(node, &format!("--scope local {id}"));
            assert_removes(node, &["by-id"], || remove(&id));
            assert_removes(node, &[&id], || remove(&id));
        }
    }
    create_network(node, "--scope local of-container");
    run_container(node, "--name user --network of-container", SLEEP);
    create_network(node, "of-service");
    node.run("service create -d --name user --replicas 0 --network of-service busybox:1");
    assert_removes(node, &[], || {
        // The status depends on the scope of the network. A prefix of a name selects nothing.
        for (name, reason, status) in [
            ("of-container", "in use", 403),
            ("of-service", "in use", 400),
            ("bridge", "cannot be removed", 403),
            ("of-", "not found", 404),
        ] {
            node.refuses(&format!("network rm {name}"), reason);
            assert_api_status(node, &format!("DELETE /networks/{name}"), "", status);
        }
    });
}

/// Must keep the predefined networks, the ingress network, `of-container` and `of-service`, which
/// [`network_rm_keeps_other_and_used_networks`] has left in use.
pub(super) fn network_prune_keeps_used_and_unselected_networks(node: &Node) {
    let prune_by_api = |filters: &str| {
        let json = harness::docker::http::escape(&format!("{{{filters}}}"));
        let call = format!("POST /networks/prune?filters={json}");
        assert_api_status(node, &call, "", 200);
    };
    for scope in ["local", "swarm"] {
        for stage in ["a", "b", "c"] {
            let options = format!("--scope {scope} --label stage={stage} {scope}-{stage}");
            create_network(node, &options);
        }
    }
    assert_removes(node, &["local-a", "swarm-a"], || {
        node.run("network prune --force --filter label=stage=a");
    });
    // All networks are newer than an hour, and all unused ones have the label.
    assert_removes(node, &[], || prune_by_api(r#""until":["1h"]"#));
    assert_removes(node, &[], || prune_by_api(r#""label!":["stage"]"#));
    // As in Docker, the API keeps the networks of the swarm.
    assert_removes(node, &["local-b"], || prune_by_api(r#""label":["stage=b"]"#));
    assert_removes(node, &["local-c"], || prune_by_api(""));
    assert_removes(node, &["swarm-b", "swarm-c"], || {
        node.run("network prune --force");
    });
}
