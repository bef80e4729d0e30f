//! The scheduled backup of the swarm itself, which the leader makes.
//!
//! Each snapshot has the file of `swarmctl backup`, encrypted with the key, and an archive with the
//! images that no registry has. The archive stays on the leader's disk until these change, so that
//! restic does not read it again.

use std::fs::File;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::path::{Path, PathBuf};
use std::sync::Weak;
use std::time::Duration;

use background::blocking;
use failure::chain;
use manager::control_api::ControlApi;
use manager::store::State;
use manager::store::backups::repository;
use prost::Message as _;
use tokio::sync::MutexGuard;
use tokio::time::Instant;
use types::Timestamp;
use types::backup::{
    BackupResult, BackupSettings, Repository, SWARM_REPOSITORY, Snapshot, Subject,
};
use worker::backup::restic::{self, Directories, Restic};
use zeroize::Zeroizing;

use crate::backup_images;
use crate::environment::Environment;
use crate::state_backup::Backup;

const STATE_FILE: &str = "swarm.backup";
const IMAGES_FILE: &str = "images.tar";
/// The names of the images in the archive, one in each line.
const IMAGE_LIST_FILE: &str = "images.txt";

/// The periods in which a manager looks at the schedule: as the leader of a swarm with backups, and
/// otherwise.
const ACTIVE_PERIOD: Duration = Duration::from_secs(1);
const IDLE_PERIOD: Duration = Duration::from_secs(10);
/// The shortest time between two backups because of changes.
const CHANGE_DELAY: Duration = Duration::from_mins(4);
const RETRY_PAUSE: Duration = Duration::from_mins(1);
const PING_PERIOD: Duration = Duration::from_mins(5);
const PING_TIMEOUT: Duration = Duration::from_secs(20);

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
    _lock: MutexGuard<'a, ()>,
}

/// The restored files of a snapshot, which are removed with this value.
pub(super) struct Fetched(PathBuf);

impl<'a> SwarmBackup<'a> {
    pub(super) async fn begin(environment: &'a Environment) -> Result<Self, String> {
        let restic = restic_of(environment)?;
        let lock = environment.swarm_backup.lock().await;
        Ok(Self { environment, restic, dir: environment.state_dir.swarm_backup(), _lock: lock })
    }

    /// Saves the swarm at a new destination, and restores it again. Pins the image of restic.
    #[boxed::future]
    pub(super) async fn prove(
        &self,
        api: &ControlApi,
        destination: &mut Repository,
    ) -> Result<BackupResult, String> {
        destination.image = self.restic.pin_image(&destination.image).await?;
        let repository = repository(destination, SWARM_REPOSITORY);
        match self.restic.snapshots(&repository).await {
            Err(restic::Error::Missing(_)) => self.restic.create(&repository).await?,
            listed => {
                let own_id = self.environment.control.cluster_id().map(|id| id.to_string());
                let snapshots = listed?.snapshots;
                if let Some(other) =
                    snapshots.iter().find(|snapshot| Some(&snapshot.swarm) != own_id.as_ref())
                {
                    return Err(format!(
                        "{} has the backups of swarm {}: add a path to the address, or bring that swarm back with `swarmctl restore --from`",
                        destination.address, other.swarm
                    ));
                }
            }
        }
        let mut result = BackupResult::default();
        self.save(api, destination, &mut result).await?;
        let restored = self.fetch(destination, &result.snapshot).await?.read_file()?;
        let path = self.dir.join("saved").join(STATE_FILE);
        if restored != std::fs::read(&path).map_err(file_error(&path))? {
            return Err("the repository has returned other data than it has received".to_owned());
        }
        Ok(result)
    }

