//! Static checks: `rules` runs those that need no build, and `check` all of them. `fix` repairs
//! what tools can repair. `audit` installs and runs cargo-deny.

use std::process::Command;

use anyhow::Result;

use crate::build::{self, cargo, root, run, succeeds_quietly};
use crate::{cross, macos, packages, tidy};

/// The version of cargo-deny that `deny.toml` is written for.
const DENY_VERSION: &str = "0.19.0";

/// Checks everything that needs no build: the format, the project rules and the licenses.
pub(crate) fn rules() -> Result<()> {
    own_rules()?;
    check_with_deny()
}

/// Like [`rules`], but without cargo-deny, which downloads advisories.
pub(crate) fn own_rules() -> Result<()> {
    eprintln!("Checking format and project rules");
    run(cargo("fmt").args(["--all", "--check"]))?;
    tidy::check(&root())
}

pub(crate) fn check() -> Result<()> {
    rules()?;
    eprintln!("Checking the code with clippy");
    let mut clippy = build::cargo_with_progress("clippy");
    clippy.args(["--workspace", "--all-targets", "--", "-D", "warnings"]);
    build::executables(&mut clippy)?;
    check_arm()?;
    check_macos()
}

fn check_macos() -> Result<()> {
    let Some(toolchain) = macos::Toolchain::find()? else {
        eprintln!(
            "skipped: checking for macOS needs a compiler, which `cargo xtask test --all` installs"
        );
        return Ok(());
    };
    eprintln!("Checking swarmctl for macOS");
    build::executables(&mut toolchain.cargo("check")).map(drop)
}

/// Type-checks for ARM, where `c_char` is unsigned and some system calls do not exist.
fn check_arm() -> Result<()> {
    if std::env::consts::ARCH == "aarch64" {
        // Clippy has already checked this architecture.
        return Ok(());
    }
    let skip = |missing: &str| {
        eprintln!(
            "skipped: checking for ARM needs {missing}, which `cargo xtask dist aarch64` installs"
        );
        Ok(())
    };
    if !cross::has_target()? {
        return skip("Rust's standard library for it");
    }
    // Even a type check runs the build scripts, and some of them compile C for the target.
    if let Some(package) = packages::first_missing(packages::ARM_C_COMPILER) {
        return skip(package);
    }
    eprintln!("Checking the code for ARM");
    let mut command = build::cargo_with_progress("check");
    command.args(["--workspace", "--all-targets"]);
    cross::select(&mut command)?;
    build::executables(&mut command).map(drop)
}

/// Regenerates the protobuf code, applies clippy's suggestions, and formats the code.
pub(crate) fn fix() -> Result<()> {
    run(cargo("run").args(["-p", "swarm-proto-codegen"]))?;
    let fix_options = ["--fix", "--allow-dirty", "--allow-staged"];
    run(cargo("clippy").args(["--workspace", "--all-targets"]).args(fix_options))?;
    run(cargo("fmt").arg("--all"))
}

/// Installs cargo-deny unless it exists. Its build takes several minutes, so only `audit` and
/// `test --all` do this.
pub(crate) fn install_deny() -> Result<()> {
    if has_deny() {
        return Ok(());
    }
    eprintln!("Installing cargo-deny");
    let mut install = cargo("install");
    // Cargo runs in `/`, because the workspace's configuration would link the tool statically. A
    // debug build is much quicker to compile.
    install.current_dir("/").args(["--locked", "--debug", "cargo-deny", "--version", DENY_VERSION]);
    run(&mut install)
}

/// Checks the licenses, sources and security advisories of the dependencies. It skips nothing, and
/// therefore fails if the advisories cannot be downloaded.
pub(crate) fn audit() -> Result<()> {
    install_deny()?;
    run(deny().args(["--log-level", "error", "check"]))
}

/// Runs those checks of [`audit`] that this machine can run without an installation.
fn check_with_deny() -> Result<()> {
    if !has_deny() {
        eprintln!("skipped: cargo-deny is not installed (`cargo xtask audit` installs it)");
        return Ok(());
    }
    let mut checks = vec!["bans", "licenses", "sources"];
    if succeeds_quietly(deny().args(["fetch", "db"])) {
        checks.push("advisories");
    } else {
        eprintln!("skipped: cargo-deny cannot download the database of security advisories");
    }
    run(deny().args(["--log-level", "error", "check"]).args(checks))
}

fn has_deny() -> bool {
    succeeds_quietly(deny().arg("--version"))
}

fn deny() -> Command {
    let mut command = Command::new("cargo-deny");
    command.current_dir(root());
    command
}
