//! The files that a copy (`COPY` or `ADD`) selects, and the digest of their content.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;

use archive::{Descriptors, Node};
use dockerfile::{Ignore, PathPattern, is_pattern};
use oci::{Digest, Hasher};
use runtime::LayerMount;
use rustix::fs::{FileType, OFlags, fgetxattr, readlinkat};
use rustix::io::Errno;
use types::container_spec::clean_path;

use crate::error::Error;
use crate::step::CopyStep;
use crate::walk::{AnyFile, Next, walk};

const READ_BUFFER_BYTES: usize = 128 << 10;
/// The extended attribute with the capabilities of a program.
const CAPABILITY: &str = "security.capability";

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Selected {
    /// Path below the root of the copy's source, without `.` and `..`.
    pub(crate) path: String,
    /// Number of leading directories of the path that the copy does not create. With `--parents`,
    /// these are the ones before a `/./` in the source; otherwise `usize::MAX`, for all of them.
    pub(crate) skipped_parents: usize,
}

impl Selected {
    /// The path and name of each parent directory that `--parents` creates, from the top.
    pub(crate) fn kept_parents(&self) -> impl Iterator<Item = (&str, &str)> {
        let paths = self.path.match_indices('/').map(|(at, _)| &self.path[..at]);
        let kept = paths.skip(self.skipped_parents);
        kept.map(|path| (path, path.rsplit('/').next().unwrap_or_default()))
    }
}

/// Finds the files for a path or pattern. A missing path fails; a pattern may match nothing.
pub(crate) fn select(root: &LayerMount, source: &str) -> Result<Vec<Selected>, Error> {
    find(root, source, Parents::Dropped)
}

/// Like [`select`], for all sources of a copy.
pub(crate) fn select_all(root: &LayerMount, step: &CopyStep) -> Result<Vec<Selected>, Error> {
    let parents = if step.keeps_parents { Parents::Kept } else { Parents::Dropped };
    let mut selected = Vec::new();
    for source in &step.sources {
        selected.extend(find(root, source, parents)?);
    }
    Ok(selected)
}

/// Whether a copy creates the directories above its sources, as with `--parents`.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Parents {
    Kept,
    Dropped,
}

/// Expands the patterns in `source`, one component at a time, and returns the paths that exist.
fn find(root: &LayerMount, source: &str, parents: Parents) -> Result<Vec<Selected>, Error> {
    let split_names = |path_text: &str| -> Vec<String> {
        let path = clean_path(path_text);
        let names = path.split('/').filter(|name| !name.is_empty());
        names.map(str::to_owned).collect()
    };
    let keeps_parents = parents == Parents::Kept;
    let skipped_parents = if keeps_parents {
        source.find("/./").map_or(0, |at| split_names(&source[..at]).len())
    } else {
        usize::MAX
    };
    let names = split_names(source);
    let invalid_pattern = || Error::Refused(format!("invalid pattern {source:?}"));
    let failed = |error| Error::Refused(format!("{source}: {error}"));
    let mut paths = vec![String::new()];
    for (depth, name) in names.iter().enumerate() {
        // As in BuildKit, `**` only matches several directory levels with `--parents`.
        if keeps_parents && name.contains("**") {
            let rest = PathPattern::new(&names[depth..].join("/")).ok_or_else(invalid_pattern)?;
            for start in std::mem::take(&mut paths) {
                add_matches_below(root, &start, &rest, &mut paths).map_err(failed)?;
            }
            break;
        }
        let parse = || PathPattern::new(name).ok_or_else(invalid_pattern);
        let pattern = is_pattern(name).then(parse).transpose()?;
        for parent in std::mem::take(&mut paths) {
            match &pattern {
                None => paths.push(joined(&parent, name)),
                Some(pattern) => {
                    let existing = children(root, &parent).map_err(failed)?;
                    let matching = existing.iter().filter(|child| pattern.matches(child));
                    paths.extend(matching.map(|child| joined(&parent, child)));
                }
            }
        }
    }
    let has_pattern = names.iter().any(|name| is_pattern(name));
    let mut selected = Vec::new();
    for path in paths {
        match root.open(&path, OFlags::PATH) {
            Ok(_) => selected.push(Selected { path, skipped_parents }),
            Err(Errno::NOENT | Errno::NOTDIR) if has_pattern => {}
            Err(Errno::NOENT | Errno::NOTDIR) => return Err(missing_path_error(root, path)),
            Err(error) => return Err(failed(error.into())),
        }
    }
    Ok(selected)
}

