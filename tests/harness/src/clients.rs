//! Third-party programs for tests, mostly clients of Docker's API. Each is downloaded once, and
//! kept below the target directory.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

use crate::{has_program, missing, run, skip};

const DEBIAN_UNSTABLE: &str = "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] \
                               http://deb.debian.org/debian sid main\n";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Client {
    /// Docker's CLI in version 28.
    Cli28,
    Cli29,
    Compose,
    Buildx,
    /// Debian's buildx. Unlike [`Self::Buildx`], it knows its version, which `docker compose build`
    /// requires.
    DebianBuildx,
    Ansible,
    /// The CLI for machines without micromamba. Its version changes with Debian unstable.
    DebianCli,
    /// Compose for machines without micromamba, also from Debian unstable.
    DebianCompose,
    /// Not a client: the root file system in which [`crate::dockerd`] runs Docker's engine.
    Dockerd,
    DockerPy,
    Dockerode,
    Prometheus,
    Syft,
    Testcontainers,
    Traefik,
    Trivy,
    /// Not a client: an external CA.
    Cfssl,
    /// Not a client: a proxy with which the benchmarks compare ours.
    Caddy,
}

/// A registry and the package there.
enum Source {
    CondaForge(&'static str),
    DebianUnstable(&'static str),
    /// Also unpacks all that the package needs, including the C library.
    DebianSystem(&'static str),
    PyPi(&'static str),
    Npm(&'static str),
}

impl Client {
    /// The package of the client, and its path in the package's directory; empty for all of it.
    fn source(self) -> (Source, &'static str) {
        use Source::{CondaForge, DebianSystem, DebianUnstable, Npm, PyPi};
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
            Self::DockerPy => (PyPi("docker==7.2.0"), ""),
            Self::Dockerode => (Npm("dockerode@5.0.1"), "node_modules"),
            Self::Prometheus => (CondaForge("prometheus=2.34.0"), "bin/prometheus"),
            Self::Testcontainers => (PyPi("testcontainers==4.15.0"), ""),
            Self::Syft => (CondaForge("syft=1.44.0"), "bin/syft"),
            Self::Trivy => (CondaForge("trivy=0.70.0"), "bin/trivy"),
            Self::Cfssl => (DebianUnstable("golang-cfssl"), "usr/bin/cfssl"),
            Self::Caddy => (CondaForge("caddy=2.11.2"), "bin/caddy"),
            Self::Traefik => (CondaForge("traefik=3.7.1"), "bin/traefik"),
        }
    }

    /// The program, or for a library the value of `PYTHONPATH` or `NODE_PATH`. Prints why the test
    /// is skipped if it cannot be installed.
    #[must_use]
    pub fn install(self) -> Option<PathBuf> {
        let (source, path) = self.source();
        let installed = source.install().inspect_err(|error| {
            let reason = format!("cannot install {}: {error:#}", source.package());
            // Unlike `skip`, `missing` fails the run in CI. That would be wrong for a machine
            // without micromamba, for which Debian has no package.
            if matches!(source, Source::CondaForge(_)) && !has_program("micromamba") {
                skip(&reason);
            } else {
                missing(&reason);
            }
        });
        Some(installed.ok()?.join(path))
    }
}

/// The directory with all clients. It is in the target directory, which has a `CACHEDIR.TAG`.
pub fn directory() -> Result<PathBuf> {
    let exe = std::env::current_exe()?;
    let mut dirs = exe.ancestors();
    let target = dirs.find(|dir| dir.join("CACHEDIR.TAG").exists());
    let dir = target.unwrap_or(&exe.with_file_name("")).join("clients");
    fs::create_dir_all(&dir).with_context(|| dir.display().to_string())?;
    Ok(dir)
}

impl Source {
    fn package(&self) -> &'static str {
        let (Self::CondaForge(package)
        | Self::DebianUnstable(package)
        | Self::DebianSystem(package)
        | Self::PyPi(package)
        | Self::Npm(package)) = self;
        package
    }

    fn install(&self) -> Result<PathBuf> {
        let name = self.package().replace("==", "-").replace(['=', '@'], "-");
        let clients_dir = directory()?;
        // Other tests wait for this lock, so that the package is downloaded only once.
        let lock = File::create(clients_dir.join(format!("{name}.lock")))?;
        lock.lock()?;
        let dir = clients_dir.join(&name);
        if !dir.exists() {
            let scratch = clients_dir.join(format!("{name}.partial"));
            if scratch.exists() {
                fs::remove_dir_all(&scratch)?;
            }
            fs::create_dir(&scratch)?;
            self.download(&scratch, &scratch.join("files"))?;
            fs::rename(scratch.join("files"), &dir)?;
            fs::remove_dir_all(&scratch)?;
        }
        Ok(dir)
    }

    fn download(&self, scratch: &Path, to: &Path) -> Result<()> {
        let package = self.package();
        let command = |program: &str, words: &str| {
            let mut command = Command::new(program);
            command.current_dir(scratch).args(words.split(' '));
            command
        };
        match self {
            Self::CondaForge(_) => {
                // These programs only need the C library, so their dependencies are not installed.
                let create = "create -qy --no-deps --override-channels -c conda-forge -r";
                let mut create = command("micromamba", create);
                run(create.arg(scratch).arg("-p").arg(to).arg(package))?;
            }
            Self::PyPi(_) => {
                let mut install = command("python3", "-m pip install -q --target");
                run(install.arg(to).arg(package))?;
            }
            Self::Npm(_) => {
                let install = "install --ignore-scripts --omit=optional --no-audit --prefix";
                run(command("npm", install).arg(to).arg(package))?;
            }
            Self::DebianUnstable(_) => {
                for file in download_from_debian(scratch, &["download", package])? {
                    run(command("dpkg-deb", "-x").arg(file).arg(to))?;
                }
            }
            Self::DebianSystem(_) => {
                let install = ["install", "-dy", "--no-install-recommends", package];
                // For Docker's init program, for `docker top`, and to mount file systems.
                let install = [&install[..], &["tini", "procps", "busybox-static"]].concat();
                for file in download_from_debian(scratch, &install)? {
                    run(command("dpkg-deb", "-x").arg(file).arg(to))?;
                }
            }
        }
        Ok(())
    }
}

/// Runs an action of apt-get that downloads packages of Debian unstable to `dir`, and returns their
/// files. It has its own lists of packages, so that those of this host do not change.
fn download_from_debian(dir: &Path, action: &[&str]) -> Result<Vec<PathBuf>> {
    fs::write(dir.join("sources.list"), DEBIAN_UNSTABLE)?;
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
    for action in [&["update"], action] {
        let mut apt = Command::new("apt-get");
        apt.args(["-qq", "-oDir::Etc::sourceparts=-", "-oAPT::Sandbox::User=root"]);
        run(apt.current_dir(dir).args(&options).args(action))?;
    }
    let files = fs::read_dir(dir)?.flatten().map(|entry| entry.path());
    let is_package = |path: &PathBuf| path.extension().is_some_and(|extension| extension == "deb");
    Ok(files.filter(is_package).collect())
}
