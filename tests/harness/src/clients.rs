//! Third-party programs for tests, mostly clients of Docker's API. Each is downloaded once, and
//! kept below the target directory.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

use crate::{has_program, missing, run};

const DEBIAN_UNSTABLE: &str = "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] \
                               http://deb.debian.org/debian sid main\n";

/// A third-party program or library. `Client::source` lists where each one comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Client {
    /// Docker's CLI in version 28.
    Cli28,
    Cli29,
    Compose,
    Buildx,
    /// From Debian. `docker compose build` checks the version of buildx, which [`Self::Buildx`]
    /// does not report.
    DebianBuildx,
    /// The CLI for machines without micromamba. Its version changes with Debian unstable.
    DebianCli,
    /// Compose for machines without micromamba, also from Debian unstable.
    DebianCompose,
    Ansible,
    DockerPy,
    Dockerode,
    Testcontainers,
    Prometheus,
    Syft,
    Traefik,
    Trivy,
    /// A client of registries, whose library also writes the archives of ko.
    Crane,
    /// The Debian root file system in which [`crate::dockerd`] runs Docker's engine.
    Dockerd,
    /// A root file system with the PostgreSQL of Debian unstable, as the target of an upgrade.
    NewPostgres,
    /// PostgreSQL from conda-forge with its libraries, for the directory `/usr/lib/postgresql/18`.
    CondaPostgres,
    /// An external CA, from Debian.
    Cfssl,
    /// A proxy with which the benchmarks compare ours.
    Caddy,
    /// The WireGuard with which they compare a mesh. Debian 12 has a version without offloads.
    WireguardGo,
    /// The program that saves backups, and a server for S3.
    Restic,
    Minio,
    /// restic for machines without micromamba.
    DebianRestic,
    /// The program that orders certificates by DNS, and a root file system with a DNS server.
    Lego,
    Knot,
    /// A receiver of notifications.
    Ntfy,
    /// These check workflows for GitHub and GitLab.
    Actionlint,
    CheckJsonschema,
    /// A second browser, which Ubuntu only has as a snap, and its WebDriver.
    Firefox,
    Geckodriver,
    /// A script that checks the accessibility of a page.
    Axe,
}

