//! Runs cargo for the other commands and shows the progress of builds.

use std::collections::HashSet;
use std::ffi::OsStr;
use std::io::{BufRead, BufReader, IsTerminal, Read};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::incremental::Incremental;
use crate::lints::{CLIPPY, Lints, RUST_VERSION};

/// The packages with the programs that the demo, the tests and the benchmarks run.
const PROGRAM_PACKAGES: [&str; 7] = [
    "swarmd",
    "swarmctl",
    "swarm-shim",
    "swarm-datapath",
    "swarm-proxy",
    "web-example",
    "swarm-harness",
];

/// Prefixes of the variables that cargo sets for the programs it runs, such as xtask. Build scripts
/// depend on some of them: if another cargo inherited them, it would rebuild `ring` and everything
/// that uses it, and so would the next `cargo build` from a shell.
const CARGO_VAR_PREFIXES: [&str; 4] =
    ["CARGO_PKG_", "CARGO_MANIFEST_", "CARGO_CRATE_", "CARGO_BIN_"];

/// The directory of the programs, for the tests and the benchmarks. `swarm-harness` reads it.
pub(crate) const BIN_DIR_VAR: &str = "SWARM_BIN_DIR";

/// Names a program that cargo runs as the compiler for the crates of the workspace.
pub(crate) const WRAPPER_VAR: &str = "RUSTC_WORKSPACE_WRAPPER";

/// It has no tests, and is slow to build because it contains the daemon, so most builds exclude it.
pub(crate) const BENCHMARKS_PACKAGE: &str = "swarm-bench";

/// Erases cargo's progress bar from the current line of the terminal.
const CLEAR_LINE: &str = "\r\x1b[K";

/// Time between two progress lines if the output is not a terminal.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);

/// The duration of the first build of the programs.
const PROGRAMS_CPU_SECONDS: usize = 850;
/// The duration of the first build of the programs and all tests.
const TESTS_CPU_SECONDS: usize = 1600;

/// Whether a build of the tests also checks the code of the benchmarks.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Benchmarks {
    Checked,
    Omitted,
}

/// A program or a test that was built.
pub(crate) struct Executable {
    pub(crate) path: PathBuf,
    /// The name of its package.
    pub(crate) package: String,
    /// The directory of its package.
    pub(crate) directory: PathBuf,
    /// Selects it on the command line of cargo: `--lib` or `--test NAME`.
    pub(crate) selector: String,
    pub(crate) is_test: bool,
}

/// Builds the programs with the dev profile, which the tests use too, and returns their directory.
pub(crate) fn programs() -> Result<PathBuf> {
    build_programs(&[])
}

/// Like [`programs`], but also builds the programs of `packages`, such as the chaos test.
pub(crate) fn programs_with(packages: &[&str]) -> Result<PathBuf> {
    build_programs(&packages.iter().flat_map(|package| ["-p", package]).collect::<Vec<_>>())
}

fn build_programs(cargo_args: &[&str]) -> Result<PathBuf> {
    announce("Building the programs", PROGRAMS_CPU_SECONDS);
    let mut build = debug_build("build");
    build.arg("--bins").args(cargo_args).args(program_packages());
    programs_directory(&executables(&mut build)?)
}

/// Builds the programs, and the test `runtime`, which tests the container runtime on VMs.
pub(crate) fn vm_tests() -> Result<Vec<Executable>> {
    announce("Building the programs", PROGRAMS_CPU_SECONDS);
    let mut build = debug_build("build");
    build.args(["--workspace", "--bins", "--test", "runtime", "--exclude", BENCHMARKS_PACKAGE]);
    executables(&mut build)
}

/// Builds the programs and the benchmarks with the release profile and returns their directory.
pub(crate) fn benchmarks() -> Result<PathBuf> {
    eprintln!("Building the programs and the benchmarks with the release profile");
    let mut build = cargo_with_progress("build");
    build.args(["--bins", "--release", "-p", BENCHMARKS_PACKAGE]);
    programs_directory(&executables(build.args(program_packages()))?)
}

