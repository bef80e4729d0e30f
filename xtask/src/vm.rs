//! `vm`: packs the programs as a Debian package, and runs `tests/vm` on virtual machines with
//! several releases of Debian, and on *hosts*: kinds of servers, such as one with a firewall.

mod cgroups;

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};

use crate::build::{self, Executable};
use crate::dist::{self, Profile};
use crate::packages;

/// Debian 12, 11 and 13.
const RELEASES: [&str; 3] = ["bookworm", "bullseye", "trixie"];

/// The address at which `tests/vm` serves the installer and the archive to the machines.
const SITE_URL: &str = "https://10.0.0.254";

/// The names of all hosts start with this.
const HOST_PREFIX: &str = "host";

/// The host that needs the archive for Arm.
const ARM_HOST: &str = "host_arm";

/// The test of the tutorial's application on one host.
pub(crate) const TUTORIAL_HOST: &str = "host_ufw_tutorial";

/// The test in which a client installs, upgrades and removes machines.
const FLEET: &str = "fleet";

const PROGRAM: &str = "swarm-vm";

/// Names an existing archive for Arm, so that it need not be built.
const ARM_ARCHIVE_VAR: &str = "SWARM_ARM_ARCHIVE";

/// Gives the hosts and the fleet the programs of a release, which take 80 minutes of processor time.
const OPTIMIZED: &str = "--optimized";

pub(crate) fn run(arguments: &[&str]) -> Result<()> {
    packages::require_root("vm")?;
    packages::install(packages::VM);
    let (flags, others): (Vec<&str>, Vec<&str>) =
        arguments.iter().partition(|word| **word == OPTIMIZED);
    let options = others.as_slice();
    let profile = if flags.is_empty() { Profile::Dev } else { Profile::Release };
    let names_hosts = options.iter().any(|option| option.starts_with(HOST_PREFIX));
    ensure!(
        profile == Profile::Dev || names_hosts || matches!(options, [] | [FLEET, ..]),
        "{OPTIMIZED} only applies to the hosts and to {FLEET}"
    );
    if let ["cgroups", names @ ..] = options {
        return cgroups::run(names);
    }
    let built = build::vm_tests()?;
    let servers = Servers::new(&built, profile)?;
    if let [FLEET, fleet_options @ ..] = options {
        return servers.run_fleet(fleet_options);
    }
    if names_hosts {
        return servers.run_on_hosts(options);
    }
    let files = TestFiles::pack(&built)?;
    // `--keep`, which leaves the machines running, and the subset `--basic` use one release.
    let selects_one_release =
        |option: &&str| ["--keep", "--basic"].contains(option) || option.starts_with("--release=");
    if options.iter().any(selects_one_release) {
        return build::run(files.command().args(options));
    }
    let mut failed = vec![];
    for release in RELEASES {
        println!("\nDebian {release}");
        let mut command = files.command();
        command.arg(format!("--release={release}")).args(options);
        // The tests have already printed their failures.
        if build::run(&mut command).is_err() {
            failed.push(format!("Debian {release}"));
        }
    }
    if options.is_empty() {
        println!("\nHosts");
        if let Err(error) = servers.run_on_hosts(&[]) {
            failed.push(format!("the hosts: {error:#}"));
        }
        println!("\nCgroups");
        if let Err(error) = cgroups::run(&[]) {
            failed.push(format!("cgroups: {error:#}"));
        }
        println!("\nFleet");
        if let Err(error) = servers.run_fleet(&[]) {
            failed.push(format!("the fleet: {error:#}"));
        }
    }
    ensure!(failed.is_empty(), "tests failed on {}", failed.join(", "));
    Ok(())
}

/// The files that `swarm-vm`, the program of `tests/vm`, needs to run its tests.
pub(crate) struct TestFiles {
    /// Directory of the programs.
    programs: PathBuf,
    debian_package: PathBuf,
    /// Directory with the installer and an archive of the same programs, served at [`SITE_URL`].
    site: PathBuf,
    /// The tests of the container runtime, which run in the machines.
    runtime_tests: PathBuf,
}

