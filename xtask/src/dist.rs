//! `dist`: builds the programs of a node for a release and packs them.
//!
//! Creates an archive for `deploy/install.sh`, a Debian package, and an archive with debug
//! information. Equal programs give equal files: all times come from `SOURCE_DATE_EPOCH` or the
//! last commit, and entries are sorted. Programs do not depend on the directory of the sources.

mod deb;
mod help;
#[cfg(test)]
mod tests;
mod tree;

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail};

use crate::build::{self, BIN_DIR_VAR};
use crate::packages;
use tree::Layout;

/// The packages and programs that a node needs.
const PROGRAMS: [&str; 5] = [
    "swarmd",
    "swarmctl",
    "swarm-shim",
    "swarm-datapath",
    "swarm-proxy",
];

/// Name of the Debian package and prefix of the archives. Debian has a package `swarm`.
const NAME: &str = "swarmd";

/// The name of the directory with the results, next to the build directories.
const OUTPUT: &str = "dist";

/// Properties of a release.
struct Release {
    version: &'static str,
    /// Architecture as in `uname -m`.
    architecture: String,
    /// Time of all packed files, in seconds since 1970.
    time: u64,
    /// Compression level, from 0 (none) to 9.
    compression: u8,
}

impl Release {
    /// Debian's name of the architecture.
    fn debian_architecture(&self) -> Result<&'static str> {
        match self.architecture.as_str() {
            "x86_64" => Ok("amd64"),
            "aarch64" => Ok("arm64"),
            other => {
                bail!("Debian packages are built for x86_64 and aarch64, not for {other}")
            }
        }
    }

    /// Whether the programs are for another architecture than that of this machine.
    fn is_foreign(&self) -> bool {
        self.architecture != std::env::consts::ARCH
    }

    /// Runs a program of the release, with an emulator if necessary.
    fn run(&self, program: &Path) -> Command {
        if !self.is_foreign() {
            return Command::new(program);
        }
        let mut emulator = Command::new(format!("qemu-{}-static", self.architecture));
        emulator.arg(program);
        emulator
    }

    /// A tool for programs of this architecture.
    fn tool(&self, name: &str) -> String {
        match self.is_foreign() {
            true => format!("{}-linux-gnu-{name}", self.architecture),
            false => name.to_owned(),
        }
    }
}

/// Builds a release for this machine, or for another architecture such as `aarch64`.
pub(crate) fn run(architecture: Option<&str>) -> Result<()> {
    packages::install(packages::DIST);
    let release = Release {
        version: env!("CARGO_PKG_VERSION"),
        architecture: architecture.unwrap_or(std::env::consts::ARCH).to_owned(),
        time: release_time()?,
        compression: 6,
    };
    if release.architecture == "aarch64" && release.is_foreign() {
        packages::install(packages::AARCH64);
    }
    let programs = match std::env::var_os(BIN_DIR_VAR) {
        Some(dir) => PathBuf::from(dir),
        None => compile(&release)?,
    };
    let target = std::env::current_exe()?;
    // target/<triple>/<profile>/xtask
    let target = target.ancestors().nth(3).context("xtask is in target")?;
    let files = pack(&programs, &target.join(OUTPUT), &release)?;
    for file in &files {
        let megabytes = megabytes(std::fs::metadata(file)?.len());
        println!("{megabytes:6.1} MB  {}", file.display());
    }
    let mut lintian = Command::new("lintian");
    match lintian.arg("--version").output() {
        Ok(_) => check_package(&files),
        Err(error) => {
            eprintln!("skipped: checking the Debian package needs lintian: {error}");
            Ok(())
        }
    }
}

