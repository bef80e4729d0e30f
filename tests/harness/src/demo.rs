//! The steps of the demo: a swarm that runs its services while containers and nodes fail.
//!
//! `cargo xtask demo` prints them, and the end-to-end tests run the same steps.

use std::path::PathBuf;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use test_machine::{eventually, wait_for};

use crate::image::{WEB_PORT, write_example_image};
use crate::registry::{LabRegistry, Settings};
use crate::{Lab, Node, Signal, words};

/// Receives the output of the demo.
pub trait Reporter {
    /// Prints the description of a step.
    fn report(&mut self, text: &str);
    /// Prints a command with its output.
    fn show(&mut self, command: &str, output: &str);
}

/// Discards the output, for tests.
#[derive(Clone, Copy, Debug, Default)]
pub struct Silent;

impl Reporter for Silent {
    fn report(&mut self, _: &str) {}
    fn show(&mut self, _: &str, _: &str) {}
}

pub struct Demo<'a> {
    /// Its nodes, managers first.
    pub lab: &'a mut Lab,
    reporter: &'a mut dyn Reporter,
    /// The user's image archive, which replaces the example. It need not serve HTTP.
    custom_image: Option<PathBuf>,
    /// `None` until [`Self::start_registry`]. Without it, the nodes must already have the images.
    registry: Option<LabRegistry>,
}

pub const MANAGERS: usize = 3;
pub const WORKERS: usize = 2;

/// The published port of the service with the canary.
const SHOP_PORT: u16 = 8000;

/// With this many requests, the number of responses from the canary is its share in percent.
const REQUESTS: usize = 100;

impl<'a> Demo<'a> {
    /// Creates a demo in an empty lab, which runs `image` instead of the example if given.
    pub fn new(lab: &'a mut Lab, reporter: &'a mut dyn Reporter, image: Option<PathBuf>) -> Self {
        Self { lab, reporter, custom_image: image, registry: None }
    }

    pub fn run(&mut self) -> Result<()> {
        self.form_swarm()?;
        self.start_registry()?;
        self.create_web()?;
        self.create_second_service()?;
        self.kill_container()?;
        self.kill_worker()?;
        self.kill_leader()?;
        self.scale()?;
        self.update()?;
        self.canary()?;
        self.logs()?;
        self.reporter.report("All services kept running.");
        Ok(())
    }

    pub fn form_swarm(&mut self) -> Result<()> {
        self.reporter
            .report("Creating a swarm of five nodes with `swarmctl init` and `swarmctl join`.");
        let start = Instant::now();
        self.lab.form_swarm(MANAGERS, WORKERS)?;
        self.wait_nodes_ready(MANAGERS + WORKERS)?;
        self.reporter.report(&format!("All nodes are ready after {}.", seconds_since(start)));
        self.show(&["node", "ls"])
    }

    /// Starts a registry with both versions of the example image, or with the user's image.
    pub fn start_registry(&mut self) -> Result<()> {
        let registry = LabRegistry::start(self.lab, Settings::default())?;
        self.reporter.report(&format!(
            "Starting a registry at {}. One node downloads each image from it, the others from \
             this node.",
            registry.host()
        ));
        for version in ["1", "2"] {
            let archive = match &self.custom_image {
                Some(archive) => archive.clone(),
                None => self.example_archive(version)?,
            };
            registry.add(&format!("web:{version}"), &archive)?;
        }
        self.registry = Some(registry);
        Ok(())
    }

    fn example_archive(&self, version: &str) -> Result<PathBuf> {
        let archive = self.lab.dir().join(format!("web-{version}.tar"));
        write_example_image(&self.lab.programs().web, version, &archive)?;
        Ok(archive)
    }

    pub fn create_web(&mut self) -> Result<()> {
        let image = self.web_image("1");
        self.reporter
            .report("Creating a service with five replicas, one per node, on the host network.");
        let start = Instant::now();
        self.show(&words(&format!(
            "service create --name web --replicas 5 --replicas-max-per-node 1 --network host \
             --restart-delay 0s --update-monitor 1s --detach {image}"
        )))?;
        self.wait_replicas("web", "5/5")?;
        self.reporter.report(&format!("Five replicas are running after {}.", seconds_since(start)));
        self.show(&["service", "ps", "web"])?;
        if self.custom_image.is_some() {
            self.reporter.report("Skipping HTTP requests, because the image is not the example.");
            return Ok(());
        }
        self.expect_page_on_all_nodes("version 1")
    }

    fn web_image(&self, version: &str) -> String {
        match &self.registry {
            Some(registry) => format!("{}/web:{version}", registry.host()),
            None => format!("web:{version}"),
        }
    }

    /// Creates a second service, which is scaled later.
    pub fn create_second_service(&mut self) -> Result<()> {
        self.reporter.report("Creating a second service with two replicas.");
        let image = self.web_image("1");
        self.manager()?.try_run(&format!(
            "service create --name second --replicas 2 --restart-delay 0s --detach {image}"
        ))?;
        self.wait_replicas("second", "2/2")
    }

