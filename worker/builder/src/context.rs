//! Copies of build contexts on this node. A context is a directory of a user that a build reads.
//!
//! A copy only has the paths that its build reads. The node keeps it for a day after the last such
//! build, with an index of its files. A build locks a copy, compares the client's listing with the
//! index (see `sync`), and only requests new and changed files. Concurrent builds, and builds that
//! read other paths, use separate copies.
//!
//! ```text
//! index     a (10:00)   b (10:00)   c (10:00)
//! listing   a (10:00)   b (10:05)               d (10:05)
//! result    keeps a     reads b     removes c   reads d
//! ```
//!
//! The index is removed while the files change, so that the next build starts with an empty copy
//! after a crash.

use std::any::Any;
use std::fs::{File, Permissions};
use std::io::Write as _;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, PermissionsExt as _, symlink};
use std::panic::resume_unwind;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use background::blocking;
use dockerfile::{ReadPath, Usage};
use files::{RemoveOnDrop, remove_tree};
use image::Room;
use oci::{Digest, Hasher};
use types::Timestamp;

use crate::client::{Client, ContextFile, FileChunks, FileKind, Listing};
use crate::error::Error;
use crate::plan::Plan;
use crate::request::BuildRequest;
use crate::step::{Operation, Source};
use crate::sync::{self, Changes, Index};

/// Maximum number of builds of the same context at a time.
const COPIES_MAX: usize = 64;
/// The time for which a copy stays after its last build.
pub(crate) const UNUSED_MAX: Duration = Duration::from_hours(24);
/// Starts the name of each copy. Those of version 0.4 and earlier lack it, and have whole contexts.
pub(crate) const NAME_PREFIX: &str = "read-";
/// Size up to which a transferred file waits in memory, because the copy may have it already.
const COMPARED_BYTES_MAX: usize = 1 << 20;
/// Names of the directory with the files of a copy, and of the index and the lock next to it.
const FILES: &str = "files";
const INDEX: &str = "index.json";
const LOCK: &str = "lock";

/// A complete copy of a context. Other builds do not change it while this exists.
#[derive(Debug)]
pub(crate) struct Context {
    pub(crate) files: PathBuf,
    pub(crate) identity: Digest,
    /// Empty if the context is an archive or a URL.
    pub(crate) index: Index,
    /// The lock of the copy, or the guard that removes a temporary directory.
    _owner: Box<dyn Any + Send + Sync>,
}

impl Context {
    /// A context in a directory that only exists for this build.
    pub(crate) fn temporary(files: PathBuf, identity: Digest, owner: RemoveOnDrop) -> Self {
        Self { files, identity, index: Index::new(), _owner: Box::new(owner) }
    }
}

/// The sources that a plan reads in a context, sorted.
pub(crate) fn read_paths(plan: &Plan, name: &str) -> Vec<ReadPath> {
    let is_context =
        |source: &Source| matches!(source, Source::Context(context) if context == name);
    if is_context(&plan.result) || plan.steps.iter().any(|step| is_context(&step.base)) {
        return vec![ReadPath::default()];
    }
    let mut paths = Vec::new();
    for step in &plan.steps {
        match &step.operation {
            Operation::Copy(copies) => {
                for copy in copies.iter().filter(|copy| is_context(&copy.from)) {
                    paths.extend(copy.sources.iter().map(|source| ReadPath {
                        path: source.clone(),
                        excluded: copy.excluded.clone(),
                        is_recursive: copy.keeps_parents,
                    }));
                }
            }
            Operation::Run(run) => {
                let mounts =
                    run.mounts.iter().filter(|mount| mount.from.as_ref().is_some_and(is_context));
                paths.extend(mounts.map(|mount| ReadPath::of_mount(&mount.path)));
            }
            Operation::Fetch(_) | Operation::WorkDir { .. } => {}
        }
    }
    paths.sort_unstable();
    paths.dedup();
    paths
}

