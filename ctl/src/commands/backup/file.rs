//! Backup files: their content, and the names in a series. A series is the files that `--every` or
//! `--keep` writes under one name, each with its time added.

use std::ffi::OsStr;
use std::fs::File;
use std::io::BufReader;
use std::path::{Path, PathBuf};

use ctl_client::error::Error;
use prost::Message as _;
use proto::daemon::BackupHeader;
use proto::store::{Object, Snapshot, object};
use seal::backup::{Header, ImageDecryptor, Opened};
use types::{FEATURE_LEVEL, Timestamp};
use zeroize::Zeroizing;

/// The form of the time in a file name, such as `2026-12-23T16-45-09`. Each `0` stands for a digit.
const TIME_PATTERN: &str = "0000-00-00T00-00-00";

/// The plaintext of a backup file: the length-delimited header, followed by the state.
pub(super) fn encode(header: &BackupHeader, state: &[u8]) -> Zeroizing<Vec<u8>> {
    // The length prefix has at most 10 bytes. A reallocation would leave a copy that is not erased.
    let header_bytes_max = header.encoded_len() + 10;
    let mut content = Zeroizing::new(Vec::with_capacity(header_bytes_max + state.len()));
    content.extend(header.encode_length_delimited_to_vec());
    content.extend_from_slice(state);
    content
}

/// A reader that decrypts the images at the end of a backup file.
pub(super) type Images = ImageDecryptor<BufReader<File>>;

/// The decrypted content of a backup file.
pub(super) struct Content {
    pub(super) header: BackupHeader,
    pub(super) state: Zeroizing<Vec<u8>>,
    /// The images that follow in the file. They have not been read yet.
    pub(super) images: Option<Images>,
}

/// Reads and decrypts a backup. The state is left to [`check_state`] or the daemon to validate.
pub(super) fn read(path: &Path, key: &[u8]) -> Result<Content, Error> {
    let opened = seal::backup::open(BufReader::new(open(path)?), key);
    let Opened { content, images, .. } = opened.map_err(|error| unusable(path, &error))?;
    let mut rest = &**content;
    let header = BackupHeader::decode_length_delimited(&mut rest).map_err(|_| invalid(path))?;
    if rest.len() as u64 != header.size_bytes {
        return Err(invalid(path));
    }
    let state = Zeroizing::new(rest.to_vec());
    Ok(Content { header, state, images })
}

/// Fails if an object of the state is unreadable, the cluster object is missing, or the state needs
/// a newer daemon: its feature level is above the one that this release can store and run.
pub(super) fn check_state(path: &Path, state: &[u8]) -> Result<(), Error> {
    let snapshot = Snapshot::decode(state).map_err(|_| invalid(path))?;
    let mut level = None;
    for encoded in snapshot.objects {
        let object = Object::decode(&*encoded).map_err(|_| invalid(path))?;
        if let Some(object::Object::Cluster(cluster)) = object.object {
            level = Some(cluster.feature_level);
        }
    }
    match level {
        Some(level) if level > FEATURE_LEVEL => Err(Error::Failed(format!(
            "{}: it is from a newer version: install that version to restore it",
            path.display()
        ))),
        Some(_) => Ok(()),
        None => Err(invalid(path)),
    }
}

/// Fails if the file exists and is not a backup of this cluster.
pub(super) fn check_replaceable(path: &Path, cluster_id: &str) -> Result<(), Error> {
    if !path.exists() {
        return Ok(());
    }
    let header = Header::read(&mut open(path)?).map_err(|_| {
        let text = "it exists and is not a complete backup: use another name, or delete it";
        Error::Failed(format!("{}: {text}", path.display()))
    })?;
    if header.cluster_id != cluster_id {
        return Err(other_cluster(path, &header.cluster_id, cluster_id));
    }
    Ok(())
}

fn open(path: &Path) -> Result<File, Error> {
    File::open(path).map_err(Error::at(path))
}

pub(super) fn other_cluster(path: &Path, found: &str, own: &str) -> Error {
    Error::Failed(format!(
        "{}: it is a backup of swarm {found}, and this node is part of swarm {own}",
        path.display()
    ))
}

pub(super) fn incomplete() -> Error {
    Error::Failed("the daemon sent an incomplete backup".to_owned())
}

/// The error for a file that was decrypted, but whose plaintext cannot be decoded.
fn invalid(path: &Path) -> Error {
    Error::Failed(format!("{}: its content is invalid", path.display()))
}

/// The error for a file that cannot be encrypted or decrypted.
pub(super) fn unusable(path: &Path, error: &seal::backup::Error) -> Error {
    Error::Failed(format!("{}: {}", path.display(), failure::chain(error)))
}

/// Adds the time to a file name, before its extension, without fractions of a second or a zone.
pub(super) fn with_time(path: &Path, now: Timestamp) -> PathBuf {
    let mut time = now.to_string().replace(':', "-");
    time.truncate(TIME_PATTERN.len());
    let (stem, extension) = stem_and_extension(path);
    path.with_file_name(format!("{stem}-{time}{extension}"))
}