/// The error for a missing path. It suggests a similar name for the first missing component.
fn missing_path_error(root: &LayerMount, path: String) -> Error {
    let mut parent = String::new();
    let mut suggestion = None;
    for name in path.split('/') {
        let existing = children(root, &parent).unwrap_or_default();
        if !existing.iter().any(|child| child == name) {
            let found = types::similar::similar(name, existing.iter().map(String::as_str));
            suggestion = found.map(|found| joined(&parent, found));
            break;
        }
        parent = joined(&parent, name);
    }
    let hint = suggestion.map_or_else(String::new, |other| format!(" (did you mean {other}?)"));
    Error::Missing { path, hint }
}

pub(crate) fn joined(parent: &str, name: &str) -> String {
    match parent {
        "" => name.to_owned(),
        parent => format!("{parent}/{name}"),
    }
}

/// The UTF-8 names in a directory, in a fixed order. Empty if the path is not a directory.
fn children(root: &LayerMount, path: &str) -> io::Result<Vec<String>> {
    let directory = match root.open(path, OFlags::PATH) {
        Err(Errno::NOENT | Errno::NOTDIR) => return Ok(Vec::new()),
        found => Node::new(found?)?,
    };
    if !directory.is_directory() {
        return Ok(Vec::new());
    }
    let names = directory.names()?.into_iter();
    Ok(names.filter_map(|name| String::from_utf8(name).ok()).collect())
}

/// Adds each file below the directory `start` whose relative path is UTF-8 and matches.
fn add_matches_below(
    root: &LayerMount,
    start: &str,
    pattern: &PathPattern,
    found: &mut Vec<String>,
) -> io::Result<()> {
    let directory = Node::new(root.open(start, OFlags::PATH)?)?;
    walk(&directory.into(), &mut |path, _| {
        if let Ok(path) = std::str::from_utf8(path)
            && pattern.matches(path)
        {
            found.push(joined(start, path));
            return Ok(Next::Skip);
        }
        Ok(Next::Enter)
    })
}

/// Whether `--exclude` omits a file, or a directory with its whole content. A directory stays if an
/// exception (`!`) matches inside it. `path` is relative to the copied directory.
pub(crate) fn is_excluded(excluded: &Ignore, path: &[u8], node: &AnyFile) -> io::Result<bool> {
    let path = String::from_utf8_lossy(path);
    let mut is_needed = excluded.line(&path).is_none();
    if !is_needed && !excluded.skips_below(&path) {
        walk(node, &mut |below, _| {
            let below = joined(&path, &String::from_utf8_lossy(below));
            is_needed |= excluded.line(&below).is_none();
            Ok(if is_needed { Next::Skip } else { Next::Enter })
        })?;
    }
    Ok(!is_needed)
}

/// Parses the patterns of `--exclude`.
pub(crate) fn exclusions(patterns: &[String]) -> Result<Ignore, Error> {
    Ignore::of_patterns(patterns).map_err(Error::Refused)
}

/// The extended attributes that a copy of a regular file receives: its capabilities, if readable.
pub(crate) fn copied_xattrs(file: &File) -> BTreeMap<Vec<u8>, Vec<u8>> {
    let mut value = [0; 64];
    let length = fgetxattr(file, CAPABILITY, &mut value).ok();
    let found = length.map(|length| (CAPABILITY.into(), value[..length].to_vec()));
    found.into_iter().collect()
}

/// Digest of the content and metadata of the selected files, except their times. `known` returns
/// the digest of a file's content if it was computed when the client sent the file. Such a file has
/// no extended attributes, so it need not be read again.
pub(crate) fn digest(
    root: &LayerMount,
    selected: &[Selected],
    excluded: &Ignore,
    known: &dyn Fn(&str) -> Option<Digest>,
) -> Result<Digest, Error> {
    let descriptors = Descriptors::open()
        .map_err(|error| Error::file("open", "/proc/self/fd".as_ref(), error))?;
    let mut files = FilesHasher {
        hasher: Hasher::default(),
        descriptors,
        buffer: vec![0; READ_BUFFER_BYTES],
        links: BTreeMap::new(),
    };
    for file in selected {
        let mut add = || -> io::Result<()> {
            let start = Node::new(root.open(&file.path, OFlags::PATH)?)?.into();
            for (parent, _) in file.kept_parents() {
                let node = Node::new(root.open(parent, OFlags::PATH)?)?;
                files.add(parent.as_bytes(), &node.into(), None)?;
            }
            files.add(file.path.as_bytes(), &start, known(&file.path))?;
            walk(&start, &mut |path, node| {
                if is_excluded(excluded, path, node)? {
                    return Ok(Next::Skip);
                }
                let text = std::str::from_utf8(path).ok();
                let content = text.and_then(|path| known(&joined(&file.path, path)));
                files.add(path, node, content)?;
                Ok(Next::Enter)
            })
        };
        add().map_err(|error| Error::file("read", file.path.as_ref(), error))?;
    }
    let (digest, _size) = files.hasher.finish();
    Ok(digest)
}

