//! A client turns three fresh machines into a swarm through SSH, upgrades and reboots them, and
//! removes two of them again. One has an Arm processor, and two are reached by a user with sudo.
//! Afterwards, a removed machine is the server of the NFS example.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

use anyhow::{Context, Result, anyhow, ensure};
use harness::fleet::{configure_ssh, copy_release};
use harness::image::WEB_PORT;
use harness::machine::hub::{Hub, NAME as HUB, REGISTRY};
use harness::machine::isolate;
use harness::machine::system::{Server, System};
use harness::{Machine, Programs, busybox, eventually, words};

use crate::cluster::{self, CHANGE_TIMEOUT, print_duration};
use crate::installer::RELAXED_TIMEOUTS;
use crate::{Results, exit_on_signal};

const DEBIAN: Server = Server::Debian {
    release: "bookworm",
    packages: "nfs-kernel-server",
    setup: "useradd --create-home --password '' ubuntu
        echo 'ubuntu ALL=(ALL) NOPASSWD: ALL' > /etc/sudoers.d/ubuntu",
};

/// The machine numbers of the manager and the two workers. Other tests use lower ones.
const NUMBERS: [u8; 3] = [11, 12, 13];
const USERS: [&str; 3] = ["root", "ubuntu", "pi"];

/// The commit in the version of the second release.
const LATER: &str = "later000";

const NFS_EXAMPLE: &str = include_str!("../../../deploy/examples/nfs/compose.yaml");
const NFS_EXAMPLE_PORT: u16 = 8084;

