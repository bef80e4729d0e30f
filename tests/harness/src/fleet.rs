//! Fresh machines that a client reaches through a real SSH server, and releases to install on them.
//!
//! Each is a node of a lab with its own `/etc`, `/usr` and `/var/lib`. A script stands in for
//! systemd. The client runs in the hub, and knows the machines as `n1`, `n2` and so on.

use std::fs::{self, File};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::{Context as _, Result};

use crate::image::{WEB_PORT, write_example_image};
use crate::load::Load;
use crate::programs::BIN_DIR_VAR;
use crate::{Finished, Lab, eventually, run, words};

/// A change for [`Fleet::other_release`] that makes the daemon exit at its start.
pub const CRASH: &str = "printf '#!/bin/sh\\nexit 1\\n' > swarmd";

const PUBLISHED_PORT: u16 = 8093;
pub(crate) const SSH_SERVER: &str = "/usr/sbin/sshd";
const WORKSPACE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");

pub struct Fleet {
    pub lab: Lab,
}

impl Fleet {
    /// Boots machines in a lab without nodes.
    pub fn new(lab: Lab, count: usize) -> Result<Self> {
        let mut fleet = Self { lab };
        let dir = fleet.dir();
        fs::create_dir(&dir)?;
        for key in ["host", "user"] {
            run(Command::new("ssh-keygen")
                .args(["-q", "-t", "ed25519", "-N", "", "-f"])
                .arg(dir.join(key)))?;
        }
        let path = dir.display();
        let mut config = format!("IdentityFile {path}/user\n");
        let server_config = format!(
            "HostKey {path}/host\nAuthorizedKeysFile {path}/user.pub\nStrictModes no\nPidFile none\n\
             Subsystem sftp internal-sftp\n\
             SetEnv PATH=/usr/local/sbin:/usr/local/bin:/usr/bin:/bin\n"
        );
        fs::write(dir.join("sshd_config"), server_config)?;
        fs::write(dir.join("systemctl"), include_str!("fleet/systemctl.sh"))?;
        for _ in 0..count {
            let index = fleet.lab.add_node()?;
            let node = fleet.lab.node(index);
            config += &format!("Host {}\nHostName {}\n", node.name(), node.address());
            fleet.boot(index)?;
        }
        configure_ssh(&dir, &config)?;
        Ok(fleet)
    }

    /// The home directory of the client, with its keys.
    pub fn dir(&self) -> PathBuf {
        self.lab.dir().join("client")
    }

    fn boot(&self, index: usize) -> Result<()> {
        let node = self.lab.node(index);
        let mut shell = node.command("sh")?;
        shell.args(["-c", include_str!("fleet/boot.sh"), "boot"]).arg(node.dir());
        // The programs of a release archive are relative links, which would break in another mount.
        let swarmd = fs::canonicalize(&self.lab.programs().swarmd)?;
        let programs = swarmd.parent().context("a program has a directory")?;
        run(shell.arg(node.cgroup_parent()).arg(self.dir()).arg(programs))?;
        let config = self.dir().join("sshd_config").display().to_string();
        node.launch(
            SSH_SERVER.as_ref(),
            &["-D".to_owned(), "-e".to_owned(), "-f".to_owned(), config],
        )?;
        eventually("the SSH server", || {
            node.inside(|| Ok(std::net::TcpStream::connect("127.0.0.1:22").is_ok()))
        })
    }

    /// Kills all processes of a machine, and boots it again.
    pub fn power_cycle(&mut self, index: usize) -> Result<()> {
        self.lab.node_mut(index).power_off();
        self.lab.node_mut(index).power_on()?;
        self.boot(index)
    }

    /// Runs a shell script as root on a machine, and returns its output.
    pub fn shell(&self, index: usize, script: &str) -> Result<String> {
        let mut shell = self.lab.node(index).command("sh")?;
        run(shell
            .env("PATH", "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin")
            .args(["-ec", script]))
    }

    /// A program on the client.
    pub fn command(&self, program: &Path) -> Command {
        let mut command = Command::new("nsenter");
        command.arg(format!("--net={}", self.lab.hub().path())).arg(program).env_clear();
        command
            .env("HOME", self.dir())
            .env("PATH", format!("{}:/usr/bin:/bin", self.dir().display()));
        command
    }

    /// Runs `swarmctl` on the client to its end.
    #[track_caller]
    pub fn finish(&self, line: &str) -> Finished {
        Finished::run(self.command(&self.lab.programs().swarmctl).args(words(line)), "")
    }