struct FilesHasher {
    hasher: Hasher,
    descriptors: Descriptors,
    buffer: Vec<u8>,
    /// The first paths of files with several names, by device and inode.
    links: BTreeMap<(u64, u64), Vec<u8>>,
}

impl FilesHasher {
    /// Adds a file. It is read unless the digest of its `content` is known.
    fn add(&mut self, path: &[u8], node: &AnyFile, content: Option<Digest>) -> io::Result<()> {
        let stat = node.stat();
        // The size of a directory depends on the file system.
        let size = if node.is_directory() { 0 } else { stat.st_size };
        let metadata = format!(
            "{} {:o} {}:{} {size} {}\n",
            path.len(),
            stat.st_mode,
            stat.st_uid,
            stat.st_gid,
            stat.st_rdev
        );
        self.hasher.update(metadata.as_bytes());
        self.hasher.update(path);
        match node.kind() {
            FileType::RegularFile => {
                let content = match content {
                    Some(known) => known,
                    None => self.add_xattrs_and_hash(node)?,
                };
                self.hasher.update(content.hex().as_bytes());
                if stat.st_nlink > 1 {
                    let inode = (stat.st_dev, stat.st_ino);
                    let first = self.links.entry(inode).or_insert_with(|| path.to_vec()).clone();
                    if first != path {
                        self.add_property(b"link", &first);
                    }
                }
            }
            FileType::Symlink => {
                let target = readlinkat(node.open_node()?, c"", Vec::new())?;
                self.hasher.update(target.as_bytes());
            }
            _ => {}
        }
        Ok(())
    }

    /// Adds an optional property, such as a hard link. Files without it add nothing, so that their
    /// existing cache keys stay valid.
    fn add_property(&mut self, name: &[u8], value: &[u8]) {
        let lengths = format!("+{} {}\n", name.len(), value.len());
        for part in [lengths.as_bytes(), name, value] {
            self.hasher.update(part);
        }
    }

    /// Adds the extended attributes of a regular file, and returns the digest of its content.
    fn add_xattrs_and_hash(&mut self, node: &AnyFile) -> io::Result<Digest> {
        let mut file = node.open_file(&self.descriptors)?;
        let mut hasher = Hasher::default();
        for (name, value) in copied_xattrs(&file) {
            self.add_property(&name, &value);
        }
        loop {
            match io::Read::read(&mut file, &mut self.buffer)? {
                0 => return Ok(hasher.finish().0),
                count => hasher.update(&self.buffer[..count]),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn known_digests_replace_the_content() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir(dir.path().join("src")).unwrap();
        std::fs::write(dir.path().join("src/main.c"), "one").unwrap();
        let source = LayerMount::directory(dir.path()).unwrap();
        for text in [".", "src", "src/main.c", "*/*.c"] {
            let selected = select(&source, text).unwrap();
            let digest_with = |content: Option<&str>| {
                let content = content.map(|text| Digest::of(text.as_bytes()));
                let known = |path: &str| if path == "src/main.c" { content } else { None };
                digest(&source, &selected, &Ignore::default(), &known).unwrap()
            };
            assert_eq!(digest_with(Some("one")), digest_with(None), "{text}");
            assert_ne!(digest_with(Some("two")), digest_with(None), "{text}");
        }
    }

    #[test]
    fn capabilities_and_hard_links_change_the_digest() {
        let dir = tempfile::tempdir().unwrap();
        let [first, second] = ["a", "b"].map(|name| dir.path().join(name));
        let source = LayerMount::directory(dir.path()).unwrap();
        let current_digest = || {
            let selected = select(&source, ".").unwrap();
            digest(&source, &selected, &Ignore::default(), &|_| None).unwrap()
        };
        std::fs::write(&first, "program").unwrap();
        std::fs::write(&second, "program").unwrap();
        let mut seen = std::collections::BTreeSet::from([current_digest()]);
        std::fs::remove_file(&second).unwrap();
        std::fs::hard_link(&first, &second).unwrap();
        assert!(seen.insert(current_digest()), "hard link");
        // Two little-endian words, as `setcap` writes them: the effective flag (1) with revision 2,
        // and the permitted bits, in whose second byte 4 is CAP_NET_BIND_SERVICE, 16 CAP_NET_ADMIN.
        for permitted in [4, 16] {
            let mut value = [0; 20];
            value[..6].copy_from_slice(&[1, 0, 0, 2, 0, permitted]);
            let flags = rustix::fs::XattrFlags::empty();
            if let Err(error) = rustix::fs::setxattr(&first, CAPABILITY, &value, flags) {
                return test_machine::skip(&format!("cannot set capabilities: {error}"));
            }
            assert!(seen.insert(current_digest()), "capability {permitted}");
        }
    }
}