/// Builds a Debian package from the programs of the tests. Packs it without compression, which an
/// emulated machine would spend minutes on.
pub(crate) fn test_package(programs: &Path, directory: &Path) -> Result<PathBuf> {
    let release = Release {
        version: env!("CARGO_PKG_VERSION"),
        architecture: std::env::consts::ARCH.to_owned(),
        time: release_time()?,
        compression: 0,
    };
    let files = directory.join("files");
    if files.exists() {
        std::fs::remove_dir_all(&files)?;
    }
    let stripped = files.join("programs");
    split_debug_information(programs, &stripped, &files.join("debug"), &release)?;
    let root = files.join("root");
    tree::write(&root, &stripped, &Layout::DEBIAN, &release)?;
    let package = deb::build(&root, directory, &release)?;
    std::fs::remove_dir_all(&files)?;
    Ok(package)
}

/// Checks that the Debian package follows Debian's rules.
fn check_package(files: &[PathBuf]) -> Result<()> {
    let packages = files
        .iter()
        .filter(|file| file.extension() == Some("deb".as_ref()));
    let mut lintian = Command::new("lintian");
    build::run(
        lintian
            .args(["--allow-root", "--fail-on", "error,warning"])
            .args(packages),
    )
}

/// Builds the programs and returns their directory.
fn compile(release: &Release) -> Result<PathBuf> {
    eprintln!("Building {} with the release profile", PROGRAMS.join(", "));
    let target = format!("{}-unknown-linux-gnu", release.architecture);
    let mut build = build::cargo_with_progress("build");
    build.args(["--target", &target]);
    // The result must not depend on the directories of this machine.
    let home = std::env::var_os("CARGO_HOME").map(PathBuf::from);
    let home = home.or_else(|| Some(std::env::home_dir()?.join(".cargo")));
    let home = home.context("cargo has a home directory")?;
    let renamed = [(build::root(), "swarm"), (home, "cargo")];
    let flags = renamed.map(|(path, name)| {
        let flag = format!("--remap-path-prefix={}=/usr/src/{name}", path.display());
        serde_json::Value::from(flag).to_string()
    });
    let flags = format!("target.{target}.rustflags=[{}]", flags.join(","));
    build.args(["--config", &flags]);
    if release.is_foreign() {
        let linker = format!("target.{target}.linker={:?}", release.tool("gcc"));
        build.args(["--config", &linker]);
    }
    // These change no optimization. `pack` moves the debug information to separate files.
    build.args(["--config", "profile.release.debug='line-tables-only'"]);
    build.args(["--config", "profile.release.strip=false"]);
    build.args(["--bins", "--release"]);
    build.args(PROGRAMS.iter().flat_map(|name| ["-p", name]));
    build::directory(&build::executables(&mut build)?)
}

/// The time given by `SOURCE_DATE_EPOCH`, or the time of the last commit.
fn release_time() -> Result<u64> {
    let text = match std::env::var("SOURCE_DATE_EPOCH") {
        Ok(text) => text,
        Err(_) => output(Command::new("git").current_dir(build::root()).args([
            "log",
            "-1",
            "--format=%ct",
        ]))?,
    };
    let seconds = text.trim().parse();
    seconds.with_context(|| format!("SOURCE_DATE_EPOCH={text:?} is not a number of seconds"))
}

/// Packs the programs in a directory. Returns the created files.
fn pack(programs: &Path, output: &Path, release: &Release) -> Result<Vec<PathBuf>> {
    remove_previous(output, release)?;
    let Release {
        version,
        architecture,
        ..
    } = release;
    let name = format!("{NAME}-{version}-{architecture}");
    let temporary = output.join(format!("{name}-temporary"));
    let stripped = temporary.join("programs");
    let debug = output.join(format!("{name}-debug"));
    split_debug_information(programs, &stripped, &debug, release)?;

    let archive = output.join(&name);
    tree::write(&archive.join("root"), &stripped, &Layout::LOCAL, release)?;
    for (from, to, mode) in [
        ("deploy/install.sh", "install.sh", 0o755),
        ("deploy/openrc/swarmd", "root/etc/init.d/swarmd", 0o755),
        (
            "deploy/openrc/swarmd.logrotate",
            "root/etc/logrotate.d/swarmd",
            0o644,
        ),
    ] {
        tree::copy(from, &archive.join(to), mode)?;
    }
    let package = temporary.join("deb");
    tree::write(&package, &stripped, &Layout::DEBIAN, release)?;

    let files = vec![
        compress(&archive, release)?,
        deb::build(&package, output, release)?,
        compress(&debug, release)?,
    ];
    for file in &files {
        write_checksum(file)?;
    }
    for directory in [&temporary, &archive, &debug] {
        std::fs::remove_dir_all(directory)?;
    }
    Ok(files)
}

