//! Real applications from a real registry.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{IpAddr, TcpStream};
use std::time::Duration;

use anyhow::{Result, ensure};
use harness::applications::Packages;
use harness::debian::Debian;
use harness::docker_registry::{DockerRegistry, HOST};
use harness::{Lab, Node, wait_ok};

use super::{download, skopeo, start_registry, wait_page};
use crate::storage::debugging::debug_applications;

const APPLICATIONS: [&str; 4] = ["redis", "postgres", "visits", "nginx"];
/// The tasks of all applications once they are constrained to one node: `visits` has two replicas.
const TASKS: usize = 5;

/// Creates the services of the applications, with a network, a password and published ports.
fn create_services(lab: &Lab) {
    let password = lab.dir().join("database-password");
    std::fs::write(&password, "correct horse").unwrap();
    let password = password.display();
    lab.node(0).run(&format!("secret create database-password {password}"));
    lab.node(0).run("network create --driver overlay back");
    let services = [
        "--name redis --publish 6379:6379 --constraint node.role==worker",
        "--name postgres --secret database-password --constraint node.role==worker \
         --env POSTGRES_PASSWORD_FILE=/run/secrets/database-password",
        "--name visits --secret database-password --constraint node.role==worker --replicas 2",
        "--name nginx --publish 8080:80 --mode global",
    ];
    for options in services {
        let name = options.split(' ').nth(1).unwrap();
        let create = "service create --detach --network back";
        lab.node(0).run(&format!("{create} {options} {HOST}/{name}:1"));
    }
}

/// Sends commands to Redis and returns the responses.
fn redis(lab: &Lab, address: IpAddr, commands: &[&str]) -> Result<Vec<String>> {
    lab.outside(|| {
        let mut stream = TcpStream::connect((address, 6379))?;
        stream.set_read_timeout(Some(Duration::from_secs(2)))?;
        stream.write_all(format!("{}\r\n", commands.join("\r\n")).as_bytes())?;
        stream.shutdown(std::net::Shutdown::Write)?;
        Ok(BufReader::new(stream).lines().collect::<Result<_, _>>()?)
    })
}

/// Sends real requests to all applications, through this node.
fn use_applications(lab: &Lab, node: &Node) {
    let address = node.address();
    wait_page(lab, (address, 8080, "/"), "Welcome to nginx!");
    wait_ok("Redis", || {
        let responses = redis(lab, address, &["PING", "SET color blue", "GET color"])?;
        ensure!(responses == ["+PONG", "+OK", "$4", "blue"], "{responses:?}");
        Ok(())
    });
    // nginx forwards this request to the Python application, which uses Redis and PostgreSQL.
    let visits = || -> u64 {
        let rest = wait_page(lab, (address, 8080, "/visits"), "visits: ");
        rest.split_whitespace().next().unwrap().parse().unwrap()
    };
    let before = visits();
    assert!(visits() > before);
}

/// Waits until all tasks of the applications run on this node.
fn wait_moved(lab: &Lab, node: &Node) {
    let list = "service ps --filter desired-state=running --format {{.Node}}:{{.CurrentState}}";
    let expected = format!("{}:Running", node.name());
    wait_ok(&expected, || {
        let tasks = lab.node(0).run(&format!("{list} {}", APPLICATIONS.join(" ")));
        let moved = tasks.lines().filter(|task| task.starts_with(&expected));
        ensure!((moved.count(), tasks.lines().count()) == (TASKS, TASKS), tasks);
        Ok(())
    });
}

#[test]
fn applications_of_private_registry_move_to_new_node() {
    let download_all = |debian: &Debian| {
        let registry = DockerRegistry::download(debian)?;
        Ok((Packages::download(debian, &APPLICATIONS)?, registry))
    };
    let Some((packages, registry_package)) = download(download_all) else { return };
    let Some(mut lab) = harness::lab() else { return };
    let images = packages.write_images(lab.dir()).unwrap();
    lab.form_swarm(3, 2).unwrap(); // Three managers and two workers.
    let registry = start_registry(&mut lab, &registry_package);
    for (name, archive) in images {
        let archive = format!("oci-archive:{}", archive.display());
        skopeo(&lab, &archive, &format!("docker://{HOST}/{name}:1"));
    }

    create_services(&lab);
    use_applications(&lab, lab.node(4)); // A worker.
    debug_applications(&lab);

    registry.stop(&mut lab); // A new node must now get the images from the other nodes.
    let new_node = lab.add_node().unwrap();
    lab.node(new_node).start_daemon().unwrap();
    lab.join(new_node, "worker").unwrap();
    for name in APPLICATIONS {
        let constraint = format!("node.hostname=={}", lab.node(new_node).name());
        let update = "service update --detach --constraint-add";
        lab.node(0).run(&format!("{update} {constraint} {name}"));
    }
    wait_moved(&lab, lab.node(new_node));
    use_applications(&lab, lab.node(new_node));
}
