//! Vagrant and libvirt, running in a chroot with a separate Debian system, so that this host gets
//! neither libvirt's services nor its networks. It must run in the private PID, mount and network
//! namespaces that [`super::isolate`] creates, and ends with them.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use test_machine::{eventually, run};

use super::KERNEL_OPTIONS;
use super::system::{DEBIAN_12, System, create_cached};

const PACKAGES: &str = "vagrant,vagrant-libvirt,libvirt-daemon-system,libvirt-clients,\
    qemu-system-x86,qemu-utils,dnsmasq-base,iproute2,iptables,openssh-client,procps,tini";

/// The name of the Vagrant box, the image from which Vagrant creates machines.
const BOX: &str = "debian";

/// In the notation of the program `timeout`.
const COMMAND_TIMEOUT: &str = "25m";

/// Creates the Debian system in `dir` unless one with the same packages exists. Returns its root.
pub fn download(dir: &Path) -> Result<PathBuf> {
    create_cached(dir, "hypervisor", &[PACKAGES], |root| {
        eprintln!("Creating a Debian system with Vagrant and libvirt: about a minute");
        let mut create = Command::new("mmdebstrap");
        create.args(["--quiet", "--variant=essential", "--format=directory"]);
        create.args(["--dpkgopt=force-unsafe-io", "--include", PACKAGES]);
        run(create.arg(DEBIAN_12.name).arg(root)).map(drop)
    })
}

/// A running libvirt, and Vagrant with a box.
pub struct Hypervisor {
    root: PathBuf,
}

impl Hypervisor {
    /// Starts a copy of a system from [`download`] in `dir`, with a box from the disk of `guest`.
    pub fn start(system_root: &Path, guest: &System, dir: &Path) -> Result<Self> {
        let root = dir.join("hypervisor");
        // The script mounts a writable copy of the system at `root`, with `/debian.box` in it.
        let mut prepare = Command::new("sh");
        prepare.args(["-euc", include_str!("hypervisor.sh"), "hypervisor.sh"]);
        run(prepare.args([system_root, &root, guest.dir()]).arg(KERNEL_OPTIONS))?;
        let hypervisor = Self { root };
        // libvirt waits until a stopped QEMU has been reaped. This test is PID 1 but reaps no
        // orphans, so tini does that as a subreaper.
        hypervisor.run("setsid -f tini -s libvirtd > /libvirtd.log 2>&1")?;
        eventually("libvirt", || hypervisor.run("virsh uri").map(|_uri| true))?;
        hypervisor.run(&format!("vagrant box add {BOX} /debian.box; rm /debian.box"))?;
        Ok(hypervisor)
    }

    /// The root directory of the system, into which [`Self::run`] changes with chroot.
    pub fn root(&self) -> &Path {
        &self.root
    }

    /// Runs a shell script, which ends at the first error, and returns its output and error output.
    pub fn run(&self, script: &str) -> Result<String> {
        // Output goes to a file, because daemons that the script starts would keep a pipe open.
        let path = self.root.join("command.log");
        let log = File::create(&path)?;
        let mut command = Command::new("chroot");
        command.arg(&self.root).env_clear().envs([
            ("PATH", "/usr/sbin:/usr/bin:/sbin:/bin"),
            ("HOME", "/root"),
            ("LANG", "C.UTF-8"),
            ("VAGRANT_CHECKPOINT_DISABLE", "1"),
            ("SWARM_BOX", BOX),
        ]);
        command.args(["timeout", COMMAND_TIMEOUT, "sh", "-ec", script]);
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        let status = command.status().context("failed to run chroot")?;
        let bytes = fs::read(path)?;
        let text = String::from_utf8_lossy(&bytes);
        // Progress bars redraw their line after a carriage return. Keep only the last state.
        let lines = text.lines().filter_map(|line| line.rsplit('\r').next());
        let output = lines.collect::<Vec<_>>().join("\n");
        ensure!(status.success(), "{script}: {status}\n{output}");
        Ok(output)
    }
}