/// Lists all that an installation could leave behind. systemd and sudo keep their own records.
const TRACES: &str = "
    find /etc /opt /usr/local /var/lib /var/tmp /tmp /sys/fs/cgroup/swarm* /run/swarm* /run/netns/* \
        -name 'systemd*' -not -path /etc/systemd -prune -o -path /var/lib/sudo -prune -o -print 2> /dev/null | sort
    ip -o link | cut -d : -f 2
    ! command -v nft > /dev/null || nft list tables
    systemctl list-units --all --no-legend 'swarm*'
    grep swarm /proc/mounts /etc/group
    pgrep -l 'swarm|busybox'
    true";

/// Runs `swarm-vm fleet DIRECTORY RELEASE [--keep]`. The release has the archives of both
/// architectures.
pub(crate) fn run(mut args: impl Iterator<Item = String>) -> Result<()> {
    let mut next_path =
        || args.next().map(PathBuf::from).context("usage: swarm-vm fleet DIRECTORY RELEASE");
    let dir = next_path()?;
    let release = next_path()?;
    let debian = System::of_server(&dir, "fleet", &DEBIAN, NUMBERS[0])?;
    let arm = System::of_server(&dir, "host_arm", &Server::Arm, NUMBERS[2])?;
    let machines_dir = dir.join("machines");
    isolate(&machines_dir)?;
    exit_on_signal()?;
    let hub = Hub::start(&machines_dir)?;
    let programs = [("amd64", busybox::PROGRAM.into()), ("arm64", arm.dir().join("busybox"))];
    let image = hub.push_busybox("1", &programs)?;
    let mut machines = vec![];
    for (number, system) in NUMBERS.into_iter().zip([&debian, &debian, &arm]) {
        let mut machine = Machine::new(number, system, &machines_dir)?;
        machine.power_on()?;
        machines.push(machine);
    }
    configure_ssh(&machines_dir, "")?;
    let fleet = Fleet { machines, swarmctl: Programs::find()?.swarmctl, home: machines_dir };

    let mut results = Results::default();
    results.record("machines_are_added_upgraded_rebooted_and_removed", || {
        fleet.test(&release, &image).map_err(|error| anyhow!("{error:#}\n{}", fleet.diagnosis()))
    });
    results.record("nfs_example_keeps_its_files_on_the_server", || fleet.test_nfs(&image));
    if args.any(|word| word == "--keep") {
        results.print_failures();
        cluster::wait_for_user(&fleet.machines)?;
    }
    results.finish()
}

struct Fleet {
    machines: Vec<Machine>,
    swarmctl: PathBuf,
    /// The home directory of the client.
    home: PathBuf,
}

impl Fleet {
    fn test(&self, release: &Path, image: &str) -> Result<()> {
        let later = copy_release(release, &self.home, LATER, "")?;
        self.machines.iter().try_for_each(prepare)?;
        let fresh = self.on_all(TRACES)?;
        let [manager, first, second] = [0, 1, 2]
            .map(|index| format!("ssh://{}@{}", USERS[index], self.machines[index].address()));

        let release = release.display();
        self.swarmctl(&format!("init {manager} --release {release} {RELAXED_TIMEOUTS}"))?;
        self.swarmctl(&format!("node add {first} {second} --release {release}"))?;
        self.swarmctl(&format!(
            "service create --detach --name web --mode global --publish {WEB_PORT}:80 \
             --stop-grace-period 1s {image} busybox httpd -f -h /"
        ))?;
        self.wait_served()?;

        let containers = self.on_all("pidof busybox")?;
        // Emulated machines need minutes for an installation.
        self.swarmctl(&format!("upgrade --release {} --return-after 15m", later.display()))?;
        let versions = self.swarmctl("node ls --format {{.EngineVersion}}")?;
        ensure!(versions.matches(LATER).count() == NUMBERS.len(), "the nodes have {versions}");
        ensure!(self.on_all("pidof busybox")? == containers, "a container was restarted");

        self.on_all("touch /run/reboot-required")?;
        self.swarmctl("node reboot --all --if-required")?;
        self.on_all("test ! -e /run/reboot-required")?;
        self.wait_served()?;

        self.swarmctl(&format!("node rm --yes {first} {second}"))?;
        let traces = self.on_all(TRACES)?;
        for (before, after) in fresh.iter().zip(&traces).skip(1) {
            let is_new = |line: &&str| !before.lines().any(|earlier| earlier == *line);
            let left: Vec<&str> = after.lines().filter(is_new).collect();
            ensure!(left.is_empty(), "the removal has left {left:#?}");
        }
        Ok(())
    }

    fn test_nfs(&self, image: &str) -> Result<()> {
        let [manager, server] = [&self.machines[0], &self.machines[1]];
        server.run("mkdir /srv/files && exportfs -o rw,sync,no_root_squash '*:/srv/files'")?;
        manager.run(&format!(
            "set -e
            cat > compose.yaml << 'END'\n{NFS_EXAMPLE}END
            NFS_SERVER={} BUSYBOX_IMAGE={image} swarmctl deploy --yes nfs
            swarmctl exec nfs_web.1 busybox sh -c 'echo kept > /files/note'
            swarmctl service update --force --quiet nfs_web",
            server.address()
        ))?;
        ensure!(server.run("cat /srv/files/note")? == "kept\n", "the server lacks the file");
        eventually("the new task", || Ok(manager.fetch(NFS_EXAMPLE_PORT, "/note")? == "kept\n"))
    }

    /// Runs a command on the client. The user sees its progress.
    fn swarmctl(&self, line: &str) -> Result<String> {
        let mut client = Command::new(&self.swarmctl);
        client.args(words(line)).env_clear().env("HOME", &self.home);
        client.env("PATH", format!("{}:/usr/bin:/bin", self.home.display()));
        let start = Instant::now();
        let output = harness::run(client.stderr(std::process::Stdio::inherit()))?;
        print_duration(&format!("swarmctl {line}"), start);
        Ok(output)
    }

    fn on_all(&self, script: &str) -> Result<Vec<String>> {
        self.machines.iter().map(|machine| machine.run(script)).collect()
    }

    /// Waits until each machine has a task, and responds at the published port.
    fn wait_served(&self) -> Result<()> {
        for machine in &self.machines {
            machine.wait_until("pidof busybox", CHANGE_TIMEOUT)?;
            eventually("the service", || Ok(machine.fetch(WEB_PORT, "/tag")? == "1"))?;
        }
        Ok(())
    }

    fn diagnosis(&self) -> String {
        let report = "uname -n; systemctl --failed --no-legend; journalctl -u swarmd -n 30 -o cat
            cat /var/lib/swarmd-upgrade/log || true";
        self.on_all(report).map_or_else(|error| format!("{error:#}"), |parts| parts.concat())
    }
}

/// Waits until a machine has booted, and makes it trust the registry of the test.
fn prepare(machine: &Machine) -> Result<()> {
    machine.wait_booted()?;
    let trust = format!(
        "systemctl is-system-running --wait | grep -x -e running -e degraded &&
        curl -fsS --create-dirs -o /etc/docker/certs.d/{REGISTRY}/ca.crt http://{HUB}/ca.crt"
    );
    machine.wait_until(&trust, CHANGE_TIMEOUT)
}
