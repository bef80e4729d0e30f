//! `release`: writes a *site*, a directory that any web server can serve. It has the files of
//! `cargo xtask dist`, the manual, their signed checksums, and the installer.
//!
//! The directory is flat, because release pages have no subdirectories. The signature is ECDSA with
//! the curve P-256, which `swarmctl` and every version of `openssl` verify.

use std::collections::BTreeSet;
use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, anyhow, bail, ensure};

use super::{ARCHITECTURES, Release, output, remove_dir_if_exists, tree};
use crate::build::{self, BIN_DIR_VAR};
use crate::{docs, macos, packages, versions};

/// The directory with the results, in `target`. The name `release` is taken by cargo's profile.
const SITE_DIR: &str = "release-site";

/// The default key, in the home directory. A key in `target` would be lost with `cargo clean`.
const DEFAULT_KEY_PATH: &str = ".config/swarm/release.key";

/// The licenses of the linked libraries that `cargo tree` does not list.
const NON_CRATE_LICENSES: &str = "\
GNU C Library, linked statically: LGPL-2.1-or-later
GCC runtime library, linked statically: GPL-3.0-or-later WITH GCC-exception-3.1
Rust standard library: MIT OR Apache-2.0
xterm.js, in the dashboard: MIT
";

/// The address of a site, and the key pair that signs its files.
pub(super) struct Site {
    url: String,
    private_key: PathBuf,
    public_key: String,
}

/// Runs `release --url URL [--key FILE]`.
pub(crate) fn run(options: &[&str]) -> Result<()> {
    let (url, key_option) = parse(options)?;
    versions::check_release(&build::root(), versions::CURRENT)?;
    packages::install(packages::RELEASE);
    let key = key_option.map_or_else(default_key, |file| Ok(file.into()))?;
    let site = Site::new(url, &key)?;
    let directory = super::target_directory()?.join(SITE_DIR);
    let releases = site.possible_releases()?;
    let macos_toolchain = macos_toolchain()?;
    site.write(&directory, |staging| {
        // The manual comes first, so that a broken link is reported before the long build.
        docs::pack(staging)?;
        for release in &releases {
            super::pack_and_check(&super::build_programs(release)?, staging, release)?;
        }
        macos_toolchain.iter().try_for_each(|toolchain| site.add_macos_client(toolchain, staging))
    })?;
    super::print_sizes(&sorted_files(&directory)?)?;
    println!("Upload these files to {url}. Then this command installs or upgrades swarm:");
    println!("    curl -fsSL {url}/install.sh | sudo sh");
    Ok(())
}

/// Writes a site with the tests' programs at the fastest compression, and returns its directory.
pub(crate) fn for_tests(programs: &Path, parent: &Path, url: &str) -> Result<PathBuf> {
    let key = parent.join("release.key");
    create_key(&key)?;
    let site = Site::new(url, &key)?;
    let native = site.release(std::env::consts::ARCH)?;
    let release = Release { compression: 1, is_archive_only: true, has_demo: false, ..native };
    let directory = parent.join(SITE_DIR);
    site.write(&directory, |staging| super::pack(programs, staging, &release).map(drop))?;
    Ok(directory)
}

/// Returns the URL and the file of the key. Accepts both `--name=value` and `--name value`.
pub(super) fn parse<'a>(options: &[&'a str]) -> Result<(&'a str, Option<&'a str>)> {
    let mut url = None;
    let mut key = None;
    let mut words = options.iter().copied();
    while let Some(option) = words.next() {
        let (name, value) = match option.split_once('=') {
            Some((name, value)) => (name, Some(value)),
            None => (option, words.next()),
        };
        let setting = match name {
            "--url" => &mut url,
            "--key" => &mut key,
            _ => bail!("unknown option {name:?}: valid are --url URL and --key FILE"),
        };
        *setting = Some(value.with_context(|| format!("{name} needs a value"))?);
    }
    let url = url.context("release needs --url URL, the address at which its files will be")?;
    let base = url.trim_end_matches('/');
    // The installer downloads without TLS only from 127.0.0.1.
    let after_loopback = base.strip_prefix("http://127.0.0.1");
    let is_local =
        after_loopback.is_some_and(|rest| rest.is_empty() || rest.starts_with([':', '/']));
    // Users paste the URL into a shell, and the installer appends file names to it.
    let is_plain = |symbol: char| symbol.is_ascii_alphanumeric() || "-._~:/%+=".contains(symbol);
    ensure!(
        (base.starts_with("https://") || is_local) && base.chars().all(is_plain),
        "--url {url:?} is not valid: use the https URL of a directory without a query, or \
         http://127.0.0.1:PORT for a trial"
    );
    Ok((base, key))
}

