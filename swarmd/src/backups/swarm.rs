//! The scheduled backup of the swarm itself, which the leader makes.
//!
//! Each snapshot has the file of `swarmctl backup`, encrypted with the key, and an archive with the
//! images that no registry has. The archive stays on the leader's disk until these change, so that
//! restic does not read it again.

use std::collections::BTreeSet;
use std::fs::File;
use std::path::{Path, PathBuf};

use background::blocking;
use failure::chain;
use manager::control_api::{BackupSetup, ControlApi};
use manager::store::State;
use manager::store::backups::repository;
use prost::Message as _;
use tokio::sync::MutexGuard;
use types::backup::{
    BackupResult, BackupSettings, IMAGE_DEFAULT, Repository, SWARM_REPOSITORY, Snapshot, Subject,
    rival,
};
use types::{ServiceId, System, Timestamp};
use worker::backup::care::{Job, Next, Occasion};
use worker::backup::restic::{self, Directories, Listing, Restic};
use zeroize::Zeroizing;

use crate::backups::images;
use crate::backups::state::Backup;
use crate::environment::Environment;

const STATE_FILE: &str = "swarm.backup";
const IMAGES_FILE: &str = "images.tar";
/// The names of the images in the archive, one in each line.
const IMAGE_LIST_FILE: &str = "images.txt";

pub(super) fn restic_of(environment: &Environment) -> Result<&Restic, String> {
    environment
        .engine
        .restic
        .as_ref()
        .ok_or_else(|| "backups need a node that runs containers".to_owned())
}

fn file_error(path: &Path) -> impl Fn(std::io::Error) -> String {
    move |error| format!("{}: {error}", path.display())
}

/// The exclusive use of the directory with the files of a snapshot.
pub(super) struct SwarmBackup<'a> {
    environment: &'a Environment,
    restic: &'a Restic,
    dir: PathBuf,
    system: System,
    _lock: MutexGuard<'a, ()>,
}

/// The files of the next snapshot.
struct Written {
    dir: PathBuf,
    swarm: String,
    saved_at: Timestamp,
    node_id: types::NodeId,
    /// The names of the images that no node has.
    missing: String,
}

/// The restored files of a snapshot, which are removed with this value.
pub(super) struct Fetched(PathBuf);

impl<'a> SwarmBackup<'a> {
    pub(super) async fn begin(environment: &'a Environment) -> Result<Self, String> {
        let restic = restic_of(environment)?;
        let lock = environment.swarm_backup.lock().await;
        Ok(Self {
            environment,
            restic,
            dir: environment.state_dir.swarm_backup(),
            system: System::host(),
            _lock: lock,
        })
    }

    /// Downloads the image of restic for a command that has the option `--image`, and returns its
    /// name with the digest.
    pub(super) async fn pin_image(&self, name: &str) -> Result<String, String> {
        // restic publishes its image in both registries (`doc/020_installation.rst`).
        self.restic.pin_image(name).await.map_err(|error| {
            format!(
                "{error}; to take restic from another registry, use --image ghcr.io/{IMAGE_DEFAULT}"
            )
        })
    }

    /// Saves the swarm at a new destination, and restores it again. Pins the image of restic.
    #[boxed::future]
    pub(super) async fn prove(
        &self,
        api: &ControlApi,
        mut destination: Repository,
    ) -> Result<BackupSetup, String> {
        let state = api.confirmed_state().await.ok_or("the managers have no quorum")?;
        destination.image = self.pin_image(&destination.image).await?;
        destination.lines = state.backup_lines();
        let repository = repository(&destination, SWARM_REPOSITORY);
        let listing = match self.job(&repository).snapshots().await {
            Err(restic::Error::Missing(_)) => {
                self.restic.create(&repository).await.map(|()| Listing::default())?
            }
            listed => listed?,
        };
        let own_id = self.environment.control.cluster_id().map(|id| id.to_string());
        if let Some(other) =
            listing.snapshots.iter().find(|snapshot| Some(&snapshot.swarm) != own_id.as_ref())
        {
            return Err(format!(
                "{} has the backups of swarm {}: add a path to the address, or bring that swarm back with `swarmctl restore --from`",
                destination.address, other.swarm
            ));
        }
        let last = state.backup_record(Subject::SWARM).map(|record| &record.result.snapshot);
        let is_new_storage = listing.snapshots.iter().all(|snapshot| Some(&snapshot.id) != last);
        let mut result = BackupResult::default();
        let written = self.write(api, &destination).await?;
        self.upload(&repository, &listing, written, &mut result).await?;
        let (fetched, _rival) = self.fetch(&destination, &result.snapshot).await?;
        let restored = fetched.read_file()?;
        let path = self.dir.join("saved").join(STATE_FILE);
        if restored != std::fs::read(&path).map_err(file_error(&path))? {
            return Err("the repository has returned other data than it has received".to_owned());
        }
        let emptied =
            if is_new_storage { BTreeSet::new() } else { self.emptied(&state, &destination).await };
        Ok(BackupSetup { destination, result, is_new_storage, emptied, skips_tests: false })
    }

