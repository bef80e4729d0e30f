//! `record`: builds the programs and runs the comparison with Docker in `tests/conformance`.

use std::process::Command;

use anyhow::Result;

use crate::{build, packages};

pub(crate) fn run(options: &[&str]) -> Result<()> {
    packages::require_root("record")?;
    packages::install(packages::RECORD);
    let programs = build::programs_with(&["swarm-conformance"])?;
    build::run(
        Command::new(programs.join("swarm-conformance"))
            .args(options)
            .env(build::BIN_DIR_VAR, programs),
    )
}
