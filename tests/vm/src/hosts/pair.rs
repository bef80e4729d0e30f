//! The test of two hosts: runs the commands of the README, and checks the resulting service.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::process::Command;
use std::time::Instant;

use anyhow::{Context, Result, anyhow, ensure};
use harness::image::WEB_PORT;
use harness::machine::hub::{Hub, NAME as HUB};
use harness::{busybox, wait_for};

use super::node::Node;
use crate::cluster::{self, print_duration};
use crate::installer::RELAXED_TIMEOUTS;

const ROUTE: &str = "web.example.com";
const ROUTE_PORT: u16 = 80;
const MANAGER_PORT: u16 = 2377;
/// The service has one task on each node.
const REPLICAS: usize = 2;

/// The names of the secrets, which are also their contents. Each occupies a page of memory, so
/// several of them test hosts with larger pages.
const SECRETS: [&str; 5] = ["one", "two", "three", "four", "five"];

/// The command of the service: a web server whose page is the host name of its container.
const SERVE: &str =
    "sh -c 'trap exit TERM; mkdir -p /www; hostname > /www/index.html; httpd -f -h /www & wait'";

pub(super) struct Pair<'a> {
    pub(super) nodes: [Node; 2], // The manager and the worker.
    /// The test's own DNS server, registry and web server, whose page is its host name [`HUB`].
    pub(super) hub: &'a Hub,
    /// The busybox program for each architecture of the test's image.
    pub(super) busybox_by_architecture: &'a [(&'a str, PathBuf)],
}

impl Pair<'_> {
    pub(super) fn test(&self) -> Result<()> {
        let diagnosis = |node: &Node| node.diagnosis("swarmctl service ps --no-trunc web");
        let result = self.run_steps();
        result.map_err(|error| {
            anyhow!("{error:#}\n{}", self.nodes.each_ref().map(diagnosis).concat())
        })
    }

    fn run_steps(&self) -> Result<()> {
        self.on_both("boot", Node::wait_booted)?;
        self.on_both("install", Node::install)?;
        let image = self.push_and_pull("1")?;
        measure("create the cluster and its service", || self.deploy(&image))?;
        self.on_both("build", |node| build(node, &image))?;
        self.check("check")?;
        if self.nodes.iter().any(|node| node.host.reload.is_some()) {
            self.on_both("reload the firewall", |node| {
                node.host.reload.map_or(Ok(()), |script| node.run(script).map(drop))
            })?;
            self.check("check after the reload")?;
        }
        self.on_both("reboot", |node| {
            node.machine.reboot()?;
            node.wait_booted()
        })?;
        // The registry must still be reachable after the reboot.
        self.push_and_pull("2")?;
        self.check("check after the reboot")
    }

    /// Runs a step on both nodes at the same time.
    fn on_both(&self, name: &str, step: impl Fn(&Node) -> Result<()> + Sync) -> Result<()> {
        let run = |node: &Node| measure(&format!("{}: {name}", node.host.name), || step(node));
        let [manager, worker] = &self.nodes;
        std::thread::scope(|scope| {
            let worker_thread = scope.spawn(|| run(worker));
            match (run(manager), worker_thread.join().expect("steps do not panic")) {
                (Err(first), Err(second)) => Err(anyhow!("{first:#}\n{second:#}")),
                (first, second) => first.and(second),
            }
        })
    }

    /// Pushes a new image to the hub, pulls it on both nodes, and returns its name.
    fn push_and_pull(&self, tag: &str) -> Result<String> {
        let image = self.hub.push_busybox(tag, self.busybox_by_architecture)?;
        self.on_both("pull", |node| {
            node.wait_until("swarmctl info")?;
            node.run(&format!("swarmctl pull {image}"))?;
            let is_served = self.hub.has_served_blob(node.machine.address());
            ensure!(is_served, "the node did not use the registry");
            Ok(())
        })?;
        Ok(image)
    }

    fn deploy(&self, image: &str) -> Result<()> {
        let [manager, worker] = &self.nodes;
        let address = manager.machine.address();
        manager.run(&format!("swarmctl init --advertise-addr {address} {RELAXED_TIMEOUTS}"))?;
        let token = manager.run("swarmctl join-token --quiet worker")?;
        // The client stops waiting after 20 s, but the node continues to join.
        worker.run(&format!(
            "swarmctl join --token {} {address}:{MANAGER_PORT} ||
            test $(swarmctl info --format '{{{{.Swarm.LocalNodeState}}}}') != inactive",
            token.trim()
        ))?;
        let secrets = SECRETS.join(" ");
        // With this constraint, the worker serves routes too.
        let create = format!(
            "swarmctl update --route-constraint node.platform.os==linux
            swarmctl network create front
            for name in {secrets}; do echo $name | swarmctl secret create $name -; done
            swarmctl service create --detach --name web --replicas {REPLICAS} --network front \
                --replicas-max-per-node 1 --publish {WEB_PORT}:80 --route {ROUTE},tls=off \
                $(printf -- '--secret %s ' {secrets}) {image} {SERVE}"
        );
        manager.run(&create).map(drop)
    }

    /// Checks the service from each node, from its container and from outside.
    fn check(&self, name: &str) -> Result<()> {
        self.on_both(name, |node| {
            node.wait_until("swarmctl ps --format '{{.Names}}' | grep '^web\\.'")?;
            wait_for_both_tasks(node, WEB_PORT)?;
            wait_for_both_tasks(node, ROUTE_PORT)?;
            node.wait_until(&format!("curl -fsS --max-time 10 http://127.0.0.1:{WEB_PORT}"))?;
            node.check_host()
        })?;
        measure("exec", || (1..=REPLICAS).try_for_each(|slot| self.check_task(slot)))
    }

    /// Checks that a task has its secrets, and reaches the hub, both tasks and the published ports.
    fn check_task(&self, slot: usize) -> Result<()> {
        let [manager, _worker] = &self.nodes;
        let [first_ip, second_ip] = self.nodes.each_ref().map(|node| node.machine.address());
        let secrets = SECRETS.join(" ");
        // `sed` prints the addresses after the line `Name`, which omits that of the DNS server.
        let script = format!(
            "for name in {secrets}; do grep -x $name /run/secrets/$name; done
            tasks=$(nslookup -type=a tasks.web. | sed -n \"/^Name/,\\$s/^Address: //p\")
            test $(echo $tasks | wc -w) = {REPLICAS}
            for server in {HUB} $tasks web {first_ip}:{WEB_PORT} {second_ip}:{WEB_PORT}; do
                timeout 10 wget -O- http://$server
            done"
        );
        manager.wait_until(&format!("swarmctl exec web.{slot} sh -ec '{script}'"))
    }

    /// Waits while the user looks at the machines. The user needs SSH, which ufw would block.
    pub(super) fn wait_for_user(&self) -> Result<()> {
        for node in &self.nodes {
            node.run("! command -v ufw || ufw allow ssh")?;
        }
        cluster::wait_for_user(self.nodes.iter().map(|node| &node.machine))
    }
}

