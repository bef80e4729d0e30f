//! `dist`: builds the programs of a node for a release and packs them.
//!
//! Creates an archive for `deploy/install.sh`, a Debian and an RPM package, and an archive with
//! debug information. Equal programs give equal files: all times come from `SOURCE_DATE_EPOCH` or
//! the last commit, and entries are sorted. Programs do not depend on the directory of the sources.

mod deb;
pub(crate) mod help;
mod options;
mod probe;
mod quick;
mod rpm;
pub(crate) mod site;
#[cfg(test)]
mod tests;
pub(crate) mod tree;

use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};

use crate::build::{self, BIN_DIR_VAR, output};
use crate::{cross, packages};
use options::Options;
use tree::Layout;

/// The programs that a node needs. Each has the name of its cargo package.
const PROGRAMS: [&str; 5] = ["swarmd", "swarmctl", "swarm-shim", "swarm-datapath", "swarm-proxy"];

/// The programs that only the demo needs, and their cargo packages.
const DEMO_PROGRAMS: [&str; 3] = ["demo", "node-init", "web"];
const DEMO_PACKAGES: [&str; 2] = ["swarm-harness", "web-example"];

const ARCHITECTURES: [&str; 2] = ["x86_64", "aarch64"];

/// Name of the Debian and RPM packages, and prefix of the archives. `swarm` is taken in Debian.
const NAME: &str = "swarmd";

/// The name of the directory with the results, next to the build directories.
const OUTPUT_DIR: &str = "dist";

/// The settings of a build for one architecture.
struct Release {
    version: &'static str,
    /// Architecture as in `uname -m`.
    architecture: String,
    /// Time of all packed files, in seconds since 1970.
    time: u64,
    /// Compression level, from 0 (none) to 9.
    compression: u8,
    /// Whether to omit the Debian and RPM packages and the debug information.
    is_archive_only: bool,
    /// Whether to pack the unoptimized programs of the demo.
    is_quick: bool,
    /// Whether the archive has the command `demo`.
    has_demo: bool,
    /// The same programs for this machine. They print the help much faster than emulated ones.
    native_programs: Option<PathBuf>,
    /// The URL and the public key of a published release. `swarmctl` contains them, and the programs
    /// report their version without the commit.
    site: Option<(String, String)>,
    /// Content of `install.sh`.
    installer: String,
}

impl Release {
    fn new(architecture: &str) -> Result<Self> {
        Ok(Self {
            version: env!("CARGO_PKG_VERSION"),
            architecture: architecture.to_owned(),
            time: release_time()?,
            compression: 6,
            is_archive_only: false,
            is_quick: false,
            has_demo: true,
            native_programs: None,
            site: None,
            installer: std::fs::read_to_string(build::root().join("deploy/install.sh"))?,
        })
    }

    /// The name of the archive without its extension, and of the directory in it.
    fn archive_name(&self) -> String {
        format!("{NAME}-{}-{}", self.version, self.architecture)
    }

    /// Rust's name of the architecture.
    fn target(&self) -> String {
        format!("{}-unknown-linux-gnu", self.architecture)
    }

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

    /// The command for a program of the release, with an emulator if necessary.
    fn command(&self, program: &Path) -> Result<Command> {
        if !self.is_foreign() {
            return Ok(Command::new(program));
        }
        let mut emulator = Command::new(cross::FOREIGN.emulator.path()?);
        emulator.arg(program);
        Ok(emulator)
    }

    /// Like [`Self::command`], for reading the help of the program.
    fn help_command(&self, program: &Path) -> Result<Command> {
        match (&self.native_programs, program.file_name()) {
            (Some(directory), Some(name)) => Ok(Command::new(directory.join(name))),
            _ => self.command(program),
        }
    }

    /// The version that package managers compare, for programs whose `--version` prints `reported`.
    ///
    /// A build that reports `0.3.0+1a2b3c4d` becomes `0.3.0~20261230224100.1a2b3c4d`. For dpkg and
    /// rpm, that is newer than the builds of earlier commits, and older than the release 0.3.0.
    fn package_version(&self, reported: &str) -> Result<String> {
        let version = reported.split_whitespace().nth(1);
        let Some((_, commit)) = version.and_then(|version| version.split_once('+')) else {
            return Ok(self.version.to_owned());
        };
        Ok(format!("{}~{}.{commit}", self.version, self.format_time("+%Y%m%d%H%M%S")?))
    }

