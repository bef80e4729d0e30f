//! Reads the mounted paths on the user's machine.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{File, Metadata};
use std::io::{self, ErrorKind, Read as _, Write};
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use files::failed_to;
use oci::{Digest, Hasher};
use rustix::fs::{Mode, OFlags};

use crate::listing::{Content, Entry, PERMISSIONS};
use crate::path::RawText;
use crate::{Error, FilePath, Offer, Owner};

/// Limits for a [`fingerprint`], which has to be quick.
const FINGERPRINT_ENTRIES_MAX: usize = 5000;
const FINGERPRINT_BYTES_MAX: u64 = 32 << 20;

/// The device and the inode of a file, which are the same for all of its names.
pub type FileId = (u64, u64);

/// The local files for one volume.
#[derive(Clone, Debug, Default)]
pub struct Source {
    pub offer: Offer,
    /// Sockets, pipes and devices, which are left out.
    pub special: Vec<FilePath>,
    /// The local path, without links, of each outermost mounted path that exists.
    pub roots: BTreeMap<FilePath, PathBuf>,
    /// The files and directories that [`Self::add`] looks for.
    pub wanted: BTreeSet<FileId>,
    /// The paths at which it has found them.
    pub found: BTreeMap<FilePath, FileId>,
    /// The entries that [`Self::omit`] has taken out of the offer.
    omitted: BTreeMap<FilePath, Entry>,
    /// A file with each content.
    holders: BTreeMap<Content, PathBuf>,
}

impl Source {
    /// Lists `local` as `path` of the volume, if it exists. Add a directory before the paths in it.
    ///
    /// Returns the path to mount. It is another one if `local` leads through a link in a directory
    /// that was added before, because that link stays a link.
    pub fn add(&mut self, local: &Path, path: &FilePath) -> Result<FilePath, Error> {
        let real = match local.canonicalize() {
            Ok(real) => real,
            // A link without a target is an error: an empty directory would hide the mistake.
            Err(error) if error.kind() == ErrorKind::NotFound && !local.is_symlink() => {
                return Ok(path.clone());
            }
            Err(error) => return Err(failed_to("read", local)(error).into()),
        };
        if !real.is_dir() && !real.is_file() {
            let problem = "it is a socket, a pipe or a device: mount an absolute path of the node";
            return Err(Error::Invalid(problem.to_owned()));
        }
        if let Some((root, dir)) = path.ancestors().find_map(|dir| self.roots.get_key_value(&dir)) {
            let inside = real.strip_prefix(dir).map_err(|_| {
                let problem = "a link leads out of the mounted directory that contains it";
                Error::Invalid(format!("{problem}: mount the target of the link instead"))
            })?;
            return root.join(inside.as_os_str().as_bytes());
        }
        if path.is_top() && !real.is_dir() {
            let problem = "it is a file, but was deployed as a directory: remove its volume first";
            return Err(Error::Invalid(problem.to_owned()));
        }
        self.list(real.clone(), path.clone())?;
        self.roots.insert(path.clone(), real);
        Ok(path.clone())
    }

    fn list(&mut self, local: PathBuf, path: FilePath) -> Result<(), Error> {
        let mut pending = vec![(local, path)];
        while let Some((local, path)) = pending.pop() {
            let metadata = local.symlink_metadata().map_err(failed_to("read", &local))?;
            let Some(entry) = describe(&local, &metadata).map_err(failed_to("read", &local))?
            else {
                self.special.push(path);
                continue;
            };
            if let Some(id) = self.wanted.get(&(metadata.dev(), metadata.ino())) {
                self.found.insert(path.clone(), *id);
            }
            if entry.is_directory() {
                for child in local.read_dir().map_err(failed_to("read", &local))? {
                    let name = child.map_err(failed_to("read", &local))?.file_name();
                    pending.push((local.join(&name), path.join(name.as_bytes())?));
                }
            }
            if let Some(content) = entry.content() {
                self.holders.insert(content, local);
            }
            self.offer.owners.add(&path, Owner::of(&metadata));
            self.offer.listing.0.insert(path, entry);
            self.offer.listing.check_length()?;
        }
        Ok(())
    }