/// Builds the programs and the tests, and checks their lints.
pub(crate) fn checked_tests(benchmarks: Benchmarks) -> Result<Vec<Executable>> {
    announce("Building and checking the programs and the tests", TESTS_CPU_SECONDS);
    let mut build = debug_build("build");
    // `--all-targets` would compile each crate without tests a second time.
    build.args(["--workspace", "--lib", "--bins", "--tests", "--examples"]);
    if benchmarks == Benchmarks::Omitted {
        build.args(["--exclude", BENCHMARKS_PACKAGE]);
    }
    checked_executables(&mut build)
}

/// Runs a [`debug_build`]. Any warning is a failure in CI, and with the pinned compiler.
pub(crate) fn checked_executables(build: &mut Command) -> Result<Vec<Executable>> {
    let lints = Lints::of_installed_clippy()
        .context("the tests need clippy: install it with `rustup component add clippy`")?;
    let (executables, warning_count) = build_with_messages(build)?;
    if warning_count > 0 {
        ensure!(
            lints == Lints::Shown && !is_ci(),
            "the code has {warning_count} warnings: `cargo xtask fix` can repair many of them"
        );
        eprintln!("Ignoring {warning_count} warnings, because this is not Rust {RUST_VERSION}");
    }
    Ok(executables)
}

/// A cargo command that builds with the dev profile. Clippy is the compiler of the workspace's
/// crates, so that linting them needs no second build. Cargo keeps separate files for each
/// compiler: all debug builds must choose the same one to share their work.
pub(crate) fn debug_build(subcommand: &str) -> Command {
    let mut command = cargo_with_progress(subcommand);
    if let Some(lints) = Lints::of_installed_clippy() {
        lints.apply(command.env(WRAPPER_VAR, CLIPPY));
        Incremental::Rebuilds.apply(&mut command);
    }
    command
}

/// Prints what is built. Before the first build, it adds an estimate of the duration.
fn announce(message: &str, processor_seconds: usize) {
    eprint!("{message}");
    let was_built = std::env::current_exe().is_ok_and(|exe| exe.with_file_name("swarmd").exists());
    if !was_built {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let minutes = (processor_seconds / cores).div_ceil(60);
        eprint!(": about {minutes} min on {cores} cores the first time");
    }
    eprintln!();
}

fn program_packages() -> impl Iterator<Item = &'static str> {
    PROGRAM_PACKAGES.into_iter().flat_map(|name| ["-p", name])
}

/// The directory in which cargo has put the programs.
pub(crate) fn programs_directory(executables: &[Executable]) -> Result<PathBuf> {
    let program = executables.iter().find(|executable| !executable.is_test);
    Ok(program.and_then(|found| found.path.parent()).context("cargo built no programs")?.to_owned())
}

/// A cargo command in the workspace. It has the environment of the user's shell.
pub(crate) fn cargo(subcommand: &str) -> Command {
    let program = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let mut command = Command::new(program);
    command.current_dir(root()).arg(subcommand);
    for (name, _) in std::env::vars_os() {
        if is_cargo_var(&name) {
            command.env_remove(name);
        }
    }
    command
}

/// The output of `cargo metadata` with these further arguments.
pub(crate) fn metadata(args: &[&str]) -> Result<Value> {
    let output = cargo("metadata").args(["--format-version", "1"]).args(args).output();
    Ok(serde_json::from_slice(&output.context("failed to run cargo metadata")?.stdout)?)
}

fn is_cargo_var(name: &OsStr) -> bool {
    let name = name.as_encoded_bytes();
    CARGO_VAR_PREFIXES.iter().any(|prefix| name.starts_with(prefix.as_bytes()))
}

/// A cargo command that [`executables`] can run.
pub(crate) fn cargo_with_progress(subcommand: &str) -> Command {
    let mut command = cargo(subcommand);
    command.arg(if std::io::stderr().is_terminal() {
        "--message-format=json,json-diagnostic-rendered-ansi"
    } else {
        "--message-format=json"
    });
    command
}

/// Runs a build or a check, shows its progress, and returns the executables, if there are any.
pub(crate) fn executables(build: &mut Command) -> Result<Vec<Executable>> {
    build_with_messages(build).map(|(executables, _)| executables)
}