/// Transfers the files of the context `name` that `paths` select and that have changed since the
/// last build, to a copy in `directory`.
pub(crate) async fn receive(
    directory: &Path,
    room: Room,
    client: &dyn Client,
    request: &BuildRequest,
    name: &str,
    paths: Vec<ReadPath>,
) -> Result<Context, Error> {
    let mut listing = client.list(name, &paths).await.map_err(Error::Client)?;
    // An empty origin means that no earlier copy is reused.
    if !listing.origin.is_empty() {
        // Services often build different parts of one directory, which must not evict each other.
        let sources: Vec<_> = paths.iter().map(|source| &source.path).collect();
        listing.origin = format!("{sources:?} {}", request.scoped(&listing.origin));
    }
    sync::validate_listing(&listing).map_err(Error::Refused)?;
    sync::check_unlisted(&listing, &paths).map_err(Error::Refused)?;
    let directory = directory.to_owned();
    let comparing = blocking(move || {
        let usages = sync::narrow(&mut listing, &paths);
        lock_and_compare(&directory, &listing, &usages).map(|compared| (listing, compared))
    });
    let (listing, (locked, changes)) = comparing.await?;
    let is_file = |number: &u32| {
        let file = usize::try_from(*number).ok().and_then(|at| listing.files.get(at));
        file.is_some_and(|file| matches!(file.kind, FileKind::File { .. }))
    };
    let to_read: Vec<u32> = changes.changed.iter().copied().filter(is_file).collect();
    let chunks = if to_read.is_empty() {
        None
    } else {
        Some(client.read(name, to_read).await.map_err(Error::Client)?)
    };
    blocking(move || {
        room.make(changes.bytes(&listing));
        locked.apply_changes(&listing, &changes, chunks)
    })
    .await
}

/// Removes the copies that no build uses. `must_stay` receives the last use of each. Blocks.
pub(crate) fn remove_unused(
    directory: &Path,
    must_stay: &dyn Fn(Timestamp) -> bool,
) -> Result<(), Error> {
    let failed = |error| Error::file("remove the copies of contexts in", directory, error);
    for entry in std::fs::read_dir(directory).map_err(failed)? {
        let path = entry.map_err(failed)?.path();
        let seconds = path.join(LOCK).metadata().map_or(0, |metadata| metadata.mtime());
        let used_at = Timestamp::from_secs(seconds.try_into().unwrap_or_default());
        if !path.join(FILES).exists() || must_stay(used_at) {
            continue;
        }
        if let Some(_lock) = files::lock(&path.join(LOCK)).map_err(failed)? {
            // The lock file stays, because another build may wait for it.
            drop(std::fs::remove_file(path.join(INDEX)));
            remove_tree(&path.join(FILES)).map_err(failed)?;
        }
    }
    Ok(())
}

/// Removes the locks of removed copies. No build may run. Blocks.
pub(crate) fn remove_unused_locks(directory: &Path) -> std::io::Result<()> {
    for entry in std::fs::read_dir(directory)? {
        let entry = entry?;
        if !entry.path().join(FILES).exists() {
            remove_tree(&entry.path())?;
        }
    }
    Ok(())
}

/// Number of copies. Blocks.
pub(crate) fn count(directory: &Path) -> usize {
    let Ok(entries) = std::fs::read_dir(directory) else { return 0 };
    entries.flatten().filter(|entry| entry.path().join(FILES).exists()).count()
}

/// The directory of a copy that this build has locked.
struct LockedCopy {
    directory: PathBuf,
    index: Index,
    lock: File,
}

/// Locks a copy of the context, or an empty one, and compares it with the listing.
fn lock_and_compare(
    directory: &Path,
    listing: &Listing,
    usages: &[Usage],
) -> Result<(LockedCopy, Changes), Error> {
    let origin = Digest::of(listing.origin.as_bytes()).hex();
    for number in 0..COPIES_MAX {
        let directory = directory.join(format!("{NAME_PREFIX}{}-{number}", &origin[..32]));
        let failed = |error| Error::file("use the directory", &directory, error);
        files::create_private_dir(&directory).map_err(failed)?;
        let Some(lock) = files::lock(&directory.join(LOCK)).map_err(failed)? else { continue };
        // The modification time records the last use. After an error, the copy is removed earlier.
        drop(lock.set_modified(UNIX_EPOCH + Duration::from_nanos(Timestamp::now().0)));
        let json = std::fs::read(directory.join(INDEX)).unwrap_or_default();
        let mut index: Index = serde_json::from_slice(&json).unwrap_or_default();
        // Earlier files are only reused if the client names its directory and an index exists.
        if listing.origin.is_empty() || index.is_empty() {
            index.clear();
            remove_tree(&directory.join(FILES)).map_err(failed)?;
        }
        let changes = sync::compare(&mut index, listing, usages);
        let locked = LockedCopy { directory, index, lock };
        return Ok((locked, changes));
    }
    Err(Error::Refused(format!(
        "{COPIES_MAX} builds of this context are in progress: try again later"
    )))
}

