//! The time from an edit of the example shop until its three replicas serve it.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use harness::clients::Client;
use harness::docker::Docker;
use harness::site::Site;
use harness::{Lab, LabOptions, Programs, busybox, dockerd, run, words};

use crate::results::{Results, measure_seconds};
use crate::{SwarmSize, busybox_swarm};

const RUNS: usize = 3;
const REPLICAS: usize = 3;
const REQUEST_PAUSE: Duration = Duration::from_millis(10);

const EXAMPLE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../deploy/examples/shop");
const HOST: &str = "shop.example.com";
/// The edited page. It prints the number of the edit and the host name of the replica.
const PAGE: &str = "/cgi-bin/edit.cgi";
const BUILD_BASE: &str = "build -q --file base --tag busybox:1.37 .";
const BUILD: &str = "build -q --tag shop:1 .";
const DEPLOY: &str = "deploy -q --wait-timeout 2m";

/// The lab has neither a certificate authority nor an image of Redis. An edit does not restart the
/// database, and the edited page does not use it.
const OVERRIDE: &str = "
services:
  web: {build: ., deploy: {labels: {swarm.route: 'shop.example.com,port=8080,tls=off'}}}
  db: {image: 'busybox:1.37', command: sleep 1000}
";

/// Compose has no templates in configs, and its engine does not see the files of the client.
const FOR_COMPOSE: &str = "
services: {db: {configs: !reset []}}
configs: !reset {}
secrets: {db_password: !override {environment: PASSWORD}}
";

/// A copy of the example, and the swarm that runs it.
struct Shop {
    lab: Lab,
    dir: PathBuf,
}

/// The result of an edit. The times are seconds since the edit.
struct Release {
    served: f64,
    returned: f64,
    failed_requests: u32,
}

pub(crate) fn measure(programs: &Programs, results: &mut Results) -> Result<()> {
    let shop = Shop::deploy(programs)?;
    let runs = (1..=RUNS).map(|number| shop.lab.outside(|| shop.release(number)));
    let releases = runs.collect::<Result<Vec<_>>>()?;
    let floors = (RUNS + 1..=2 * RUNS).map(|number| {
        shop.edit(number)?;
        measure_seconds(|| shop.ctl(BUILD).and_then(|()| shop.ctl("run --rm shop:1 true")))
    });
    results.add("edit.floor", "s", floors.collect::<Result<_>>()?);
    results.add("edit.served", "s", releases.iter().map(|release| release.served).collect());
    results.add("edit.returned", "s", releases.iter().map(|release| release.returned).collect());
    let failed: u32 = releases.iter().map(|release| release.failed_requests).sum();
    results.add("edit.failed", "requests", vec![failed.into()]);
    Ok(())
}

/// The same edit with Docker on one machine, until `compose up --build` has started the replicas.
pub(crate) fn with_docker(programs: &Programs, results: &mut Results) -> Result<()> {
    let mut lab = Lab::new(LabOptions::new(programs.clone()))?;
    let index = lab.add_node()?;
    dockerd::start(lab.node(index), &[])?;
    dockerd::import(lab.node(index), "busybox:1", &busybox::archive(&[])?, &[])?;
    let docker =
        Docker::with(lab.node(index), Client::Cli29, &[Client::Compose, Client::DebianBuildx]);
    let docker = docker.context("failed to download Docker's clients")?;
    let shop = Shop::copy(lab)?;
    fs::write(shop.dir.join("docker.yaml"), FOR_COMPOSE)?;
    let in_shop = |line: &str| {
        run(docker.command(&words(line)).env("PASSWORD", "password").current_dir(&shop.dir))
    };
    let up = "compose -f compose.yaml -f compose.override.yaml -f docker.yaml up -d --build";
    for command in [BUILD_BASE, BUILD, up] {
        in_shop(command)?;
    }
    let runs =
        (1..=RUNS).map(|number| measure_seconds(|| shop.edit(number).and_then(|()| in_shop(up))));
    results.add_peer("edit.served", "s", runs.collect::<Result<_>>()?);
    Ok(())
}

impl Shop {
    fn deploy(programs: &Programs) -> Result<Self> {
        let shop = Self::copy(busybox_swarm(programs, SwarmSize { managers: 1, workers: 2 })?)?;
        for command in [BUILD_BASE, BUILD, DEPLOY] {
            shop.ctl(command)?;
        }
        Ok(shop)
    }

    fn copy(lab: Lab) -> Result<Self> {
        let shop = Self { dir: lab.dir().join("shop"), lab };
        run(Command::new("cp").args(["-r", EXAMPLE]).arg(&shop.dir))?;
        let install = serde_json::json!([busybox::PROGRAM, "--install", "-s", "/bin"]);
        fs::write(shop.dir.join("base"), format!("FROM busybox:1\nRUN {install}\n"))?;
        fs::write(shop.dir.join("compose.override.yaml"), OVERRIDE)?;
        fs::write(shop.dir.join("db_password"), "password\n")?;
        shop.edit(0)?;
        Ok(shop)
    }

    fn ctl(&self, line: &str) -> Result<()> {
        run(self.lab.node(0).ctl_command(&words(line)).current_dir(&self.dir)).map(drop)
    }

    fn edit(&self, number: usize) -> Result<()> {
        let script = format!(
            "#!/bin/sh\nprintf 'Content-Type: text/plain\\r\\n\\r\\n{number} '\nhostname\n"
        );
        Ok(fs::write(self.dir.join(format!("app/site{PAGE}")), script)?)
    }

    /// Edits and deploys the shop, which builds it, and meanwhile requests the page through the manager.
    /// The edit is served once each new replica has answered, and no old one answers anymore.
    fn release(&self, number: usize) -> Result<Release> {
        let site = Site::http(HOST);
        let new_prefix = format!("{number} ");
        let started = Instant::now();
        self.edit(number)?;
        std::thread::scope(|scope| {
            let commands =
                scope.spawn(|| self.ctl(DEPLOY).map(|()| started.elapsed().as_secs_f64()));
            let mut new_pages = BTreeSet::new();
            let mut last_change = Duration::ZERO;
            let mut failed_requests = 0;
            while !commands.is_finished() {
                match site.get(self.lab.node(0).address(), PAGE, &[]) {
                    Ok(page) => {
                        if !page.starts_with(&new_prefix) || new_pages.insert(page) {
                            last_change = started.elapsed();
                        }
                    }
                    Err(error) => {
                        eprintln!("# request failed after {:?}: {error:#}", started.elapsed());
                        failed_requests += 1;
                    }
                }
                std::thread::sleep(REQUEST_PAUSE);
            }
            let returned = commands.join().expect("the commands do not panic")?;
            let served = (new_pages.len() == REPLICAS)
                .then_some(last_change.as_secs_f64())
                .with_context(|| format!("the new replicas have answered {new_pages:?}"))?;
            Ok(Release { served, returned, failed_requests })
        })
    }
}