fn default_key() -> Result<PathBuf> {
    let home = std::env::home_dir().context("there is no home directory: use --key FILE")?;
    let key = home.join(DEFAULT_KEY_PATH);
    if create_key(&key)? {
        let key = key.display();
        eprintln!("Created {key}. Keep it: installed machines only accept releases with this key");
    }
    Ok(key)
}

/// Creates a private key unless the file exists. Returns whether it is new.
pub(super) fn create_key(file: &Path) -> Result<bool> {
    if file.exists() {
        return Ok(false);
    }
    let directory = file.parent().context("a key has a directory")?;
    let created = DirBuilder::new().recursive(true).mode(0o700).create(directory);
    created.with_context(|| directory.display().to_string())?;
    let mut create = Command::new("openssl");
    create.args(["genpkey", "-algorithm", "EC", "-pkeyopt", "ec_paramgen_curve:P-256"]);
    // openssl creates the file so that only its owner can read it.
    output(create.arg("-out").arg(file))?;
    Ok(true)
}

/// Installs the compiler for macOS. `None` if the release is made without that client.
fn macos_toolchain() -> Result<Option<macos::Toolchain>> {
    let toolchain = if std::env::var_os(BIN_DIR_VAR).is_some() {
        eprintln!("skipped: swarmctl for macOS needs a run without {BIN_DIR_VAR}");
        None
    } else {
        macos::Toolchain::install()?
    };
    ensure!(
        toolchain.is_some() || !build::is_ci(),
        "with CI=true, a release needs swarmctl for macOS"
    );
    Ok(toolchain)
}

impl Site {
    /// Fails unless the key can sign, so that a wrong key is reported before the long build.
    pub(super) fn new(url: &str, key: &Path) -> Result<Self> {
        let openssl = |arguments: &[&str]| {
            let result = output(Command::new("openssl").args(arguments).arg(key));
            let key = key.display();
            result.with_context(|| format!("{key} is not a private key in PEM format"))
        };
        // Signs an empty input as a test: `output` gives the program no standard input.
        openssl(&["dgst", "-sha256", "-hex", "-sign"])?;
        let description = openssl(&["pkey", "-text_pub", "-noout", "-in"])?;
        ensure!(
            description.contains("prime256v1"),
            "{} is not an ECDSA key for the curve P-256, the only kind that swarmctl verifies",
            key.display()
        );
        Ok(Self {
            url: url.to_owned(),
            private_key: key.to_owned(),
            public_key: openssl(&["pkey", "-pubout", "-in"])?,
        })
    }

    /// A release for publication, whose installer has the site's URL and public key. The archive
    /// gets this installer too, so that its installed copy can upgrade the machine from the site.
    fn release(&self, architecture: &str) -> Result<Release> {
        let mut release = Release::new(architecture)?;
        release.site = Some((self.url.clone(), self.public_key.clone()));
        for (name, value) in [("URL", &self.url), ("KEY", &self.public_key)] {
            let empty = format!("\nRELEASE_{name}=''\n");
            ensure!(release.installer.contains(&empty), "install.sh lacks {empty:?}");
            let filled = format!("\nRELEASE_{name}='{}'\n", value.trim());
            release.installer = release.installer.replace(&empty, &filled);
        }
        Ok(release)
    }