    /// Like [`Self::finish`], but fails unless the exit code is 0, and returns the output.
    pub fn swarmctl(&self, line: &str) -> Result<String> {
        run(self.command(&self.lab.programs().swarmctl).args(words(line)))
    }

    /// Starts `swarmctl` on the client. The returned file receives all that it prints.
    pub fn spawn(&self, line: &str) -> Result<(Child, PathBuf)> {
        let path = self.dir().join("output");
        let log = File::create(&path)?;
        let mut command = self.command(&self.lab.programs().swarmctl);
        command.args(words(line)).stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        Ok((command.spawn()?, path))
    }

    /// Starts a service with three replicas, and sends requests to it through the first machine.
    pub fn start_load(&self) -> Result<Load> {
        let image = self.dir().join("web.tar");
        write_example_image(&self.lab.programs().web, "1", &image)?;
        self.swarmctl(&format!("image load {}", image.display()))?;
        self.swarmctl(&format!(
            "service create --name web --replicas 3 -p {PUBLISHED_PORT}:{WEB_PORT} web:1"
        ))?;
        let address = self.lab.node(0).address();
        eventually("the service", || Ok(self.lab.fetch(address, PUBLISHED_PORT, "/").is_ok()))?;
        Ok(Load::start(&self.lab, &[(address, PUBLISHED_PORT).into()]))
    }

    /// Reboots the machines that have asked for it, and returns their indexes.
    pub fn serve_reboots(&mut self) -> Result<Vec<usize>> {
        let has_asked =
            |index: &usize| fs::remove_file(self.lab.node(*index).dir().join("reboot")).is_ok();
        let indexes: Vec<usize> = (0..self.lab.nodes().len()).filter(has_asked).collect();
        for index in &indexes {
            self.power_cycle(*index)?;
        }
        Ok(indexes)
    }

    /// The directory in which `cargo xtask dist` has packed the programs of the lab. It is kept
    /// next to them until they or the files in `deploy` change.
    pub fn release(&self) -> Result<PathBuf> {
        let swarmd = &self.lab.programs().swarmd;
        let programs = swarmd.parent().context("a program has a directory")?;
        let release = programs.join("fleet-release");
        // Tests in parallel share the directory.
        let lock = File::create(release.with_extension("lock"))?;
        lock.lock()?;
        let mut newest = 0;
        let scripts =
            ["install.sh", "upgrade.sh"].map(|name| Path::new(WORKSPACE).join("deploy").join(name));
        for input in scripts.iter().chain([swarmd, &self.lab.programs().swarmctl]) {
            newest = newest.max(input.metadata()?.mtime());
        }
        let version_file = release.join(format!("VERSION-{}", std::env::consts::ARCH));
        if !version_file.metadata().is_ok_and(|file| file.mtime() > newest) {
            let mut cargo =
                Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
            cargo
                .args(["xtask", "dist", "--archive"])
                .arg(format!("--output={}", release.display()));
            run(cargo.env(BIN_DIR_VAR, programs).current_dir(WORKSPACE))?;
        }
        Ok(release)
    }

    /// A copy of [`Self::release`], see [`copy_release`].
    pub fn other_release(&self, name: &str, change: &str) -> Result<PathBuf> {
        copy_release(&self.release()?, self.lab.dir(), name, change)
    }
}

/// Writes a program `ssh` to `home` that uses these settings instead of those of the user. A client
/// needs that directory at the start of its `PATH`.
pub fn configure_ssh(home: &Path, settings: &str) -> Result<()> {
    let dir = home.display();
    let defaults = format!(
        "UserKnownHostsFile {dir}/known_hosts\nStrictHostKeyChecking accept-new\nLogLevel ERROR\n"
    );
    fs::write(home.join("config"), defaults + settings)?;
    let wrapper = home.join("ssh");
    fs::write(&wrapper, format!("#!/bin/sh\nexec /usr/bin/ssh -F {dir}/config \"$@\"\n"))?;
    Ok(fs::set_permissions(wrapper, fs::Permissions::from_mode(0o755))?)
}

/// Copies the archives of a release to `parent/name`. Their version ends with `+` and the eight
/// characters of `name`. The shell script `change` runs in the directory of their programs.
pub fn copy_release(release: &Path, parent: &Path, name: &str, change: &str) -> Result<PathBuf> {
    let dir = parent.join(name);
    fs::create_dir(&dir)?;
    let mut shell = Command::new("sh");
    shell.args(["-c", include_str!("fleet/other_release.sh"), "other"]).arg(release);
    run(shell.args([name, change]).current_dir(&dir))?;
    Ok(dir)
}
