//! The programs and settings of the example's image as plain processes, which a careful operator
//! restarts. Each machine also has a proxy.

use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result};
use harness::{Lab, run};

use super::{Cluster, MACHINES, write_password};

/// The port of the proxies. The database has the usual one.
pub(super) const PORT: u16 = 6432;

/// The programs of a machine in the order of their start, each with its command.
const PROGRAMS: [(&str, &str); 3] =
    [("etcd", "start-etcd"), ("db", "start-db"), ("proxy", "haproxy -f /etc/haproxy/haproxy.cfg")];

pub(super) struct Plain {
    lab: Lab,
    /// It has the files of the image in `root`, and a directory for each program of each machine.
    dir: PathBuf,
}

impl Plain {
    /// `example` is the directory of the example, with the files of its image in `files.tar`.
    pub(super) fn unpack(mut lab: Lab, example: &Path) -> Result<Self> {
        let dir = lab.dir().join("plain");
        let root = dir.join("root");
        fs::create_dir_all(root.join("run/secrets"))?;
        run(Command::new("tar").arg("-xf").arg(example.join("files.tar")).current_dir(&root))?;
        fs::write(dir.join("member.sh"), include_str!("member.sh"))?;
        fs::copy(example.join("schema.sql"), root.join("schema.sql"))?;
        write_password(&lab, &root.join("run/secrets/password"))?;

        let mut hosts = "127.0.0.1 localhost\n".to_owned();
        for number in 1..=MACHINES.len() {
            let machine = lab.add_node()?;
            writeln!(hosts, "{} etcd{number} db{number}", lab.node(machine).address())?;
        }
        fs::write(root.join("etc/hosts"), hosts)?;
        // The names are fixed, so the proxies need no DNS server.
        let path = root.join("etc/haproxy/haproxy.cfg");
        let settings = fs::read_to_string(&path)?.replace("bind :5432", &format!("bind :{PORT}"));
        let lines = settings.split_inclusive('\n').filter(|line| !line.contains("resolv"));
        fs::write(path, String::from_iter(lines))?;
        Ok(Self { lab, dir })
    }

    pub(super) fn start(&self) -> Result<()> {
        MACHINES.into_iter().try_for_each(|machine| self.start_programs(machine))?;
        self.wait_until_healthy()?;
        self.control(0, "run", ("db", "migrate"))
    }

    /// Runs an action of `member.sh`.
    fn control(&self, machine: usize, action: &str, (name, command): (&str, &str)) -> Result<()> {
        let mut shell = self.lab.node(machine).command("sh")?;
        shell.arg(self.dir.join("member.sh")).args([action, &format!("{name}{}", machine + 1)]);
        run(shell.args(harness::words(command))).map(drop)
    }

    fn start_programs(&self, machine: usize) -> Result<()> {
        PROGRAMS.into_iter().try_for_each(|program| self.control(machine, "start", program))
    }
}

impl Cluster for Plain {
    fn lab(&self) -> &Lab {
        &self.lab
    }

    fn check(&self, machine: usize) -> Result<()> {
        self.control(machine, "run", ("etcd", "etcdctl endpoint health"))?;
        self.control(machine, "run", ("db", "check-db"))
    }

    fn leader(&self) -> Result<usize> {
        let ask = ("db", "curl --fail --silent --max-time 3 http://localhost:8008/primary");
        let is_leader = |machine: &usize| self.control(*machine, "run", ask).is_ok();
        MACHINES.into_iter().find(is_leader).context("no member is the leader")
    }

    fn update(&mut self) -> Result<()> {
        for program in PROGRAMS {
            for machine in MACHINES {
                self.control(machine, "stop", program)?;
                self.control(machine, "start", program)?;
                self.wait_until_healthy()?;
            }
        }
        Ok(())
    }

    fn reboot_all(&mut self) -> Result<()> {
        for machine in MACHINES {
            for program in PROGRAMS.into_iter().rev() {
                self.control(machine, "stop", program)?;
            }
            self.power_off(machine)?;
            self.power_on(machine)?;
            self.wait_until_healthy()?;
        }
        Ok(())
    }

    fn power_off(&mut self, machine: usize) -> Result<()> {
        self.lab.node_mut(machine).power_off();
        Ok(())
    }

    fn power_on(&mut self, machine: usize) -> Result<()> {
        self.lab.node_mut(machine).power_on()?;
        self.start_programs(machine)
    }
}