/// Splits a file name: `swarm` and `.backup` for `swarm.backup`.
fn stem_and_extension(path: &Path) -> (String, String) {
    let text = |part: Option<&OsStr>| part.map(|part| part.to_string_lossy().into_owned());
    let extension = text(path.extension()).map(|extension| format!(".{extension}"));
    (text(path.file_stem()).unwrap_or_default(), extension.unwrap_or_default())
}

/// Deletes all but the latest `keep` backups of a series. Other files and those of other clusters
/// remain. The backup that was just `written` is the latest, also if the clock was set back.
pub(super) fn delete_old(
    series: &Path,
    written: &Path,
    cluster_id: &str,
    keep: u32,
) -> Result<(), Error> {
    let parent = series.parent().filter(|parent| !parent.as_os_str().is_empty());
    let directory = parent.unwrap_or(Path::new("."));
    let entries = std::fs::read_dir(directory).map_err(Error::at(directory))?;
    let (stem, extension) = stem_and_extension(series);
    let is_in_series = |name: &str| {
        let time = name
            .strip_prefix(&*stem)
            .and_then(|rest| rest.strip_prefix('-'))
            .and_then(|rest| rest.strip_suffix(&*extension));
        time.is_some_and(is_time)
    };
    let mut names: Vec<String> = entries
        .filter_map(|entry| entry.ok()?.file_name().into_string().ok())
        .filter(|name| is_in_series(name))
        .collect();
    let is_written = |name: &String| written.file_name() == Some(OsStr::new(name));
    // Newest first: the backup just written, then the others by the time in their names.
    names.sort_by_cached_key(|name| (is_written(name), name.clone()));
    let paths = names.into_iter().rev().map(|name| directory.join(name));
    let is_own = |path: &PathBuf| {
        let header = open(path).ok().and_then(|mut file| Header::read(&mut file).ok());
        header.is_some_and(|header| header.cluster_id == cluster_id)
    };
    for path in paths.filter(is_own).skip(keep as usize) {
        std::fs::remove_file(&path).map_err(|source| Error::File { path, source })?;
    }
    Ok(())
}

fn is_time(text: &str) -> bool {
    text.len() == TIME_PATTERN.len()
        && text.chars().zip(TIME_PATTERN.chars()).all(|(found, expected)| match expected {
            '0' => found.is_ascii_digit(),
            other => found == other,
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_of_a_series_contain_the_time() {
        let now = Timestamp::from_secs(1_798_130_709);
        for (name, expected) in [
            ("/b/swarm.backup", "/b/swarm-2026-12-24T16-45-09.backup"),
            ("swarm", "swarm-2026-12-24T16-45-09"),
        ] {
            assert_eq!(with_time(Path::new(name), now), Path::new(expected));
        }
        assert!(is_time("2026-12-24T16-45-09"));
        assert!(!is_time("2026-12-24T16-45-0x") && !is_time("2026"));
    }

    #[test]
    fn state_of_a_newer_version_is_reported() {
        let check_level = |feature_level| {
            let cluster =
                proto::objects::Cluster { feature_level, ..proto::objects::Cluster::default() };
            let object = Object { object: Some(object::Object::Cluster(Box::new(cluster))) };
            let snapshot =
                Snapshot { objects: vec![object.encode_to_vec()], ..Snapshot::default() };
            check_state(Path::new("b"), &snapshot.encode_to_vec())
        };
        check_level(FEATURE_LEVEL).unwrap();
        let error = check_level(FEATURE_LEVEL + 1).unwrap_err().to_string();
        assert!(error.contains("from a newer version"), "{error}");
    }

    #[test]
    fn only_old_backups_of_the_same_cluster_are_deleted() {
        let dir = tempfile::tempdir().unwrap();
        let series = dir.path().join("swarm.backup");
        let write = |second: u64, cluster: &str| {
            let path = with_time(&series, Timestamp::from_secs(second));
            let file = seal::backup::encrypt(b"x", cluster, b"secret").unwrap();
            std::fs::write(&path, file).unwrap();
            path
        };
        let [oldest, middle, newest] = [1, 2, 3].map(|second| write(second, "a"));
        let of_other_cluster = write(0, "b");
        let notes = dir.path().join("swarm-notes.backup");
        std::fs::write(&notes, "x").unwrap();
        delete_old(&series, &newest, "a", 2).unwrap();
        assert!(!oldest.exists() && middle.exists() && newest.exists());
        assert!(of_other_cluster.exists() && notes.exists());
        // After the clock was set back, the backup just written is kept despite its older name.
        delete_old(&series, &middle, "a", 1).unwrap();
        assert!(middle.exists() && !newest.exists());
        check_replaceable(&middle, "a").unwrap();
        let error = check_replaceable(&of_other_cluster, "a").unwrap_err().to_string();
        assert!(error.contains("backup of swarm b"), "{error}");
        let error = check_replaceable(&notes, "a").unwrap_err().to_string();
        assert!(error.contains("not a complete backup"), "{error}");
    }
}