/// Like [`executables`], but also returns the number of warnings.
fn build_with_messages(build: &mut Command) -> Result<(Vec<Executable>, usize)> {
    if !std::io::stderr().is_terminal() {
        // `show_progress` reads the progress bar, which cargo by default only draws on a terminal.
        build.stderr(Stdio::piped());
        build.env("CARGO_TERM_PROGRESS_WHEN", "always");
        build.env("CARGO_TERM_PROGRESS_WIDTH", "80");
    }
    let mut child =
        build.stdout(Stdio::piped()).spawn().with_context(|| format!("failed to run {build:?}"))?;
    let progress = child.stderr.take().map(|stderr| std::thread::spawn(|| show_progress(stderr)));
    let mut executables = Vec::new();
    // A library and its unit tests give the same warnings, so the set removes the duplicates.
    let mut diagnostics = HashSet::new();
    for line in BufReader::new(child.stdout.take().expect("stdout is piped")).lines() {
        let message: Value = serde_json::from_str(&line?)?;
        if let Some(text) = message["message"]["rendered"].as_str()
            && diagnostics.insert(text.to_owned())
        {
            let clear = if std::io::stderr().is_terminal() { CLEAR_LINE } else { "" };
            eprintln!("{clear}{text}");
        }
        executables.extend(executable(&message));
    }
    let status = child.wait()?;
    if let Some(progress) = progress {
        progress.join().expect("the progress thread does not panic");
    }
    ensure!(status.success(), "the build failed: {status}");
    Ok((executables, diagnostics.len()))
}

/// The executable in one of cargo's messages.
fn executable(message: &Value) -> Option<Executable> {
    let target = &message["target"];
    let name = target["name"].as_str()?;
    let kind = target["kind"][0].as_str()?;
    if matches!(kind, "example" | "bench") {
        // Only built to check their code.
        return None;
    }
    let directory = Path::new(message["manifest_path"].as_str()?).parent()?;
    // Either `path+file:///dir#name@0.1.0` or, if the directory has the same name, `…/name#0.1.0`.
    let (location, fragment) = message["package_id"].as_str()?.rsplit_once('#')?;
    let package = match fragment.split_once('@') {
        Some((package, _)) => package,
        None => location.rsplit('/').next()?,
    };
    Some(Executable {
        path: message["executable"].as_str()?.into(),
        package: package.to_owned(),
        directory: directory.to_owned(),
        selector: match kind {
            "lib" => "--lib".to_owned(),
            kind => format!("--{kind} {name}"),
        },
        is_test: message["profile"]["test"].as_bool()?,
    })
}

/// Prints cargo's progress bar as a plain line from time to time, and its other messages except
/// "Compiling", until reading ends or fails.
fn show_progress(stderr: impl Read) {
    let start = Instant::now();
    let mut last_shown = start;
    let mut line = Vec::new();
    for byte in BufReader::new(stderr).bytes().map_while(Result::ok) {
        // A carriage return ends each state of the progress bar.
        if !matches!(byte, b'\r' | b'\n') {
            line.push(byte);
            continue;
        }
        let text = String::from_utf8_lossy(&line);
        match parse_progress(&text) {
            Some((done, total)) if last_shown.elapsed() >= PROGRESS_INTERVAL => {
                last_shown = Instant::now();
                let seconds = start.elapsed().as_secs();
                eprintln!("    {done} of {total} crates compiled after {seconds} s");
            }
            None if !text.trim().is_empty() && !text.starts_with("   Compiling ") => {
                eprintln!("{text}");
            }
            _ => {}
        }
        line.clear();
    }
}

/// The numbers in `Building [====>    ] 123/335: tokio, ring`.
fn parse_progress(line: &str) -> Option<(u32, u32)> {
    let (_, numbers) = line.trim_start().strip_prefix("Building [")?.split_once("] ")?;
    let (done, total) = numbers.split(':').next()?.split_once('/')?;
    Some((done.trim().parse().ok()?, total.parse().ok()?))
}

/// A command for a program that creates labs. If the directory for temporary files is in memory, as
/// on Debian 13, it gets one on a disk: nodes would fill the memory, and never wait for a write.
pub(crate) fn lab_command(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    let mounts = std::fs::read_to_string("/proc/mounts");
    let is_in_memory = mounts.is_ok_and(|table| table.contains(" /tmp tmpfs "));
    if is_in_memory && std::env::var_os("TMPDIR").is_none() {
        command.env("TMPDIR", "/var/tmp");
    }
    command
}

