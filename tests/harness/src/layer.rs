//! Layers of images, made of Debian packages and single files.

use std::collections::BTreeSet;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail};
use flate2::{Compression, write::GzEncoder};
use tar::{Archive, Builder, EntryType, Header};

use crate::image::digest;

pub(crate) const ROOT_UID: u64 = 0;

/// Directories that Debian has merged into `/usr`. Some packages still use the top-level paths.
const MERGED_DIRS: &[&str] = &["bin", "lib", "lib64", "sbin"];

/// Directories that containers do not need.
const UNUSED_DIRS: &[&str] = &["usr/share/doc", "usr/share/locale", "usr/share/man"];

/// A layer of an image: a tar archive, compressed with gzip.
#[derive(Clone, Debug)]
pub struct Layer {
    /// Digest of the archive before its compression.
    pub(crate) diff_id: String,
    /// The compressed archive.
    pub(crate) packed: Vec<u8>,
}

impl Layer {
    pub fn pack(archive: &[u8]) -> Result<Self> {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
        encoder.write_all(archive)?;
        Ok(Self { diff_id: digest(archive), packed: encoder.finish()? })
    }

    /// The compressed archive.
    #[must_use]
    pub fn packed(&self) -> &[u8] {
        &self.packed
    }
}

pub struct LayerFiles {
    tar: Builder<Vec<u8>>,
    /// The directories that packages have added, so that each one is added only once.
    dirs: BTreeSet<PathBuf>,
}

impl Default for LayerFiles {
    fn default() -> Self {
        Self { tar: Builder::new(Vec::new()), dirs: BTreeSet::new() }
    }
}

impl LayerFiles {
    /// Adds the symbolic links of a merged `/usr`, such as `bin` to `usr/bin`.
    pub fn add_merged_usr_links(&mut self) -> Result<()> {
        for name in MERGED_DIRS {
            let mut header = header(EntryType::Symlink, 0o777, ROOT_UID);
            self.tar.append_link(&mut header, name, format!("usr/{name}"))?;
        }
        Ok(())
    }

    /// Adds a directory whose user ID and group ID are `owner`.
    pub fn add_dir(&mut self, path: &str, mode: u32, owner: u64) -> Result<()> {
        let mut header = header(EntryType::Directory, mode, owner);
        Ok(self.tar.append_data(&mut header, path, std::io::empty())?)
    }

    /// Adds a file that belongs to root.
    pub fn add_file(&mut self, path: &str, mode: u32, content: &[u8]) -> Result<()> {
        let mut header = header(EntryType::Regular, mode, ROOT_UID);
        header.set_size(content.len() as u64);
        Ok(self.tar.append_data(&mut header, path, content)?)
    }

    pub fn add_package(&mut self, package: &Path) -> Result<()> {
        let mut unpack = Command::new("dpkg-deb")
            .arg("--fsys-tarfile")
            .arg(package)
            .stdout(Stdio::piped())
            .spawn()
            .context("running dpkg-deb")?;
        let content = unpack.stdout.take().context("dpkg-deb has no output pipe")?;
        let added = self.add_archive(Archive::new(content));
        // `add_archive` has closed the pipe, so dpkg-deb ends even if output is left unread.
        if !unpack.wait()?.success() {
            bail!("dpkg-deb cannot read {}", package.display());
        }
        added.with_context(|| package.display().to_string())
    }

    fn add_archive(&mut self, mut archive: Archive<impl std::io::Read>) -> Result<()> {
        for entry in archive.entries()? {
            let mut entry = entry?;
            let mut header = entry.header().clone();
            let kind = header.entry_type();
            let path = usr_merged_path(&entry.path()?);
            // Some packages contain a link such as `bin`. Mapped to `usr/bin`, it would replace
            // that directory, so links directly in `usr` are skipped.
            let is_merge_link =
                kind == EntryType::Symlink && path.parent() == Some(Path::new("usr"));
            let is_duplicate_dir = kind == EntryType::Directory && !self.dirs.insert(path.clone());
            let is_unused = UNUSED_DIRS.iter().any(|dir| path.starts_with(dir));
            let is_root = path == Path::new("");
            if is_merge_link || is_duplicate_dir || is_unused || is_root {
                continue;
            }
            match entry.link_name()? {
                // The target of a hard link is a path in the archive, so it is mapped too.
                Some(target) if kind == EntryType::Link => {
                    self.tar.append_link(&mut header, path, usr_merged_path(&target))?;
                }
                Some(target) => self.tar.append_link(&mut header, path, target)?,
                None => self.tar.append_data(&mut header, path, &mut entry)?,
            }
        }
        Ok(())
    }

    pub fn finish(self) -> Result<Layer> {
        Layer::pack(&self.tar.into_inner()?)
    }
}

fn header(kind: EntryType, mode: u32, owner: u64) -> Header {
    let mut header = Header::new_gnu();
    header.set_entry_type(kind);
    header.set_mode(mode);
    header.set_uid(owner);
    header.set_gid(owner);
    header.set_size(0);
    header
}

/// The path of a file of a package in a system with a merged `/usr`.
fn usr_merged_path(path: &Path) -> PathBuf {
    let path = path.strip_prefix("./").unwrap_or(path);
    if MERGED_DIRS.iter().any(|dir| path.starts_with(dir)) {
        Path::new("usr").join(path)
    } else {
        path.to_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_of_packages_follow_the_merged_directories() {
        let table = [
            ("./", ""),
            ("./bin/sh", "usr/bin/sh"),
            ("./usr/bin/env", "usr/bin/env"),
            ("./library", "library"),
        ];
        for (path, expected) in table {
            assert_eq!(usr_merged_path(Path::new(path)), Path::new(expected), "{path}");
        }
    }
}
