//! The commands of restic that save and restore volumes. Each runs in a container of its own.
//!
//! A snapshot has one directory `/volumes/NAME` for each volume, the absolute paths below `/paths`, and
//! tags such as `slot=1` and `counter=7`. Plain restic thus reads it without this program.

mod container;
mod drafts;
mod listing;
mod locks;
mod output;
mod pieces;
mod restore;
mod upkeep;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use container::Call;
pub(crate) use drafts::Reading;
use listing::MARK_TAG;
pub use listing::{Listing, select};
use locks::Users;
use output::{LOCKED_CODE, Output, Patience};
use tokio::sync::OnceCell;
use tools::{Access, Tools};
use types::backup::{Repository, Snapshot};
use types::{TaskId, Timestamp};
pub(crate) use upkeep::{CHECK_PARTS, Extent};

const VOLUMES_DIR: &str = "/volumes";
const PATHS_DIR: &str = "/paths";

/// The directories on this machine, by the names of their volumes or by their absolute paths.
pub type Directories = BTreeMap<String, PathBuf>;

/// The place of a key of [`Directories`] in a snapshot.
fn location(name: &str) -> String {
    if name.starts_with('/') {
        format!("{PATHS_DIR}{name}")
    } else {
        format!("{VOLUMES_DIR}/{name}")
    }
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("the repository {0} does not exist")]
    Missing(String),
    #[error(
        "{0} lacks the repository `swarm`: is its file system mounted on this node? If it was emptied, run `swarmctl backup setup`"
    )]
    NotMounted(String),
    #[error("the repository is locked: a lock of a lost node expires after 30 minutes")]
    Locked,
    #[error("the key does not open the repository {0}")]
    WrongKey(String),
    #[error("the repository has no snapshot of it")]
    NoSnapshot,
    #[error("its snapshots are incomplete or from another line, so a restore needs --snapshot")]
    NoOwnSnapshot,
    #[error(
        "another recovery of this swarm has saved later: restore with --snapshot {other}, or if that was a drill with --snapshot {own}"
    )]
    Branched { own: String, other: String },
    #[error(
        "a restore would take snapshot {0}, which is older than the last backup: `swarmctl backup run` makes a new one"
    )]
    Outdated(String),
    #[error("the storage refuses to remove files")]
    AppendOnly,
    #[error("the storage is full, so add space or lower `keep`: {0}")]
    Full(String),
    #[error("the repository has no snapshot {0}")]
    UnknownSnapshot(String),
    #[error("several snapshots start with {0}")]
    AmbiguousSnapshot(String),
    #[error(
        "the newest snapshot may be damaged, so a restore needs --snapshot until you delete this file in the directory `snapshots`: {0}"
    )]
    NewestUnreadable(String),
    /// restic or its container has failed for another reason.
    #[error("{0}")]
    Failed(String),
}

impl From<tools::Error> for Error {
    fn from(error: tools::Error) -> Self {
        Self::Failed(error.to_string())
    }
}

impl From<Error> for String {
    fn from(error: Error) -> Self {
        error.to_string()
    }
}

/// A snapshot that is about to be saved.
#[derive(Clone, Debug, Default)]
pub struct NewSnapshot {
    /// A name such as `db.1`.
    pub host: String,
    /// Its time, and the fields that become tags.
    pub tags: Snapshot,
    /// Whether unchanged files are read too, because the repository may have lost their data.
    pub rereads: bool,
}

/// Clones share all state.
#[derive(Clone)]
pub struct Restic {
    /// Their state directory also has the ID of the machine, and restic's encrypted cache for each
    /// repository.
    pub(crate) tools: Arc<Tools>,
    /// The ID in the hostname of the containers, which is read when the first one starts.
    machine: Arc<OnceCell<TaskId>>,
    users: Arc<Users>,
}

impl Restic {
    #[must_use]
    pub fn new(tools: Tools) -> Self {
        Self { tools: Arc::new(tools), machine: Arc::default(), users: Arc::default() }
    }

    /// Downloads an image, and returns its name with the digest. An image that is only on this
    /// node keeps its name.
    pub async fn pin_image(&self, name: &str) -> Result<String, Error> {
        Ok(self.tools.pin_image(name).await?)
    }