/// Runs one of the built `programs` as a [`lab_command`], with their directory in [`BIN_DIR_VAR`].
pub(crate) fn run_in_lab(programs: &Path, name: &str, args: &[&str]) -> Result<()> {
    run(lab_command(programs.join(name)).args(args).env(BIN_DIR_VAR, programs))
}

/// Runs a command and fails if it does.
pub(crate) fn run(command: &mut Command) -> Result<()> {
    let status = command.status().with_context(|| format!("failed to run {command:?}"))?;
    ensure!(status.success(), "{command:?} failed: {status}");
    Ok(())
}

/// Runs a command and returns its standard output.
pub(crate) fn output(command: &mut Command) -> Result<String> {
    let result = command.output().with_context(|| format!("failed to run {command:?}"))?;
    let error = String::from_utf8_lossy(&result.stderr);
    ensure!(result.status.success(), "{command:?} failed: {}", error.trim());
    Ok(String::from_utf8(result.stdout)?)
}

/// Whether this is a run of CI, in which no one reads what was skipped.
pub(crate) fn is_ci() -> bool {
    std::env::var("CI").is_ok_and(|value| value == "true")
}

/// Whether a command succeeds. Its output is discarded.
pub(crate) fn succeeds_quietly(command: &mut Command) -> bool {
    run(command.stdout(Stdio::null()).stderr(Stdio::null())).is_ok()
}

/// The root directory of the workspace. The path that cargo passes at run time has priority: in a
/// copy of the workspace, cargo does not rebuild xtask, so the compiled path names the original.
pub(crate) fn root() -> PathBuf {
    let manifest_dir = std::env::var_os("CARGO_MANIFEST_DIR");
    let xtask_dir = manifest_dir.map_or_else(|| env!("CARGO_MANIFEST_DIR").into(), PathBuf::from);
    xtask_dir.parent().expect("xtask is a directory of the workspace").to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_is_parsed_from_cargo_output() {
        let line = "    Building [===>                      ] 20/108: syn, libc(build)";
        assert_eq!(parse_progress(line), Some((20, 108)));
        assert_eq!(parse_progress("   Compiling syn v3.0.9"), None);
    }

    /// Builds a package whose build script depends on cargo's variables, as that of `ring` does:
    /// first from a shell, then as xtask does. The second build must have nothing to do.
    #[test]
    fn xtask_rebuilds_nothing_after_cargo_build() {
        let dir = std::env::temp_dir().join(format!("xtask-fresh-{}", std::process::id()));
        std::fs::create_dir_all(dir.join("src")).unwrap();
        let write = |file: &str, text: &str| std::fs::write(dir.join(file), text).unwrap();
        write("Cargo.toml", "[package]\nname = \"fresh\"\nedition = \"2024\"\n[workspace]\n");
        write("src/lib.rs", "");
        let mut script = String::from("fn main() {\n");
        for variable in ["CARGO_PKG_NAME", "CARGO_MANIFEST_DIR"] {
            assert!(std::env::var_os(variable).is_some(), "cargo sets {variable}");
            script += &format!("    println!(\"cargo:rerun-if-env-changed={variable}\");\n");
        }
        write("build.rs", &(script + "}\n"));

        let build = |command: &mut Command| {
            command.args(["--verbose", "--offline"]).current_dir(&dir);
            let output = command.env("CARGO_TARGET_DIR", dir.join("target")).output().unwrap();
            let log = String::from_utf8(output.stderr).unwrap();
            assert!(output.status.success(), "{log}");
            log
        };
        let mut shell = Command::new("cargo");
        // A shell only has those variables of cargo that the user has set.
        let environment = std::env::vars_os().filter(|(name, _)| {
            let name = name.to_string_lossy();
            ["CARGO_HOME", "CARGO_INCREMENTAL"].contains(&&*name) || !name.starts_with("CARGO_")
        });
        let shell_log = build(shell.arg("build").env_clear().envs(environment));
        assert!(shell_log.contains("Compiling fresh"), "{shell_log}");
        let xtask_log = build(&mut cargo("build"));
        std::fs::remove_dir_all(&dir).unwrap();
        assert!(xtask_log.contains("Fresh fresh"), "{xtask_log}");
    }
}
