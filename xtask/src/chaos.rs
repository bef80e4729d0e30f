//! `chaos`: builds the programs and runs `tests/chaos`.

use anyhow::Result;

use crate::{build, packages};

pub(crate) fn run(options: &[&str]) -> Result<()> {
    packages::require_root("chaos")?;
    packages::install(packages::CHAOS);
    let programs = build::programs_with(&["swarm-chaos"])?;
    build::run(
        build::lab_command(programs.join("swarm-chaos"))
            .args(options)
            .env(build::BIN_DIR_VAR, programs),
    )
}
