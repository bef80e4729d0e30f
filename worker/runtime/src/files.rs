//! Reads and writes the files of a container, in a process of its own.
//!
//! The shim program serves one request and exits. It enters the mount namespace of a running
//! container, or mounts a stopped one in a namespace of its own, so no mount outlives the process.
//! All paths are resolved in the container's root, which the container can change at any time.
//! Standard input and output transfer archives, standard error a [`FileError`]. A [`Node`] is an
//! `O_PATH` handle of any file, which cannot be read until [`Descriptors`] reopens it.

mod changes;
mod describe;
mod place;

use std::fs::File;
use std::io::{self, Write};
use std::os::fd::OwnedFd;
use std::path::Path;

use archive::{Descriptors, Ids, Node, Packer, Replaced, TarReader, Tree};
use rustix::fs::{Mode, OFlags, StatVfsMountFlags, fstat, fstatvfs};
use rustix::io::Errno;
use serde::{Deserialize, Serialize};

use crate::container_root::ContainerRoot;
use crate::error::RuntimeError;
use crate::rootfs::stopped::Access;
use crate::spec::{RuntimeMount, RuntimeSpec};
use crate::syscall::duplicate;
use crate::user::{self, User};
use crate::user_namespace::IdRange;
use crate::volume::VolumeMount;
use changes::{Change, Comparison};
use describe::LastLink;
pub(crate) use place::lock_files;
use place::{ContainerFiles, Layers};

/// The name by which error messages refer to the archive.
const ARCHIVE: &str = "the archive";

/// The environment variable with the [`FileMounts`] as JSON. Mount options can contain passwords,
/// so they must not be command-line arguments, which all users can see.
pub(crate) const MOUNTS_VARIABLE: &str = "SWARM_MOUNTS";

/// The mounts that a request sees on top of the layers of a container that does not run.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileMounts {
    pub volumes: Vec<VolumeMount>,
    pub binds: Vec<RuntimeMount>,
    pub readonly_rootfs: bool,
}

/// A request for files of a container. Paths start at its root.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", tag = "op")]
pub enum FileRequest {
    /// Copy the image's content into the empty volumes of a container that has not run yet.
    Fill,
    /// Like [`Self::Fill`], and create the container's mount points and its working directory.
    Prepare { cwd: String },
    /// Return a [`FileDescription`] as JSON.
    Describe { path: String },
    /// Return an archive of a file, or of a directory with everything in it.
    Read {
        path: String,
        /// Return the target if it is a symbolic link.
        follow_link: bool,
        /// Name of the file in the archive; empty for its own name.
        name: String,
    },
    /// Extract an archive.
    Write {
        /// An existing directory.
        path: String,
        /// Keep the owners of the archive. Otherwise, all files belong to the root user.
        keep_owners: bool,
        /// Refuse to replace a directory with a file, and the reverse.
        keep_kinds: bool,
        /// `USER[:GROUP]` in the container that owns all files instead; empty for none.
        #[serde(default)]
        owner: String,
    },
    /// Refuse a `USER[:GROUP]` that the container does not have.
    CheckUser { user: String },
    /// Return a line for each file that differs from the image. Lines end with a NUL byte, and
    /// start with `A` (added), `C` (changed) or `D` (deleted), as in Docker.
    Changes,
    /// Return the archive of an image layer with the files that differ from the image.
    Layer,
    /// Return an archive of all files, without volumes.
    Export,
}

/// A file of a container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileDescription {
    pub name: String,
    pub size: u64,
    /// Type and permissions, as in `st_mode`.
    pub mode: u32,
    /// Nanoseconds since the epoch.
    pub modified_ns: i64,
    /// Final target of a symbolic link, after following a chain of links. Empty for other files.
    pub link_target: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "snake_case")]
pub enum FileError {
    #[error("no such file or directory")]
    NotFound,
    /// The request or its archive is invalid.
    #[error("{0}")]
    Refused(String),
    #[error("{0}")]
    Failed(String),
}

type Result<T> = std::result::Result<T, FileError>;

impl From<RuntimeError> for FileError {
    fn from(error: RuntimeError) -> Self {
        Self::Failed(error.to_string())
    }
}

impl From<io::Error> for FileError {
    fn from(error: io::Error) -> Self {
        Self::Failed(error.to_string())
    }
}