    /// The time of the release in UTC. `format` is an argument of `date`.
    fn format_time(&self, format: &str) -> Result<String> {
        let text =
            output(Command::new("date").args(["-u", format, "-d", &format!("@{}", self.time)]))?;
        Ok(text.trim().to_owned())
    }

    /// The tools that building and packing need.
    fn tools(&self) -> impl Iterator<Item = &'static [packages::Tool]> {
        let common = if self.is_archive_only { packages::DIST_ARCHIVE } else { packages::DIST };
        std::iter::once(common).chain(self.is_foreign().then_some(cross::FOREIGN.tools))
    }

    /// Installs the tools. Unless [`BIN_DIR_VAR`] names the programs, a long build follows, so the
    /// tools must then be proven to work.
    fn prepare(&self) -> Result<()> {
        if std::env::var_os(BIN_DIR_VAR).is_none() {
            return probe::check(self);
        }
        self.tools().for_each(packages::install);
        Ok(())
    }

    /// The name of a build tool, such as `objcopy`, for programs of this architecture.
    fn tool(&self, name: &str) -> String {
        if self.is_foreign() {
            format!("{}-linux-gnu-{name}", self.architecture)
        } else {
            name.to_owned()
        }
    }
}

/// Runs `dist [ARCHITECTURE...] [--archive] [--quick] [--output=DIRECTORY]`.
pub(crate) fn run(words: &[&str]) -> Result<()> {
    let options = Options::parse(words)?;
    ensure!(
        options.architectures.len() == 1 || std::env::var_os(BIN_DIR_VAR).is_none(),
        "the programs in {BIN_DIR_VAR} have one architecture: name only that one"
    );
    let directory = match options.output {
        Some(directory) => std::path::absolute(directory)?,
        None => target_directory()?.join(OUTPUT_DIR),
    };
    for architecture in &options.architectures {
        options.release(architecture)?.prepare()?;
    }
    // Each architecture is packed before the next one is built, so a later failure keeps its files.
    let mut native_programs = None;
    for architecture in &options.architectures {
        let release =
            Release { native_programs: native_programs.clone(), ..options.release(architecture)? };
        let programs = build_programs(&release)?;
        print_sizes(&pack_and_check(&programs, &directory, &release)?)?;
        if !release.is_foreign() {
            print_sizes(&[unpack_client(&directory, &release)?])?;
            native_programs = Some(programs);
        }
    }
    if options.is_quick {
        eprintln!("{}", quick::WARNING);
    }
    Ok(())
}

/// Puts the `swarmctl` of the archive next to it, where it finds the files of all architectures.
fn unpack_client(directory: &Path, release: &Release) -> Result<PathBuf> {
    let name = release.archive_name();
    let member = format!("{name}/root/usr/local/bin/swarmctl");
    let mut tar = Command::new("tar");
    tar.current_dir(directory).args(["-xzf", &format!("{name}.tar.gz"), "--no-same-owner"]);
    build::run(tar.arg(format!("--strip-components={}", member.matches('/').count())).arg(member))?;
    Ok(directory.join("swarmctl"))
}

/// Cargo's directory `target`, three levels above the program `TRIPLE/PROFILE/xtask`.
pub(crate) fn target_directory() -> Result<PathBuf> {
    Ok(std::env::current_exe()?.ancestors().nth(3).context("xtask is in target")?.to_owned())
}

pub(crate) fn remove_dir_if_exists(directory: &Path) -> Result<()> {
    if directory.exists() {
        std::fs::remove_dir_all(directory).with_context(|| directory.display().to_string())?;
    }
    Ok(())
}

fn print_sizes(files: &[PathBuf]) -> Result<()> {
    for file in files {
        let megabytes = megabytes(std::fs::metadata(file)?.len());
        println!("{megabytes:6.1} MB  {}", file.display());
    }
    Ok(())
}

