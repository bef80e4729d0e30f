//! The programs of the last release, which are built from the repository once and then kept.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result};

use crate::{Programs, run};

const COMMIT: &str = include_str!("../../released/commit.txt").trim_ascii();
/// Names a directory that already has the programs of the last release.
const BIN_DIR_VAR: &str = "SWARM_RELEASED_BIN_DIR";
/// The programs to build. Each has a Cargo package of the same name.
const PROGRAMS: [&str; 5] = ["swarmd", "swarmctl", "swarm-shim", "swarm-datapath", "swarm-proxy"];

/// The reason why the release cannot be built here, if there is one.
#[must_use]
pub fn unavailable() -> Option<String> {
    let is_missing = run(git().args(["cat-file", "-e", COMMIT])).is_err();
    is_missing.then(|| format!("needs git, and a clone with the commit {COMMIT}"))
}

/// The programs of the release; `swarmd` finds the datapath and the proxy beside itself. Only the
/// lab's own programs, `web` and `node-init`, come from `current`. The first call for a `cache`
/// takes as long as a clean build of the project.
pub fn programs(current: &Programs, cache: &Path) -> Result<Programs> {
    let programs_dir = match std::env::var_os(BIN_DIR_VAR) {
        Some(dir) => PathBuf::from(dir),
        None => cached_build(cache)?,
    };
    Ok(Programs {
        swarmd: programs_dir.join("swarmd"),
        swarmctl: programs_dir.join("swarmctl"),
        shim: programs_dir.join("swarm-shim"),
        ..current.clone()
    })
}

/// Returns the directory of the programs in `cache`, and builds them if it does not exist.
fn cached_build(cache: &Path) -> Result<PathBuf> {
    let dir = cache.join(format!("release-{COMMIT}"));
    fs::create_dir_all(&dir).with_context(|| dir.display().to_string())?;
    // Tests in parallel processes share the cache, and only one of them must build.
    let lock = File::create(dir.join("lock"))?;
    lock.lock()?;
    let programs_dir = dir.join("programs");
    if !programs_dir.exists() {
        let work = dir.join("work");
        build(&work)?;
        fs::rename(work.join("programs"), &programs_dir)?; // It only appears when it is complete.
        fs::remove_dir_all(work)?;
    }
    Ok(programs_dir)
}

/// Builds the programs in `work`, and puts them in its directory `programs`. Continues an
/// interrupted build.
fn build(work: &Path) -> Result<()> {
    let archive = work.join("source.tar");
    let programs_dir = work.join("programs");
    fs::create_dir_all(&programs_dir)?;
    run(git().args(["archive", COMMIT, "-o"]).arg(&archive))?;
    run(Command::new("tar").arg("-xf").arg(&archive).current_dir(work))?;
    let mut cargo = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    cargo.args(["build", "--locked", "--bins", "--message-format=json"]);
    cargo.args(PROGRAMS.iter().flat_map(|name| ["-p", name]));
    let messages = run(cargo.args(["--target-dir", "target"]).current_dir(work))?;
    // Cargo's JSON messages name the executables that it has built.
    for line in messages.lines() {
        let message: serde_json::Value = serde_json::from_str(line)?;
        if let Some(path) = message["executable"].as_str().map(Path::new) {
            let name = path.file_name().context("a program has a name")?;
            fs::copy(path, programs_dir.join(name))?;
        }
    }
    Ok(())
}

fn git() -> Command {
    let mut git = Command::new("git");
    git.current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../.."));
    git
}
