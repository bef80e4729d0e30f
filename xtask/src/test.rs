//! `test`: checks the code, builds the programs and the tests, and runs the tests. With names or a
//! package, it builds and runs only the tests that match.
//!
//! `--all` adds the virtual machines, the tests in modules named `slow`, and all repetitions of the
//! others. It also installs cargo-deny, and checks the code of the benchmarks.

mod jobs;
mod results;

use std::time::Instant;

use anyhow::Result;

use self::jobs::{Size, Tests};
use self::results::{Obstacle, Results};
use crate::build::{self, Benchmarks, Executable};
use crate::selection::Selection;
use crate::{check, packages, vm};

/// Runs the checks and the tests that `[--all] [-p PACKAGE] [NAME...]` selects.
pub(crate) fn run(arguments: &[&str]) -> Result<()> {
    packages::require_mounts()?;
    let (size, arguments) = split_size(arguments);
    let selection = if arguments.is_empty() { None } else { Some(Selection::parse(&arguments)?) };
    let tests = build_and_install(selection.as_ref(), size)?;
    let uses_vms = size == Size::Long && selection.is_none();
    let names = selection.map_or(vec![], |selection| selection.names);

    let start = Instant::now();
    let plan = jobs::plan(&tests, &names, size)?;
    // The user has named only slow tests, so they run without `--all` and need their tools.
    if size == Size::Short && plan.has_slow_tests() {
        packages::install(packages::SLOW_TEST);
    }
    let (mut total, vm_tests) = std::thread::scope(|scope| {
        let preparation = uses_vms.then(|| scope.spawn(|| prepare_vms(&tests.executables)));
        let total = plan.run()?;
        let vm_tests = preparation.map(|thread| thread.join().expect("it does not panic"));
        anyhow::Ok((total, vm_tests.transpose()?))
    })?;
    if let Some(vm_tests) = vm_tests {
        total.add(run_on_vms(vm_tests)?);
    }
    print!("{}", total.report());
    if size == Size::Short && !plan.has_slow_tests() {
        println!("{}", describe_omitted(plan.omitted, arguments.is_empty()));
    }
    println!("{} in {} s", total.summary(), start.elapsed().as_secs());
    total.check(std::env::var("CI").is_ok_and(|value| value == "true"))
}

/// Separates `--all` from the arguments that select tests.
fn split_size<'a>(arguments: &[&'a str]) -> (Size, Vec<&'a str>) {
    let (all, others): (Vec<&str>, _) = arguments.iter().partition(|word| **word == "--all");
    let size = if all.is_empty() { Size::Short } else { Size::Long };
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
    if size == Size::Long {
        check::install_deny();
    }
    check::rules()?;
    let built = build::checked_tests(match size {
        Size::Short => Benchmarks::Omitted,
        Size::Long => Benchmarks::Checked,
    })?;
    Ok(Tests { bin_dir: Some(build::directory(&built)?), executables: built })
}

fn build_selected(selection: &Selection<'_>) -> Result<Tests> {
    let bin_dir = if selection.uses_programs() { Some(build::programs()?) } else { None };
    Ok(Tests { bin_dir, executables: selection.build()? })
}

/// The tests on virtual machines, or the reason why they cannot run here.
type VmTests = Result<vm::Tests, (Obstacle, String)>;

/// Creates the disk of the machines while other tests run, because that is mostly waiting for
/// downloads.
fn prepare_vms(built: &[Executable]) -> Result<VmTests> {
    if !packages::is_root() {
        return Ok(Err((Obstacle::Machine, "needs root".to_owned())));
    }
    if let Some(package) = packages::first_missing(packages::VM) {
        let reason = format!("needs the package {package}");
        return Ok(Err((Obstacle::Installation, reason)));
    }
    let tests = vm::Tests::pack(built)?;
    // If this fails, the tests try to create the disk again and report the reason.
    let _ = tests.create_disk();
    Ok(Ok(tests))
}

/// Runs the basic tests on virtual machines. No other test runs at the same time, because the
/// emulated processors use all cores.
fn run_on_vms(vm_tests: VmTests) -> Result<Results> {
    let name = "cargo xtask vm";
    match vm_tests {
        Ok(tests) => {
            let mut command = tests.command();
            let output_file_stem = "vm";
            jobs::run_command(name, command.arg("--basic"), output_file_stem, jobs::LONG_TIME_MAX)
        }
        Err((obstacle, reason)) => Ok(Results::skipped(name, obstacle, &reason)),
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
