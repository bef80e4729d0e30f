//! Runs restic in the container of a tool, with only the directories that the command needs.
//!
//! The password and the variables reach it like secrets, and its files are on a tmpfs, so no
//! credential is on a disk or in a command line.

use std::path::{Path, PathBuf};

use background::blocking;
use runtime::RuntimeSpec;
use runtime::secrets::ContainerSecrets;
use tools::{Access, bind, confined_spec, failed};
use types::backup::{Repository, SWARM_REPOSITORY};
use zeroize::Zeroizing;

use super::output::{self, Output, Patience};
use super::{Directories, Error, Restic, locks};

/// Paths in the container.
pub(super) const RESTORE_DIR: &str = "/tmp/restore";
const REPOSITORY_DIR: &str = "/repository";
const CACHE_DIR: &str = "/cache";
const FILES_DIR: &str = "/run/secrets";

pub(super) struct Call<'a> {
    pub(super) args: Vec<String>,
    pub(super) volumes: Option<(Access, &'a Directories)>,
    pub(super) patience: Patience,
}

impl Restic {
    /// Runs a command to its end. Dropping the future stops it.
    #[boxed::future]
    pub(super) async fn call(
        &self,
        repository: &Repository,
        call: Call<'_>,
        on_progress: &mut (dyn FnMut(u64) + Send),
    ) -> Result<Output, Error> {
        let command = call.args.first().cloned().unwrap_or_default();
        if repository.is_directory() {
            let repository = repository.clone();
            let command = command.clone();
            blocking(move || prepare_directory(&repository, &command)).await?;
        }
        let mut guard = self.tools.guard().await?;
        let (_name, image) = self.tools.image(&repository.image).await?;
        let dir = self.tools.state_dir().to_owned();
        let machine = self.machine.get_or_init(|| blocking(move || locks::machine_id(&dir))).await;
        let (repository_use, hostname, seccomp) =
            self.users.enter(&repository.name, &command, *machine).await;
        guard.hold(repository_use);

        let mut spec = RuntimeSpec { hostname, seccomp, ..base_spec(&call) };
        self.tools.add_image(&mut spec, &image, "restic")?;
        self.add_repository(&mut spec, repository, guard.files_dir()).map_err(failed)?;
        spec.args.extend(call.args);
        let secrets = ContainerSecrets { env: secret_variables(repository), mounts: vec![] };

        let (mut guard, container, process) = self.tools.start(spec, secrets, guard).await?;
        let output = output::read(process, call.patience, on_progress).await;
        if output.code.is_none() {
            // The caller is about to change or remove the directories that restic reads.
            tools::interrupt(&container).await;
        }
        // restic has ended, so the next `unlock` is alone before the container is removed.
        guard.release();
        drop(guard);
        Ok(output)
    }

    /// Adds the mounts and the options with which restic reaches a repository.
    fn add_repository(
        &self,
        spec: &mut RuntimeSpec,
        repository: &Repository,
        files_dir: &Path,
    ) -> Result<(), files::FileError> {
        let create =
            |dir: &Path| files::create_private_dir(dir).map_err(files::failed_to("create", dir));
        let cache = self.tools.state_dir().join("cache").join(&repository.name);
        create(&cache)?;
        spec.mounts.push(bind(&cache, CACHE_DIR, Access::Write));
        let mut location = repository.location();
        if repository.is_directory() {
            let access = if repository.is_read_only { Access::Read } else { Access::Write };
            spec.mounts.push(bind(Path::new(&location), REPOSITORY_DIR, access));
            // The files can belong to any user, as after `rsync`.
            spec.capabilities.add.extend(["DAC_OVERRIDE", "FOWNER"].map(str::to_owned));
            location = REPOSITORY_DIR.to_owned();
        }
        spec.args.extend([format!("--repo={location}"), format!("--cache-dir={CACHE_DIR}")]);
        spec.args.extend(repository.options.iter().map(|option| format!("--option={option}")));
        create(files_dir)?;
        for (name, content) in [
            ("ssh_key", repository.ssh_key.bytes()),
            ("known_hosts", repository.known_hosts.as_bytes()),
            ("ca.pem", repository.ca_certificates.as_bytes()),
        ] {
            let path = files_dir.join(name);
            files::replace(&path, content).map_err(files::failed_to("write", &path))?;
        }
        spec.mounts.push(bind(files_dir, FILES_DIR, Access::Read));
        if !repository.ca_certificates.is_empty() {
            spec.args.push(format!("--cacert={FILES_DIR}/ca.pem"));
        }
        if !repository.ssh_key.is_empty() {
            spec.args.push(format!(
                "--option=sftp.args=-i {FILES_DIR}/ssh_key -o UserKnownHostsFile={FILES_DIR}/known_hosts \
                 -o BatchMode=yes -o ServerAliveInterval=60"
            ));
        }
        Ok(())
    }
}

/// Fails unless the directory of a repository exists, or `command` creates it. Blocks.
fn prepare_directory(repository: &Repository, command: &str) -> Result<(), Error> {
    let exists =
        |path: &Path| path.try_exists().map_err(files::failed_to("open", path)).map_err(failed);
    let common = Path::new(&repository.address);
    let location = PathBuf::from(repository.location());
    std::fs::metadata(common).map_err(files::failed_to("open", common)).map_err(failed)?;
    // Without this check, a node would save to its own disk, below the empty mount point.
    let needs_proof = matches!(command, "init" | "backup") || !exists(&location)?;
    if needs_proof
        && repository.name != SWARM_REPOSITORY
        && !exists(&common.join(SWARM_REPOSITORY).join("config"))?
    {
        return Err(Error::NotMounted(repository.address.clone()));
    }
    if command == "init" && !repository.is_read_only {
        files::create_private_dir(&location)
            .map_err(files::failed_to("create", &location))
            .map_err(failed)?;
    }
    if exists(&location)? { Ok(()) } else { Err(Error::Missing(repository.location())) }
}

fn base_spec(call: &Call<'_>) -> RuntimeSpec {
    let mut spec = confined_spec();
    let mut capabilities: &[&str] = &[];
    if let Some((access, directories)) = call.volumes {
        let parent = if access == Access::Read { "" } else { RESTORE_DIR };
        let volume = |(name, path): (&String, &PathBuf)| {
            bind(path, &format!("{parent}{}", super::location(name)), access)
        };
        spec.mounts.extend(directories.iter().map(volume));
        // Attributes such as `trusted.*` and `security.NTACL` need `SYS_ADMIN`.
        capabilities = match access {
            Access::Read => &["DAC_READ_SEARCH", "SYS_ADMIN"],
            Access::Write => {
                &["CHOWN", "DAC_OVERRIDE", "FOWNER", "FSETID", "MKNOD", "SETFCAP", "SYS_ADMIN"]
            }
        };
    }
    spec.capabilities.add = capabilities.iter().map(|&name| name.to_owned()).collect();
    // Without a terminal, restic would only report its progress once a minute.
    spec.env.push("RESTIC_PROGRESS_FPS=1".to_owned());
    spec
}

fn secret_variables(repository: &Repository) -> Vec<Zeroizing<String>> {
    let password = String::from_utf8_lossy(repository.password.bytes());
    // restic reads the value of `--time` as local time.
    let own = [("RESTIC_PASSWORD", &*password), ("TZ", "UTC")];
    let pairs = repository.variable_pairs().filter(|(name, _)| *name != "TZ").chain(own);
    pairs.map(|(name, value)| Zeroizing::new(format!("{name}={value}"))).collect()
}