/// Serves the request for the container whose directory is the working directory.
pub(crate) fn serve(request_json: &str) -> Result<()> {
    let request: FileRequest = serde_json::from_str(request_json)
        .map_err(|error| FileError::Refused(error.to_string()))?;
    let descriptors = Descriptors::open()?;
    match request {
        // For these two requests, opening the container with this access does all the work.
        FileRequest::Fill => ContainerFiles::open(Access::Fill).map(drop),
        FileRequest::Prepare { cwd } => {
            ContainerFiles::open(Access::Prepare { cwd: &cwd }).map(drop)
        }
        FileRequest::Describe { path } => {
            let container = ContainerFiles::open(Access::Read)?;
            let description = describe::describe(&container.root, &path)?;
            let json = serde_json::to_vec(&description).map_err(io::Error::from)?;
            Ok(open_output()?.write_all(&json)?)
        }
        FileRequest::Read { path, follow_link, name } => {
            let link = if follow_link { LastLink::Follow } else { LastLink::Keep };
            pack_path(&path, link, &name, descriptors)
        }
        FileRequest::Write { path, keep_owners, keep_kinds, owner } => {
            extract(&path, keep_owners, keep_kinds, &owner, descriptors)
        }
        FileRequest::CheckUser { user } => {
            find_user(&ContainerFiles::open(Access::Read)?, &user, &descriptors).map(drop)
        }
        FileRequest::Changes => list_changes(open_output()?, &descriptors),
        FileRequest::Layer => pack_layer(&descriptors),
        FileRequest::Export => {
            let layers = Layers::open()?;
            let mut packer = Packer::new(open_output()?, descriptors, layers.ids);
            packer.content(&layers.merged)?;
            Ok(packer.finish().map(drop)?)
        }
    }
}

/// Packs the file at `path` as `name`, or with its own name if that is empty.
fn pack_path(path: &str, link: LastLink, name: &str, descriptors: Descriptors) -> Result<()> {
    let container = ContainerFiles::open(Access::Read)?;
    let node = describe::find(&container.root, path, link)?;
    if node.is_of_kernel()? {
        let reason = "it belongs to the kernel: read it with `swarmctl exec`";
        return Err(FileError::Refused(reason.to_owned()));
    }
    let entry_name = if name.is_empty() { describe::file_name(path).unwrap_or(".") } else { name };
    let mut packer = Packer::new(open_output()?, descriptors, container.ids);
    packer.tree(entry_name.as_bytes(), &node)?;
    Ok(packer.finish().map(drop)?)
}

fn pack_layer(descriptors: &Descriptors) -> Result<()> {
    let layers = Layers::open()?;
    // The packer consumes its `Descriptors`, so it cannot share those of the comparison.
    let mut packer = Packer::new(open_output()?, Descriptors::open()?, layers.ids);
    // Archive entries have no leading slash. A deleted file has no node.
    report_changes(&layers, descriptors, &mut |_, path, node| match node {
        Some(node) => packer.entry(&path[1..], node),
        None => packer.whiteout(&path[1..]),
    })?;
    Ok(packer.finish().map(drop)?)
}

/// Standard output as a file of its own, without the line buffer of [`io::stdout`].
fn open_output() -> io::Result<File> {
    Ok(duplicate(rustix::stdio::stdout())?.into())
}

fn list_changes(output: File, descriptors: &Descriptors) -> Result<()> {
    let mut output = io::BufWriter::new(output);
    let layers = Layers::open()?;
    report_changes(&layers, descriptors, &mut |change, path, _| {
        let letter = match change {
            Change::Added => b"A",
            Change::Modified => b"C",
            Change::Deleted => b"D",
        };
        output.write_all(&[letter, path, b"\0"].concat())
    })?;
    Ok(output.flush()?)
}

fn report_changes(
    layers: &Layers,
    descriptors: &Descriptors,
    report: &mut changes::Report<'_>,
) -> Result<()> {
    let comparison = Comparison::new(descriptors, report);
    Ok(comparison.run(&layers.upper, &layers.merged, &layers.image)?)
}

