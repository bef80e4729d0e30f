//! Downloads Debian packages for tests. They are never installed, so their scripts do not run and
//! this host does not change.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use test_machine::run;

/// A script that runs apt-get, and waits while another process holds its locks.
const APT_GET: &str = include_str!("../../../deploy/apt-get.sh");

/// The packages with a shell and the C library that all others need.
const BASE: &[&str] = &["base-files", "coreutils", "dash", "libc-bin", "libcrypt1"];

/// Packages that only installation scripts and tools in Perl need. They are marked as installed to skip them.
const SCRIPT_DEPENDENCIES: &str =
    "adduser debconf init-system-helpers libdbi-perl locales lsb-base perl perl-base ssl-cert ucf";

/// A cache of downloaded packages, with one directory for each requested list of names.
pub struct Debian {
    dir: PathBuf,
    /// A status file of dpkg. It lists packages as installed, so that apt-get does not download
    /// them.
    status: PathBuf,
    /// Other tests wait for this lock, so that only one downloads at a time.
    _lock: File,
}

impl Debian {
    /// Opens the directory with the downloaded packages. Downloads the base packages if necessary.
    pub fn open(dir: &Path) -> Result<Self> {
        // Packages come from the host's release, and do not fit those of an earlier one.
        let release =
            run(Command::new("sh").args(["-c", ". /etc/os-release; echo $ID$VERSION_ID"]))?;
        let dir = &dir.join(release.trim());
        fs::create_dir_all(dir).with_context(|| dir.display().to_string())?;
        let lock = File::create(dir.join("lock"))?;
        lock.lock()?;
        let debian = Self { dir: dir.to_owned(), status: dir.join("status"), _lock: lock };
        // First only these count as installed, then also the downloaded base packages.
        let script_entries = SCRIPT_DEPENDENCIES.split(' ').map(|name| {
            // The high version satisfies every dependency, and `Multi-Arch` also one on `NAME:any`.
            let fields = "Architecture: all\nMulti-Arch: allowed\nVersion: 9999";
            status_entry(&format!("Package: {name}\n{fields}\n"))
        });
        let mut status: String = script_entries.collect();
        fs::write(&debian.status, &status)?;
        for package in debian.base()? {
            status += &status_entry(&run(Command::new("dpkg-deb").arg("--field").arg(package))?);
        }
        fs::write(&debian.status, status)?;
        Ok(debian)
    }

    /// The files of the base packages: a shell and the C library. Downloads them the first time.
    pub fn base(&self) -> Result<Vec<PathBuf>> {
        self.packages(BASE)
    }

    /// Downloads these packages and their dependencies once, and returns all but the base files.
    pub fn packages(&self, names: &[&str]) -> Result<Vec<PathBuf>> {
        let dir = self.dir.join(names.join(","));
        if !dir.exists() {
            // The staging directory gets its final name once the download is complete.
            let staging = self.dir.join("partial");
            if staging.exists() {
                fs::remove_dir_all(&staging)?;
            }
            // The subdirectory is the one in which apt-get keeps incomplete files.
            fs::create_dir_all(staging.join("partial"))?;
            if self.download(names, &staging).is_err() {
                // The package lists may be missing or outdated. "apt-get" is the script's `$0`.
                run(Command::new("sh").args(["-c", APT_GET, "apt-get", "-qq", "update"]))?;
                self.download(names, &staging)?;
            }
            fs::rename(&staging, &dir)?;
        }
        let mut files = Vec::new();
        for entry in fs::read_dir(&dir)? {
            let path = entry?.path();
            if path.extension().is_some_and(|extension| extension == "deb") {
                files.push(path);
            }
        }
        files.sort();
        Ok(files)
    }

    fn download(&self, names: &[&str], to: &Path) -> Result<()> {
        let mut install = Command::new("apt-get");
        install.args(["-qq", "--yes", "--no-install-recommends"]);
        // By default, apt-get downloads as the user `_apt`, which cannot write to the cache.
        install.args(["--download-only", "-o", "APT::Sandbox::User=root"]);
        let dirs = [("State::status", self.status.as_path()), ("Cache::archives", to)];
        for (name, path) in dirs {
            install.arg("-o").arg(format!("Dir::{name}={}", path.display()));
        }
        run(install.arg("install").args(names)).map(drop)
    }
}

/// The entry of an installed package in dpkg's status file.
fn status_entry(fields: &str) -> String {
    format!("{fields}Status: install ok installed\n\n")
}
