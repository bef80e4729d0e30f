//! Writes the entries of a layer.
//!
//! Whiteouts, which hide files of lower layers, are converted for overlayfs: `.wh.name` to a
//! character device 0:0 with this name, and `.wh..wh..opq`, which hides the lower content of its
//! directory, to an attribute. Device nodes are created as in Docker. This is safe because only
//! root can access the layer, and the device cgroup restricts containers.

use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::sync::mpsc::Receiver;

use archive::{Entry, Kind, Tree, confined};
use oci::printable;

use super::Step;
use crate::Error;

/// Prefix of whiteouts (OCI image specification, layers).
const WHITEOUT_PREFIX: &[u8] = b".wh.";
/// Prefix of the metadata of AUFS, Docker's former union file system. It is not part of the layer.
const AUFS_PREFIX: &[u8] = b".wh..wh.";
/// Directory in which AUFS keeps the targets of hard links.
const AUFS_LINKS: &[u8] = b".wh..wh.plnk";
/// Marks an opaque directory.
const OPAQUE: &[u8] = b".wh..wh..opq";

/// The thread of [`super::unpack`] that creates the files.
pub(super) struct Writer<'a> {
    /// Creates files below `layer_dir`, in the directory that was last entered.
    tree: Tree,
    layer_dir: &'a Path,
    layer_name: &'a str,
    /// The file whose content follows.
    file: Option<(File, Entry)>,
    /// Whether the root is opaque, so that the layer hides all layers below it.
    is_opaque: bool,
    /// Whether [`AUFS_LINKS`] was created, and must be removed at the end.
    has_aufs_links: bool,
}

impl<'a> Writer<'a> {
    pub(super) fn new(tree: Tree, layer_dir: &'a Path, layer_name: &'a str) -> Self {
        Self { tree, layer_dir, layer_name, file: None, is_opaque: false, has_aufs_links: false }
    }

    /// Writes the steps that the reading thread sends. Returns itself, because the caller only
    /// finishes the layer if that thread has succeeded too.
    pub(super) fn run(mut self, steps: &Receiver<Vec<Step>>) -> Result<Self, Error> {
        for step in steps.iter().flatten() {
            match step {
                Step::Entry(mut entry) => {
                    self.finish_file()?;
                    drop_foreign_attributes(&mut entry);
                    self.file = self.write_entry(&entry)?.map(|file| (file, entry));
                }
                Step::Content(content) => {
                    // Without an open file, the content belongs to an entry that was skipped.
                    if let Some((file, _)) = &mut self.file {
                        file.write_all(&content)
                            .map_err(Error::failed_to("write a file in", self.layer_dir))?;
                    }
                }
            }
        }
        self.finish_file()?;
        Ok(self)
    }

    /// Sets the metadata of directories. Returns whether the layer hides all layers below it.
    pub(super) fn finish(mut self) -> Result<bool, Error> {
        if self.has_aufs_links {
            self.tree.enter(&[])?; // The root.
            self.tree.remove(AUFS_LINKS)?;
        }
        self.tree.finish()?;
        Ok(self.is_opaque)
    }

    fn finish_file(&mut self) -> Result<(), Error> {
        if let Some((file, entry)) = self.file.take() {
            self.tree.finish_file(&file, &entry)?;
        }
        Ok(())
    }

    /// Writes an entry. For a regular file, returns the open file, to which the content is written.
    fn write_entry(&mut self, entry: &Entry) -> Result<Option<File>, Error> {
        // As in a chroot, `..` cannot leave the root.
        let components =
            confined(&entry.path).map_err(|bad_path| self.bad_entry(entry, bad_path.reason()))?;
        let Some((&name, parents)) = components.split_last() else {
            if entry.kind != Kind::Directory {
                return Err(self.bad_entry(entry, "is the root itself and not a directory"));
            }
            self.tree.root_directory(entry)?;
            return Ok(None);
        };
        // Later hard links can refer to these files, so they exist until the layer is complete.
        if parents == [AUFS_LINKS] && entry.kind == Kind::File {
            self.has_aufs_links = true;
            return self.create_entry(parents, name, entry);
        }
        if components.iter().any(|component| component.starts_with(AUFS_PREFIX)) {
            self.apply_aufs_metadata(parents, name)?;
            return Ok(None);
        }
        if parents.iter().any(|component| component.starts_with(WHITEOUT_PREFIX)) {
            return Err(self.bad_entry(entry, "lies below a whiteout"));
        }
        if let Some(hidden) = name.strip_prefix(WHITEOUT_PREFIX) {
            if matches!(hidden, b"" | b"." | b"..") {
                return Err(self.bad_entry(entry, "is a whiteout without a name"));
            }
            self.tree.enter(parents)?;
            self.tree.whiteout(hidden)?;
            return Ok(None);
        }
        self.create_entry(parents, name, entry)
    }

    /// Applies the opaque marker, and ignores all other AUFS metadata.
    fn apply_aufs_metadata(&mut self, parents: &[&[u8]], name: &[u8]) -> Result<(), Error> {
        let is_in_aufs_directory =
            parents.iter().any(|component| component.starts_with(AUFS_PREFIX));
        if name != OPAQUE || is_in_aufs_directory {
            return Ok(());
        }
        self.tree.enter(parents)?;
        if self.tree.is_at_root() {
            self.is_opaque = true;
            return Ok(());
        }
        Ok(self.tree.opaque()?)
    }

    fn create_entry(
        &mut self,
        parents: &[&[u8]],
        name: &[u8],
        entry: &Entry,
    ) -> Result<Option<File>, Error> {
        let tree = &mut self.tree;
        tree.enter(parents)?;
        match &entry.kind {
            Kind::File => return Ok(Some(tree.file(name)?)),
            // overlayfs interprets this device as a whiteout.
            Kind::CharDevice { major: 0, minor: 0 } => tree.whiteout(name)?,
            Kind::Directory
            | Kind::Symlink { .. }
            | Kind::Hardlink { .. }
            | Kind::CharDevice { .. }
            | Kind::BlockDevice { .. }
            | Kind::Fifo => tree.create_other(parents, name, entry)?,
        }
        Ok(None)
    }

    fn bad_entry(&self, entry: &Entry, reason: &str) -> Error {
        Error::BadEntry {
            what: self.layer_name.to_owned(),
            entry: printable(&entry.path),
            reason: reason.to_owned(),
        }
    }
}

/// Removes attributes of the host that created the archive: those of overlayfs would hide or
/// redirect files, and security labels belong to another policy.
fn drop_foreign_attributes(entry: &mut Entry) {
    entry.xattrs.retain(|name, _| {
        let is_overlay =
            name.starts_with(b"trusted.overlay.") || name.starts_with(b"user.overlay.");
        let is_label = name.starts_with(b"security.") && name != b"security.capability";
        !is_overlay && !is_label
    });
}
