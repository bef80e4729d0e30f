//! Trials and rebalancing as clients see them. In a *trial*, the new version of a service (the
//! *candidate*) runs beside the *stable* one, and gets a *share* of the connections in each step.

mod slow;

use std::collections::BTreeSet;
use std::net::SocketAddr;

use anyhow::Result;
use harness::calls::whoami;
use harness::docker::Docker;
use harness::load::Load;
use harness::{Lab, Probe, swarm, wait_until};

/// The port at which [`CREATE_WEB`] publishes the service, and on which its tasks listen.
const PORT: u16 = 8080;
const CREATE_WEB: &str = "service create -q --name web --publish 8080:8080 --no-resolve-image \
    --update-order start-first --update-monitor 0s --rollback-monitor 0s";

fn published_addresses(lab: &Lab) -> Vec<SocketAddr> {
    lab.nodes().iter().map(|node| SocketAddr::new(node.address(), PORT)).collect()
}

/// Opens `count` connections, and returns how many of them a version other than 1 answers.
fn count_new_version(address: SocketAddr, count: usize) -> Result<usize> {
    (0..count).map(|_| Ok(usize::from(whoami(address)?.version != "1"))).sum()
}

/// Waits until each node sends none (0), all (100) or some (any other `percent`) of the connections
/// to the new version. The exact share is not checked.
fn wait_share(lab: &Lab, percent: usize) {
    for address in published_addresses(lab) {
        wait_until(&format!("{percent} % at {address}"), || {
            let connections = 100;
            let new = lab.outside(|| count_new_version(address, connections))?;
            Ok(match percent {
                0 => new == 0,
                100 => new == connections,
                _ => 0 < new && new < connections,
            })
        });
    }
}

fn running_task_ids(lab: &Lab, service: &str) -> BTreeSet<String> {
    let list = lab.node(0).run(&format!("service ps -q --filter desired-state=running {service}"));
    list.lines().map(str::to_owned).collect()
}

fn assert_no_loss(load: Load) {
    let outcome = load.stop().unwrap();
    assert!(outcome.responses > 0 && outcome.lost.is_empty(), "{outcome:#?}");
}

/// Starts a trial at 5 %, and counts the connections through the published port and the virtual IP
/// on each node. `clients` has one task per node.
fn check_canary(lab: &Lab, clients: &[Probe]) {
    let manager = lab.node(0);
    manager.run("service update --env-add VERSION=2 --update-steps 5% web");
    for table in ["service ls", "service ls --format table"].map(|command| manager.run(command)) {
        assert!(table.contains(" (trial step 1/1: 5%)"), "{table}");
    }
    let json = manager.run("service ls --format json");
    assert!(!json.contains("trial"), "{json}");
    wait_share(lab, 5);
    let virtual_ip = SocketAddr::new(clients[0].addresses_of("web").unwrap()[0], PORT);
    let count = harness::short_or_long(600, 10_000);
    for (address, client) in published_addresses(lab).into_iter().zip(clients) {
        wait_until("the candidate to answer one of 60 connections", || {
            Ok(client.within(|| count_new_version(virtual_ip, 60))? > 0)
        });
        let published = lab.outside(|| count_new_version(address, count)).unwrap();
        let inside = client.within(|| count_new_version(virtual_ip, count)).unwrap();
        let expected = count * 5 / 100;
        let tolerance = count / 100;
        for new in [published, inside] {
            assert!(new.abs_diff(expected) <= tolerance, "{address}: {new} of {count}");
        }
    }
    for (command, expected) in [
        ("service ps web", "(candidate, step 1/1: 5%)"),
        ("service inspect --pretty web", "step 1/1: 5%"),
        ("service history web", "(step 1/1: 5%)"),
        ("service update --plan --env-add A=1 web", "5% to 1 new beside 3 stable tasks"),
        ("events --since 1h --until 0s --filter type=service", "trial.share=5"),
    ] {
        let output = manager.run(command);
        assert!(output.contains(expected), "{command}: {output}");
    }
}

#[test]
fn third_node_receives_four_of_twelve_tasks_without_a_lost_request() {
    let Some(mut lab) = swarm(1, 1) else { return };
    lab.node(0).run(&format!("{CREATE_WEB} --replicas 12 web:1"));
    let before = running_task_ids(&lab, "web");
    let third = lab.add_node().unwrap();
    lab.node(third).start_daemon().unwrap();
    lab.join(third, "worker").unwrap();
    lab.load_example("1").unwrap();
    // This waits until all three nodes serve the published port.
    wait_share(&lab, 0);
    let manager = lab.node(0);
    let load = Load::start(&lab, &published_addresses(&lab));
    assert_eq!(manager.run("service rebalance --plan").matches("-> n3").count(), 4);
    manager.run("service rebalance");
    assert_eq!(running_task_ids(&lab, "web").difference(&before).count(), 4);
    Probe::of_service(&lab, 0, "web", 12).unwrap(); // This waits until exactly 12 tasks run.
    // Each running task matches twice: with its desired and with its current state.
    wait_until("the end of the old tasks", || {
        Ok(manager.run("service ps web").matches(" Running ").count() == 2 * 12)
    });
    assert!(!manager.run("service rebalance --plan").contains("->"));
    assert_no_loss(load);
}

#[test]
fn docker_stack_deploy_uses_the_labels_for_steps_and_autoscaling() {
    let Some(lab) = swarm(1, 0) else { return };
    let Some(docker) = Docker::new(lab.node(0)) else { return };
    let file = lab.dir().join("shop.yaml");
    std::fs::write(lab.dir().join("key"), "unchanged").unwrap();
    let deploy = |version: u32, steps: &str| {
        let text = format!(
            "secrets: {{key: {{file: key}}}}
services:
  web:
    image: web:1
    environment: [VERSION={version}]
    secrets: [key]
    ports: ['8080:8080']
    deploy:
      replicas: 3
      update_config: {{order: start-first, monitor: 1s}}
      labels:
        swarm.update-steps: '{steps}'
        swarm.autoscale: min=2,max=4,cpu=4,cooldown=0s
        swarm.rebalance: 'true'
"
        );
        std::fs::write(&file, text).unwrap();
        let path = file.to_str().unwrap();
        docker.run(&["stack", "deploy", "--resolve-image=never", "-c", path, "shop"])
    };
    let refusal = format!("{:#}", deploy(1, "half").unwrap_err());
    assert!(refusal.contains("swarm.update-steps") && refusal.contains("0% to 100%"), "{refusal}");
    deploy(1, "50%").unwrap();
    // The autoscaler goes down to two replicas, and then shows the CPU usage as its reason.
    let inspect = || lab.node(0).run("service inspect --pretty shop_web");
    wait_until("fewer replicas", || Ok(inspect().contains("CPUs in use")));
    lab.node(0).refuses("service scale shop_web=3", "scales automatically");
    // Repeating a deployment changes nothing. Two stable tasks and one candidate run.
    for _ in 0..2 {
        deploy(2, "50%").unwrap();
        wait_share(&lab, 50);
        assert_eq!(running_task_ids(&lab, "shop_web").len(), 3);
    }
    docker.run(&["service", "rollback", "--detach", "shop_web"]).unwrap();
    wait_share(&lab, 0);
    // Docker's CLI does not retry an update that conflicts with a change of the status.
    wait_until("the end of the rollback", || Ok(inspect().contains("rollback completed")));
    deploy(2, "50%").unwrap();
    wait_share(&lab, 50);
    // Without steps, the new version gets all connections.
    deploy(2, "").unwrap();
    wait_share(&lab, 100);
}