impl LockedCopy {
    /// Makes the copy equal to the listing. `chunks` is `None` if no regular file has changed.
    fn apply_changes(
        mut self,
        listing: &Listing,
        changes: &Changes,
        chunks: Option<FileChunks>,
    ) -> Result<Context, Error> {
        let files = self.directory.join(FILES);
        let index_path = self.directory.join(INDEX);
        let failed = |error| Error::file("change the copy of the context in", &files, error);
        std::fs::DirBuilder::new().recursive(true).mode(0o755).create(&files).map_err(failed)?;
        let has_changes = !changes.changed.is_empty() || !changes.removed.is_empty();
        if has_changes {
            drop(std::fs::remove_file(&index_path));
            for path in &changes.removed {
                remove_tree(&files.join(path)).map_err(failed)?;
            }
            if let Err(error) = self.write_changed_files(listing, changes, chunks, &files) {
                // Without an index, the files are useless.
                drop(remove_tree(&files));
                return Err(error);
            }
        }
        let save = || std::fs::write(&index_path, serde_json::to_vec(&self.index)?);
        // The index is saved while the digest is computed, because both are slow for many files.
        let identity = std::thread::scope(|scope| {
            let saving = has_changes.then(|| std::thread::Builder::new().spawn_scoped(scope, save));
            let identity = identity(&self.index);
            if let Some(saving) = saving.transpose()? {
                saving.join().unwrap_or_else(|panic| resume_unwind(panic))?;
            }
            Ok(identity)
        });
        Ok(Context {
            identity: identity.map_err(failed)?,
            files,
            index: self.index,
            _owner: Box::new(self.lock),
        })
    }

    fn write_changed_files(
        &mut self,
        listing: &Listing,
        changes: &Changes,
        mut chunks: Option<FileChunks>,
        files: &Path,
    ) -> Result<(), Error> {
        for &number in &changes.changed {
            let file = &listing.files[number as usize];
            let path = files.join(&file.path);
            let failed = |error| Error::file("write", &path, error);
            let digest = match &file.kind {
                FileKind::Directory => {
                    if !path.is_dir() {
                        std::fs::create_dir(&path).map_err(failed)?;
                    }
                    None
                }
                FileKind::Symlink { target } => {
                    symlink(target, &path).map_err(failed)?;
                    None
                }
                FileKind::File { .. } => {
                    let chunks = chunks.as_mut().ok_or_else(too_few_files)?;
                    let previous = changes.previous_digests.get(&number).copied();
                    Some(receive_file(&path, number, file, chunks, previous)?)
                }
            };
            let copied = sync::entry(file, digest, listing.listed_at_ns);
            self.index.insert(file.path.clone(), copied);
        }
        for (name, first_name) in sync::hard_links(&self.index) {
            let path = files.join(name);
            let linked = std::fs::remove_file(&path)
                .and_then(|()| std::fs::hard_link(files.join(first_name), &path));
            linked.map_err(|error| Error::file("link", &path, error))?;
        }
        // Adding files has changed the times of directories. Inner directories are restored first.
        for copied in self.index.values().rev() {
            let file = &copied.file;
            if file.kind == FileKind::Directory {
                let path = files.join(&file.path);
                let failed = |error| Error::file("set the attributes of", &path, error);
                let directory = File::open(&path).map_err(failed)?;
                set_attributes(&directory, file).map_err(failed)?;
            }
        }
        Ok(())
    }
}

fn identity(index: &Index) -> Digest {
    let files = index.values().map(|copied| (&copied.file, copied.digest));
    let content: Vec<_> =
        files.map(|(file, digest)| (&file.path, &file.kind, file.mode, digest)).collect();
    let mut identity = serde_json::to_vec(&content).expect("texts and numbers become JSON");
    // Hard links are appended instead of being a field, so that a context without any keeps the
    // digest that existing cache keys contain.
    for (name, first_name) in sync::hard_links(index) {
        identity.extend(format!("\0{name}\0{first_name}").bytes());
    }
    Digest::of(&identity)
}