    /// Runs a command, and after a lock has stopped it, once more without the stale locks. `saved` has
    /// the time and the files of a backup.
    #[boxed::future]
    async fn output(
        &self,
        repository: &Repository,
        line: &str,
        saved: Option<(Timestamp, &Directories)>,
        patience: Patience,
    ) -> Result<Output, Error> {
        let mut args: Vec<String> = line.split(' ').map(str::to_owned).collect();
        if let Some((time, directories)) = saved {
            args.push(format!(
                "--time={}",
                time.to_string().trim_end_matches('Z').replace('T', " ")
            ));
            args.extend(directories.keys().map(|name| location(name)));
        }
        let volumes = saved.map(|(_, directories)| (Access::Read, directories));
        let call = Call { args: args.clone(), volumes, patience };
        let output = self.call(repository, call, &mut |_bytes| {}).await?;
        if output.code != Some(LOCKED_CODE) {
            return Ok(output);
        }
        self.unlock(repository).await?;
        // Only a backup waits: all other commands are repeated later.
        args.extend(saved.map(|_| "--retry-lock=2m".to_owned()));
        self.call(repository, Call { args, volumes, patience }, &mut |_bytes| {}).await
    }

    /// Runs a command that only needs the repository, and must succeed.
    async fn run(
        &self,
        repository: &Repository,
        line: &str,
        patience: Patience,
    ) -> Result<Output, Error> {
        self.output(repository, line, None, patience).await?.checked(repository)
    }

    /// Removes the locks that are older than 30 minutes, and those that this machine has left.
    pub(crate) async fn unlock(&self, repository: &Repository) -> Result<(), Error> {
        let call =
            Call { args: vec!["unlock".to_owned()], volumes: None, patience: Patience::Short };
        self.call(repository, call, &mut |_bytes| {}).await?.checked(repository).map(drop)
    }

    pub async fn create(&self, repository: &Repository) -> Result<(), Error> {
        self.run(repository, "init", Patience::Short).await.map(drop)
    }

    pub async fn snapshots(
        &self,
        repository: &Repository,
        now: Timestamp,
    ) -> Result<Listing, Error> {
        let output = self.run(repository, "snapshots --json --no-lock", Patience::Short).await?;
        let listing = Listing::parse(&output.last_line, &repository.lines, now)?;
        let unreadable = output.errors.into_iter().find(|line| line.starts_with("Ignoring"));
        Ok(Listing { unreadable, ..listing })
    }

    /// Saves directories, and returns the ID of the snapshot.
    pub async fn save(
        &self,
        repository: &Repository,
        new: &NewSnapshot,
        directories: &Directories,
    ) -> Result<String, Error> {
        self.save_as(Reading::Still, repository, new, directories).await
    }

    #[boxed::future]
    pub(crate) async fn save_as(
        &self,
        reading: Reading,
        repository: &Repository,
        new: &NewSnapshot,
        directories: &Directories,
    ) -> Result<String, Error> {
        let NewSnapshot { host, tags, rereads } = new;
        let line = format!(
            "backup --json --no-scan --force={rereads} --host {host} --tag {}",
            reading.tags(tags)
        );
        let mut output =
            self.output(repository, &line, Some((tags.time, directories)), Patience::Long).await?;
        if reading.is_changing() {
            output.accept_vanished_files();
        }
        let summary =
            serde_json::from_str::<serde_json::Value>(&output.last_line).unwrap_or_default();
        let id = summary["snapshot_id"].as_str().map(str::to_owned);
        match (output.checked(repository), id) {
            (Ok(_), Some(id)) => Ok(id),
            (Ok(_), None) => Err(Error::Failed("restic has not reported a snapshot".to_owned())),
            (Err(error), None) => Err(error),
            (Err(error), Some(_)) if reading == Reading::Draft => Err(error),
            (Err(error), Some(id)) => match self.withdraw(repository, &id).await {
                Ok(()) => Err(error),
                Err(cause) => Err(Error::Failed(format!(
                    "remove the incomplete snapshot {id:.8} with restic ({cause}): {error}"
                ))),
            },
        }
    }

    /// restic keeps a snapshot that lacks unreadable files. No restore may select it, also if the
    /// repository is locked, or removes nothing.
    async fn withdraw(&self, repository: &Repository, id: &str) -> Result<(), Error> {
        if self.forget(repository, &[id.to_owned()]).await.is_ok() {
            return Ok(());
        }
        let line =
            format!("backup --retry-lock=9m --host {MARK_TAG} --tag {MARK_TAG}={id} /dev/null");
        self.run(repository, &line, Patience::Long).await.map(drop)
    }
}