    /// The services whose repositories are gone. Any other error leaves a record as it is.
    async fn emptied(&self, state: &State, destination: &Repository) -> BTreeSet<ServiceId> {
        let saved = state.present_backup_records().filter(|record| record.has_snapshot());
        let ids: BTreeSet<ServiceId> = saved.filter_map(|record| record.subject.service).collect();
        let mut emptied = BTreeSet::new();
        for id in ids {
            let Some(service) = state.service(id) else { continue };
            let repository =
                repository(destination, &Repository::name_of_service(&service.spec.name));
            if let Err(restic::Error::Missing(_)) = self.job(&repository).snapshots().await {
                emptied.insert(id);
            }
        }
        emptied
    }

    fn job<'j>(&'j self, repository: &'j Repository) -> Job<'j> {
        Job {
            restic: self.restic,
            repository,
            slot: Subject::SWARM.slot,
            settings: BackupSettings::HOURLY,
            is_caretaker: true,
            system: &self.system,
        }
    }

    async fn write(&self, api: &ControlApi, destination: &Repository) -> Result<Written, String> {
        let state = api.confirmed_state().await.ok_or("the managers have no quorum")?;
        let own_id = self.environment.status.borrow().member.as_ref().map(|member| member.node_id);
        let backup = Backup::of(state, own_id.ok_or("this node has left the swarm")?).await;
        let Backup { mut header, encoded, state, node_id } =
            backup.map_err(|error| chain(&error))?;
        let dir = self.dir.join("saved");
        files::create_private_dir(&dir).map_err(file_error(&dir))?;
        let images = header.images.insert(self.write_images(&dir, &state, node_id).await?);
        let missing = images.missing.join(", ");

        let key = destination.password.clone();
        let path = dir.join(STATE_FILE);
        let swarm = header.cluster_id.clone();
        let saved_at = Timestamp(header.created_at);
        blocking(move || {
            let content = Zeroizing::new(
                [&header.encode_length_delimited_to_vec(), &Zeroizing::new(encoded)[..]].concat(),
            );
            let file = seal::backup::encrypt(&content, &header.cluster_id, key.bytes())
                .map_err(|error| chain(&error))?;
            files::replace(&path, &file).map_err(file_error(&path))
        })
        .await?;
        Ok(Written { dir, swarm, saved_at, node_id, missing })
    }

    /// Changes `result` only after a success. Its error then names the images that are missing.
    async fn upload(
        &self,
        repository: &Repository,
        listing: &Listing,
        written: Written,
        result: &mut BackupResult,
    ) -> Result<(), restic::Error> {
        let Written { dir, swarm, saved_at, node_id, missing } = written;
        let tags = Snapshot { swarm, ..Snapshot::default() };
        let new = self.job(repository).next_snapshot(SWARM_REPOSITORY, tags, listing, result);
        let directories = Directories::from([(SWARM_REPOSITORY.to_owned(), dir)]);
        result.snapshot = self.restic.save(repository, &new, &directories).await?;
        result.counter = new.tags.counter.unwrap_or(0);
        result.node = Some(node_id);
        result.saved_at = saved_at;
        result.error = if missing.is_empty() {
            missing
        } else {
            format!("it is saved, but no node has the images {missing}")
        };
        Ok(())
    }

