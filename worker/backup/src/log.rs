//! The write-ahead log of PostgreSQL on a node. [`types::backup::LogRecord`] has the terms.
//!
//! PostgreSQL's own programs receive and replay it, in containers of the database's image. These have
//! no network and no capabilities. This file and its two scripts have all their commands.

pub(crate) mod kept;
pub(crate) mod stream;

use std::os::unix::fs::{MetadataExt as _, lchown};
use std::path::{Path, PathBuf};

use background::blocking;
use files::{RemoveOnDrop, failed_to};
use runtime::secrets::ContainerSecrets;
use runtime::spec::Namespace;
use runtime::{ExecEvent, ExecProcess, RuntimeSpec};
use tools::{Access, Guard, Tools, bind, confined_spec};
use types::Timestamp;
use types::backup::{Database, Repository, Snapshot};
use volume::VolumeStore;

use crate::restic::{self, Directories, Listing, Restic};

/// Paths in the containers.
const LOG_DIR: &str = "/log";
const SOCKET_DIR: &str = "/tmp/socket";
/// The name by which `pg_receivewal` looks for its server in [`SOCKET_DIR`].
const SOCKET: &str = ".s.PGSQL.5432";
/// The end of the name of a segment that is still written.
const PARTIAL: &str = ".partial";
const RECEIVE_SCRIPT: &str = include_str!("log/receive.sh");
const OUTPUT_BYTES_MAX: usize = 64 << 10;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("the disk has no room for the log")]
    NoRoom,
    #[error("failed to reach the node of the database: {0}")]
    Unreachable(String),
    /// The node of the database has refused or ended the connection.
    #[error("{0}")]
    Ended(String),
    /// The output of a program that has failed.
    #[error("{0}")]
    Program(String),
    #[error("the restore lacks the directory {0:?} of PostgreSQL")]
    NoDirectory(String),
    #[error(transparent)]
    Container(#[from] tools::Error),
    #[error(transparent)]
    Restic(#[from] restic::Error),
    #[error(transparent)]
    File(#[from] files::FileError),
    #[error(transparent)]
    Volume(#[from] volume::Error),
}

/// The container of a database's image, without a command yet.
async fn spec_of(tools: &Tools, database: &Database) -> Result<RuntimeSpec, Error> {
    let (_name, image) = tools.image(&database.image).await?;
    let mut spec = RuntimeSpec { network: Namespace::Own, ..confined_spec() };
    tools.add_image(&mut spec, &image, "")?;
    Ok(spec)
}

/// Starts `pg_receivewal`, which writes to `dir`, and connects to [`SOCKET`] in the guard's directory.
///
/// It needs no slot, so the server never keeps its log for it. It confirms nothing as flushed, so it
/// never counts as a synchronous standby.
async fn start_receiver(
    tools: &Tools,
    (mut spec, guard): (RuntimeSpec, Guard),
    database: &Database,
    dir: &Path,
) -> Result<(Guard, ExecProcess), Error> {
    let line = format!(
        "--no-loop --no-password --status-interval=1 --directory={LOG_DIR} --host={SOCKET_DIR} --port=5432"
    );
    spec.args = ["sh", "-c", RECEIVE_SCRIPT, "receive"]
        .into_iter()
        .chain(line.split(' '))
        .map(str::to_owned)
        .chain([format!("--username={}", database.user)])
        .collect();
    spec.mounts.extend([
        bind(dir, LOG_DIR, Access::Write),
        bind(guard.files_dir(), SOCKET_DIR, Access::Read),
    ]);
    let (guard, _container, process) =
        tools.start(spec, ContainerSecrets::default(), guard).await?;
    Ok((guard, process))
}

/// Waits for the end of a program, and returns its output.
async fn output_of(mut process: ExecProcess) -> Result<String, Error> {
    let [mut output, mut errors] = [vec![], vec![]];
    let code = loop {
        match process.next().await {
            Ok(ExecEvent::Output(bytes)) if output.len() < OUTPUT_BYTES_MAX => output.extend(bytes),
            Ok(ExecEvent::Errors(bytes)) if errors.len() < OUTPUT_BYTES_MAX => errors.extend(bytes),
            Ok(ExecEvent::Exited(code)) => break Some(code),
            Ok(ExecEvent::Disconnected) | Err(_) => break None,
            Ok(_) => {}
        }
    };
    if code == Some(0) {
        return Ok(String::from_utf8_lossy(&output).into_owned());
    }
    Err(Error::Program(
        Vec::from_iter(String::from_utf8_lossy(&errors).split_whitespace()).join(" "),
    ))
}

/// The log that continues a snapshot, in a temporary directory.
pub struct Log {
    dir: RemoveOnDrop,
    /// Not set for the end of the log.
    time: Timestamp,
}

impl Log {
    /// Downloads the log of a snapshot, up to `time` if that is set.
    pub async fn fetch(
        (restic, repository): (&Restic, &Repository),
        volumes: &VolumeStore,
        (listing, snapshot): (&Listing, &Snapshot),
        time: Timestamp,
    ) -> Result<Self, Error> {
        let mut pieces = listing.pieces_after(snapshot);
        // The clock of the database can differ from that of the receiver, so one more piece follows.
        let reaching = pieces.iter().position(|piece| time.is_set() && piece.until >= time);
        pieces.truncate(reaching.map_or(usize::MAX, |index| index + 2));
        let dir = scratch_dir(volumes, pieces.iter().map(|piece| piece.bytes).sum()).await?;
        for piece in pieces {
            restic.restore_piece(repository, &piece.id, dir.path()).await?;
        }
        Ok(Self { dir, time })
    }

    /// Replays it on restored volumes and paths, which the caller must then sync. Returns the time of
    /// the last commit, which is not set if the log has none.
    pub async fn replay(
        self,
        restic: &Restic,
        database: &Database,
        restored: &Directories,
    ) -> Result<Timestamp, Error> {
        let tools = &*restic.tools;
        let mut spec = spec_of(tools, database).await?;
        let of_image = spec.env.iter().find_map(|entry| entry.strip_prefix("PGDATA="));
        let own = Some(database.directory.as_str()).filter(|own| !own.is_empty());
        let directory = own.or(of_image).unwrap_or_default().to_owned();
        let mut data = None;
        for (target, name) in &database.mounts {
            let Some(whole) = restored.get(name).cloned() else { continue };
            let path = volume::project_dir(name, whole.clone()).await?.unwrap_or(whole);
            spec.mounts.push(bind(&path, target, Access::Write));
            if let Ok(rest) = Path::new(&directory).strip_prefix(target) {
                data = Some(path.join(rest));
            }
        }
        let data = data.ok_or_else(|| Error::NoDirectory(directory.clone()))?;

        let guard = tools.guard().await?;
        let users = guard.files_dir().join("passwd");
        let paths = [data, self.dir.path().to_owned(), users.clone()];
        let (user, segment, bytes) = blocking(move || prepare_replay(&paths)).await?;
        spec.mounts.extend([
            bind(self.dir.path(), LOG_DIR, Access::Read),
            bind(&users, "/etc/passwd", Access::Read),
        ]);
        spec.user = user;
        spec.env.retain(|entry| !entry.starts_with("PGDATA="));
        spec.env.push(format!("PGDATA={directory}"));
        // PostgreSQL does not read the zone `Z` in its settings.
        let time =
            self.time.is_set().then(|| self.time.to_string().replace('T', " ").replace('Z', "+00"));
        let script = ["sh", "-c", include_str!("log/replay.sh"), "replay"].map(str::to_owned);
        spec.args = script
            .into_iter()
            .chain([time.unwrap_or_default(), segment, bytes.to_string()])
            .collect();
        let (_guard, _container, process) =
            tools.start(spec, ContainerSecrets::default(), guard).await?;
        let output = output_of(process).await?;
        let value =
            output.split_once("last_commit = \"").and_then(|(_, rest)| rest.split('"').next());
        let micros = value.and_then(|digits| digits.parse::<u64>().ok());
        Ok(Timestamp(micros.unwrap_or(0).saturating_mul(1000)))
    }
}

/// Gives the log to the owner of the data, and writes a list of users with that one. Returns that
/// owner, the last segment, and the number of its bytes that were written. Blocks.
fn prepare_replay(
    [data, log, users]: &[PathBuf; 3],
) -> Result<(String, String, usize), files::FileError> {
    let owner = data.symlink_metadata().map_err(failed_to("open", data))?;
    let [uid, gid] = [owner.uid(), owner.gid()];
    let names = kept::segments(log)?;
    for path in names.iter().map(|name| log.join(name)).chain([log.clone()]) {
        lchown(&path, Some(uid), Some(gid)).map_err(failed_to("change", &path))?;
    }
    let write_users = || {
        std::fs::create_dir_all(users.with_file_name(""))?;
        std::fs::write(users, format!("postgres:x:{uid}:{gid}::/tmp:/bin/sh\n"))?;
        lchown(users, Some(uid), Some(gid))
    };
    write_users().map_err(failed_to("write", users))?;
    let partial = names.last().filter(|name| name.ends_with(PARTIAL));
    let content =
        partial.map(|name| kept::read_segment(&log.join(name))).transpose()?.unwrap_or_default();
    let segment = partial.map_or("", |name| name.trim_end_matches(PARTIAL));
    let bytes = content.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
    Ok((format!("{uid}:{gid}"), segment.to_owned(), bytes))
}

/// Creates a directory beside the volumes, unless their disk lacks the room for so many bytes.
async fn scratch_dir(volumes: &VolumeStore, bytes: u64) -> Result<RemoveOnDrop, Error> {
    let volumes = volumes.clone();
    blocking(move || {
        if volumes.spare_bytes()? > bytes { Ok(volumes.scratch_dir()?) } else { Err(Error::NoRoom) }
    })
    .await
}

/// Restores the newest snapshot of a slot, and replays its log. Without room for that, it tests nothing.
pub(crate) async fn test(
    source: (&Restic, &Repository),
    volumes: &VolumeStore,
    (database, slot): (&Database, u64),
) -> Result<(), Error> {
    let (restic, repository) = source;
    let listing = restic.snapshots(repository, Timestamp::now()).await?;
    let snapshot = restic::select(&listing, slot, "")?;
    // The other half of the room stays for the services of this node.
    let dir = match scratch_dir(volumes, snapshot.size_bytes.saturating_mul(2)).await {
        Ok(dir) if snapshot.log.is_set() => dir,
        Ok(_) | Err(Error::NoRoom) => return Ok(()),
        Err(error) => return Err(error),
    };
    let log = Log::fetch(source, volumes, (&listing, snapshot), Timestamp::default()).await?;
    let mut restored = Directories::new();
    for (index, name) in database.mounts.values().enumerate() {
        let mut target = dir.path().join(index.to_string());
        std::fs::create_dir(&target).map_err(failed_to("create", &target))?;
        if snapshot.volumes.contains(name) {
            let only = [(name.clone(), target.clone())].into();
            restic.restore(repository, &snapshot.id, &only, &mut |_bytes| {}).await?;
        } else if snapshot.paths.iter().any(|saved| saved.path == *name) {
            restic
                .restore_path(repository, &snapshot.id, (name, target.clone()), &mut |_bytes| {})
                .await?;
            target.extend(Path::new(name).file_name());
        } else {
            continue;
        }
        restored.insert(name.clone(), target);
    }
    let replayed = log.replay(restic, database, &restored).await;
    blocking(move || drop(dir)).await;
    replayed.map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn image_that_cannot_replay_receives_no_log() {
        let dir = tempfile::tempdir().unwrap();
        let install = |name: &str| std::os::unix::fs::symlink("/bin/true", dir.path().join(name));
        for name in ["postgres", "pg_receivewal", "cksum", "cp", "head", "rm", "touch"] {
            install(name).unwrap();
        }
        let mut shell = std::process::Command::new("/bin/sh");
        shell.args(["-c", RECEIVE_SCRIPT]).env("PATH", dir.path());
        let refused = shell.output().unwrap();
        assert!(!refused.status.success());
        assert_eq!(refused.stderr, b"the image lacks pg_controldata\n");
        install("pg_controldata").unwrap();
        assert!(shell.status().unwrap().success());
    }
}