/// Returns the directory of the programs. If [`BIN_DIR_VAR`] names one, nothing is built.
fn build_programs(release: &Release) -> Result<PathBuf> {
    match std::env::var_os(BIN_DIR_VAR) {
        Some(dir) => Ok(PathBuf::from(dir)),
        None if release.is_quick && release.is_foreign() => compile_foreign_unoptimized(),
        None if release.is_quick => build::programs(),
        None => compile(release),
    }
}

fn pack_and_check(programs: &Path, directory: &Path, release: &Release) -> Result<Vec<PathBuf>> {
    if release.is_quick {
        // Packing begins with the removal of the previous archive.
        quick::check_version(programs, release)?;
    }
    let files = pack(programs, directory, release)?;
    if !release.is_archive_only {
        check_package(&files, release)?;
    }
    Ok(files)
}

/// How the programs for virtual machines are compiled.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Profile {
    /// Like the programs of the tests.
    Dev,
    Release,
}

/// Writes an archive without the demo to `directory`, with its checksum and its version, and returns
/// its path. `tested` is the directory with the programs of the tests.
pub(crate) fn archive_for_vm(
    architecture: &str,
    profile: Profile,
    tested: &Path,
    directory: &Path,
) -> Result<PathBuf> {
    let release = Release {
        // Higher levels take longer than the machines need for the larger file.
        compression: 1,
        is_archive_only: true,
        has_demo: false,
        native_programs: Some(tested.to_owned()),
        ..Release::new(architecture)?
    };
    probe::check(&release)?;
    let programs = match profile {
        Profile::Dev if release.is_foreign() => compile_foreign_unoptimized()?,
        Profile::Dev => tested.to_owned(),
        Profile::Release => compile(&release)?,
    };
    pack(&programs, directory, &release)?.into_iter().next().context("there is an archive")
}

/// Builds a Debian package from the programs of the tests. It is not compressed, because
/// decompressing takes an emulated machine minutes.
pub(crate) fn test_package(programs: &Path, directory: &Path) -> Result<PathBuf> {
    let release = Release { compression: 0, ..Release::new(std::env::consts::ARCH)? };
    let work_dir = directory.join("files");
    remove_dir_if_exists(&work_dir)?;
    let stripped = work_dir.join("programs");
    split_debug_information(programs, &stripped, &work_dir.join("debug"), &release)?;
    let root = work_dir.join("root");
    tree::write(&root, &stripped, &Layout::DEBIAN, &release)?;
    let version = read_package_version(&stripped, &release)?;
    let package = deb::pack(&root, directory, &version, &release)?;
    std::fs::remove_dir_all(&work_dir)?;
    Ok(package)
}

/// Runs `swarmd --version` from `programs`, and returns the version for dpkg and rpm.
fn read_package_version(programs: &Path, release: &Release) -> Result<String> {
    let mut swarmd = release.command(&programs.join("swarmd"))?;
    release.package_version(&output(swarmd.arg("--version"))?)
}

/// Checks that the Debian package follows Debian's rules.
fn check_package(files: &[PathBuf], release: &Release) -> Result<()> {
    packages::install(packages::DIST_CHECK);
    if let Err(error) = Command::new("lintian").arg("--version").output() {
        eprintln!("skipped: checking the Debian package needs lintian: {error}");
        return Ok(());
    }
    let packages = files.iter().filter(|file| file.extension() == Some("deb".as_ref()));
    let mut lintian = Command::new("lintian");
    // Only tests pack without compression.
    if release.compression == 0 {
        for part in ["control", "data"] {
            lintian.arg(format!("--suppress-tags=uses-no-compression-for-{part}-tarball"));
        }
    }
    build::run(lintian.args(["--allow-root", "--fail-on", "error,warning"]).args(packages))
}