    /// Writes the archive of the images, unless it already has them.
    async fn write_images(
        &self,
        dir: &Path,
        state: &State,
        own_id: types::NodeId,
    ) -> Result<proto::daemon::BackupImages, String> {
        let images = &self.environment.machine.images;
        let selected = images::select(images, state, own_id).await;
        let (summary, names) = selected.map_err(|status| status.message().to_owned())?;
        let list: String = names.iter().map(|name| format!("{name}\n")).collect();
        let list_path = dir.join(IMAGE_LIST_FILE);
        if std::fs::read_to_string(&list_path).is_ok_and(|written| written == list) {
            return Ok(summary);
        }
        // The list is written last, so that an interrupted archive is never used.
        let path = dir.join(IMAGES_FILE);
        files::remove(&list_path).and_then(|()| files::remove(&path)).map_err(file_error(dir))?;
        if !names.is_empty() {
            let file = File::create(&path).map_err(file_error(&path))?;
            images
                .save_exact(names, file.try_clone().map_err(file_error(&path))?)
                .await
                .map_err(|error| error.to_string())?;
            blocking(move || file.sync_all()).await.map_err(file_error(&path))?;
        }
        files::replace(&list_path, list.as_bytes()).map_err(file_error(&list_path))?;
        Ok(summary)
    }

    /// Restores the snapshot whose ID starts with `prefix`, or without one the newest. In that case,
    /// it also returns its [`rival`].
    #[boxed::future]
    pub(super) async fn fetch(
        &self,
        destination: &Repository,
        prefix: &str,
    ) -> Result<(Fetched, Option<Snapshot>), String> {
        let repository = repository(destination, SWARM_REPOSITORY);
        let listing = self.job(&repository).snapshots().await?;
        let snapshot = restic::select(&listing, Subject::SWARM.slot, prefix)?;
        let dir = self.dir.join("fetched");
        drop(Fetched(dir.clone())); // Removes the files of an interrupted attempt.
        files::create_private_dir(&dir).map_err(file_error(&dir))?;
        let fetched = Fetched(dir.clone());
        let directories = Directories::from([(SWARM_REPOSITORY.to_owned(), dir)]);
        self.restic.restore(&repository, &snapshot.id, &directories, &mut |_bytes| {}).await?;
        Ok((fetched, rival(&listing.snapshots, snapshot).filter(|_| prefix.is_empty()).cloned()))
    }

    /// One scheduled backup. Returns the occasion for care, unless it has failed before the upload.
    #[boxed::future]
    pub(super) async fn run(
        &self,
        api: &ControlApi,
        destination: &Repository,
        result: &mut BackupResult,
    ) -> Option<Occasion> {
        let repository = repository(destination, SWARM_REPOSITORY);
        let listing = self
            .job(&repository)
            .snapshots()
            .await
            .map_err(|error| result.error = error.into())
            .ok()?;
        let written =
            self.write(api, destination).await.map_err(|error| result.error = error).ok()?;
        let Err(error) = self.upload(&repository, &listing, written, result).await else {
            return Some(Occasion::Saved);
        };
        result.error = error.to_string();
        Some(Occasion::of_failure(&error))
    }

    pub(super) async fn care(
        &self,
        destination: &Repository,
        result: &mut BackupResult,
        occasion: Occasion,
    ) -> Next {
        let repository = repository(destination, SWARM_REPOSITORY);
        self.job(&repository).care(&mut result.health, occasion).await
    }
}

impl Fetched {
    pub(super) fn read_file(&self) -> Result<Vec<u8>, String> {
        let path = self.0.join(STATE_FILE);
        std::fs::read(&path).map_err(file_error(&path))
    }

    pub(super) async fn load_images(&self, environment: &Environment) -> Result<(), String> {
        let path = self.0.join(IMAGES_FILE);
        // A swarm whose images are all in registries has no archive.
        if path.exists() {
            let archive = std::io::BufReader::new(File::open(&path).map_err(file_error(&path))?);
            let loaded = environment.machine.images.load(archive).await;
            loaded.map_err(|error| {
                format!(
                    "failed to restore the images: {error}; restore only the state with --no-images"
                )
            })?;
        }
        Ok(())
    }
}

impl Drop for Fetched {
    fn drop(&mut self) {
        // If this fails, the next attempt overwrites the files.
        drop(std::fs::remove_dir_all(&self.0));
    }
}