    pub fn kill_container(&mut self) -> Result<()> {
        let first_worker = MANAGERS;
        let node = self.lab.node(first_worker);
        let victim = *node.container_pids()?.first().context("a container runs on the worker")?;
        let name = node.name().to_owned();
        self.reporter
            .report(&format!("Killing a container on {name} (PID {victim}) with SIGKILL."));
        let start = Instant::now();
        node.signal(victim, Signal::KILL)?;
        wait_for("a replacement of the container", || {
            let history =
                self.manager()?.try_run("service ps web second --format {{.CurrentState}}")?;
            let has_failed = history.lines().any(|state| state.starts_with("Failed"));
            Ok(if has_failed { Ok(()) } else { Err(history) })
        })?;
        self.wait_all_running()?;
        self.reporter
            .report(&format!("Its replacement is running after {}.", seconds_since(start)));
        self.show(&["service", "ps", "web"])
    }

    /// Powers off a worker. Its tasks are rescheduled, or wait if no other node is suitable.
    pub fn kill_worker(&mut self) -> Result<()> {
        let worker = MANAGERS + WORKERS - 1;
        let name = self.lab.node(worker).name().to_owned();
        self.reporter.report(&format!(
            "Powering off worker {name}. Load balancing skips it within a second, and its tasks \
             are replaced after 2 seconds (--replace-after)."
        ));
        let start = Instant::now();
        self.lab.node_mut(worker).power_off();
        self.wait_replicas("second", "2/2")?;
        self.wait_replicas("web", "4/5")?;
        self.reporter.report(&format!(
            "Its tasks run on other nodes after {}. `web` waits for a fifth node, because it is \
             limited to one replica per node.",
            seconds_since(start)
        ));
        self.show(&["node", "ls"])?;
        self.reporter.report(&format!("Powering on {name}."));
        let start = Instant::now();
        self.lab.node_mut(worker).power_on()?;
        self.lab.node(worker).start_daemon()?;
        self.wait_replicas("web", "5/5")?;
        self.reporter
            .report(&format!("`web` has five replicas again after {}.", seconds_since(start)));
        Ok(())
    }

    /// Powers off the leader and waits until a new leader accepts writes.
    pub fn kill_leader(&mut self) -> Result<()> {
        let leader = self.leader_index()?;
        let name = self.lab.node(leader).name().to_owned();
        self.reporter.report(&format!("Powering off the leader, {name}."));
        self.lab.node_mut(leader).power_off();
        let start = Instant::now();
        wait_for("a write to be accepted", || {
            let label = format!("touched={}", start.elapsed().as_millis());
            let update = ["service", "update", "--detach", "--label-add", &label, "second"];
            Ok(self.manager()?.ctl(&update).map(drop).map_err(|error| format!("{error:#}")))
        })?;
        self.reporter
            .report(&format!("The new leader accepts writes after {}.", seconds_since(start)));
        self.lab.node_mut(leader).power_on()?;
        self.lab.node(leader).start_daemon()?;
        self.wait_replicas("web", "5/5")?;
        self.reporter.report(&format!("{name} has rejoined."));
        self.show(&["node", "ls"])
    }

    pub fn scale(&mut self) -> Result<()> {
        self.reporter.report("Scaling the second service to 20 replicas.");
        let start = Instant::now();
        self.manager()?.ctl(&["service", "scale", "--detach", "second=20"])?;
        self.wait_replicas("second", "20/20")?;
        self.reporter.report(&format!("20 replicas are running after {}.", seconds_since(start)));
        self.show(&["service", "ls"])
    }

    /// Updates `web` to the second image.
    pub fn update(&mut self) -> Result<()> {
        self.reporter.report("Updating `web` to a new image, two replicas at a time.");
        let start = Instant::now();
        let image = self.web_image("2");
        self.manager()?.try_run(&format!(
            "service update --image {image} --force --update-parallelism 2 --detach web"
        ))?;
        wait_for("the update to complete", || {
            let inspect = ["service", "inspect", "--format", "{{.UpdateStatus.State}}", "web"];
            let state = self.manager()?.ctl(&inspect)?;
            Ok(if state.trim() == "completed" { Ok(()) } else { Err(state) })
        })?;
        self.wait_replicas("web", "5/5")?;
        self.reporter.report(&format!("The update is complete after {}.", seconds_since(start)));
        self.show(&["service", "ps", "web"])?;
        if self.custom_image.is_some() {
            return Ok(());
        }
        self.expect_page_on_all_nodes("version 2")
    }

