//! `chaos`: builds the programs and runs `tests/chaos`.

use anyhow::Result;

use crate::{build, packages};

pub(crate) fn run(options: &[&str]) -> Result<()> {
    packages::require_root("chaos")?;
    packages::install(packages::CHAOS);
    build::run_in_lab(&build::programs_with(&["swarm-chaos"])?, "swarm-chaos", options)
}
