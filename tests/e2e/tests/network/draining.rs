//! Published ports lead only to healthy tasks, and stopping tasks finish their requests.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::PathBuf;

use anyhow::{Result, ensure};
use harness::calls::{self, Conversation};
use harness::image::ImageRecipe;
use harness::{Lab, wait_ok, wait_until};

const NODES: usize = 3;
/// The published port of the service.
const PORT: u16 = 8080;

/// Creates a swarm with one manager, the image `web:1`, and `checked:1` with a health check.
fn form_swarm_with_images(lab: &mut Lab) {
    lab.form_swarm(1, NODES - 1).unwrap();
    lab.wait_nodes_ready(NODES);
    lab.load_example("1").unwrap();
    let recipe = ImageRecipe {
        name: "checked:1",
        program: &lab.programs().web,
        command: &["/bin/web"],
        env: &[],
        check: &["/bin/web", "check"],
    };
    lab.load_image(&recipe).unwrap();
}

fn published_addresses(lab: &Lab) -> Vec<SocketAddr> {
    let ips = lab.nodes().iter().flat_map(|node| [node.address(), node.address_v6()]);
    ips.map(|address| SocketAddr::new(address, PORT)).collect()
}

/// The nodes whose tasks respond at the port of any node. Tasks report their name as `NODE/TASK`.
fn responding_nodes(lab: &Lab) -> Result<BTreeSet<String>> {
    let mut responding = BTreeSet::new();
    for address in published_addresses(lab) {
        // Two requests for each possible task reach all of them.
        for _ in 0..2 * NODES {
            let task_name = lab.outside(|| calls::whoami(address))?.host;
            responding.extend(task_name.split('/').next().map(str::to_owned));
        }
    }
    Ok(responding)
}

/// Waits until exactly the tasks on these nodes respond, twice in a row to rule out a transition.
#[track_caller]
fn wait_served_by(lab: &Lab, nodes: &[usize]) {
    let expected: BTreeSet<String> =
        nodes.iter().map(|node| lab.node(*node).name().to_owned()).collect();
    wait_ok(&format!("responses of {expected:?}"), || {
        for _ in 0..2 {
            let found = responding_nodes(lab)?;
            ensure!(found == expected, "{found:?}");
        }
        Ok(())
    });
}

#[track_caller]
fn wait_closed(lab: &Lab) {
    wait_ok("the port to be closed on every node", || {
        for address in published_addresses(lab) {
            ensure!(lab.outside(|| calls::is_refused(address))?, "{address} is open");
        }
        Ok(())
    });
}

#[test]
fn only_healthy_tasks_receive_requests() {
    let Some(mut lab) = harness::lab() else { return };
    form_swarm_with_images(&mut lab);
    let dir = lab.dir().join("ready");
    std::fs::create_dir(&dir).unwrap();
    // A task is healthy while the file with the name of its node exists.
    let ready_file = |node: usize| -> PathBuf { dir.join(lab.node(node).name()) };
    let create = format!(
        "service create -d --name web --mode global --restart-delay 0s --publish {PORT}:8080 \
         --mount type=bind,source={},target=/ready --env READY_FILE=/ready/{{{{.Node.Hostname}}}} \
         --env NAME={{{{.Node.Hostname}}}}/{{{{.Task.ID}}}} --health-start-period 60s \
         --health-start-interval 100ms --health-retries 1 --stop-grace-period 2s checked:1",
        dir.display()
    );
    lab.node(0).run(&create);
    wait_ok("all containers to run", || {
        for node in lab.nodes() {
            ensure!(node.pids_of("web")?.len() == 1, "{} has none", node.name());
        }
        Ok(())
    });
    // The containers run, but none is healthy.
    wait_closed(&lab);
    std::fs::write(ready_file(0), "").unwrap();
    wait_served_by(&lab, &[0]);
    std::fs::write(ready_file(1), "").unwrap();
    wait_served_by(&lab, &[0, 1]);
    // An unhealthy task leaves load balancing, and its replacement does not enter it.
    std::fs::remove_file(ready_file(0)).unwrap();
    wait_served_by(&lab, &[1]);
    std::fs::write(ready_file(0), "").unwrap();
    std::fs::write(ready_file(2), "").unwrap();
    wait_served_by(&lab, &[0, 1, 2]);
    lab.node(0).run("service rm web");
    wait_closed(&lab);
}

/// Opens a connection, and sends a request that takes 2.5 s without waiting for its response.
fn start_slow_request(address: SocketAddr) -> Result<Conversation> {
    let mut connection = Conversation::with(address)?;
    // The first response proves that a task has accepted the connection.
    connection.request("GET /whoami")?;
    connection.send("GET /slow/2500", "close", &[])?;
    Ok(connection)
}

#[test]
fn stopping_tasks_complete_their_requests() {
    let Some(mut lab) = harness::lab() else { return };
    form_swarm_with_images(&mut lab);
    // The tasks run on the workers: `n1` is the manager, with the index 0.
    lab.node(0).run(&format!(
        "service create -d --name web --replicas 2 --constraint node.hostname!=n1 \
         --replicas-max-per-node 1 --env NAME={{{{.Node.Hostname}}}}/{{{{.Task.ID}}}} \
         --publish {PORT}:8080 web:1"
    ));
    wait_served_by(&lab, &[1, 2]);
    // Each address has an open request to both tasks while the service is scaled down or removed.
    for (command, remaining_tasks) in [("service scale -d web=1", 1), ("service rm web", 0)] {
        let mut pending_requests = Vec::new();
        for address in published_addresses(&lab) {
            for _ in 0..2 {
                let connection = lab.outside(|| start_slow_request(address)).unwrap();
                pending_requests.push((address, connection));
            }
        }
        lab.node(0).run(command);
        if remaining_tasks == 0 {
            wait_closed(&lab);
        } else {
            let is_scaled = || Ok(responding_nodes(&lab)?.len() == remaining_tasks);
            wait_until("requests to reach only the remaining task", is_scaled);
        }
        for (address, mut connection) in pending_requests {
            let response = connection
                .response()
                .unwrap_or_else(|error| panic!("{command}, by {address}: {error:#}"));
            assert!(response.starts_with("hello from"), "{response}");
        }
    }
    wait_ok("the nodes to have no tasks", || {
        for node in lab.nodes() {
            let pids = node.pids_of("web")?;
            ensure!(pids.is_empty(), "{} runs {pids:?}", node.name());
        }
        Ok(())
    });
}