pub(super) fn measure<T>(name: &str, step: impl FnOnce() -> Result<T>) -> Result<T> {
    let start = Instant::now();
    let value = step().with_context(|| name.to_owned())?;
    print_duration(name, start);
    Ok(value)
}

/// Builds an image with a step that needs the network, and runs it.
fn build(node: &Node, image: &str) -> Result<()> {
    let output = node.run(&format!(
        "mkdir /root/context
        cd /root/context
        printf '%s\\n' 'FROM {image}' 'RUN wget -O /page http://{HUB}' > Dockerfile
        swarmctl build --tag built . >&2
        swarmctl run --rm built busybox cat /page"
    ))?;
    ensure!(output == HUB, "the image contains {output:?}");
    Ok(())
}

/// Waits until this test has received the pages of both tasks through one port of a node.
fn wait_for_both_tasks(node: &Node, port: u16) -> Result<()> {
    let url = format!("http://{}:{port}", node.machine.address());
    let mut pages = BTreeSet::new();
    wait_for(&format!("both tasks at {url}"), || {
        let mut fetch = Command::new("timeout");
        // `-Y off` disables the proxy.
        fetch.args(["10", busybox::PROGRAM, "wget", "-qO-", "-Y", "off", "--header"]);
        pages.insert(harness::run(fetch.arg(format!("Host: {ROUTE}")).arg(&url))?);
        // The inner error means "not yet", so the attempt is repeated.
        Ok(if pages.len() == REPLICAS { Ok(()) } else { Err(format!("{pages:?}")) })
    })
}
