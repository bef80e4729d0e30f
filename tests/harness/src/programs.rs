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

    /// The programs in `SWARM_BIN_DIR`, or next to the running test.
    pub fn find() -> Result<Self> {
        if let Some(dir) = std::env::var_os(BIN_DIR_VAR) {
            return Self::in_dir(Path::new(&dir));
        }
        let exe = std::env::current_exe().context("looking for the programs next to the test")?;
        // target/<triple>/<profile>/deps/<test>
        let dir = exe.ancestors().nth(2).context("a test lies in a target directory")?;
        Self::in_dir(dir)
    }
}
