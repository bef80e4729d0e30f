//! Builds `swarmctl` for macOS on Linux, with Rust and zig from conda-forge.
//!
//! zig compiles the C code of ring and links the program, so Apple's SDK is not needed. Nothing here
//! can run the result.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};

use crate::{build, dist};

const TARGET: &str = "aarch64-apple-darwin";
/// The name of the program in a release.
pub(crate) const FILE_NAME: &str = "swarmctl-macos-arm64";
const PACKAGES: [&str; 3] = ["rust=1.100", "rust-std-aarch64-apple-darwin=1.100", "zig=0.15.2"];
/// The directory of the toolchain, in the target directory.
const DIRECTORY: &str = "macos-toolchain";
/// The name of the file with [`WRAPPER`], in that directory.
const WRAPPER_FILE: &str = "cc";
/// The first bytes of a Mach-O program for 64-bit ARM.
const MACH_O_START: [u8; 8] = [0xcf, 0xfa, 0xed, 0xfe, 0x0c, 0, 0, 1];

/// Runs zig as the C compiler and linker, without the options that select Apple's tools. The crate
/// libc asks for iconv, which only the SDK has and which `swarmctl` does not call.
const WRAPPER: &str = r#"#!/bin/bash
options=()
for option; do
    case $option in
        -arch | arm64 | --target=* | -mmacosx-version-min=* | -gfull | -liconv) ;;
        *) options+=("$option") ;;
    esac
done
export ZIG_GLOBAL_CACHE_DIR=${0%/*}/zig-cache
exec "${0%/*}/bin/zig" cc -target aarch64-macos.11.0 "${options[@]}"
"#;

/// The directory of an installed toolchain.
pub(crate) struct Toolchain(PathBuf);

impl Toolchain {
    pub(crate) fn find() -> Result<Option<Self>> {
        let directory = dist::target_directory()?.join(DIRECTORY);
        Ok(directory.join(WRAPPER_FILE).exists().then_some(Self(directory)))
    }

    /// Returns the installed toolchain, or else installs it with `micromamba`. If that fails, it
    /// reports the reason as skipped.
    pub(crate) fn install() -> Result<Option<Self>> {
        if let Some(toolchain) = Self::find()? {
            return Ok(Some(toolchain));
        }
        let directory = dist::target_directory()?.join(DIRECTORY);
        dist::remove_dir_if_exists(&directory)?;
        let mut create = Command::new("micromamba");
        create.args(["create", "--yes", "--quiet", "--channel", "conda-forge", "--prefix"]);
        if let Err(error) = build::run(create.arg(&directory).args(PACKAGES).stdout(Stdio::null()))
        {
            eprintln!("skipped: swarmctl for macOS needs micromamba and conda-forge: {error:#}");
            return Ok(None);
        }
        // The wrapper comes last, because it marks the directory as complete.
        dist::tree::create(&directory.join(WRAPPER_FILE), WRAPPER.as_bytes(), 0o755)?;
        Ok(Some(Self(directory)))
    }

    /// A cargo command for `swarmctl` that uses this toolchain.
    pub(crate) fn cargo(&self, subcommand: &str) -> Command {
        let wrapper = self.0.join(WRAPPER_FILE);
        let mut cargo = build::cargo_with_progress(subcommand);
        cargo.args(["--package", "swarmctl", "--target", TARGET]);
        // With another compiler in the same directory, cargo would build the macros again each time.
        cargo.arg("--target-dir").arg(self.0.join("target"));
        cargo.env("RUSTC", self.0.join("bin/rustc")).env_remove(build::WRAPPER_VAR);
        cargo.env("CARGO_TARGET_AARCH64_APPLE_DARWIN_LINKER", &wrapper);
        cargo.env("CC_aarch64_apple_darwin", &wrapper);
        cargo
    }
}

/// Runs `cargo build` from [`Toolchain::cargo`], and returns the path of the program.
pub(crate) fn link(cargo: &mut Command) -> Result<PathBuf> {
    eprintln!("Building swarmctl for macOS");
    let program = build::executables(cargo)?.pop().context("cargo has built no program")?.path;
    ensure!(is_mach_o(&program)?, "{} is not a program for macOS", program.display());
    Ok(program)
}

fn is_mach_o(program: &Path) -> Result<bool> {
    Ok(std::fs::read(program)?.starts_with(&MACH_O_START))
}
