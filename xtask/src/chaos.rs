//! `chaos`: builds the programs and runs `tests/chaos`.

use std::process::Command;

use anyhow::Result;

use crate::{build, packages};

pub(crate) fn run(options: &[&str]) -> Result<()> {
    packages::require_root("chaos")?;
    packages::install(packages::CHAOS);
    let programs = build::programs_with("swarm-chaos")?;
    build::run(
        Command::new(programs.join("swarm-chaos")).args(options).env(build::BIN_DIR_VAR, programs),
    )
}
