//! The data that dockerd has on this machine. Only its files are read, and none is changed, so
//! dockerd need not run. A data root contains:
//!
//! ```text
//! containers/ID/config.v2.json   labels, state and mounts
//! containers/ID/hostconfig.json  the restart policy
//! volumes/NAME/_data/            the files of a volume
//! volumes/NAME/opts.json         exists if the volume has options, such as a file system to mount
//! volumes/metadata.db            locked while dockerd runs
//! UID.GID/                       all of this again, if dockerd uses `userns-remap`
//! ```
//!
//! Podman keeps its volumes in the same way, so its directories count as roots without containers.
//!
//! All functions block.

mod roots;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, TryLockError};
use std::io::{self, ErrorKind, PipeReader, Read, Write as _};
use std::path::{Path, PathBuf};

use archive::{Descriptors, Ids, Node, Packer};
use files::failed_to;
use rustix::fs::CWD;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use tokio_util::sync::CancellationToken;
use types::local::{DIRECTORY_LABEL, PROJECT_LABEL, SERVICE_LABEL};
use types::volume::is_valid_volume_name;
use types::volume_trash::Disposal;
use types::{Labels, Timestamp};

use crate::shadow::space::Usage;
use crate::{Error, IfNotEmpty, VolumeStore};

const NUMBER_LABEL: &str = "com.docker.compose.container-number";
const ONE_OFF_LABEL: &str = "com.docker.compose.oneoff";
/// The usual size of a range in `/etc/subuid`.
const REMAPPED_IDS: u32 = 65536;
/// Space that must stay free after a copy.
const SPARE_BYTES: u64 = 64 << 20;

