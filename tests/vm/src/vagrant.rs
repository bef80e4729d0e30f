//! `vagrant up` with libvirt, in a checkout without a release archive, so that Vagrant builds one.

use std::net::IpAddr;
use std::path::Path;
use std::process::Command;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use harness::image::WEB_PORT;
use harness::machine;
use harness::machine::hypervisor::Hypervisor;
use harness::{run, wait_for};

use crate::cluster::{CHANGE_TIMEOUT, print_duration};
use crate::installer::{FreshInput, RELAXED_TIMEOUTS, TEST_ADDRESS};

/// The last parts of the addresses that the Vagrantfile gives its machines in 192.168.56.0/24.
const MANAGER: u8 = 11;
const WORKER_1: u8 = 12;
const WORKER_2: u8 = 13;
/// Enough requests in a row to reach each of the three replicas twice.
const REQUESTS: usize = 6;

/// Replaces `deploy/build.sh`, which would take a day with emulation, and has a test of its own. It
/// expects a source archive `$1` without `target`, 2 processors and about 4 GB of memory, and
/// downloads the finished archive to the directory `$2`. [`create_checkout`] replaces `URL`.
const BUILD: &str = "
    set -eux
    tar -tzf \"$1\" | grep -x ./deploy/build.sh
    [ \"$(tar -tzf \"$1\" | grep -c target)\" = 0 ]
    [ \"$(nproc)\" = 2 ]
    [ \"$(awk '/MemTotal/ { print $2 }' /proc/meminfo)\" -gt 3700000 ]
    mkdir \"$2\"
    cd \"$2\"
    curl -fsS -O URL -O URL.sha256
    echo 1.2.3 > VERSION-x86_64";

pub(crate) fn vagrant_creates_a_swarm_that_heals(fresh: &mut FreshInput) -> Result<()> {
    let download = fresh.hypervisor_download.take().context("Vagrant was downloaded")?;
    let hypervisor_root = match download {
        Ok(root) => root,
        Err(error) => {
            println!("missing: cannot download Debian packages: {error:#} (Vagrant)");
            return Ok(());
        }
    };
    let server = fresh.serve(&fresh.release)?;
    // The shell expands the pattern to the name of the release archive.
    let expanded =
        run(Command::new("sh").args(["-c", "echo swarmd-*.tar.gz"]).current_dir(&fresh.release))?;
    let archive = expanded.trim();
    let url = format!("https://{TEST_ADDRESS}/{archive}");
    let host = Hypervisor::start(&hypervisor_root, &fresh.system, &fresh.dir)?;
    let checkout = host.root().join("swarm");
    create_checkout(&checkout, &url)?;
    let vagrant = Vagrant { host: &host };

    let output = vagrant.step("vagrant up")?;
    ensure!(output.matches("building it once").count() == 1, "{output}");
    let saved_archive = checkout.join("target/dist").join(archive);
    run(Command::new("cmp").arg(saved_archive).arg(fresh.release.join(archive)))?;
    ensure!(checkout.join("target/dist/VERSION-x86_64").exists(), "the release has no version");
    vagrant.on_manager(&format!("sudo swarmctl update {RELAXED_TIMEOUTS}"))?;
    vagrant.wait_for_nodes("manager-1 Ready worker-1 Ready worker-2 Ready")?;
    vagrant.on_manager(&format!(
        "sudo swarmctl image load /root/web.tar && sudo swarmctl service create --quiet --name web \
         --replicas 3 --publish {WEB_PORT}:{WEB_PORT} --route web.test,port={WEB_PORT},tls=off web:1"
    ))?;
    let distinct_nodes = "uniq";
    vagrant.wait_for_task_nodes(distinct_nodes, "manager-1 worker-1 worker-2")?;
    wait_served(&[MANAGER, WORKER_1, WORKER_2])?;
    wait_for("the route", || {
        let mut curl = Command::new("curl");
        curl.args(["-fsS", "-m", "10", "--noproxy", "*", "-H", "Host: web.test"]);
        let route_url = format!("http://192.168.56.{MANAGER}/");
        Ok(run(curl.arg(route_url)).map_err(|error| format!("{error:#}")))
    })?;

    // A worker loses its power, and its task moves to another machine.
    vagrant.step("vagrant halt -f worker-2")?;
    let start = Instant::now();
    vagrant.wait_for_nodes("manager-1 Ready worker-1 Ready worker-2 Down")?;
    let count_on_other_nodes = "grep -cv worker-2";
    vagrant.wait_for_task_nodes(count_on_other_nodes, "3")?;
    wait_served(&[MANAGER, WORKER_1])?;
    print_duration("three tasks on the other machines", start);

    // The machine returns as the same node. `SWARM_ARCHIVE` replaces the local build with the URL.
    let downloads = || server.output().matches(&format!("{archive}\n")).count();
    let before = downloads();
    let output = vagrant.step(&format!("SWARM_ARCHIVE={url} vagrant up --provision worker-2"))?;
    ensure!(output.contains("is already installed"), "{output}");
    ensure!(downloads() == before + 1, "{}", server.output());
    vagrant.wait_for_nodes("manager-1 Ready worker-1 Ready worker-2 Ready")?;
    wait_served(&[WORKER_2])?;

    vagrant.step("vagrant destroy -f")?;
    let leftovers =
        host.run("virsh -q list --all; virsh -q vol-list default | sed /vagrant_box_image/d")?;
    ensure!(leftovers.trim().is_empty(), "{leftovers}");
    Ok(())
}

/// Copies `deploy`, with a build that downloads `url`.
fn create_checkout(checkout: &Path, url: &str) -> Result<()> {
    std::fs::create_dir_all(checkout.join("target/debug"))?;
    let deploy = concat!(env!("CARGO_MANIFEST_DIR"), "/../../deploy");
    run(Command::new("cp").args(["-r", deploy]).arg(checkout))?;
    // This directory would make Vagrant use the developer's own machines.
    run(Command::new("rm").arg("-rf").arg(checkout.join("deploy/vagrant/.vagrant")))?;
    Ok(std::fs::write(checkout.join("deploy/build.sh"), BUILD.replace("URL", url))?)
}

/// Waits until these machines answer several requests in a row at the published port.
fn wait_served(machines: &[u8]) -> Result<()> {
    for &number in machines {
        let address = IpAddr::from([192, 168, 56, number]);
        wait_for("the published port", || {
            let answers =
                (0..REQUESTS).try_for_each(|_| machine::fetch(address, WEB_PORT, "/").map(drop));
            Ok(answers.map_err(|error| format!("{error:#}")))
        })?;
    }
    Ok(())
}

/// Runs commands in the directory of the Vagrantfile.
struct Vagrant<'a> {
    host: &'a Hypervisor,
}

impl Vagrant<'_> {
    fn run(&self, command: &str) -> Result<String> {
        self.host.run(&format!("cd /swarm/deploy/vagrant; {command}"))
    }

    fn step(&self, command: &str) -> Result<String> {
        let start = Instant::now();
        let output = self.run(command)?;
        print_duration(command, start);
        Ok(output)
    }

    fn on_manager(&self, script: &str) -> Result<()> {
        let escaped = script.replace('\'', r"'\''"); // For use between single quotes.
        self.run(&format!("vagrant ssh manager-1 -c '{escaped}' -- -T")).map(drop)
    }

    /// Waits until a command prints these words. The manager repeats it, as Vagrant starts slowly.
    fn wait_for_output(&self, command: &str, words: &str) -> Result<()> {
        self.on_manager(&format!(
            "until [ \"$({command} | xargs)\" = '{words}' ]; do
                 [ $SECONDS -lt {} ] || {{ sudo swarmctl node ls; sudo swarmctl service ps web; exit 1; }}
                 sleep 1
             done",
            CHANGE_TIMEOUT.as_secs()
        ))
    }

    fn wait_for_nodes(&self, expected: &str) -> Result<()> {
        let list = "sudo swarmctl node ls --format '{{.Hostname}} {{.Status}}' | sort";
        self.wait_for_output(list, expected)
    }

    /// Waits until the command `filter` turns the sorted nodes of running tasks into these words.
    fn wait_for_task_nodes(&self, filter: &str, words: &str) -> Result<()> {
        let list = "sudo swarmctl service ps web --filter desired-state=running \
                    --format '{{.Node}} {{.CurrentState}}' | awk '$2 == \"Running\" { print $1 }' | sort";
        self.wait_for_output(&format!("{list} | {filter}"), words)
    }
}
