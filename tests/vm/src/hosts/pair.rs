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
use crate::cluster::{self, report};
use crate::installer::RELAXED_TIMEOUTS;

/// The host name of the route.
const ROUTE: &str = "web.example.com";
const ROUTE_PORT: u16 = 80;

/// The names of the secrets, which are also their contents. Each occupies a page of memory, so
/// several of them test hosts with larger pages.
const SECRETS: [&str; 5] = ["one", "two", "three", "four", "five"];

/// The command of the service: a web server whose page is the host name of its container.
const SERVE: &str =
    "sh -c 'trap exit TERM; mkdir -p /www; hostname > /www/index.html; httpd -f -h /www & wait'";

/// A manager and a worker.
pub(super) struct Pair<'a> {
    pub(super) nodes: [Node; 2],
    /// The test's own DNS server, registry and web server, whose page is its host name [`HUB`].
    pub(super) hub: &'a Hub,
    /// The architectures of the image, each with its busybox.
    pub(super) programs: &'a [(&'a str, PathBuf)],
}

impl Pair<'_> {
    pub(super) fn test(&self) -> Result<()> {
        self.run_steps().map_err(|error| {
            anyhow!("{error:#}\n{}", self.nodes.each_ref().map(Node::diagnosis).concat())
        })
    }

    fn run_steps(&self) -> Result<()> {
        self.on_both("boot", Node::wait_booted)?;
        self.on_both("install", Node::install)?;
        let image = self.pull_tag("1")?;
        measure("create the cluster and its service", || self.deploy(&image))?;
        self.on_both("build", |node| build(node, &image))?;
        self.check("check")?;
        if self.nodes.iter().any(|node| node.host.reload.is_some()) {
            self.on_both("reload the firewall", |node| {
                node.run(node.host.reload.unwrap_or_default()).map(drop)
            })?;
            self.check("check after the reload")?;
        }
        self.on_both("reboot", |node| {
            node.machine.reboot()?;
            node.wait_booted()
        })?;
        // The registry must still be reachable after the reboot.
        self.pull_tag("2")?;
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

    /// Pulls a new image on both nodes, and returns its name.
    fn pull_tag(&self, tag: &str) -> Result<String> {
        let image = self.hub.push_busybox(tag, self.programs)?;
        self.on_both("pull", |node| {
            node.wait_until("swarmctl info")?;
            node.run(&format!("swarmctl pull {image}"))?;
            ensure!(
                self.hub.has_served_blob(node.machine.address()),
                "the node did not use the registry"
            );
            Ok(())
        })?;
        Ok(image)
    }

    fn deploy(&self, image: &str) -> Result<()> {
        let [manager, worker] = &self.nodes;
        let address = manager.machine.address();
        manager.run(&format!("swarmctl init --advertise-addr {address} {RELAXED_TIMEOUTS}"))?;
        let token = manager.run("swarmctl join-token --quiet worker")?;
        worker.run(&format!("swarmctl join --token {} {address}:2377", token.trim()))?;
        let secrets = SECRETS.join(" ");
        // With this constraint, the worker serves routes too.
        let create = format!(
            "swarmctl update --route-constraint node.platform.os==linux
            swarmctl network create front
            for name in {secrets}; do echo $name | swarmctl secret create $name -; done
            swarmctl service create --detach --name web --replicas 2 --replicas-max-per-node 1 \
                --network front --publish {WEB_PORT}:80 --route {ROUTE},tls=off \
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
        measure("exec", || (1..=2).try_for_each(|slot| self.check_task(slot)))
    }

    /// Checks that a task has its secrets, and reaches the hub, both tasks and the published ports.
    fn check_task(&self, slot: u8) -> Result<()> {
        let [manager, worker] = self.nodes.each_ref().map(|node| node.machine.address());
        let secrets = SECRETS.join(" ");
        let script = format!(
            "for name in {secrets}; do grep -x $name /run/secrets/$name; done
            tasks=$(nslookup -type=a tasks.web. | sed -n \"/^Name/,\\$s/^Address: //p\")
            test $(echo $tasks | wc -w) = 2
            for server in {HUB} $tasks web {manager}:{WEB_PORT} {worker}:{WEB_PORT}; do
                timeout 10 wget -O- http://$server
            done"
        );
        self.nodes[0].wait_until(&format!("swarmctl exec web.{slot} sh -ec '{script}'"))
    }

    /// Opens the SSH port on hosts with ufw, and waits while the user looks at the machines.
    pub(super) fn wait_for_user(&self) -> Result<()> {
        for node in &self.nodes {
            node.run("! command -v ufw || ufw allow ssh")?;
        }
        cluster::wait_for_user(self.nodes.iter().map(|node| &node.machine))
    }
}

/// Runs a step and prints its duration.
fn measure(name: &str, step: impl FnOnce() -> Result<()>) -> Result<()> {
    let start = Instant::now();
    step().with_context(|| name.to_owned())?;
    report(name, start);
    Ok(())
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
        fetch.args(["10", busybox::PROGRAM, "wget", "-qO-", "-Y", "off", "--header"]);
        pages.insert(harness::run(fetch.arg(format!("Host: {ROUTE}")).arg(&url))?);
        Ok(if pages.len() == 2 { Ok(()) } else { Err(format!("{pages:?}")) })
    })
}
