//! `bench`: builds everything with the release profile and runs the measurements of `tests/bench`.

use anyhow::Result;

use crate::{build, packages};

pub(crate) fn run(options: &[&str]) -> Result<()> {
    packages::require_root("bench")?;
    packages::install(packages::BENCH);
    let programs = build::benchmarks()?;
    build::run(
        build::lab_command(programs.join("swarm-bench"))
            .args(options)
            .env(build::BIN_DIR_VAR, programs),
    )
}