impl TestFiles {
    pub(crate) fn pack(built: &[Executable]) -> Result<Self> {
        let programs = build::programs_directory(built)?;
        let is_runtime = |executable: &&Executable| {
            let Executable { is_test, package, selector, .. } = executable;
            *is_test && package == "swarm-shim" && selector == "--test runtime"
        };
        let runtime_tests = built.iter().find(is_runtime);
        let directory = work_directory(&programs)?;
        Ok(Self {
            debian_package: dist::test_package(&programs, &directory)?,
            site: dist::site::for_tests(&programs, &directory, SITE_URL)?,
            runtime_tests: runtime_tests.context("the runtime has tests")?.path.clone(),
            programs,
        })
    }

    /// Creates the disk of the machines beside other tests: quietly, and without slowing them down.
    pub(crate) fn create_disk(&self) -> Result<()> {
        let test_command = self.command();
        let mut create = Command::new("nice");
        create.args(["-n", "5"]).arg(test_command.get_program());
        create.args(test_command.get_args()).arg("--create-disk");
        create.env(build::BIN_DIR_VAR, &self.programs);
        build::run(create.stdout(Stdio::null()).stderr(Stdio::null()))
    }

    pub(crate) fn command(&self) -> Command {
        let mut command = Command::new(self.programs.join(PROGRAM));
        command.args([&self.debian_package, &self.runtime_tests, &self.site]);
        command.env(build::BIN_DIR_VAR, &self.programs);
        command
    }
}

/// The directory with the disks and the packages. The programs are in `target/TRIPLE/PROFILE`.
fn work_directory(programs: &Path) -> Result<PathBuf> {
    Ok(programs.ancestors().nth(2).context("programs are in target")?.join("vm"))
}

/// The tests whose machines start without swarm, and install it from an archive.
pub(crate) struct Servers {
    /// Directory of the programs of the tests.
    programs: PathBuf,
    profile: Profile,
    work_dir: PathBuf,
    /// Directory of the archives.
    release: PathBuf,
}

impl Servers {
    pub(crate) fn new(built: &[Executable], profile: Profile) -> Result<Self> {
        let programs = build::programs_directory(built)?;
        let work_dir = work_directory(&programs)?;
        Ok(Self { programs, profile, release: work_dir.join("archives"), work_dir })
    }

    fn pack(&self, architecture: &str) -> Result<PathBuf> {
        dist::archive_for_vm(architecture, self.profile, &self.programs, &self.release)
    }

    fn command(&self, test: &str) -> Command {
        let mut command = Command::new(self.programs.join(PROGRAM));
        command.env(build::BIN_DIR_VAR, &self.programs);
        command.arg(test).args([&self.work_dir, &self.release]);
        command
    }

    /// Packs the archives for the hosts that the options name, or for all, and returns the command
    /// that tests these hosts.
    pub(crate) fn prepare_hosts(&self, options: &[&str]) -> Result<Command> {
        self.pack("x86_64")?;
        let mut command = self.command("hosts");
        // Options select hosts by a part of their name, so `host` includes the Arm host.
        let needs_arm = options.is_empty() || options.iter().any(|name| ARM_HOST.contains(name));
        if needs_arm && std::env::var_os(ARM_ARCHIVE_VAR).is_none() {
            command.env(ARM_ARCHIVE_VAR, self.pack("aarch64")?);
        }
        command.args(options);
        Ok(command)
    }

    fn run_on_hosts(&self, options: &[&str]) -> Result<()> {
        build::run(&mut self.prepare_hosts(options)?)
    }

    fn run_fleet(&self, options: &[&str]) -> Result<()> {
        self.pack("x86_64")?;
        self.pack("aarch64")?;
        build::run(self.command(FLEET).args(options))
    }
}