fn too_few_files() -> Error {
    Error::Client("it sent too few files".to_owned())
}

/// Writes a file, and returns the digest of its content. `previous` is the digest of the file that
/// is at `path`, which stays if it is small and has not changed.
fn receive_file(
    path: &Path,
    number: u32,
    listed: &ContextFile,
    chunks: &mut FileChunks,
    previous: Option<Digest>,
) -> Result<Digest, Error> {
    let failed = |error| Error::file("write", path, error);
    let mut hasher = Hasher::default();
    let mut is_complete = false;
    let mut receive = |hasher: &mut Hasher| -> Result<_, Error> {
        let chunk = chunks.blocking_recv().ok_or_else(too_few_files)?.map_err(Error::Client)?;
        if chunk.file != number {
            return Err(Error::Client("it sent the files in another order".to_owned()));
        }
        hasher.update(&chunk.data);
        Ok((chunk.data, chunk.is_last))
    };
    let mut start = Vec::new();
    if let Some(previous) = previous {
        while !is_complete && start.len() <= COMPARED_BYTES_MAX {
            let (data, is_last) = receive(&mut hasher)?;
            start.extend_from_slice(&data);
            is_complete = is_last;
        }
        if is_complete && hasher.clone().finish().0 == previous {
            return Ok(previous);
        }
        remove_tree(path).map_err(failed)?;
    }
    let mut file = File::create_new(path).map_err(failed)?;
    file.write_all(&start).map_err(failed)?;
    while !is_complete {
        let (data, is_last) = receive(&mut hasher)?;
        file.write_all(&data).map_err(failed)?;
        is_complete = is_last;
    }
    set_attributes(&file, listed).map_err(failed)?;
    let (digest, _size) = hasher.finish();
    Ok(digest)
}

fn set_attributes(file: &File, listed: &ContextFile) -> std::io::Result<()> {
    file.set_permissions(Permissions::from_mode(listed.mode))?;
    file.set_modified(UNIX_EPOCH + Duration::from_nanos(listed.modified_ns))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::FileChunk;

    #[test]
    fn contexts_of_earlier_versions_and_unused_locks_are_removed() {
        let dir = tempfile::tempdir().unwrap();
        let listing = Listing { origin: "here".to_owned(), ..Listing::default() };
        let (used, changes) = lock_and_compare(dir.path(), &listing, &[]).unwrap();
        lock_and_compare(dir.path(), &listing, &[]).unwrap();
        let kept = used.apply_changes(&listing, &changes, None).unwrap().files;
        let earlier = dir.path().join("0123456789abcdef0123456789abcdef-0/files");
        std::fs::create_dir_all(&earlier).unwrap();
        std::fs::write(earlier.join("password"), "secret").unwrap();
        crate::migrate::remove_whole_contexts(dir.path()).unwrap();
        remove_unused_locks(dir.path()).unwrap();
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 1);
        assert!(kept.exists());
    }

    #[test]
    fn transferred_file_is_only_replaced_if_it_differs_or_is_large() {
        let large = "x".repeat(2 * COMPARED_BYTES_MAX);
        for (old, new, is_kept) in
            [("ab", "ab", true), ("ab", "ac", false), (&large, &large, false)]
        {
            let dir = tempfile::tempdir().unwrap();
            let path = dir.path().join("file");
            std::fs::write(&path, old).unwrap();
            let old_file = File::open(&path).unwrap();
            let (sender, mut chunks) = tokio::sync::mpsc::channel(3);
            let (first, second) = new.split_at(new.len() / 2);
            for part in [first, second, ""] {
                let data = part.to_owned().into();
                sender.try_send(Ok(FileChunk { file: 0, data, is_last: part.is_empty() })).unwrap();
            }
            let listed = ContextFile {
                path: "file".to_owned(),
                kind: FileKind::File { size: new.len() as u64 },
                mode: 0o644,
                modified_ns: 1,
                changed_ns: 0,
                inode: 0,
            };
            let previous = Some(Digest::of(old.as_bytes()));
            let digest = receive_file(&path, 0, &listed, &mut chunks, previous).unwrap();
            assert_eq!(digest, Digest::of(new.as_bytes()));
            assert!(std::fs::read_to_string(&path).unwrap() == new);
            assert_eq!(old_file.metadata().unwrap().nlink() == 1, is_kept);
        }
    }
}