/// Builds the programs and returns their directory.
fn compile(release: &Release) -> Result<PathBuf> {
    eprintln!("Building {} with the release profile", PROGRAMS.join(", "));
    let target = release.target();
    let mut cargo = build::cargo_with_progress("build");
    // The result must not depend on the directories of this machine.
    let cargo_home = std::env::var_os("CARGO_HOME")
        .map(PathBuf::from)
        .or_else(|| Some(std::env::home_dir()?.join(".cargo")))
        .context("cargo has a home directory")?;
    let remappings = [(build::root(), "swarm"), (cargo_home, "cargo")].map(|(path, name)| {
        let flag = format!("--remap-path-prefix={}=/usr/src/{name}", path.display());
        // A JSON string is also a valid string of TOML, which `--config` expects.
        serde_json::Value::from(flag).to_string()
    });
    cargo.args(["--config", &format!("target.{target}.rustflags=[{}]", remappings.join(","))]);
    if release.is_foreign() {
        cross::select(&mut cargo)?;
    } else {
        cargo.args(["--target", &target]);
    }
    if let Some((url, key)) = &release.site {
        name_site(&mut cargo, url, key);
    }
    if !release.is_archive_only {
        // Neither setting affects optimization. `pack` splits off the debug information later.
        cargo.args(["--config", "profile.release.debug='line-tables-only'"]);
        cargo.args(["--config", "profile.release.strip=false"]);
    }
    cargo.args(["--bins", "--release"]).args(package_options());
    build::programs_directory(&build::executables(&mut cargo)?)
}

/// Builds the programs of a node for the other architecture with the dev profile, and returns their
/// directory.
fn compile_foreign_unoptimized() -> Result<PathBuf> {
    eprintln!("Building {} for {}", PROGRAMS.join(", "), cross::FOREIGN.target);
    let mut cargo = build::cargo_with_progress("build");
    cross::select(&mut cargo)?;
    cargo.arg("--bins").args(PROGRAMS.into_iter().flat_map(|name| ["-p", name]));
    build::programs_directory(&build::executables(&mut cargo)?)
}

/// Compiles the URL and the public key of a site into `swarmctl`, and makes the programs report
/// their version without the commit.
fn name_site(cargo: &mut Command, url: &str, key: &str) {
    cargo.env("SWARM_RELEASE", "1").env("SWARM_RELEASE_URL", url).env("SWARM_RELEASE_KEY", key);
}

/// The `-p` options with which cargo selects all programs of the archive.
fn package_options() -> impl Iterator<Item = &'static str> {
    let packages = PROGRAMS.into_iter().chain(DEMO_PACKAGES);
    packages.flat_map(|name| ["-p", name])
}

/// The time given by `SOURCE_DATE_EPOCH`, or the time of the last commit.
fn release_time() -> Result<u64> {
    let mut git = Command::new("git");
    git.current_dir(build::root()).args(["log", "-1", "--format=%ct"]);
    let text = std::env::var("SOURCE_DATE_EPOCH").or_else(|_| output(&mut git))?;
    let seconds = text.trim().parse();
    seconds.with_context(|| format!("SOURCE_DATE_EPOCH={text:?} is not a number of seconds"))
}

/// Packs the directory `programs` into `output_dir`. Returns the created files, the archive first.
fn pack(programs: &Path, output_dir: &Path, release: &Release) -> Result<Vec<PathBuf>> {
    remove_previous(output_dir, release)?;
    let architecture = &release.architecture;
    let name = release.archive_name();
    let temporary = output_dir.join(format!("{name}-temporary"));
    let stripped = temporary.join("programs");
    let debug = output_dir.join(format!("{name}-debug"));
    split_debug_information(programs, &stripped, &debug, release)?;
    if release.is_quick {
        quick::mark_programs(&stripped, release)?;
    }

    let archive_dir = output_dir.join(&name);
    tree::write(&archive_dir.join("root"), &stripped, &Layout::LOCAL, release)?;
    tree::add_installer(&archive_dir, release)?;
    if release.has_demo {
        add_demo(programs, &archive_dir, release)?;
    }

    let mut files = vec![compress(&archive_dir, release)?];
    if !release.is_archive_only {
        let package_version = read_package_version(&stripped, release)?;
        let deb_root = temporary.join("deb");
        tree::write(&deb_root, &stripped, &Layout::DEBIAN, release)?;
        files.push(deb::pack(&deb_root, output_dir, &package_version, release)?);
        let rpm_root = temporary.join("rpm");
        tree::write(&rpm_root, &stripped, &Layout::RPM, release)?;
        files.push(rpm::pack(&rpm_root, output_dir, &package_version, release)?);
        files.push(compress(&debug, release)?);
    }
    for file in &files {
        write_checksum(file)?;
    }
    // `swarmctl upgrade` compares this with the versions of the nodes.
    let reported = output(release.command(&stripped.join("swarmd"))?.arg("--version"))?;
    let version_line = reported.strip_prefix("swarmd ").context("swarmd prints its name")?;
    std::fs::write(output_dir.join(format!("VERSION-{architecture}")), version_line)?;
    for directory in [&temporary, &archive_dir, &debug] {
        std::fs::remove_dir_all(directory)?;
    }
    Ok(files)
}

