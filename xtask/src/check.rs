//! `check` runs all static checks and writes nothing. `fix` repairs what tools can repair.

use std::process::{Command, Stdio};

use anyhow::Result;

use crate::build::{self, cargo, root, run};
use crate::{arm, packages, tidy};

/// The version of cargo-deny that `deny.toml` is written for.
const DENY_VERSION: &str = "0.19.0";

/// Checks everything that needs no build: the format, the project rules and the licenses.
pub(crate) fn rules() -> Result<()> {
    eprintln!("Checking format, project rules and licenses");
    run(cargo("fmt").args(["--all", "--check"]))?;
    tidy::check(&root())?;
    check_with_deny()
}

pub(crate) fn check() -> Result<()> {
    rules()?;
    eprintln!("Checking the code with clippy");
    let mut clippy = build::cargo_with_progress("clippy");
    clippy.args(["--workspace", "--all-targets", "--", "-D", "warnings"]);
    // This runs the command and shows its progress. A check produces no executables.
    build::executables(&mut clippy)?;
    check_arm()
}

/// Type-checks for ARM, where `c_char` is unsigned and some system calls do not exist.
fn check_arm() -> Result<()> {
    if std::env::consts::ARCH == "aarch64" {
        return Ok(());
    }
    let skip = |missing: &str| {
        eprintln!(
            "skipped: checking for ARM needs {missing}, which `cargo xtask dist aarch64` installs"
        );
        Ok(())
    };
    let Some(compiler) = arm::Compiler::find()? else { return skip("a Rust compiler for it") };
    // Even a type check runs the build scripts, and some of them compile C for the target.
    if let Some(package) = packages::first_missing(packages::AARCH64_C) {
        return skip(package);
    }
    eprintln!("Checking the code for ARM");
    let mut check = build::cargo_with_progress("check");
    check.args(["--workspace", "--all-targets", "--target", arm::TARGET]);
    compiler.select(&mut check);
    build::executables(&mut check).map(drop)
}

pub(crate) fn fix() -> Result<()> {
    run(cargo("run").args(["-p", "swarm-proto-codegen"]))?;
    run(cargo("clippy").args([
        "--workspace",
        "--all-targets",
        "--fix",
        "--allow-dirty",
        "--allow-staged",
    ]))?;
    run(cargo("fmt").arg("--all"))
}

/// Installs cargo-deny unless it exists. Its build takes several minutes, so only `test --all` does
/// this. If the installation fails, the checks of cargo-deny are reported as skipped.
pub(crate) fn install_deny() {
    if deny_succeeds(&["--version"]) {
        return;
    }
    eprintln!("Installing cargo-deny");
    let mut install = cargo("install");
    // Cargo runs in `/`, because the workspace's configuration would link the tool statically.
    install.current_dir("/").args(["--locked", "--debug", "cargo-deny", "--version", DENY_VERSION]);
    if let Err(error) = run(&mut install) {
        eprintln!("warning: {error:#}");
    }
}

/// Checks the licenses, sources and security advisories of the dependencies.
fn check_with_deny() -> Result<()> {
    if !deny_succeeds(&["--version"]) {
        eprintln!("skipped: cargo-deny is not installed (`cargo xtask test --all` installs it)");
        return Ok(());
    }
    let mut deny = Command::new("cargo-deny");
    deny.current_dir(root())
        .args(["--log-level", "error", "check"])
        .args(["bans", "licenses", "sources"]);
    if deny_succeeds(&["fetch", "db"]) {
        deny.arg("advisories");
    } else {
        eprintln!("skipped: cargo-deny cannot download the database of security advisories");
    }
    run(&mut deny)
}

fn deny_succeeds(arguments: &[&str]) -> bool {
    let mut deny = Command::new("cargo-deny");
    let quiet = deny.stdout(Stdio::null()).stderr(Stdio::null());
    let status = quiet.current_dir(root()).args(arguments).status();
    status.is_ok_and(|status| status.success())
}
