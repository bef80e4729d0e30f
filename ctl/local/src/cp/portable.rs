//! The source of `swarmctl cp` on macOS, where the packer of the crate `archive` does not exist.
//! It writes hard links as separate files, and omits extended attributes.

use std::io::{self, Write};
use std::path::{Path, PathBuf};

use ctl_client::error::Error;

pub(super) struct LocalFile {
    path: PathBuf,
    is_directory: bool,
}

impl LocalFile {
    /// A symbolic link is opened itself, unless `follow_link` is set.
    pub(super) fn open(path: &Path, follow_link: bool) -> Result<Self, Error> {
        let failed = |source| Error::File { path: path.to_owned(), source };
        let path = if follow_link { path.canonicalize().map_err(failed)? } else { path.to_owned() };
        let is_directory = path.symlink_metadata().map_err(failed)?.is_dir();
        Ok(Self { path, is_directory })
    }

    pub(super) fn is_directory(&self) -> bool {
        self.is_directory
    }

    /// Writes a tar archive in which the file or directory has this name.
    pub(super) fn pack(&self, name: &str, out: impl Write) -> io::Result<()> {
        let mut builder = tar::Builder::new(out);
        builder.follow_symlinks(false);
        if self.is_directory {
            builder.append_dir_all(name, &self.path)?;
        } else {
            builder.append_path_with_name(&self.path, name)?;
        }
        builder.into_inner()?.flush()
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use archive::{Kind, TarReader};

    use super::*;

    fn packed(path: &Path, follow_link: bool) -> Vec<(String, Kind)> {
        let mut bytes = vec![];
        LocalFile::open(path, follow_link).unwrap().pack("copy", &mut bytes).unwrap();
        let mut reader = TarReader::new(bytes.as_slice(), "the copy");
        let mut entries = vec![];
        while let Some(entry) = reader.next_entry().unwrap() {
            let name = String::from_utf8(entry.path).unwrap();
            entries.push((name.trim_end_matches('/').to_owned(), entry.kind));
        }
        entries.sort_by(|first, second| first.0.cmp(&second.0));
        entries
    }

    #[test]
    fn only_the_named_link_is_followed_and_only_on_request() {
        let dir = tempfile::tempdir().unwrap();
        let path = |name: &str| dir.path().join(name);
        std::fs::create_dir(path("tree")).unwrap();
        std::fs::write(path("tree/file"), "content").unwrap();
        symlink("file", path("tree/link")).unwrap();
        symlink("tree", path("outer")).unwrap();
        let link_to = |target: &str| Kind::Symlink { target: target.into() };

        assert!(!LocalFile::open(&path("outer"), false).unwrap().is_directory());
        assert_eq!(packed(&path("outer"), false), [("copy".to_owned(), link_to("tree"))]);
        let expected = [
            ("copy".to_owned(), Kind::Directory),
            ("copy/file".to_owned(), Kind::File),
            ("copy/link".to_owned(), link_to("file")),
        ];
        assert_eq!(packed(&path("outer"), true), expected);
    }
}
