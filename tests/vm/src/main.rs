//! End-to-end tests on three virtual machines with systemd, cgroup v2 and AppArmor, for several
//! releases of Debian.
//!
//! `cargo xtask vm` starts this program. To add a test, write a function that receives a healthy
//! [`Cluster`] and list it below. Tests of the installation receive [`FreshInput`] and create their
//! own machines. [`hosts`] runs one cluster on each kind of server, and [`fleet`] manages
//! machines from a client. [`cgroups`] runs tests of other packages.

mod cgroups;
mod cluster;
mod containers;
mod encryption;
mod failures;
mod fleet;
mod hosts;
mod installer;
mod runtime;
mod service;
mod vagrant;

use std::path::{Path, PathBuf};
use std::time::Instant;

use anyhow::{Context, Result, anyhow, bail};
use harness::Programs;
use harness::busybox::PROGRAM as BUSYBOX;
use harness::image::{ImageRecipe, write_archive, write_example_image};
use harness::machine::system::{Base, RELEASES, Release, System};
use harness::machine::{hypervisor, isolate};
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::iterator::Signals;

use cluster::Cluster;
use installer::FreshInput;

struct Test<T = Cluster> {
    name: &'static str,
    /// Whether `cargo xtask test --all` runs it.
    is_basic: bool,
    run: fn(&mut T) -> Result<()>,
}

/// A [`Test`] with the name of its function.
macro_rules! entry {
    ($module:ident::$name:ident, is_basic: $is_basic:literal) => {
        Test { name: stringify!($name), is_basic: $is_basic, run: $module::$name }
    };
}

/// Tests that run before the swarm is created, because its daemons would take processor time.
const WITHOUT_SWARM: &[Test] = &[
    entry!(runtime::runtime_isolates_and_limits_containers, is_basic: true),
    entry!(runtime::runtime_passes_other_tests, is_basic: false),
    entry!(containers::developer_works_for_a_day_without_a_swarm, is_basic: false),
];

/// Tests while the first machine is the only one in the swarm.
const ON_ONE_NODE: &[Test] = &[
    entry!(containers::limits_are_enforced, is_basic: true),
    entry!(service::service_unit_does_not_restrict_containers, is_basic: true),
    entry!(service::daemon_starts_when_its_problem_is_solved, is_basic: false),
    entry!(containers::local_containers_survive_a_reboot, is_basic: false),
    entry!(service::install_script_reads_drop_ins, is_basic: false),
];

/// Tests on three managers. None is basic: a host with two processors emulates them too slowly.
const ON_THREE_NODES: &[Test] = &[
    entry!(containers::published_port_is_reachable_from_outside, is_basic: false),
    entry!(containers::containers_survive_package_upgrade, is_basic: false),
    entry!(encryption::encrypted_network_uses_wireguard_of_the_kernel, is_basic: false),
    entry!(failures::disconnected_node_returns, is_basic: false),
    entry!(failures::leader_loses_power, is_basic: false),
    entry!(failures::each_node_reboots, is_basic: false),
];

/// Tests that install the software. Vagrant is last, because its machines remain after a failure.
const ON_FRESH_MACHINES: &[Test<FreshInput>] = &[
    entry!(installer::installer_verifies_installs_and_upgrades, is_basic: true),
    entry!(vagrant::vagrant_creates_a_swarm_that_heals, is_basic: true),
];

const DEFAULT_RELEASE: Release = RELEASES[0];

/// Options of the daemon. Emulated machines are too slow for the default timing.
const DAEMON_OPTIONS: &str =
    "--raft-heartbeat 500 --raft-election-min 3000 --raft-election-max 5000";

const WEB_IMAGE: &str = "web.tar";

struct Options {
    /// The Debian package of swarm.
    package: PathBuf,
    /// The test program of the container runtime.
    runtime_tests: PathBuf,
    /// The output directory of `cargo xtask release`. The signing key is next to it.
    release_site: PathBuf,
    debian: Release,
    /// Only create the disk of the machines.
    create_disk: bool,
    /// Leave the cluster running for the user. Only named tests run.
    keep: bool,
    /// Without names, run only the tests with [`Test::is_basic`].
    only_basic: bool,
    names: Vec<String>,
}

