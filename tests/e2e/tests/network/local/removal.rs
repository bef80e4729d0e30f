//! The networks that `swarmctl` and Docker's API select, and those that they keep.

use std::collections::BTreeSet;

use harness::docker::http::request;

use super::*;

fn names(node: &Node) -> BTreeSet<String> {
    let listed = node.run("network ls --format {{.Name}}");
    listed.lines().map(str::to_owned).collect()
}

/// Checks that an action removes exactly these networks.
#[track_caller]
fn removes(node: &Node, expected: &[&str], action: impl FnOnce()) {
    let before = names(node);
    action();
    let after = names(node);
    let removed: Vec<&String> = before.difference(&after).collect();
    assert_eq!(removed, expected);
}

#[track_caller]
fn api(node: &Node, call: &str, body: &str, status: u16) {
    let response = request(node, call, body).unwrap();
    assert_eq!(response.status, status, "{call}: {}", response.text());
}

fn create(node: &Node, options: &str) -> String {
    let id = node.run(&format!("network create {options}"));
    id.trim().to_owned()
}

/// The node has had the network `early` since before it was in a swarm.
pub(super) fn names_of_both_scopes_are_not_confused(node: &Node) {
    let service = "service create -d --name lost --network early busybox:1";
    node.refuses(service, "cannot use networks of a single node");
    node.refuses("network create early", "already exists on this node");
    let local = "network create --scope local ingress";
    node.refuses(local, "already exists in the swarm");

    // Stacks and other nodes do not know the networks of this one.
    create(node, "--scope local twin_default");
    let file = node.dir().join("twin.yaml");
    let stack = "services: {idle: {image: 'busybox:1', deploy: {replicas: 0}}}";
    std::fs::write(&file, stack).unwrap();
    node.run(&format!("stack deploy -d -c {} twin", file.display()));
    for words in
        ["run --rm --network twin_default busybox:1 /bin/busybox true", "network rm twin_default"]
    {
        node.refuses(words, "exists on this node and in the swarm");
    }
    let container = r#"{"Image": "busybox:1", "HostConfig": {"NetworkMode": "twin_default"}}"#;
    api(node, "POST /containers/create", container, 400);
    api(node, "DELETE /networks/twin_default", "", 400);
    node.run("stack rm twin");
    removes(node, &["early", "twin_default"], || {
        node.run("network rm early twin_default");
    });
}

pub(super) fn network_rm_keeps_other_and_used_networks(node: &Node) {
    let front_ends: [&dyn Fn(&str); 2] =
        [&|id| drop(node.run(&format!("network rm {id}"))), &|id| {
            api(node, &format!("DELETE /networks/{id}"), "", 204)
        }];
    for remove in front_ends {
        for scope in ["local", "swarm"] {
            let id = create(node, &format!("--scope {scope} meant"));
            create(node, &format!("--scope local {id}"));
            removes(node, &["meant"], || remove(&id));
            removes(node, &[&id], || remove(&id));
        }
    }
    create(node, "--scope local of-container");
    run(node, "--name user --network of-container", SLEEP);
    create(node, "of-service");
    let service = "service create -d --name user --replicas 0 --network of-service busybox:1";
    node.run(service);
    removes(node, &[], || {
        for (name, reason, status) in [
            ("of-container", "in use", 403),
            ("of-service", "in use", 400),
            ("bridge", "cannot be removed", 403),
            ("of-", "not found", 404),
        ] {
            node.refuses(&format!("network rm {name}"), reason);
            api(node, &format!("DELETE /networks/{name}"), "", status);
        }
    });
}

/// The node has predefined networks, the ingress network, and one each that a container and a
/// service use.
pub(super) fn network_prune_keeps_used_and_unselected_networks(node: &Node) {
    let prune = |filters: &str| {
        let filters = filters.replace('"', "%22");
        let call = format!("POST /networks/prune?filters=%7B{filters}%7D");
        api(node, &call, "", 200);
    };
    for scope in ["local", "swarm"] {
        for stage in ["a", "b", "c"] {
            let options = format!("--scope {scope} --label stage={stage} {scope}-{stage}");
            create(node, &options);
        }
    }
    removes(node, &["local-a", "swarm-a"], || {
        node.run("network prune --force --filter label=stage=a");
    });
    removes(node, &[], || prune(r#""until":["1h"]"#));
    removes(node, &[], || prune(r#""label!":["stage"]"#));
    removes(node, &["local-b"], || prune(r#""label":["stage=b"]"#));
    // As in Docker, the API keeps the networks of the swarm.
    removes(node, &["local-c"], || prune(""));
    removes(node, &["swarm-b", "swarm-c"], || {
        node.run("network prune --force");
    });
}