    /// Tries a new version of a service with a published port, and rolls it back.
    fn canary(&mut self) -> Result<()> {
        self.reporter.report("Trying a new version on a tenth of the connections.");
        let [old, new] = ["1", "2"].map(|version| self.web_image(version));
        // The user's own image may not listen at the port of the example, so no port is published.
        let mut create = "service create --detach --name shop --replicas 3".to_owned();
        if self.custom_image.is_none() {
            create = format!("{create} --publish {SHOP_PORT}:{WEB_PORT}");
        }
        self.manager()?.try_run(&format!("{create} {old}"))?;
        self.wait_replicas("shop", "3/3")?;
        self.show(&words(&format!("service update --image {new} --update-steps 10% shop")))?;
        self.show(&["service", "ps", "shop"])?;
        self.show_canary_percent(10)?;
        self.reporter.report("Rolling the canary back. The stable tasks keep running.");
        self.show(&["service", "rollback", "shop"])?;
        self.show_canary_percent(0)
    }

    /// Waits until version 2 answers this many of [`REQUESTS`] requests, and shows the numbers.
    fn show_canary_percent(&mut self, expected: usize) -> Result<()> {
        if self.custom_image.is_some() {
            return Ok(());
        }
        let address = self.manager()?.address();
        let new_count = wait_for("the share of version 2", || {
            let mut count = 0;
            for _ in 0..REQUESTS {
                if self.lab.fetch(address, SHOP_PORT, "/")?.contains("version 2") {
                    count += 1;
                }
            }
            Ok(if count == expected { Ok(count) } else { Err(format!("{count} %")) })
        })?;
        let counts = format!("version 1: {}\nversion 2: {new_count}\n", REQUESTS - new_count);
        let command = format!("curl http://{address}:{SHOP_PORT}/    # {REQUESTS} times");
        self.reporter.show(&command, &counts);
        Ok(())
    }

    pub fn logs(&mut self) -> Result<()> {
        self.reporter.report("Reading the logs of all replicas on one manager.");
        let logs = self.manager()?.ctl(&["service", "logs", "--tail", "100", "web"])?;
        if self.custom_image.is_none() {
            for node in self.lab.nodes() {
                // Each line starts with its task and node, such as `web.1.ID@n1 `.
                let mark = format!("@{} ", node.name());
                ensure!(logs.contains(&mark), "no line of {} in:\n{logs}", node.name());
            }
        }
        self.reporter.show("swarmctl service logs --tail 100 web", &logs);
        Ok(())
    }

    fn expect_page_on_all_nodes(&mut self, expected: &str) -> Result<()> {
        let mut pages = String::new();
        for node in self.lab.nodes() {
            let page = wait_for(&format!("a page from {}", node.name()), || {
                Ok(self
                    .lab
                    .fetch(node.address(), WEB_PORT, "/")
                    .map_err(|error| format!("{error:#}")))
            })?;
            ensure!(page.contains(expected), "{} answered {page:?}", node.name());
            pages += &format!("{}: {page}", node.address());
        }
        self.reporter.show(&format!("curl http://<each node>:{WEB_PORT}/"), &pages);
        Ok(())
    }

    /// The first manager that is powered on.
    fn manager(&self) -> Result<&Node> {
        let mut managers = self.lab.nodes().iter().take(MANAGERS);
        managers.find(|node| node.is_on()).context("no manager is switched on")
    }

    fn leader_index(&self) -> Result<usize> {
        wait_for("a leader", || self.lab.current_leader().map(Ok))
    }

    fn wait_nodes_ready(&self, count: usize) -> Result<()> {
        eventually("the nodes to be ready", || self.lab.check_nodes_ready(count).map(|()| true))
    }

    /// Waits until `service ls` shows `replicas`, such as `4/5`, for the service.
    fn wait_replicas(&self, service: &str, replicas: &str) -> Result<()> {
        wait_for(&format!("{service} to be at {replicas}"), || {
            let list =
                self.manager()?.ctl(&["service", "ls", "--format", "{{.Name}} {{.Replicas}}"])?;
            // A remark can follow the numbers, as in `5/5 (max 1 per node)`.
            let wanted = format!("{service} {replicas}");
            let is_listed =
                list.lines().any(|line| line == wanted || line.starts_with(&format!("{wanted} ")));
            Ok(if is_listed { Ok(()) } else { Err(list) })
        })
    }

    pub fn wait_all_running(&self) -> Result<()> {
        wait_for("all replicas to run", || {
            let list = self.manager()?.ctl(&["service", "ls", "--format", "{{.Replicas}}"])?;
            let are_complete = list.lines().all(|line| {
                // The numbers are the first word of a line such as `5/5 (max 1 per node)`.
                let counts = line.split(' ').next().unwrap_or("");
                counts.split_once('/').is_some_and(|(running, wanted)| running == wanted)
            });
            Ok(if are_complete { Ok(()) } else { Err(list) })
        })
    }

    /// Runs `swarmctl` on the first manager that is on, and reports the command and its output.
    fn show(&mut self, args: &[&str]) -> Result<()> {
        let output = self.manager()?.ctl(args)?;
        self.reporter.show(&format!("swarmctl {}", args.join(" ")), &output);
        Ok(())
    }
}

fn seconds_since(start: Instant) -> String {
    format!("{:.2} s", start.elapsed().as_secs_f64())
}