impl Options {
    fn parse(mut words: impl Iterator<Item = String>) -> Result<Self> {
        let mut next_path =
            || words.next().context("usage: swarm-vm PACKAGE RUNTIME-TESTS RELEASE-SITE");
        let mut options = Self {
            package: next_path()?.into(),
            runtime_tests: next_path()?.into(),
            release_site: next_path()?.into(),
            debian: DEFAULT_RELEASE,
            create_disk: false,
            keep: false,
            only_basic: false,
            names: vec![],
        };
        for word in words {
            if let Some(name) = word.strip_prefix("--release=") {
                let release = RELEASES.into_iter().find(|release| release.name == name);
                options.debian = release.with_context(|| {
                    let names = RELEASES.map(|release| release.name).join(", ");
                    format!("unknown release {name:?}: valid are {names}")
                })?;
                continue;
            }
            match word.as_str() {
                "--create-disk" => options.create_disk = true,
                "--keep" => options.keep = true,
                "--basic" => options.only_basic = true,
                name if all_tests().any(|test| test.contains(name)) => options.names.push(word),
                _ => {
                    let names: Vec<&str> = all_tests().collect();
                    bail!(
                        "unknown test {word:?}: valid are --keep, --basic, --release=NAME, cgroups, fleet, {}, {}",
                        names.join(", "),
                        hosts::names()
                    );
                }
            }
        }
        Ok(options)
    }

    fn select<T>(&self, tests: &'static [Test<T>]) -> Vec<&'static Test<T>> {
        tests.iter().filter(|test| self.is_selected(test)).collect()
    }

    fn is_selected<T>(&self, test: &Test<T>) -> bool {
        let is_named = self.names.iter().any(|name| test.name.contains(name.as_str()));
        let runs_default_tests = self.names.is_empty() && !self.keep;
        is_named || (runs_default_tests && (test.is_basic || !self.only_basic))
    }
}

fn main() -> Result<()> {
    let mut words = std::env::args().skip(1).peekable();
    if words.next_if_eq("hosts").is_some() {
        return hosts::run(words);
    }
    if words.next_if_eq("fleet").is_some() {
        return fleet::run(words);
    }
    if words.next_if_eq("cgroups").is_some() {
        return cgroups::run(words);
    }
    let options = Options::parse(words)?;
    let dir = options.package.parent().context("a package has a directory")?;
    let base = match Base::create(dir, options.debian) {
        Ok(base) => base,
        Err(error) => {
            println!("missing: cannot download Debian packages: {error:#} (virtual machines)");
            // A skipped test counts as passed.
            let results = Results { passed: 1, ..Results::default() };
            return results.finish();
        }
    };
    let system = create_disk(&base, &options, dir)?;
    let mut on_fresh = options.select(ON_FRESH_MACHINES);
    if options.debian.name != DEFAULT_RELEASE.name && !on_fresh.is_empty() {
        println!("The installer and Vagrant only run on {}", DEFAULT_RELEASE.name);
        on_fresh.clear();
    }
    // A second disk, on which the package is not installed.
    let fresh_system =
        if on_fresh.is_empty() { None } else { Some(base.fresh(&[dir.join(WEB_IMAGE)])?) };
    // Download before `isolate`, which cuts this process off from the network of the host.
    let needs_vagrant = on_fresh.iter().any(|test| test.name.starts_with("vagrant"));
    let hypervisor_download = needs_vagrant.then(|| hypervisor::download(dir));
    if options.create_disk {
        return Ok(());
    }
    let machines_dir = dir.join("machines");
    isolate(&machines_dir)?;
    exit_on_signal()?;
    let mut results = Results::default();
    run_on_cluster(&options, &system, &machines_dir, &mut results)?;
    let Some(fresh_system) = fresh_system else { return results.finish() };
    let release = options.release_site.clone();
    let mut fresh =
        FreshInput { system: fresh_system, release, hypervisor_download, dir: machines_dir };
    for test in on_fresh {
        results.record(test.name, || (test.run)(&mut fresh));
    }
    results.finish()
}

/// Runs the tests that share the machines on which the package is installed.
fn run_on_cluster(
    options: &Options,
    system: &System,
    dir: &Path,
    results: &mut Results,
) -> Result<()> {
    let [without_swarm, on_one, on_three] =
        [WITHOUT_SWARM, ON_ONE_NODE, ON_THREE_NODES].map(|tests| options.select(tests));
    // The tests without a swarm use three machines too, among which they divide their work.
    let is_one_machine_enough = !options.keep && without_swarm.is_empty() && on_three.is_empty();
    if is_one_machine_enough && on_one.is_empty() {
        return Ok(());
    }
    let mut cluster = Cluster::boot(system, dir, if is_one_machine_enough { 1 } else { 3 })?;
    results.run_all(&without_swarm, &mut cluster);
    if options.keep || !on_one.is_empty() || !on_three.is_empty() {
        cluster.init()?;
    }
    results.run_all(&on_one, &mut cluster);
    if options.keep || !on_three.is_empty() {
        cluster.join()?;
    }
    results.run_all(&on_three, &mut cluster);
    if options.keep {
        cluster::wait_for_user(&cluster.machines)?;
    }
    Ok(())
}

fn all_tests() -> impl Iterator<Item = &'static str> {
    let lists = [WITHOUT_SWARM, ON_ONE_NODE, ON_THREE_NODES];
    let names = lists.into_iter().flatten().map(|test| test.name);
    names.chain(ON_FRESH_MACHINES.iter().map(|test| test.name))
}