/// A container of a Compose project.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DockerContainer {
    pub name: String,
    pub project: String,
    /// `None` for a container of `docker compose run`.
    pub service: Option<String>,
    pub number: u64,
    pub is_running: bool,
    /// Whether dockerd runs, and starts the container after a reboot even if it was stopped.
    pub restarts_always: bool,
    pub started_at: Timestamp,
    /// Only those with data.
    pub mounts: Vec<DockerMount>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DockerMount {
    pub data: DockerData,
    /// The name of a volume, or a path.
    pub source: String,
    pub target: String,
    pub is_writable: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DockerData {
    NamedVolume,
    UnnamedVolume,
    Directory { fingerprint: Option<String> },
    File,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct StoredContainer {
    #[serde(rename = "ID")]
    id: String,
    name: String,
    state: StoredState,
    config: StoredConfig,
    mount_points: Option<BTreeMap<String, StoredMount>>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct StoredState {
    running: bool,
    pid: u32,
    started_at: String,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct StoredConfig {
    labels: Option<Labels>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct StoredMount {
    r#type: String,
    /// Of a volume.
    name: String,
    driver: String,
    source: String,
    #[serde(rename = "RW")]
    is_writable: bool,
}

impl StoredContainer {
    fn name(&self) -> &str {
        self.name.trim_start_matches('/')
    }

    fn label(&self, key: &str) -> Option<&str> {
        self.config.labels.as_ref()?.get(key).map(String::as_str)
    }

    fn mounts(&self) -> impl Iterator<Item = (&String, &StoredMount)> {
        self.mount_points.iter().flatten()
    }
}

/// The data roots of dockerd.
pub struct Docker(Vec<Root>);

struct Root {
    dir: PathBuf,
    /// The owners on the disk of the files that containers write.
    ids: Ids,
    has_daemon: bool,
}

impl Docker {
    pub fn of_machine() -> Result<Self, Error> {
        Self::at(roots::find().into_iter().chain(roots::of_podman()))
    }

    pub fn at(dirs: impl IntoIterator<Item = PathBuf>) -> Result<Self, Error> {
        let mut roots = vec![];
        for dir in dirs {
            for inner in entries(&dir)? {
                let name = inner.file_name().and_then(|name| name.to_str()).unwrap_or_default();
                if let Some((uid, gid)) = name.split_once('.')
                    && let (Ok(first), true) = (uid.parse(), uid == gid)
                {
                    roots.push(Root::new(inner, Ids { first, count: REMAPPED_IDS }));
                }
            }
            roots.push(Root::new(dir, Ids::default()));
        }
        // Of two volumes with one name, the one that dockerd uses comes first.
        roots.sort_by_key(|root| !root.has_daemon);
        Ok(Self(roots))
    }

    /// The containers of a project, or else those that Compose has started in a directory with this
    /// name. Bind mounts are only examined at `bind_targets`.
    pub fn containers(
        &self,
        project: &str,
        directory: &str,
        bind_targets: &BTreeSet<String>,
    ) -> Result<Vec<DockerContainer>, Error> {
        let mut all = vec![];
        for root in &self.0 {
            all.extend(root.containers()?.into_iter().map(|stored| (root, stored)));
        }
        let has_name = |stored: &StoredContainer| {
            stored.label(PROJECT_LABEL).is_some_and(|own| own.eq_ignore_ascii_case(project))
        };
        let is_from_there = |stored: &StoredContainer| {
            let name = stored.label(DIRECTORY_LABEL).and_then(|path| Path::new(path).file_name());
            name.is_some_and(|name| name == directory)
        };
        let has_project = all.iter().any(|(_, stored)| has_name(stored));
        all.retain(
            |(_, stored)| if has_project { has_name(stored) } else { is_from_there(stored) },
        );
        let mut found = BTreeMap::new();
        for (root, stored) in all {
            if !found.contains_key(stored.name()) {
                found.insert(stored.name().to_owned(), root.describe(&stored, bind_targets)?);
            }
        }
        Ok(found.into_values().collect())
    }

    /// Whether the volume with this name is one of Podman.
    pub fn is_of_podman(&self, volume: &str) -> Result<bool, Error> {
        Ok(self.volume(volume)?.is_some_and(|(dir, _)| roots::is_of_podman(&dir)))
    }

    /// Whether a volume is a plain directory with files.
    pub fn has_files(&self, volume: &str) -> Result<bool, Error> {
        self.volume(volume)?.map_or(Ok(false), |(dir, _)| has_entries(&dir))
    }

    fn volume(&self, name: &str) -> Result<Option<(PathBuf, Ids)>, Error> {
        for root in &self.0 {
            if let Some(dir) = root.volume(name)? {
                return Ok(Some((dir, root.ids)));
            }
        }
        Ok(None)
    }

    /// The directory of a volume or an absolute path, unless a container can write to it now.
    fn idle_source(&self, source: &str) -> Result<(PathBuf, Ids), Error> {
        let is_path = source.starts_with('/');
        let (dir, mut ids) = match self.volume(source)? {
            Some(found) => found,
            None if is_path => (PathBuf::from(source), Ids::default()),
            None => {
                return Err(Error::Docker(format!(
                    "Docker has no plain volume {source:?} on this node: name one that `docker \
                     volume ls` lists, or an absolute path"
                )));
            }
        };
        let real = dir.canonicalize().map_err(|error| {
            Error::Docker(format!("cannot read the directory {source:?} of this node: {error}"))
        })?;
        if !real.is_dir() {
            return Err(Error::Docker(format!("{source:?} is not a directory")));
        }
        if !is_path && roots::is_of_podman(&dir) && roots::is_mounted(source) {
            return Err(Error::Docker(format!(
                "a container of Podman uses {source}, so a copy could be inconsistent: stop it first"
            )));
        }
        let is_inside = |mount: &StoredMount| {
            mount.name == source
                || [&dir, &real].iter().any(|dir| Path::new(&mount.source).starts_with(dir))
        };
        for root in &self.0 {
            for stored in root.containers()? {
                let mut mounts = stored.mounts().filter(|(_, mount)| is_inside(mount)).peekable();
                if mounts.peek().is_some() && is_path {
                    ids = root.ids;
                }
                if mounts.any(|(_, mount)| mount.is_writable) && root.is_running(&stored) {
                    let name = stored.name();
                    return Err(Error::Docker(format!(
                        "Docker's container {name} can write to {source}, so a copy could be \
                         inconsistent: run `docker stop {name}` on the node first"
                    )));
                }
            }
        }
        Ok((real, ids))
    }
}

impl Root {
    fn new(dir: PathBuf, ids: Ids) -> Self {
        let has_daemon = File::open(dir.join("volumes/metadata.db"))
            .is_ok_and(|file| matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock)));
        Self { dir, ids, has_daemon }
    }

    fn containers(&self) -> Result<Vec<StoredContainer>, Error> {
        let dirs = entries(&self.dir.join("containers"))?;
        dirs.iter().filter_map(|dir| read_json(&dir.join("config.v2.json")).transpose()).collect()
    }

    /// Without dockerd, the stored state can be from before a power loss. But with `live-restore`,
    /// containers do outlast it.
    fn is_running(&self, stored: &StoredContainer) -> bool {
        let has_process = || {
            let cgroups = fs::read_to_string(format!("/proc/{}/cgroup", stored.state.pid));
            cgroups.is_ok_and(|cgroups| cgroups.contains(&stored.id))
        };
        stored.state.running && (self.has_daemon || has_process())
    }

    fn volume(&self, name: &str) -> Result<Option<PathBuf>, Error> {
        if !is_valid_volume_name(name) {
            return Ok(None);
        }
        let dir = self.dir.join("volumes").join(name);
        let options: serde_json::Value = read_json(&dir.join("opts.json"))?.unwrap_or_default();
        let is_mounted = options["MountDevice"].as_str().is_some_and(|device| !device.is_empty());
        Ok(Some(dir.join("_data")).filter(|data| !is_mounted && data.is_dir()))
    }

    fn describe(
        &self,
        stored: &StoredContainer,
        bind_targets: &BTreeSet<String>,
    ) -> Result<DockerContainer, Error> {
        let mut mounts = vec![];
        for (target, mount) in stored.mounts() {
            let (source, data) = match (mount.r#type.as_str(), mount.driver.as_str()) {
                ("volume", "local") => (&mount.name, self.volume_data(&mount.name)?),
                ("bind", _) if bind_targets.contains(target) => {
                    (&mount.source, path_data(Path::new(&mount.source))?)
                }
                _ => continue,
            };
            mounts.extend(data.map(|data| DockerMount {
                data,
                source: source.clone(),
                target: target.clone(),
                is_writable: mount.is_writable,
            }));
        }
        let settings = self.dir.join("containers").join(&stored.id).join("hostconfig.json");
        let settings: serde_json::Value = read_json(&settings)?.unwrap_or_default();
        let is_one_off = stored.label(ONE_OFF_LABEL) == Some("True");
        Ok(DockerContainer {
            name: stored.name().to_owned(),
            project: stored.label(PROJECT_LABEL).unwrap_or_default().to_owned(),
            service: stored.label(SERVICE_LABEL).filter(|_| !is_one_off).map(str::to_owned),
            number: stored.label(NUMBER_LABEL).and_then(|text| text.parse().ok()).unwrap_or(1),
            is_running: self.is_running(stored),
            restarts_always: self.has_daemon && settings["RestartPolicy"]["Name"] == "always",
            // A container that has never started has the year 1.
            started_at: stored.state.started_at.parse().unwrap_or_default(),
            mounts,
        })
    }

    fn volume_data(&self, name: &str) -> Result<Option<DockerData>, Error> {
        let has_files = self.volume(name)?.map_or(Ok(false), |dir| has_entries(&dir))?;
        let is_random = crate::volume::is_random_name(name);
        let data = if is_random { DockerData::UnnamedVolume } else { DockerData::NamedVolume };
        Ok(has_files.then_some(data))
    }
}

fn path_data(path: &Path) -> Result<Option<DockerData>, Error> {
    let Some(metadata) = optional(path, path.metadata())? else { return Ok(None) };
    if !metadata.is_dir() {
        return Ok((metadata.is_file() && metadata.len() > 0).then_some(DockerData::File));
    }
    // Files that disappear while they are read belong to a running program, and so are data.
    let digest = project_files::fingerprint(path).ok().flatten();
    let fingerprint = digest.map(|digest| digest.to_string());
    Ok(has_entries(path)?.then_some(DockerData::Directory { fingerprint }))
}

fn optional<T>(path: &Path, result: io::Result<T>) -> Result<Option<T>, Error> {
    match result {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
            Ok(None)
        }
        other => Ok(Some(other.map_err(failed_to("read", path))?)),
    }
}

fn entries(dir: &Path) -> Result<Vec<PathBuf>, Error> {
    let list = || fs::read_dir(dir)?.map(|entry| Ok(entry?.path())).collect::<io::Result<_>>();
    Ok(optional(dir, list())?.unwrap_or_default())
}

fn has_entries(dir: &Path) -> Result<bool, Error> {
    Ok(optional(dir, fs::read_dir(dir))?.is_some_and(|mut entries| entries.next().is_some()))
}

/// `None` also for a damaged file: dockerd does not load such a container either.
fn read_json<T: DeserializeOwned>(path: &Path) -> Result<Option<T>, Error> {
    Ok(optional(path, fs::read(path))?.and_then(|json| serde_json::from_slice(&json).ok()))
}

impl VolumeStore {
    /// Creates a volume with the files of `source`, which is a volume of dockerd or an absolute
    /// path. They get the owners that dockerd's containers have seen.
    pub fn import_from_docker(
        &self,
        docker: &Docker,
        name: &str,
        source: &str,
        if_not_empty: IfNotEmpty,
        cancel: &CancellationToken,
    ) -> Result<Disposal, Error> {
        let (dir, ids) = docker.idle_source(source)?;
        let own = &self.shared.directory.root;
        if own.canonicalize().map_err(failed_to("read", own))?.starts_with(&dir) {
            return Err(Error::Docker(format!(
                "{source} contains the volumes of swarmd: name the directory of one application"
            )));
        }
        let import = self.begin_import(name, if_not_empty)?;
        self.make_room(Usage::of(&dir).bytes.saturating_add(SPARE_BYTES))?;
        let (pipe, writer) = io::pipe().map_err(Error::Transfer)?;
        let pack = || -> Result<(), Error> {
            let write = || {
                Packer::new(writer, Descriptors::open()?, ids).exact(&Node::at(CWD, &dir)?)?.flush()
            };
            write().map_err(failed_to("read", &dir))?;
            // A container may have started in the meantime.
            docker.idle_source(source).map(drop)
        };
        std::thread::scope(|scope| {
            let mut packing = Some(scope.spawn(pack));
            let mut failure = None;
            let finish = || {
                failure = packing.take().and_then(|thread| match thread.join() {
                    Ok(packed) => packed.err(),
                    Err(panic) => std::panic::resume_unwind(panic),
                });
                if failure.is_some() { Err(ErrorKind::UnexpectedEof.into()) } else { Ok(()) }
            };
            let imported = import.read(Packed { pipe, cancel, finish });
            failure.map_or(imported, Err)
        })
    }
}

/// An archive that another thread writes. It only ends without an error if that thread does.
struct Packed<'c, F> {
    pipe: PipeReader,
    cancel: &'c CancellationToken,
    finish: F,
}

impl<F: FnMut() -> io::Result<()>> Read for Packed<'_, F> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.cancel.is_cancelled() {
            return Err(io::Error::other("the client has disconnected"));
        }
        match self.pipe.read(buffer)? {
            0 if !buffer.is_empty() => (self.finish)().map(|()| 0),
            length => Ok(length),
        }
    }
}
