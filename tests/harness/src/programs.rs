//! Locates the compiled programs.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};

/// Directory of the compiled programs, set by `cargo xtask`.
pub const BIN_DIR_VAR: &str = "SWARM_BIN_DIR";

/// The programs that a lab runs.
#[derive(Clone, Debug)]
pub struct Programs {
    pub swarmd: PathBuf,
    pub swarmctl: PathBuf,
    /// The parent process of containers.
    pub shim: PathBuf,
    /// The example service.
    pub web: PathBuf,
    /// PID 1 of a node.
    pub node_init: PathBuf,
}

impl Programs {
    pub fn in_dir(dir: &Path) -> Result<Self> {
        let find = |name: &str| {
            let path = dir.join(name);
            if path.is_file() { Ok(path) } else { bail!("{} is not built", path.display()) }
        };
        Ok(Self {
            swarmd: find("swarmd")?,
            swarmctl: find("swarmctl")?,
            shim: find("swarm-shim")?,
            web: find("web")?,
            node_init: find("node-init")?,
        })
    }

    /// The programs that `cargo xtask test` has built for the running test.
    ///
    /// # Panics
    /// If one is missing, or with plain `cargo test`, which would test those of an earlier build.
    #[must_use]
    pub fn for_test() -> Self {
        Self::in_dir(&test_machine::programs_directory()).expect("xtask builds all programs")
    }

    /// Like [`Self::for_test`], for the benchmarks and other programs that xtask starts.
    pub fn find() -> Result<Self> {
        let dir = std::env::var_os(BIN_DIR_VAR).with_context(|| {
            format!("{BIN_DIR_VAR} is not set: use xtask, as in `cargo xtask test NAME`")
        })?;
        Self::in_dir(Path::new(&dir))
    }
}
