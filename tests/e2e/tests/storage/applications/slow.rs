//! Real applications from a real registry.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{IpAddr, TcpStream};
use std::time::Duration;

use anyhow::{Result, ensure};
use harness::applications::Packages;
use harness::debian::Debian;
use harness::docker_registry::{DockerRegistry, HOST};
use harness::{Lab, Node, wait_ok};

use super::{download, skopeo_copy, start_registry, wait_page};
use crate::storage::debugging::debug_applications;

/// `visits` is a Python application that uses Redis and PostgreSQL.
const APPLICATIONS: [&str; 4] = ["redis", "postgres", "visits", "nginx"];
/// The tasks of all applications once they are constrained to one node: `visits` has two replicas.
const TASKS: usize = 5;
const REDIS_PORT: u16 = 6379;
const NGINX_PORT: u16 = 8080;

/// Creates the services of the applications, with a network, a password and published ports.
fn create_services(lab: &Lab) {
    let password = lab.dir().join("database-password");
    std::fs::write(&password, "correct horse").unwrap();
    lab.node(0).run(&format!("secret create database-password {}", password.display()));
    lab.node(0).run("network create --driver overlay back");
    let create = |name: &str, flags: &str| {
        let image = format!("{HOST}/{name}:1");
        lab.node(0).run(&format!("service create -d --network back --name {name} {flags} {image}"));
    };
    // Both databases will move to a new node without their data.
    let cache = "--constraint node.role==worker --label swarm.disposable=/data";
    create("redis", &format!("--publish {REDIS_PORT}:{REDIS_PORT} {cache}"));
    let with_password = "--secret database-password --constraint node.role==worker";
    let password_file = "POSTGRES_PASSWORD_FILE=/run/secrets/database-password";
    create("postgres", &format!("{with_password} --env {password_file} --accept unkept-data"));
    create("visits", &format!("{with_password} --replicas 2"));
    create("nginx", &format!("--publish {NGINX_PORT}:80 --mode global"));
}

/// Sends commands to Redis and returns the lines of the responses. `$N` is the length of a value.
fn query_redis(lab: &Lab, address: IpAddr, commands: &[&str]) -> Result<Vec<String>> {
    lab.outside(|| {
        let mut stream = TcpStream::connect((address, REDIS_PORT))?;
        stream.set_read_timeout(Some(Duration::from_secs(2)))?;
        stream.write_all(format!("{}\r\n", commands.join("\r\n")).as_bytes())?;
        stream.shutdown(std::net::Shutdown::Write)?;
        Ok(BufReader::new(stream).lines().collect::<Result<_, _>>()?)
    })
}

/// Sends real requests to all applications, through this node.
fn use_applications(lab: &Lab, node: &Node) {
    let address = node.address();
    wait_page(lab, address, NGINX_PORT, "/", "Welcome to nginx!");
    wait_ok("Redis", || {
        let responses = query_redis(lab, address, &["PING", "SET color blue", "GET color"])?;
        ensure!(responses == ["+PONG", "+OK", "$4", "blue"], "{responses:?}");
        Ok(())
    });
    // nginx forwards this request to `visits`.
    let visits = || -> u64 {
        let after_label = wait_page(lab, address, NGINX_PORT, "/visits", "visits: ");
        after_label.split_whitespace().next().unwrap().parse().unwrap()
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
        ensure!(tasks.lines().count() == TASKS, tasks);
        ensure!(tasks.lines().all(|task| task.starts_with(&expected)), tasks);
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
        let source = format!("oci-archive:{}", archive.display());
        skopeo_copy(&lab, &source, &format!("docker://{HOST}/{name}:1"));
    }

    create_services(&lab);
    let worker = lab.node(4);
    use_applications(&lab, worker);
    debug_applications(&lab); // These checks share the swarm, whose start is slow.

    registry.stop(&mut lab); // A new node must now get the images from the other nodes.
    let new_node = lab.add_node().unwrap();
    lab.node(new_node).start_daemon().unwrap();
    lab.join(new_node, "worker").unwrap();
    let constraint = format!("node.hostname=={}", lab.node(new_node).name());
    for name in APPLICATIONS {
        let update = "service update --detach --accept unkept-data";
        lab.node(0).run(&format!("{update} --constraint-add {constraint} {name}"));
    }
    wait_moved(&lab, lab.node(new_node));
    use_applications(&lab, lab.node(new_node));
}
