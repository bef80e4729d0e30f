//! The machines of the manual: a laptop and five servers on which swarm is installed, with DNS, a
//! certificate authority and a mirror of Docker Hub. The tutorial and the tests of pages use them.

mod blog;
mod guestbook;
pub mod images;
mod packages;
mod postgres;
mod screenshots;

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::time::Duration;

use anyhow::{Context as _, Result, bail};

pub use self::guestbook::debian_archive;
pub use self::packages::check_packages;
pub use self::postgres::Postgres;
use crate::applications::report_failed_download;
use crate::authority::Authority;
use crate::clients::Client;
use crate::fleet::Fleet;
use crate::registry::{LabRegistry, Settings};
use crate::server::Server;
use crate::{Lab, has_containers, has_package, postgres_cluster, run};

/// The index of the laptop. The servers `machine-1` to `machine-5` come before it.
pub const LAPTOP: usize = 5;

/// The names that lead to `machine-1`, for routes.
const HOSTS: [&str; 5] = [
    "shop.example.com",
    "staging.example.com",
    "www.example.com",
    "api.example.com",
    "preview.example.com",
];
const REGISTRY: &str = "registry.example.com";
const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
const POLL_INTERVAL: Duration = Duration::from_millis(20);

macro_rules! example_files {
    ($($name:literal),*) => {
        [$(($name, include_str!(concat!("../../../deploy/examples/", $name)))),*]
    };
}

/// The example applications. They are part of the program, which also runs without the repository.
const EXAMPLES: [(&str, &str); 20] = example_files!(
    "floating-address/compose.yaml",
    "floating-address/Dockerfile",
    "floating-address/move-address",
    "floating-address/start",
    "guestbook/compose.yaml",
    "guestbook/app/Dockerfile",
    "guestbook/app/alembic.ini",
    "guestbook/app/database.py",
    "guestbook/app/web.py",
    "guestbook/app/worker.py",
    "guestbook/app/migrations/env.py",
    "guestbook/app/migrations/versions/1.py",
    "shop/compose.yaml",
    "shop/redis.conf",
    "shop/Dockerfile",
    "shop/app/db.sh",
    "shop/app/web.sh",
    "shop/app/shipping.sh",
    "shop/app/site/health",
    "shop/app/site/cgi-bin/index.cgi"
);

pub struct Playground {
    /// Runs after `playground s3`.
    s3: Option<Server>,
    _authority: Authority,
    registry: LabRegistry,
    /// Last, so that the servers end before their directory is removed.
    fleet: Fleet,
}

impl Playground {
    /// Whether the running test can start a playground. If not, prints why it is skipped.
    #[must_use]
    pub fn is_testable() -> bool {
        has_containers()
            && Authority::is_installed()
            && has_package("sshd", "openssh-server")
            && has_package("script", "bsdutils")
            && images::directory().inspect_err(report_failed_download).is_ok()
    }

    /// Boots the machines in a lab without nodes. Their daemons run, but are in no swarm.
    pub fn start(lab: Lab) -> Result<Self> {
        let registry = LabRegistry::start(&lab, Settings::default())?;
        let downloads = images::directory()?;
        for (name, archive) in images::IMAGES {
            registry.add(name, &downloads.join(archive))?;
        }
        let fleet = Fleet::new(lab, LAPTOP + 1)?;
        let lab = &fleet.lab;
        let authority = Authority::start(lab, &HOSTS, lab.node(0).address())?;
        let [hub, _ipv6] = lab.outside_addresses();
        Authority::point(lab, REGISTRY, hub)?;
        Authority::point(lab, "s3.example.com", hub)?;
        let hosts =
            (0..LAPTOP).map(|index| format!("{} {}\n", lab.node(index).address(), name(index)));
        let config = format!(
            "{{\"registry-mirrors\": [\"http://{REGISTRY}:5000\"], \"insecure-registries\": [\"{REGISTRY}:5000\"]}}\n"
        );
        let hosts: String = hosts.collect();
        let playground = Self { s3: None, _authority: authority, registry, fleet };
        for (file, copy) in [("s3.crt", "certs/public.crt"), ("s3.key", "certs/private.key")] {
            playground.write(copy, &fs::read_to_string(downloads.join(file))?)?;
        }
        playground.write("hosts", &hosts)?;
        playground.write("daemon.json", &config)?;
        playground.write("upgrade", include_str!("../../../deploy/upgrade.sh"))?;
        playground.write("playground", include_str!("playground/playground.sh"))?;
        for (file, content) in EXAMPLES {
            playground.write(file, content)?;
        }
        std::thread::scope(|scope| {
            let playground = &playground;
            let threads: Vec<_> =
                (0..=LAPTOP).map(|index| scope.spawn(move || playground.prepare(index))).collect();
            threads.into_iter().try_for_each(|thread| thread.join().expect("it does not panic"))
        })?;
        Ok(playground)
    }

    pub fn lab(&self) -> &Lab {
        &self.fleet.lab
    }

    fn file(&self, name: &str) -> PathBuf {
        self.lab().dir().join("playground").join(name)
    }