    /// Takes a path, with everything in it, out of the offer. The files and directories that
    /// `stays_blank` selects remain, without their contents and modes.
    pub fn omit(&mut self, path: &FilePath, stays_blank: impl Fn(&FilePath) -> bool) {
        self.restore(path);
        let listed = &mut self.offer.listing.0;
        move_subtree(path, listed, &mut self.omitted);
        let blanks = path.subtree(&self.omitted).filter(|(path, _)| stays_blank(path));
        listed.extend(blanks.map(|(path, entry)| (path.clone(), entry.blank())));
    }

    /// Undoes [`Self::omit`].
    pub fn restore(&mut self, path: &FilePath) {
        move_subtree(path, &mut self.omitted, &mut self.offer.listing.0);
    }

    #[must_use]
    pub fn offers(&self, path: &FilePath) -> bool {
        self.offer.listing.0.contains_key(path)
    }

    /// Writes the offer and its attached contents. After an error, the node refuses what it got.
    pub fn write(&self, output: &mut dyn Write) -> Result<(), Error> {
        self.offer.write(output).map_err(Error::Transfer)?;
        let is_attached = |(content, _): &(&Content, _)| self.offer.attached.contains(*content);
        for (content, local) in self.holders.iter().filter(is_attached) {
            let mut file = open(local).map_err(failed_to("read", local))?.take(content.size);
            if Content::copy(&mut file, output).map_err(failed_to("send", local))? != *content {
                let error = io::Error::other("it has changed during the deployment: try again");
                return Err(failed_to("send", local)(error).into());
            }
        }
        output.flush().map_err(Error::Transfer)
    }
}

/// A digest of the names and contents in a directory, with which two machines find out whether they
/// have the same files. `None` if the directory is too large.
pub fn fingerprint(dir: &Path) -> io::Result<Option<Digest>> {
    let mut hasher = Hasher::default();
    let mut pending = BTreeSet::from([PathBuf::new()]);
    let mut count = 0;
    let mut bytes = 0_u64;
    while let Some(relative) = pending.pop_first() {
        let local = dir.join(&relative);
        let metadata = local.symlink_metadata()?;
        bytes = bytes.saturating_add(if metadata.is_file() { metadata.len() } else { 0 });
        if bytes > FINGERPRINT_BYTES_MAX {
            return Ok(None);
        }
        let described = match describe(&local, &metadata)? {
            Some(Entry::Directory { .. }) => {
                for child in local.read_dir()? {
                    pending.insert(relative.join(child?.file_name()));
                    count += 1;
                    if count > FINGERPRINT_ENTRIES_MAX {
                        return Ok(None);
                    }
                }
                continue;
            }
            Some(Entry::File { content, .. }) => content.digest.hex().into_bytes(),
            Some(Entry::Link { target }) => target.0,
            None => continue,
        };
        hasher.update(&[relative.as_os_str().as_bytes(), b"\0", &described, b"\0"].concat());
    }
    Ok(Some(hasher.finish().0))
}

fn move_subtree(
    path: &FilePath,
    from: &mut BTreeMap<FilePath, Entry>,
    to: &mut BTreeMap<FilePath, Entry>,
) {
    let paths: Vec<FilePath> = path.subtree(from).map(|(path, _)| path.clone()).collect();
    to.extend(paths.iter().filter_map(|path| from.remove_entry(path)));
}

/// `None` for a socket, a pipe or a device.
fn describe(local: &Path, metadata: &Metadata) -> io::Result<Option<Entry>> {
    let mode = metadata.mode() & PERMISSIONS;
    Ok(if metadata.is_dir() {
        Some(Entry::Directory { mode })
    } else if metadata.is_symlink() {
        Some(Entry::Link { target: RawText(local.read_link()?.into_os_string().into_vec()) })
    } else if metadata.is_file() {
        let content = Content::copy(&mut open(local)?.take(metadata.len()), &mut io::sink())?;
        Some(Entry::File { mode, content })
    } else {
        None
    })
}

/// Neither follows a link nor waits for a pipe that has replaced the file in the meantime.
fn open(local: &Path) -> io::Result<File> {
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    Ok(rustix::fs::open(local, flags, Mode::empty())?.into())
}
