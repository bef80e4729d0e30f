//! The part of a history that its receiver keeps on its disk.
//!
//! ```text
//! state.json   the history and its present piece
//! received/    pg_receivewal writes here, and continues after the last segment
//! piece-3/     what restic saves: whole segments, and a copy of the last, partial one
//! ```
//!
//! Each upload has the whole piece, and so replaces the earlier ones. The image is that of a user, so
//! nothing in `received` is trusted. All functions block.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use files::{FileError, failed_to};
use rustix::fs::OFlags;
use serde::{Deserialize, Serialize};
use types::backup::LogPosition;
use types::{TaskId, Timestamp};

use super::PARTIAL;

const SEGMENT_NAME_BYTES: usize = 24;
/// The largest size that `initdb` allows.
const SEGMENT_BYTES_MAX: u64 = 1 << 30;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Kept {
    #[serde(skip)]
    dir: PathBuf,
    pub(crate) task: Option<TaskId>,
    /// See [`types::backup::Backups::set_up_at`].
    pub(crate) set_up_at: Timestamp,
    /// It is set when the first segment arrives.
    pub(crate) position: LogPosition,
    pub(crate) piece_began_at: Timestamp,
    pub(crate) received_until: Timestamp,
}

impl Kept {
    /// Without a readable state, there is no history, and the next one replaces the files.
    pub(crate) fn open(dir: PathBuf) -> Self {
        let content = fs::read(dir.join("state.json")).unwrap_or_default();
        Self { dir, ..serde_json::from_slice(&content).unwrap_or_default() }
    }

    pub(crate) fn save(&self) -> Result<(), FileError> {
        let path = self.dir.join("state.json");
        let content = serde_json::to_vec(self).map_err(io::Error::from);
        content
            .and_then(|content| files::replace(&path, &content))
            .map_err(failed_to("write", &path))
    }

    /// Deletes all files, and so ends the history.
    pub(crate) fn clear(&mut self) -> Result<(), FileError> {
        *self = Self { dir: std::mem::take(&mut self.dir), ..Self::default() };
        files::remove(&self.dir.join("state.json")).map_err(failed_to("remove", &self.dir))?;
        files::remove_tree(&self.dir).map_err(failed_to("remove", &self.dir))
    }

    pub(crate) fn received(&self) -> PathBuf {
        self.dir.join("received")
    }

    fn piece(&self) -> PathBuf {
        self.dir.join(format!("piece-{}", self.position.piece))
    }

    /// Adds what was received to the present piece. Returns its directory and its size.
    pub(crate) fn stage(&self) -> Result<(PathBuf, u64), FileError> {
        let piece = self.piece();
        files::create_private_dir(&piece).map_err(failed_to("create", &piece))?;
        let names = segments(&self.received())?;
        for name in &names {
            let [from, to] = [self.received().join(name), piece.join(name)];
            if Some(name) == names.last() {
                // The segment may have become whole meanwhile, and lost the end of its name.
                let whole = from.with_extension("");
                let content = read_segment(&from).or_else(|_| read_segment(&whole))?;
                files::replace(&to, &content).map_err(failed_to("write", &to))?;
            } else if !name.ends_with(PARTIAL) {
                fs::rename(&from, &to).map_err(failed_to("move", &from))?;
            }
            if !name.ends_with(PARTIAL) {
                let earlier = piece.join(format!("{name}{PARTIAL}"));
                files::remove(&earlier).map_err(failed_to("remove", &earlier))?;
            }
        }
        let bytes = volume::directory_size(&piece);
        Ok((piece, bytes))
    }

    /// Begins the next piece, after the repository has got the present one.
    pub(crate) fn end_piece(&mut self, now: Timestamp) -> Result<(), FileError> {
        let ended = self.piece();
        self.position.piece += 1;
        self.piece_began_at = now;
        self.save()?;
        files::remove_tree(&ended).map_err(failed_to("remove", &ended))
    }
}

/// Whether a word is the name of a whole segment.
pub(crate) fn is_segment(word: &str) -> bool {
    word.len() == SEGMENT_NAME_BYTES && word.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// The names of the segments in a directory, in the order of the log.
pub(crate) fn segments(dir: &Path) -> Result<Vec<String>, FileError> {
    let entries = fs::read_dir(dir).and_then(Iterator::collect::<io::Result<Vec<_>>>);
    let names = entries
        .map_err(failed_to("read", dir))?
        .into_iter()
        .flat_map(|entry| entry.file_name().into_string());
    let mut names = Vec::from_iter(names.filter(|name| is_segment(name.trim_end_matches(PARTIAL))));
    // A whole segment follows its partial one.
    names.sort_by_cached_key(|name| (name.replace(PARTIAL, ""), !name.ends_with(PARTIAL)));
    Ok(names)
}

/// Also syncs the file, so that no power cut leaves less than the repository has.
pub(super) fn read_segment(path: &Path) -> Result<Vec<u8>, FileError> {
    let read = || {
        let flags = (OFlags::NOFOLLOW | OFlags::NONBLOCK).bits().cast_signed();
        let file = File::options().read(true).custom_flags(flags).open(path)?;
        if !file.metadata()?.is_file() {
            return Err(ErrorKind::InvalidData.into());
        }
        let mut content = vec![];
        (&file).take(SEGMENT_BYTES_MAX).read_to_end(&mut content)?;
        file.sync_data().map(|()| content)
    };
    read().map_err(failed_to("read", path))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn piece_gets_each_segment_and_the_receiver_keeps_the_last() {
        let dir = tempfile::tempdir().unwrap();
        let mut kept = Kept::open(dir.path().join("log"));
        let received = kept.received();
        fs::create_dir_all(&received).unwrap();
        let path = |name: &str| received.join(format!("{}{name}", "0".repeat(23)));
        let short = |dir: &Path| segments(dir).unwrap().join(" ").replace('0', "");
        fs::write(path("1.partial"), "a").unwrap();
        assert_eq!(short(&kept.stage().unwrap().0), "1.partial");
        fs::rename(path("1.partial"), path("1")).unwrap();
        fs::write(path("2.partial"), "b").unwrap();
        assert_eq!(short(&kept.stage().unwrap().0), "1 2.partial");
        kept.end_piece(Timestamp(1)).unwrap();
        assert_eq!(short(&Kept::open(dir.path().join("log")).stage().unwrap().0), "2.partial");
        assert_eq!(short(&received), "2.partial");

        std::os::unix::fs::symlink("/etc/passwd", path("3.partial")).unwrap();
        assert!(kept.stage().is_err(), "no link leads to a file of the node");
    }
}
