//! `test`: checks the code, builds the programs and the tests, and runs the tests. With names or a
//! package, it builds and runs only the tests that match.
//!
//! `--all` adds the virtual machines, the tests in modules named `slow`, and all repetitions of the
//! others. It also installs cargo-deny, and checks the code of the benchmarks.

mod idle;
mod jobs;
mod results;
mod skips;

use std::process::Command;
use std::time::Instant;

use anyhow::Result;

use self::jobs::{Size, Tests};
use self::results::{Environment, Obstacle, Results};
use crate::build::{self, Benchmarks, Executable};
use crate::dist::Profile;
use crate::selection::{self, Selection};
use crate::{check, packages, vm};

/// Runs the checks and the tests that `[--all] [-p PACKAGE] [NAME...]` selects.
pub(crate) fn run(arguments: &[&str]) -> Result<()> {
    packages::require_mount_namespaces()?;
    let (size, filters) = split_size(arguments);
    let is_whole_workspace = filters.is_empty();
    let selection = if is_whole_workspace { None } else { Some(Selection::parse(&filters)?) };
    let tests = build_and_install(selection.as_ref(), size)?;
    let uses_vms = size == Size::Long && is_whole_workspace;
    // Without names, all tests of the executables run.
    let names = selection.map(|selected| selected.names).unwrap_or_default();

    let start = Instant::now();
    let plan = jobs::plan(&tests, &names, size)?;
    // If the user has named only slow tests, they run without `--all` and need their tools.
    if size == Size::Short && plan.has_slow_tests() {
        packages::install(packages::SLOW_TEST);
    }
    let (mut results, vm_tests) = std::thread::scope(|scope| {
        let preparation = uses_vms.then(|| scope.spawn(|| prepare_vms(&tests.executables)));
        let job_results = plan.run()?;
        let prepared =
            preparation.map(|thread| thread.join().expect("preparing only returns errors"));
        anyhow::Ok((job_results, prepared.transpose()?))
    })?;
    if let Some(vm_tests) = vm_tests {
        results.add(run_on_vms(vm_tests)?);
    }
    print!("{}", results.report());
    if size == Size::Short && !plan.has_slow_tests() {
        println!("{}", describe_omitted(plan.omitted, is_whole_workspace));
    }
    println!("{} in {} s", results.summary(), start.elapsed().as_secs());
    results.check(if build::is_ci() { Environment::Ci } else { Environment::Local })
}

/// Runs `test --quick`: the rules, the unit tests and the simulations. It installs nothing, so a test
/// that lacks root or a tool is skipped, even in CI.
pub(crate) fn run_quick() -> Result<()> {
    check::own_rules()?;
    let tests = Tests { bin_dir: Some(build::programs()?), executables: selection::build_quick()? };
    let start = Instant::now();
    let mut plan = jobs::plan(&tests, &[], Size::Short)?;
    plan.omit_real_time_levels();
    let results = plan.run()?;
    print!("{}", results.report());
    println!("Without `--quick`, the integration tests and the end-to-end tests run too");
    println!("{} in {} s", results.summary(), start.elapsed().as_secs());
    results.check(Environment::Local)
}

/// Separates `--all` from the arguments that select tests.
fn split_size<'a>(arguments: &[&'a str]) -> (Size, Vec<&'a str>) {
    let (all_flags, others): (Vec<&str>, _) = arguments.iter().partition(|word| **word == "--all");
    let size = if all_flags.is_empty() { Size::Short } else { Size::Long };
    (size, others)
}

/// The line about what a short run has left out.
fn describe_omitted(slow_tests: usize, is_whole_workspace: bool) -> String {
    let machines = if is_whole_workspace { "the virtual machines, " } else { "" };
    format!("`--all` adds {machines}more repetitions and {slow_tests} tests named `slow::`")
}

/// Builds the tests while their tools are installed, which is mostly waiting for downloads.
fn build_and_install(selection: Option<&Selection<'_>>, size: Size) -> Result<Tests> {
    std::thread::scope(|scope| {
        scope.spawn(|| {
            packages::install(packages::TEST);
            if size == Size::Long {
                packages::install(packages::SLOW_TEST);
            }
        });
        selection.map_or_else(|| build_all(size), build_selected)
    })
}

fn build_all(size: Size) -> Result<Tests> {
    if size == Size::Long
        && let Err(error) = check::install_deny()
    {
        eprintln!("warning: {error:#}");
    }
    check::rules()?;
    if size == Size::Long
        && let Some(toolchain) = crate::macos::Toolchain::install()?
    {
        crate::macos::link(&mut toolchain.cargo("build"))?;
    }
    let benchmarks = if size == Size::Long { Benchmarks::Checked } else { Benchmarks::Omitted };
    let executables = build::checked_tests(benchmarks)?;
    Ok(Tests { bin_dir: Some(build::programs_directory(&executables)?), executables })
}

fn build_selected(selection: &Selection<'_>) -> Result<Tests> {
    let bin_dir = if selection.uses_programs() { Some(build::programs()?) } else { None };
    Ok(Tests { bin_dir, executables: selection.build()? })
}

/// The tests on virtual machines, or the reason why they cannot run here.
enum VmTests {
    /// Each command, and the name of the file for its output.
    Ready(Vec<(Command, &'static str)>),
    Skipped(Obstacle, String),
}

/// Creates the disk of the machines while other tests run, because that is mostly waiting for
/// downloads.
fn prepare_vms(built: &[Executable]) -> Result<VmTests> {
    if !packages::is_root() {
        return Ok(VmTests::Skipped(Obstacle::Machine, "needs root".to_owned()));
    }
    if let Some(package) = packages::first_missing(packages::VM) {
        let reason = format!("needs the package {package}");
        return Ok(VmTests::Skipped(Obstacle::Installation, reason));
    }
    let files = vm::TestFiles::pack(built)?;
    // If this fails, the tests try to create the disk again and report the reason.
    let _ = files.create_disk();
    let mut basic = files.command();
    basic.arg("--basic");
    let tutorial = vm::Servers::new(built, Profile::Dev)?.prepare_hosts(&[vm::TUTORIAL_HOST])?;
    Ok(VmTests::Ready(vec![(basic, "vm"), (tutorial, "vm-host")]))
}

/// Runs the subset `--basic` of the tests on virtual machines, and the tutorial's application on a
/// host. No other test runs at the same time, because the emulated processors use all cores.
fn run_on_vms(vm_tests: VmTests) -> Result<Results> {
    let name = "cargo xtask vm";
    match vm_tests {
        VmTests::Ready(commands) => {
            let mut results = Results::default();
            for (mut command, file_stem) in commands {
                results.add(jobs::run_command(name, &mut command, file_stem, jobs::LONG_TIME_MAX)?);
            }
            for test in &mut results.failed {
                *test = format!("{name} {test}");
            }
            Ok(results)
        }
        VmTests::Skipped(obstacle, reason) => Ok(Results::skipped(name, obstacle, &reason)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_combines_with_names_and_packages() {
        assert_eq!(split_size(&[]), (Size::Short, vec![]));
        assert_eq!(split_size(&["--all"]), (Size::Long, vec![]));
        assert_eq!(split_size(&["all"]), (Size::Short, vec!["all"]));
        let (size, others) = split_size(&["-p", "xtask", "--all", "name"]);
        assert_eq!((size, others), (Size::Long, vec!["-p", "xtask", "name"]));
    }
}