    fn write(&self, name: &str, content: &str) -> Result<()> {
        let path = self.file(name);
        fs::create_dir_all(path.parent().unwrap_or(Path::new("/")))?;
        Ok(fs::write(path, content)?)
    }

    /// Completes the boot of a machine, and starts its daemon.
    fn prepare(&self, index: usize) -> Result<()> {
        let node = self.lab().node(index);
        let mut shell = self.command(index, "sh")?;
        shell.args(["-c", include_str!("playground/prepare.sh"), "prepare", &name(index)]);
        run(shell.arg(node.dir()).arg(self.lab().dir()))?;
        // The functions of the lab expect the socket in the node's directory.
        drop(fs::remove_file(node.socket())); // It is missing at the first boot.
        let pid = node.pid().context("the machine is on")?;
        Ok(symlink(format!("/proc/{pid}/root/run/swarm/swarmd.sock"), node.socket())?)
    }

    /// A program that runs on a machine, with the environment of a login.
    pub fn command(&self, index: usize, program: &str) -> Result<Command> {
        let mut command = self.lab().node(index).command(program)?;
        command.env_clear().envs([("PATH", PATH), ("HOME", "/root"), ("USER", "root")]);
        command.envs([("TERM", "xterm"), ("LANG", "C.UTF-8"), ("SHELL", "/bin/bash")]);
        Ok(command)
    }

    /// Runs a command on the laptop, with the input and output of this process.
    pub fn run_on_laptop(&mut self, line: &str) -> Result<ExitStatus> {
        let mut shell = self.command(LAPTOP, "bash")?;
        let mut child = shell.args(["-ec", &format!("cd; {line}")]).spawn()?;
        loop {
            if let Some(status) = child.try_wait()? {
                return Ok(status);
            }
            self.serve()?;
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Starts MinIO at `https://s3.example.com`, with the bucket `acme`, and provides restic.
    fn start_s3(&mut self) -> Result<()> {
        let minio = Client::Minio.install().context("the S3 server needs micromamba")?;
        let restic = Client::DebianRestic.install().context("failed to download restic")?;
        fs::copy(restic, self.file("restic"))?;
        fs::create_dir_all(self.file("s3/acme"))?;
        let command = format!(
            "HOME=$PWD MINIO_ROOT_USER=example-key MINIO_ROOT_PASSWORD=example-secret \
             MINIO_BROWSER=off MINIO_UPDATE=off {} server --certs-dir certs --address :443 s3",
            minio.display()
        );
        self.s3 = Some(self.lab().outside(|| Server::start(&self.file(""), "minio", &command))?);
        Ok(())
    }

    /// Reboots the machines that have requested it, and does what the command `playground` requests
    /// in the file `request`. That command waits until the file is gone.
    pub fn serve(&mut self) -> Result<()> {
        for index in self.fleet.serve_reboots()? {
            self.prepare(index)?;
        }
        let path = self.file("request");
        let Ok(request) = fs::read_to_string(&path) else { return Ok(()) };
        if request.trim() == "s3" {
            self.start_s3()?;
            return Ok(fs::remove_file(path)?);
        }
        if request.trim() == "blog" {
            self.provide_blog()?;
            return Ok(fs::remove_file(path)?);
        }
        if request.trim() == "postgres" {
            self.registry.add("library/postgres:15", &Postgres::Debian15.archive()?)?;
            return Ok(fs::remove_file(path)?);
        }
        if request.trim() == "postgres-cluster" {
            let name = format!("library/{}", postgres_cluster::BASE_IMAGE);
            self.registry.add(&name, &postgres_cluster::base_archive()?)?;
            postgres_cluster::copy_to(&self.file("postgres-cluster"))?;
            return Ok(fs::remove_file(path)?);
        }
        if request.trim() == "floating-address" {
            let packages = ["ca-certificates", "curl", "iproute2", "keepalived"];
            self.registry
                .add("library/debian:12-slim", &debian_archive("debian:12-slim", &packages)?)?;
            return Ok(fs::remove_file(path)?);
        }
        if request.trim() == "guestbook" {
            self.registry.add("library/python:3", &guestbook::python_archive()?)?;
            self.registry.add("library/postgres:17", &Postgres::Unstable17.archive()?)?;
            return Ok(fs::remove_file(path)?);
        }
        let (action, machine) =
            request.trim().split_once(' ').context("a request has two words")?;
        let index = (0..LAPTOP).find(|index| name(*index) == machine).context("no such machine")?;
        let node = self.fleet.lab.node_mut(index);
        match action {
            "unplug" => node.unplug()?,
            "plug" => node.plug()?,
            "power-off" => node.power_off(),
            "power-on" | "wipe" => {
                if action == "wipe" {
                    node.power_off();
                    fs::remove_dir_all(node.dir().join("system"))?;
                }
                self.fleet.power_cycle(index)?;
                self.prepare(index)?;
            }
            _ => bail!("unknown request {request:?}"),
        }
        Ok(fs::remove_file(path)?)
    }
}

fn name(index: usize) -> String {
    if index == LAPTOP { "laptop".to_owned() } else { format!("machine-{}", index + 1) }
}
