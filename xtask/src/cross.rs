//! Builds for the other architecture: for 64-bit ARM on x86-64, and the reverse.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};

use crate::{build, packages};

/// The names of an architecture for which this machine can compile, but which it does not have.
pub(crate) struct Foreign {
    pub(crate) target: &'static str,
    linker: &'static str,
    /// The packages with the linker, the C library and the emulator.
    pub(crate) tools: &'static [packages::Tool],
    pub(crate) emulator: packages::Tool,
}

const ARM: Foreign = Foreign {
    target: "aarch64-unknown-linux-gnu",
    linker: "aarch64-linux-gnu-gcc",
    tools: packages::ARM_DIST,
    emulator: packages::ARM_EMULATOR,
};

const X86: Foreign = Foreign {
    target: "x86_64-unknown-linux-gnu",
    linker: "x86_64-linux-gnu-gcc",
    tools: packages::X86_DIST,
    emulator: packages::X86_EMULATOR,
};

pub(crate) const FOREIGN: Foreign = if cfg!(target_arch = "aarch64") { X86 } else { ARM };
const TARGET: &str = FOREIGN.target;

/// Whether the compiler has the standard library for [`FOREIGN`].
pub(crate) fn has_target() -> Result<bool> {
    let mut rustc = Command::new("rustc");
    let library = build::output(rustc.args(["--print", "target-libdir", "--target", TARGET]))?;
    Ok(Path::new(library.trim()).exists())
}

/// Makes a cargo command build for [`FOREIGN`]. rustup installs a missing standard library.
pub(crate) fn select(cargo: &mut Command) -> Result<()> {
    if !has_target()? {
        build::run(Command::new("rustup").args(["target", "add", TARGET])).with_context(|| {
            format!("failed to install the target {TARGET}: it needs Rust from https://rustup.rs")
        })?;
    }
    let linker = format!("target.{TARGET}.linker='{}'", FOREIGN.linker);
    cargo.args(["--target", TARGET, "--config", &linker]);
    Ok(())
}
