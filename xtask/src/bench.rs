//! `bench`: builds everything with the release profile and runs the measurements of `tests/bench`.

use anyhow::Result;

use crate::{build, packages};

pub(crate) fn run(options: &[&str]) -> Result<()> {
    packages::require_root("bench")?;
    packages::install(packages::BENCH);
    build::run_in_lab(&build::benchmarks()?, "swarm-bench", options)
}