    /// The releases that this machine can build. Outside of CI, the foreign one may be missing.
    fn possible_releases(&self) -> Result<Vec<Release>> {
        let mut releases = vec![];
        for architecture in ARCHITECTURES {
            let release = self.release(architecture)?;
            // The programs in that directory would be packed, and they are for this machine.
            let prepared = if release.is_foreign() && std::env::var_os(BIN_DIR_VAR).is_some() {
                Err(anyhow!("{architecture} needs a run without {BIN_DIR_VAR}"))
            } else {
                release.prepare()
            };
            match prepared {
                Ok(()) => releases.push(release),
                Err(error) if release.is_foreign() && !build::is_ci() => {
                    eprintln!("skipped: {error:#}")
                }
                Err(error) => return Err(error),
            }
        }
        Ok(releases)
    }

    fn add_macos_client(&self, toolchain: &macos::Toolchain, directory: &Path) -> Result<()> {
        let mut cargo = toolchain.cargo("build");
        super::name_site(cargo.arg("--release"), &self.url, &self.public_key);
        std::fs::copy(macos::link(&mut cargo)?, directory.join(macos::FILE_NAME))?;
        Ok(())
    }

    /// Replaces `directory` with a release of the files that `pack` creates. After a failure, the
    /// previous release remains.
    pub(super) fn write(
        &self,
        directory: &Path,
        pack: impl FnOnce(&Path) -> Result<()>,
    ) -> Result<()> {
        let staging = directory.with_extension("incomplete");
        remove_dir_if_exists(&staging)?;
        // The installer is the same for all architectures.
        let installer = self.release(std::env::consts::ARCH)?.installer;
        tree::create(&staging.join("install.sh"), installer.as_bytes(), 0o755)?;
        tree::create(&staging.join("release.pub"), self.public_key.as_bytes(), 0o644)?;
        tree::create(&staging.join("DEPENDENCIES.txt"), dependencies()?.as_bytes(), 0o644)?;
        pack(&staging)?;

        let mut files = sorted_files(&staging)?;
        // The checksums of single files need no checksum themselves.
        files.retain(|file| file.extension() != Some("sha256".as_ref()));
        let names = files.iter().filter_map(|file| file.file_name());
        let sums = output(Command::new("sha256sum").current_dir(&staging).args(names))?;
        tree::create(&staging.join("SHA256SUMS"), sums.as_bytes(), 0o644)?;
        let mut sign = Command::new("openssl");
        sign.args(["dgst", "-sha256", "-sign"]).arg(&self.private_key);
        sign.arg("-out").arg(staging.join("SHA256SUMS.sig"));
        output(sign.arg(staging.join("SHA256SUMS")))?;
        remove_dir_if_exists(directory)?;
        Ok(std::fs::rename(staging, directory)?)
    }
}

/// A line `NAME VERSION: LICENSE` for each crate in the programs that is not ours.
fn dependencies() -> Result<String> {
    let mut cargo = build::cargo("tree");
    cargo.args(["--locked", "--edges", "normal,no-proc-macro"]);
    cargo.args(["--prefix", "none", "--format", "{p}: {l}"]);
    let list = output(cargo.args(super::package_options()))?;
    // Cargo prints the path of each crate of the workspace in parentheses, and `(*)` for repeats.
    let own_crate_marker = format!("({}", build::root().display());
    let lines = list
        .lines()
        .map(|line| line.trim_end_matches(" (*)"))
        .filter(|line| !line.is_empty() && !line.contains(&own_crate_marker));
    let mut text = NON_CRATE_LICENSES.to_owned();
    for line in lines.collect::<BTreeSet<_>>() {
        ensure!(!line.trim_end().ends_with(':'), "{line} names no license");
        text += line;
        text += "\n";
    }
    Ok(text)
}

fn sorted_files(directory: &Path) -> Result<Vec<PathBuf>> {
    let entries = std::fs::read_dir(directory)?.map(|entry| Ok(entry?.path()));
    let mut files = entries.collect::<Result<Vec<_>>>()?;
    files.sort();
    Ok(files)
}