fn find_user(container: &ContainerFiles, name: &str, descriptors: &Descriptors) -> Result<User> {
    // The lookup only reads the user and the additional groups of a spec.
    let spec = RuntimeSpec { user: name.to_owned(), ..RuntimeSpec::default() };
    user::find(&container.root, &spec, descriptors)
        .map_err(|error| FileError::Refused(error.to_string()))
}

/// Extracts the archive on standard input. The parameters are the fields of [`FileRequest::Write`].
fn extract(
    path: &str,
    keep_owners: bool,
    keep_kinds: bool,
    owner: &str,
    descriptors: Descriptors,
) -> Result<()> {
    let container = ContainerFiles::open(Access::Write)?;
    let directory = describe::find(&container.root, path, LastLink::Follow)?;
    if !directory.is_directory() {
        let reason = "extraction point is not a directory";
        return Err(FileError::Refused(reason.to_owned()));
    }
    refuse_read_only(&container.root, &directory)?;
    let owner =
        if owner.is_empty() { None } else { Some(find_user(&container, owner, &descriptors)?) };
    container.create_files_as_root()?;
    // Special files get their modes when they are created, so the umask must not remove bits.
    rustix::process::umask(Mode::empty());
    // With `Kept`, the existing file stays, and the entry that would replace it is an error.
    let replaced = if keep_kinds { Replaced::Kept } else { Replaced::Removed };
    let root: OwnedFd =
        container.root.open("/", OFlags::RDONLY | OFlags::DIRECTORY).map_err(io::Error::from)?;
    // Without a mapping, the owners in the archive are ignored.
    let owner_mapping = (keep_owners || owner.is_some()).then_some(container.ids);
    let mut tree =
        Tree::at(root, Path::new(path), ARCHIVE, owner_mapping, replaced).in_container(descriptors);
    // Entries are resolved from the root, so that absolute links in the container work.
    let components: Vec<&[u8]> = path.as_bytes().split(|&byte| byte == b'/').collect();
    let exists = tree.start_at(&components).map_err(extraction_error)?;
    if !exists {
        return Err(FileError::NotFound);
    }
    let input = File::from(duplicate(rustix::stdio::stdin()).map_err(io::Error::from)?);
    // The holes of sparse files are skipped instead of written, so they may have any size.
    let mut tar = TarReader::new(input, ARCHIVE).with_all_holes();
    if let Some(owner) = owner {
        tar = tar.with_owner(owner.uid, owner.gid);
    }
    archive::extract(&mut tar, tree, ARCHIVE).map_err(extraction_error)
}

/// Converts an error of an extraction. Only an invalid archive is the fault of the request.
fn extraction_error(error: archive::Error) -> FileError {
    match &error {
        archive::Error::File { source, .. } | archive::Error::Read { source, .. } => {
            FileError::Failed(format!("{error}: {source}"))
        }
        archive::Error::Truncated { .. }
        | archive::Error::NotTar { .. }
        | archive::Error::BadHeader { .. }
        | archive::Error::TooLarge { .. }
        | archive::Error::BadEntry { .. } => FileError::Refused(error.to_string()),
    }
}

/// Returns Docker's errors for read-only file systems.
fn refuse_read_only(root: &ContainerRoot, directory: &Node) -> Result<()> {
    let mount_flags = fstatvfs(directory).map_err(io::Error::from)?.f_flag;
    if !mount_flags.contains(StatVfsMountFlags::RDONLY) {
        return Ok(());
    }
    let is_rootfs = fstat(root).map_err(io::Error::from)?.st_dev == directory.stat().st_dev;
    let mount = if is_rootfs { "container rootfs" } else { "mounted volume" };
    Err(FileError::Refused(format!("{mount} is marked read-only")))
}

/// Converts the error of a lookup in the container.
fn lookup_error(errno: Errno) -> FileError {
    let reason = match errno {
        Errno::NOENT => return FileError::NotFound,
        Errno::NOTDIR => "not a directory",
        Errno::LOOP => "it leads through a magic link of /proc or too many symbolic links",
        Errno::NAMETOOLONG => "the path is too long",
        errno => return io::Error::from(errno).into(),
    };
    FileError::Refused(reason.to_owned())
}

/// The mapping of owners in an archive to owners on disk, which differ with a user namespace.
fn ids_of(range: Option<IdRange>) -> Ids {
    range.map_or_else(Ids::default, Into::into)
}