/// Removes earlier results for the same architecture.
fn remove_previous(output: &Path, release: &Release) -> Result<()> {
    std::fs::create_dir_all(output).with_context(|| output.display().to_string())?;
    let architectures = [
        release.architecture.as_str(),
        release.debian_architecture()?,
    ];
    for entry in std::fs::read_dir(output)? {
        let path = entry?.path();
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        if !architectures.iter().any(|part| name.contains(part)) {
            continue;
        }
        match path.is_dir() {
            true => std::fs::remove_dir_all(&path),
            false => std::fs::remove_file(&path),
        }
        .with_context(|| path.display().to_string())?;
    }
    Ok(())
}

/// Copies the programs without debug information, which goes to separate files.
fn split_debug_information(
    programs: &Path,
    stripped: &Path,
    debug: &Path,
    release: &Release,
) -> Result<()> {
    std::fs::create_dir_all(stripped)?;
    std::fs::create_dir_all(debug)?;
    for name in PROGRAMS {
        let objcopy = |arguments: &[&str], from: &Path, to: &Path| {
            let mut command = Command::new(release.tool("objcopy"));
            build::run(command.args(arguments).arg(from).arg(to))
        };
        let symbols = debug.join(format!("{name}.debug"));
        objcopy(&["--only-keep-debug"], &programs.join(name), &symbols)?;
        // Debuggers find the file by this link or by the build ID.
        let link = format!("--add-gnu-debuglink={}", symbols.display());
        let from = programs.join(name);
        objcopy(&["--strip-all", &link], &from, &stripped.join(name))?;
    }
    Ok(())
}

/// Creates a reproducible `.tar.gz` of a directory, next to it.
fn compress(directory: &Path, release: &Release) -> Result<PathBuf> {
    let name = directory.file_name().context("a directory has a name")?;
    let archive = directory.with_file_name(format!("{}.tar", name.display()));
    let mut tar = Command::new("tar");
    tar.args(["--sort=name", "--owner=0", "--group=0", "--numeric-owner"])
        .args(["--format=gnu", &format!("--mtime=@{}", release.time)])
        .arg("-C")
        .arg(directory.parent().context("a directory has a parent")?)
        .arg("-cf")
        .arg(&archive)
        .arg(name);
    build::run(&mut tar)?;
    let level = format!("-{}", release.compression);
    build::run(Command::new("gzip").args(["-nf", &level]).arg(&archive))?;
    Ok(archive.with_extension("tar.gz"))
}

/// Writes the SHA-256 checksum of a file next to it, in the format of `sha256sum`.
fn write_checksum(file: &Path) -> Result<()> {
    let name = file.file_name().context("a file has a name")?;
    let directory = file.parent().context("a file has a directory")?;
    let sum = output(Command::new("sha256sum").current_dir(directory).arg(name))?;
    let path = directory.join(format!("{}.sha256", name.display()));
    std::fs::write(&path, sum).with_context(|| path.display().to_string())
}

/// Runs a command and returns its standard output.
fn output(command: &mut Command) -> Result<String> {
    let output = command
        .output()
        .with_context(|| format!("failed to run {command:?}"))?;
    if !output.status.success() {
        let error = String::from_utf8_lossy(&output.stderr);
        anyhow::bail!("{command:?} failed: {}", error.trim());
    }
    Ok(String::from_utf8(output.stdout)?)
}

#[expect(
    clippy::cast_precision_loss,
    reason = "programs are far below 2^52 bytes"
)]
fn megabytes(bytes: u64) -> f64 {
    bytes as f64 / 1e6
}