/// A registry and the package there.
enum Source {
    CondaForge(&'static str),
    /// The same with all that it needs, for this directory of an image.
    CondaPrefix(&'static str, &'static str),
    DebianUnstable(&'static str),
    /// A package of Debian unstable with all that it needs, including the C library.
    DebianSystem(&'static str),
    PyPi(&'static str),
    Npm(&'static str),
}

impl Client {
    /// The package of the client, and its path in the package's directory; empty for all of it.
    fn source(self) -> (Source, &'static str) {
        use Source::{CondaForge, CondaPrefix, DebianSystem, DebianUnstable, Npm, PyPi};
        match self {
            Self::Cli28 => (CondaForge("docker-cli=28.3.1"), "bin/docker"),
            Self::Cli29 => (CondaForge("docker-cli=29.5.2"), "bin/docker"),
            Self::Compose => (CondaForge("docker-compose=5.5.1"), "bin/docker-compose"),
            Self::Buildx => (CondaForge("docker-buildx=0.34.1"), "bin/docker-buildx"),
            Self::DebianBuildx => {
                (DebianUnstable("docker-buildx"), "usr/libexec/docker/cli-plugins/docker-buildx")
            }
            Self::Ansible => (PyPi("ansible==11.13.0"), ""),
            Self::DebianCli => (DebianUnstable("docker-cli"), "usr/bin/docker"),
            Self::DebianCompose => {
                (DebianUnstable("docker-compose"), "usr/libexec/docker/cli-plugins/docker-compose")
            }
            Self::Dockerd => (DebianSystem("docker.io"), ""),
            Self::NewPostgres => (DebianSystem("postgresql"), ""),
            Self::CondaPostgres => (CondaPrefix("postgresql=18", "/usr/lib/postgresql/18"), ""),
            Self::DockerPy => (PyPi("docker==7.2.0"), ""),
            Self::Dockerode => (Npm("dockerode@5.0.1"), "node_modules"),
            Self::Prometheus => (CondaForge("prometheus=2.34.0"), "bin/prometheus"),
            Self::Testcontainers => (PyPi("testcontainers==4.15.0"), ""),
            Self::Syft => (CondaForge("syft=1.44.0"), "bin/syft"),
            Self::Trivy => (CondaForge("trivy=0.70.0"), "bin/trivy"),
            Self::Crane => (CondaForge("crane=0.21.6"), "bin/crane"),
            Self::Cfssl => (DebianUnstable("golang-cfssl"), "usr/bin/cfssl"),
            Self::Caddy => (CondaForge("caddy=2.11.2"), "bin/caddy"),
            Self::WireguardGo => (DebianUnstable("wireguard-go"), "usr/bin/wireguard-go"),
            Self::Restic => (CondaForge("restic=0.18.1"), "bin/restic"),
            Self::DebianRestic => (DebianUnstable("restic"), "usr/bin/restic"),
            Self::Lego => (DebianUnstable("lego"), "usr/bin/lego"),
            Self::Knot => (DebianSystem("knot"), ""),
            Self::Minio => (CondaForge("minio-server"), "bin/minio"),
            Self::Ntfy => (CondaForge("ntfy=2.21.0"), "bin/ntfy"),
            Self::Actionlint => (CondaForge("actionlint=1.7.12"), "bin/actionlint"),
            Self::CheckJsonschema => (PyPi("check-jsonschema==0.33.0"), ""),
            Self::Firefox => (CondaForge("firefox=157.0"), "bin/FirefoxApp/firefox"),
            Self::Geckodriver => (CondaForge("geckodriver=0.37.1"), "bin/geckodriver"),
            Self::Axe => (Npm("axe-core@4.14.1"), "node_modules/axe-core/axe.min.js"),
            Self::Traefik => (CondaForge("traefik=3.7.1"), "bin/traefik"),
        }
    }

    /// This client, or Debian's build of it on a machine without micromamba, which Debian does not
    /// package. Only slow tests may use a client from conda-forge that has no such substitute.
    #[must_use]
    pub fn or_substitute(self) -> Self {
        let substitute = match self {
            Self::Cli29 => Self::DebianCli,
            Self::Compose => Self::DebianCompose,
            Self::Buildx => Self::DebianBuildx,
            _ => return self,
        };
        if has_program("micromamba") { self } else { substitute }
    }

    /// The program, or for a library the value of `PYTHONPATH` or `NODE_PATH`. Prints why the test
    /// is skipped if it cannot be installed.
    #[must_use]
    pub fn install(self) -> Option<PathBuf> {
        let (source, path) = self.or_substitute().source();
        let installed = source.install().inspect_err(|error| {
            missing(&format!("cannot install {}: {error:#}", source.package()));
        });
        Some(installed.ok()?.join(path))
    }
}

/// The directory of all downloads. It is in the target directory, which has a `CACHEDIR.TAG`.
pub fn directory() -> Result<PathBuf> {
    let exe = std::env::current_exe()?;
    let target = exe.ancestors().find(|dir| dir.join("CACHEDIR.TAG").exists());
    let dir = target.or(exe.parent()).context("the program has no directory")?.join("clients");
    fs::create_dir_all(&dir).with_context(|| dir.display().to_string())?;
    Ok(dir)
}

impl Source {
    fn package(&self) -> &'static str {
        let (Self::CondaForge(package)
        | Self::CondaPrefix(package, _)
        | Self::DebianUnstable(package)
        | Self::DebianSystem(package)
        | Self::PyPi(package)
        | Self::Npm(package)) = self;
        package
    }

    fn install(&self) -> Result<PathBuf> {
        let file_name = self.package().replace("==", "-").replace(['=', '@'], "-");
        let clients_dir = directory()?;
        // Other tests wait for this lock, so that the package is downloaded only once.
        let lock = File::create(clients_dir.join(format!("{file_name}.lock")))?;
        lock.lock()?;
        let dir = clients_dir.join(&file_name);
        if !dir.exists() {
            let scratch = clients_dir.join(format!("{file_name}.partial"));
            if scratch.exists() {
                fs::remove_dir_all(&scratch)?;
            }
            fs::create_dir(&scratch)?;
            let files = scratch.join("files");
            self.download(&scratch, &files)?;
            fs::rename(files, &dir)?;
            fs::remove_dir_all(&scratch)?;
        }
        Ok(dir)
    }

    fn download(&self, scratch: &Path, destination: &Path) -> Result<()> {
        let package = self.package();
        let in_scratch = |program: &str, arguments: &str| {
            let mut command = Command::new(program);
            command.current_dir(scratch).args(arguments.split(' '));
            command
        };
        let unpack_debian = |action: &[&str]| -> Result<()> {
            for file in download_from_debian(scratch, action)? {
                run(in_scratch("dpkg-deb", "-x").arg(file).arg(destination))?;
            }
            Ok(())
        };
        match self {
            Self::CondaForge(_) | Self::CondaPrefix(..) => {
                let mut create =
                    in_scratch("micromamba", "create -qy --override-channels -c conda-forge");
                match self {
                    Self::CondaPrefix(_, prefix) => create.args(["--relocate-prefix", prefix]),
                    // These programs only need the C library.
                    _ => create.arg("--no-deps"),
                };
                run(create.arg("-r").arg(scratch).arg("-p").arg(destination).arg(package))?;
            }
            Self::PyPi(_) => {
                let mut install = in_scratch("python3", "-m pip install -q");
                run(install.arg("--target").arg(destination).arg(package))?;
            }
            Self::Npm(_) => {
                let arguments = "install --ignore-scripts --omit=optional --no-audit";
                run(in_scratch("npm", arguments).arg("--prefix").arg(destination).arg(package))?;
            }
            Self::DebianUnstable(_) => unpack_debian(&["download", package])?,
            Self::DebianSystem(_) => {
                let install = ["install", "-dy", "--no-install-recommends", package];
                // For Docker's init program, for `docker top`, and to mount file systems.
                let tools = ["tini", "procps", "busybox-static"];
                unpack_debian(&[&install[..], &tools[..]].concat())?;
            }
        }
        Ok(())
    }
}

/// Runs an action of apt-get that downloads packages of Debian unstable to `dir`, and returns their
/// files. It has its own lists of packages, so that those of this host do not change.
fn download_from_debian(dir: &Path, action: &[&str]) -> Result<Vec<PathBuf>> {
    fs::write(dir.join("sources.list"), DEBIAN_UNSTABLE)?;
    // With an empty status file, no package counts as installed, so all dependencies are fetched.
    fs::write(dir.join("status"), "")?;
    fs::create_dir_all(dir.join("lists/partial"))?;
    let options = [
        ("Etc::sourcelist", "sources.list"),
        ("State::lists", "lists"),
        ("State::status", "status"),
        ("Cache", ""),
        ("Cache::archives", ""),
    ]
    .map(|(name, path)| format!("-oDir::{name}={}", dir.join(path).display()));
    for arguments in [&["update"], action] {
        let mut apt = Command::new("apt-get");
        // Ignores the host's `sources.list.d`, and stays root, which can write to `dir`.
        apt.args(["-qq", "-oDir::Etc::sourceparts=-", "-oAPT::Sandbox::User=root"]);
        run(apt.current_dir(dir).args(&options).args(arguments))?;
    }
    let files = fs::read_dir(dir)?.flatten().map(|entry| entry.path());
    let is_package = |path: &PathBuf| path.extension().is_some_and(|extension| extension == "deb");
    Ok(files.filter(is_package).collect())
}