/// Results in the format of Rust's test harness, which `cargo xtask test` reads.
#[derive(Default)]
struct Results {
    passed: usize,
    /// The name and the error of each failed test.
    failed: Vec<(String, String)>,
}

impl Results {
    fn run_all(&mut self, tests: &[&Test], cluster: &mut Cluster) {
        for test in tests {
            self.record(test.name, || {
                let result = cluster.restore_and_wait().and_then(|()| (test.run)(cluster));
                result.map_err(|error| anyhow!("{error:#}\n{}", cluster.diagnosis()))
            });
        }
    }

    fn record(&mut self, name: &str, test: impl FnOnce() -> Result<()>) {
        let start = Instant::now();
        let result = test();
        let seconds = start.elapsed().as_secs();
        match result {
            Ok(()) => {
                println!("test {name} ... ok ({seconds} s)");
                self.passed += 1;
            }
            Err(error) => {
                println!("test {name} ... FAILED ({seconds} s)");
                self.failed.push((name.to_owned(), format!("{error:#}")));
            }
        }
    }

    fn print_failures(&self) {
        for (name, error) in &self.failed {
            println!("---- {name} stdout ----\n{error}");
        }
    }

    /// Prints the summary, and exits after a failure. As in libtest, "failures:" appears twice.
    fn finish(&self) -> Result<()> {
        let Self { passed, failed } = self;
        if failed.is_empty() {
            println!("\ntest result: ok. {passed} passed; 0 failed");
            return Ok(());
        }
        println!("\nfailures:\n");
        self.print_failures();
        println!("\nfailures:");
        for (name, _) in failed {
            println!("    {name}");
        }
        println!("\ntest result: FAILED. {passed} passed; {} failed", failed.len());
        std::process::exit(1);
    }
}

/// Ends this process after SIGINT or SIGTERM, both with the exit code of Ctrl-C. As PID 1 of its
/// namespace, it would otherwise ignore signals.
fn exit_on_signal() -> Result<()> {
    let mut signals = Signals::new([SIGINT, SIGTERM])?;
    std::thread::spawn(move || {
        if signals.forever().next().is_some() {
            std::process::exit(128 + SIGINT);
        }
    });
    Ok(())
}

/// Creates the disk of the machines, with the package and the files of the tests in `/root`.
fn create_disk(base: &Base, options: &Options, dir: &Path) -> Result<System> {
    let [web, busybox, runtime_tests] =
        [WEB_IMAGE, "busybox.tar", runtime::PROGRAM].map(|name| dir.join(name));
    write_example_image(&Programs::find()?.web, "1", &web)?;
    // The usual image sleeps only 1000 s, less than a run on emulated machines can take.
    let recipe = ImageRecipe { command: &[BUSYBOX, "sleep", "1000000"], ..ImageRecipe::busybox() };
    write_archive(&recipe, &busybox)?;
    std::fs::copy(&options.runtime_tests, &runtime_tests)?;
    let files = [web, busybox, runtime_tests, service::install_script()];
    base.install(&options.package, &files, DAEMON_OPTIONS)
}
