//! The compiler for the other architecture: for 64-bit ARM on x86-64, and the reverse.
//!
//! It is the default compiler if rustup can add the target. Otherwise it is Debian's `rustc-web`,
//! which Ubuntu lacks, because Debian's standard libraries fit no other compiler. It is unpacked in
//! the target directory: an installation would remove Debian's `rustup` and reconfigure dpkg.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

use crate::{build, dist, packages};

/// The names of an architecture for which this machine can compile, but which it does not have.
pub(crate) struct Foreign {
    pub(crate) target: &'static str,
    debian_name: &'static str,
    linker: &'static str,
    /// The directory of Debian's compiler, in the target directory.
    directory: &'static str,
    /// The packages with the linker, the C library and the emulator.
    pub(crate) tools: &'static [packages::Tool],
    pub(crate) emulator: packages::Tool,
}

const ARM: Foreign = Foreign {
    target: "aarch64-unknown-linux-gnu",
    debian_name: "arm64",
    linker: "aarch64-linux-gnu-gcc",
    directory: "arm-compiler",
    tools: packages::ARM_DIST,
    emulator: packages::ARM_EMULATOR,
};

const X86: Foreign = Foreign {
    target: "x86_64-unknown-linux-gnu",
    debian_name: "amd64",
    linker: "x86_64-linux-gnu-gcc",
    directory: "x86-compiler",
    tools: packages::X86_DIST,
    emulator: packages::X86_EMULATOR,
};

pub(crate) const FOREIGN: Foreign = if cfg!(target_arch = "aarch64") { X86 } else { ARM };
const TARGET: &str = FOREIGN.target;

/// The name of the file with [`WRAPPER`], in that directory.
const WRAPPER_FILE: &str = "rustc";

/// Runs the unpacked compiler with its own libraries. It uses bash, because Debian's `sh` drops
/// variables with a hyphen in their name, such as `CARGO_BIN_EXE_swarm-shim`.
const WRAPPER: &str = r#"#!/bin/bash
usr=${0%/*}/usr
LD_LIBRARY_PATH=$usr/lib/$(uname -m)-linux-gnu exec "$usr/bin/rustc" --sysroot "$usr" "$@"
"#;

/// A Rust compiler that has the standard library for [`FOREIGN`].
pub(crate) enum Compiler {
    Default,
    /// The path of Debian's compiler.
    Debian(PathBuf),
}

impl Compiler {
    pub(crate) fn find() -> Result<Option<Self>> {
        let mut rustc = Command::new("rustc");
        rustc.args(["--print", "target-libdir", "--target", TARGET]);
        if build::output(&mut rustc).is_ok_and(|library| Path::new(library.trim()).exists()) {
            return Ok(Some(Self::Default));
        }
        let debian = dist::target_directory()?.join(FOREIGN.directory).join(WRAPPER_FILE);
        Ok(debian.exists().then_some(Self::Debian(debian)))
    }

    /// Returns the installed compiler, or else adds the target with rustup, or downloads Debian's.
    pub(crate) fn install() -> Result<Self> {
        if let Some(compiler) = Self::find()? {
            return Ok(compiler);
        }
        // rustup sets this variable for the cargo that it starts.
        if std::env::var_os("RUSTUP_TOOLCHAIN").is_some() {
            match build::run(Command::new("rustup").args(["target", "add", TARGET])) {
                Ok(()) => return Ok(Self::Default),
                Err(error) => eprintln!("{error:#}"),
            }
        }
        let directory = dist::target_directory()?.join(FOREIGN.directory);
        eprintln!("Unpacking Debian's Rust compiler for {TARGET} in {}", directory.display());
        unpack(&directory).with_context(|| {
            format!("failed to get a compiler: install Rust from https://rustup.rs, and run `rustup target add {TARGET}`")
        })?;
        Ok(Self::Debian(directory.join(WRAPPER_FILE)))
    }

    /// Makes a cargo command build for [`FOREIGN`] with this compiler.
    pub(crate) fn select(&self, cargo: &mut Command) {
        let linker = format!("target.{TARGET}.linker='{}'", FOREIGN.linker);
        cargo.args(["--target", TARGET, "--config", &linker]);
        if let Self::Debian(rustc) = self {
            // A wrapper such as clippy belongs to the default compiler.
            cargo.env("RUSTC", rustc).env_remove(build::WRAPPER_VAR);
            // With two compilers in one directory, cargo would build the macros again each time.
            cargo.arg("--target-dir").arg(rustc.with_file_name("target"));
        }
    }
}

/// Downloads the newest `rustc-web` from the package sources of this machine, and unpacks it.
fn unpack(directory: &Path) -> Result<()> {
    dist::remove_dir_if_exists(directory)?;
    // With its own lists and downloads, apt-get changes nothing on this machine and needs no root.
    let state = directory.join("apt");
    let downloads = state.join("archives");
    std::fs::create_dir_all(state.join("lists/partial"))?;
    std::fs::create_dir_all(downloads.join("partial"))?;
    let apt = |arguments: &str| {
        let mut command = packages::apt_get();
        command.arg(format!("-oDir::State::Lists={}/lists", state.display()));
        command.arg(format!("-oDir::Cache={}", state.display()));
        // A lock would need root. If root runs this, apt's sandbox user could not write here.
        command.args(["-oDebug::NoLocking=1", "-oAPT::Sandbox::User=root"]);
        command.arg(format!("-oAPT::Architectures::={}", FOREIGN.debian_name)).arg("-qq");
        build::output(command.args(arguments.split(' ')).current_dir(&downloads))
    };
    apt("update")?;
    // `install` fetches the libraries that this machine lacks, `download` also installed packages.
    apt("install --download-only --no-install-recommends rustc-web")?;
    let library = "libstd-rust-web-dev";
    apt(&format!("download rustc-web {library} {library}:{}", FOREIGN.debian_name))?;
    for entry in std::fs::read_dir(&downloads)? {
        let package = entry?.path();
        if package.extension() == Some("deb".as_ref()) {
            build::run(Command::new("dpkg-deb").arg("-x").args([&package, directory]))?;
        }
    }
    std::fs::remove_dir_all(state)?;
    // The wrapper comes last, because it marks the directory as complete.
    dist::tree::create(&directory.join(WRAPPER_FILE), WRAPPER.as_bytes(), 0o755)
}