    /// Changes `result` only after a success. Its error then names the images that are missing.
    async fn save(
        &self,
        api: &ControlApi,
        destination: &Repository,
        result: &mut BackupResult,
    ) -> Result<(), String> {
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
        let tags = Snapshot { swarm: header.cluster_id.clone(), ..Snapshot::default() };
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
        let directories = Directories::from([(SWARM_REPOSITORY.to_owned(), dir)]);
        let repository = repository(destination, SWARM_REPOSITORY);
        result.snapshot =
            self.restic.save(&repository, SWARM_REPOSITORY, &tags, &directories).await?;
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
        let selected = backup_images::select(images, state, own_id).await;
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

    /// Restores the snapshot whose ID starts with `prefix`, or without one the newest.
    #[boxed::future]
    pub(super) async fn fetch(
        &self,
        destination: &Repository,
        prefix: &str,
    ) -> Result<Fetched, String> {
        let repository = repository(destination, SWARM_REPOSITORY);
        let listing = self.restic.snapshots(&repository).await?;
        let snapshot = restic::select(&listing, Subject::SWARM.slot, prefix)?;
        let dir = self.dir.join("fetched");
        drop(Fetched(dir.clone())); // Removes the files of an interrupted attempt.
        files::create_private_dir(&dir).map_err(file_error(&dir))?;
        let fetched = Fetched(dir.clone());
        let directories = Directories::from([(SWARM_REPOSITORY.to_owned(), dir)]);
        self.restic.restore(&repository, &snapshot.id, &directories, &mut |_bytes| {}).await?;
        Ok(fetched)
    }

    /// One scheduled backup, with the removal of old ones.
    #[boxed::future]
    async fn run(
        &self,
        api: &ControlApi,
        destination: &Repository,
        result: &mut BackupResult,
    ) -> Result<(), String> {
        let repository = repository(destination, SWARM_REPOSITORY);
        self.restic.unlock(&repository).await?;
        self.save(api, destination, result).await?;
        let problem = |error| failure::chain(&worker::backup::Error::Maintenance(error));
        self.restic
            .expire(&repository, Subject::SWARM.slot, BackupSettings::HOURLY.keep)
            .await
            .map_err(problem)?;
        self.restic
            .prune_if_due(&repository, &mut result.pruned_at, Timestamp::now())
            .await
            .map_err(problem)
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

/// Saves the swarm while this manager is the leader, and requests the URL of `--ping`.
#[boxed::future]
pub(crate) async fn keep_schedule(environment: Weak<Environment>, api: ControlApi) {
    tokio::join!(save_when_due(&environment, &api), ping_while_punctual(&environment, &api));
}

async fn save_when_due(environment: &Weak<Environment>, api: &ControlApi) {
    // A new leader does not know what the last backup contains.
    let mut saved_objects = None;
    let mut retry: Option<(Duration, Instant)> = None;
    loop {
        let state = api.state_to_back_up();
        let backups = state.as_ref().and_then(|state| {
            Some((state, state.backups()?, state.backup_record(Subject::SWARM)?))
        });
        if let (Some((state, backups, record)), Some(environment)) =
            (backups, environment.upgrade())
        {
            let age = Timestamp::now().since(record.result.saved_at);
            let is_due = match retry {
                _ if record.result.served_requests < record.requests => true,
                Some((_delay, at)) => at <= Instant::now(),
                None => {
                    age >= BackupSettings::HOURLY.every
                        || (age >= CHANGE_DELAY && saved_objects != Some(fingerprint(state)))
                }
            };
            if is_due && let Some(destination) = state.backup_destination() {
                let mut result =
                    BackupResult { served_requests: record.requests, ..record.result.clone() };
                let saving = async {
                    SwarmBackup::begin(&environment)
                        .await?
                        .run(api, &destination, &mut result)
                        .await
                };
                if let Err(error) = saving.await {
                    tracing::warn!(error, "backup of the swarm failed");
                    result.error = error;
                }
                let is_stored = api.report_swarm_backup(backups.set_up_at, &result).await.is_ok();
                if is_stored && result.snapshot != record.result.snapshot {
                    saved_objects = Some(fingerprint(state));
                    retry = None;
                } else {
                    let delay = retry
                        .map_or(RETRY_PAUSE, |(delay, _)| delay * 2)
                        .min(BackupSettings::HOURLY.every);
                    retry = Some((delay, Instant::now() + delay));
                }
            }
        }
        let period = if state.is_some() { ACTIVE_PERIOD } else { IDLE_PERIOD };
        drop(state);
        tokio::time::sleep(period).await;
    }
}

/// Changes with the objects whose loss would hurt, but not with the state of tasks and nodes.
fn fingerprint(state: &State) -> u64 {
    let mut hasher = DefaultHasher::new();
    state.services().for_each(|service| (service.id, service.spec_version.index).hash(&mut hasher));
    state.secrets().for_each(|secret| (secret.id, secret.meta.version.index).hash(&mut hasher));
    state.configs().for_each(|config| (config.id, config.meta.version.index).hash(&mut hasher));
    state.networks().for_each(|network| network.id.hash(&mut hasher));
    state.certificates().for_each(|certificate| certificate.meta.version.index.hash(&mut hasher));
    for node in state.nodes() {
        (node.id, node.spec.role, &node.spec.labels).hash(&mut hasher);
        let volumes = node.description.iter().flat_map(|description| &description.volumes);
        volumes.for_each(|volume| volume.name.hash(&mut hasher));
    }
    hasher.finish()
}

/// An outside monitor that misses these requests notices both a late backup and a dead swarm.
async fn ping_while_punctual(environment: &Weak<Environment>, api: &ControlApi) {
    loop {
        let state = api.state_to_back_up().filter(|state| {
            state
                .backups()
                .is_some_and(|backups| backups.records.iter().all(|record| !record.is_late))
        });
        let url = state
            .and_then(|state| state.backup_destination())
            .map(|destination| destination.ping_url);
        let client =
            environment.upgrade().and_then(|environment| environment.image_registry.clone());
        let (Some(url), Some(client)) = (url.filter(|url| !url.is_empty()), client) else {
            tokio::time::sleep(IDLE_PERIOD).await;
            continue;
        };
        let url = String::from_utf8_lossy(url.bytes());
        let allows_local_addresses = true;
        let response =
            tokio::time::timeout(PING_TIMEOUT, client.file(&url, None, allows_local_addresses))
                .await;
        // The error would contain the URL, which is the only protection of most monitors.
        if !response.is_ok_and(|file| file.is_ok()) {
            tracing::warn!("failed to request the URL of `backup setup --ping`");
        }
        tokio::time::sleep(PING_PERIOD).await;
    }
}