/// Adds the command `demo` to the archive. The demo looks for all programs next to its own file.
fn add_demo(programs: &Path, archive_dir: &Path, release: &Release) -> Result<()> {
    let directory = archive_dir.join("demo-programs");
    std::fs::create_dir_all(&directory)?;
    for name in DEMO_PROGRAMS {
        let mut strip = Command::new(release.tool("objcopy"));
        strip.arg("--strip-all").arg(programs.join(name));
        build::run(strip.arg(directory.join(name)))?;
    }
    for name in PROGRAMS {
        symlink(format!("../root/usr/local/bin/{name}"), directory.join(name))?;
    }
    Ok(symlink("demo-programs/demo", archive_dir.join("demo"))?)
}

/// Removes earlier results for the same architecture.
fn remove_previous(output_dir: &Path, release: &Release) -> Result<()> {
    std::fs::create_dir_all(output_dir).with_context(|| output_dir.display().to_string())?;
    let architectures = [release.architecture.as_str(), release.debian_architecture()?];
    for entry in std::fs::read_dir(output_dir)? {
        let path = entry?.path();
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let is_ours = name.starts_with(NAME) || name.starts_with("VERSION-");
        if !is_ours || !architectures.iter().any(|architecture| name.contains(architecture)) {
            continue;
        }
        let removed = if path.is_dir() {
            std::fs::remove_dir_all(&path)
        } else {
            std::fs::remove_file(&path)
        };
        removed.with_context(|| path.display().to_string())?;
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
    let objcopy = || Command::new(release.tool("objcopy"));
    for name in PROGRAMS {
        let program = programs.join(name);
        let symbols = debug.join(format!("{name}.debug"));
        build::run(objcopy().arg("--only-keep-debug").args([&program, &symbols]))?;
        // Debuggers find the file by this link or by the build ID.
        let link = format!("--add-gnu-debuglink={}", symbols.display());
        build::run(objcopy().args(["--strip-all", &link]).args([program, stripped.join(name)]))?;
    }
    Ok(())
}

/// Creates a reproducible `.tar.gz` of a directory, next to it.
fn compress(directory: &Path, release: &Release) -> Result<PathBuf> {
    let name = directory.file_name().context("a directory has a name")?;
    let archive = directory.with_file_name(format!("{}.tar", name.display()));
    let mut tar = Command::new("tar");
    tar.args(["--sort=name", "--owner=0", "--group=0", "--numeric-owner"]);
    tar.args(["--format=gnu", &format!("--mtime=@{}", release.time)]);
    tar.arg("-C").arg(directory.parent().context("a directory has a parent")?);
    build::run(tar.arg("-cf").arg(&archive).arg(name))?;
    // gzip has no level 0. `-n` omits the name and the time, and `-f` replaces an old file.
    let level = format!("-{}", release.compression.max(1));
    build::run(Command::new("gzip").args(["-n", "-f", &level]).arg(&archive))?;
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

#[expect(clippy::cast_precision_loss, reason = "programs are far below 2^52 bytes")]
fn megabytes(bytes: u64) -> f64 {
    bytes as f64 / 1e6
}
