//! The files of a build on the user's machine.

use std::fs::File;
use std::io::Read;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use compose::is_url;
use ctl_client::error::Error;
use dockerfile::{EntryKind, Ignore, ReadPath, Usage};
use proto::builds::ContextFile;
use types::Timestamp;

/// Maximum number of bytes that are read of a Dockerfile or ignore file. It exceeds the limit of
/// the node, so that the node reports a file that is too large.
const FILE_BYTES_MAX: u64 = (4 << 20) + 1;
/// Size of the first header of a tar archive.
const HEADER_BYTES: u64 = 512;
/// Position of the text `ustar` in that header.
const TAR_MAGIC_RANGE: std::ops::Range<usize> = 257..262;
/// The bits of the file type in `st_mode` (`S_IFMT`), and their value for a directory.
pub(super) const TYPE_MASK: u32 = 0o170_000;
pub(super) const DIRECTORY: u32 = 0o040_000;
const DOCKERFILE: &str = "Dockerfile";
/// Name of the file with the patterns that exclude files from a context.
pub(crate) const IGNORE_FILE: &str = ".dockerignore";

/// First bytes of files of gzip, bzip2, xz and zstd.
const COMPRESSION_MAGICS: [&[u8]; 4] = [b"\x1f\x8b", b"BZh", b"\xfd7zXZ", b"\x28\xb5\x2f\xfd"];

/// The Dockerfile, and the context: the files that a build can copy.
#[derive(Debug)]
pub(crate) struct BuildFiles {
    pub(super) source: Source,
    /// Whether the context or the Dockerfile comes from standard input.
    pub(super) uses_stdin: bool,
    /// Name of the Dockerfile in messages, and in a context that the node unpacks.
    pub(super) dockerfile_name: String,
    /// Empty if only the node can find the Dockerfile, in an archive or at a URL.
    pub(super) dockerfile: Vec<u8>,
    /// The patterns of the ignore file, which this client applies. The node gets their text.
    pub(super) ignore: Ignore,
    pub(super) ignore_text: String,
}

/// The files of a context, directories before their files.
#[derive(Debug, Default)]
pub(super) struct Listed {
    /// `HOSTNAME:PATH` of the directory, by which the node recognizes it in later builds.
    pub(super) origin: String,
    pub(super) listed_at_ns: u64,
    pub(super) files: Vec<ContextFile>,
    /// Paths of the files whose names are not UTF-8.
    pub(super) unlisted: Vec<String>,
}

impl Listed {
    /// Keeps only what a build with these sources reads.
    pub(super) fn narrow(&mut self, paths: &[ReadPath]) {
        let entries = self.files.iter().map(|file| {
            let kind = match file.link_target.as_str() {
                "" if file.mode & TYPE_MASK == DIRECTORY => EntryKind::Directory,
                "" => EntryKind::File,
                target => EntryKind::Link { target },
            };
            (file.path.as_str(), kind)
        });
        let usages = dockerfile::usages(paths, &entries.collect::<Vec<_>>());
        for (file, usage) in std::mem::take(&mut self.files).into_iter().zip(usages) {
            match usage {
                Usage::Read => self.files.push(file),
                Usage::Name => self.files.push(ContextFile {
                    path: file.path,
                    mode: DIRECTORY | 0o755,
                    ..ContextFile::default()
                }),
                Usage::Nothing => {}
            }
        }
    }
}

#[derive(Clone, Debug)]
pub(super) enum Source {
    /// There are no files, because standard input has the Dockerfile instead of a context.
    Empty,
    Directory(PathBuf),
    Archive(Archive),
    Url(String),
}

/// A tar archive that the node unpacks.
#[derive(Clone, Debug)]
pub(super) enum Archive {
    File(PathBuf),
    /// Standard input, with the bytes that have already been read from it.
    Stdin(Vec<u8>),
}

impl Archive {
    pub(super) fn open(&self) -> Result<Box<dyn Read + '_>, Error> {
        Ok(match self {
            Self::File(path) => Box::new(File::open(path).map_err(Error::at(path))?),
            Self::Stdin(start) => Box::new(start.as_slice().chain(std::io::stdin())),
        })
    }
}

impl BuildFiles {
    /// Reads the Dockerfile and the `.dockerignore` file, unless only the node can find them.
    pub(super) fn read(context: &Path, file_flag: Option<&Path>) -> Result<Self, Error> {
        let text = context.to_string_lossy();
        let is_context_stdin = context == Path::new("-");
        let is_dockerfile_stdin = file_flag == Some(Path::new("-"));
        if is_context_stdin && is_dockerfile_stdin {
            let problem = "standard input cannot be both the context and the Dockerfile";
            return Err(Error::Usage(problem.to_owned()));
        }
        let dockerfile_path = if is_dockerfile_stdin { None } else { file_flag };
        let mut dockerfile =
            if is_dockerfile_stdin { Some(read_stdin(FILE_BYTES_MAX)?) } else { None };
        let source = if is_context_stdin {
            let mut start = read_stdin(HEADER_BYTES)?;
            if is_archive(&start) {
                Source::Archive(Archive::Stdin(start))
            } else if file_flag.is_some() {
                let problem = "--file cannot be used with a Dockerfile on standard input";
                return Err(Error::Usage(problem.to_owned()));
            } else {
                start.extend(read_stdin(FILE_BYTES_MAX)?);
                dockerfile = Some(start);
                Source::Empty
            }
        } else if is_url(&text) {
            Source::Url(text.into_owned())
        } else if context.is_dir() {
            return Self::in_directory(context, dockerfile_path, dockerfile);
        } else if is_archive(&read_start(context, HEADER_BYTES)?) {
            Source::Archive(Archive::File(context.to_owned()))
        } else {
            return Err(Error::Usage(format!(
                "{text} is neither a directory nor an archive: select a Dockerfile with --file"
            )));
        };
        let given_name = dockerfile_path.map(Path::to_string_lossy);
        Ok(Self {
            source,
            dockerfile_name: given_name.unwrap_or(DOCKERFILE.into()).into_owned(),
            dockerfile: dockerfile.unwrap_or_default(),
            ignore: Ignore::default(),
            ignore_text: String::new(),
            uses_stdin: is_context_stdin || is_dockerfile_stdin,
        })
    }

    /// Uses a directory as the context. `file` is relative to the working directory, as in Docker.
    /// `dockerfile_text`, as from standard input, replaces it. `FILE.dockerignore` has priority.
    pub(super) fn in_directory(
        context: &Path,
        file: Option<&Path>,
        dockerfile_text: Option<Vec<u8>>,
    ) -> Result<Self, Error> {
        let default = default_dockerfile(context);
        let file = file.unwrap_or(&default);
        let uses_stdin = dockerfile_text.is_some();
        let dockerfile = dockerfile_text.map_or_else(|| read_start(file, FILE_BYTES_MAX), Ok)?;
        if is_archive(&dockerfile) {
            let problem = "the Dockerfile is an archive: use it as the context, without --file";
            return Err(Error::Usage(problem.to_owned()));
        }
        let specific = PathBuf::from(format!("{}{IGNORE_FILE}", file.display()));
        let ignore_path = if specific.is_file() { specific } else { context.join(IGNORE_FILE) };
        let (ignore, ignore_text) = read_ignore(&ignore_path)?;
        Ok(Self {
            source: Source::Directory(context.to_owned()),
            dockerfile_name: file.file_name().unwrap_or_default().to_string_lossy().into_owned(),
            dockerfile,
            ignore,
            ignore_text,
            uses_stdin,
        })
    }
}

/// The Dockerfile of a directory if the user names none.
pub(super) fn default_dockerfile(directory: &Path) -> PathBuf {
    let upper = directory.join(DOCKERFILE);
    let lower = directory.join("dockerfile");
    if !upper.exists() && lower.exists() { lower } else { upper }
}

/// Reads an ignore file, and returns its patterns and its text. A missing file counts as empty.
pub(crate) fn read_ignore(path: &Path) -> Result<(Ignore, String), Error> {
    let bytes = if path.is_file() { read_start(path, FILE_BYTES_MAX)? } else { Vec::new() };
    let text = types::text_file::decode(&bytes).into_owned();
    let ignore = Ignore::parse(&text)
        .map_err(|problem| Error::Usage(format!("{}: {problem}", path.display())))?;
    Ok((ignore, text))
}

/// Whether a file is compressed, or has the mark of a tar header at its fixed position.
fn is_archive(start: &[u8]) -> bool {
    COMPRESSION_MAGICS.iter().any(|magic| start.starts_with(magic))
        || start.get(TAR_MAGIC_RANGE) == Some(b"ustar")
}

fn read_start(path: &Path, bytes_max: u64) -> Result<Vec<u8>, Error> {
    let mut bytes = Vec::new();
    let read = File::open(path).and_then(|file| file.take(bytes_max).read_to_end(&mut bytes));
    read.map_err(Error::at(path))?;
    Ok(bytes)
}

fn read_stdin(bytes_max: u64) -> Result<Vec<u8>, Error> {
    let mut bytes = Vec::new();
    let read = std::io::stdin().take(bytes_max).read_to_end(&mut bytes);
    read.map_err(Error::at(Path::new("standard input")))?;
    Ok(bytes)
}

/// Lists the files of a context without the ignored ones.
pub(super) fn list(directory: &Path, ignore: &Ignore) -> Result<Listed, Error> {
    let listed_at_ns = Timestamp::now().0;
    let absolute_path = directory.canonicalize().map_err(Error::at(directory))?;
    let uname = rustix::system::uname();
    let mut listed = Listed {
        origin: format!("{}:{}", uname.nodename().to_string_lossy(), absolute_path.display()),
        listed_at_ns,
        ..Listed::default()
    };
    list_dir(&absolute_path, "", ignore, &mut listed)?;
    Ok(listed)
}

/// Adds the files below `directory`, whose path in the context is `parent` (empty for the root).
fn list_dir(
    directory: &Path,
    parent: &str,
    ignore: &Ignore,
    listed: &mut Listed,
) -> Result<(), Error> {
    let mut entries = std::fs::read_dir(directory)
        .and_then(Iterator::collect::<std::io::Result<Vec<_>>>)
        .map_err(Error::at(directory))?;
    entries.sort_by_cached_key(std::fs::DirEntry::file_name);
    for entry in entries {
        let name = entry.file_name();
        let is_utf8 = name.to_str().is_some();
        let name = name.to_string_lossy();
        let path = if parent.is_empty() { name.into_owned() } else { format!("{parent}/{name}") };
        let is_ignored = ignore.line(&path).is_some();
        if is_ignored && ignore.skips_below(&path) {
            continue;
        }
        if !is_utf8 {
            if !is_ignored {
                listed.unlisted.push(path);
            }
            continue;
        }
        let metadata = entry.metadata().map_err(|source| Error::at(&entry.path())(source))?;
        let kind = metadata.file_type();
        let is_special = !(kind.is_dir() || kind.is_file() || kind.is_symlink());
        // An ignored directory is still entered, because an exception can match inside it.
        if is_special || (is_ignored && !kind.is_dir()) {
            continue;
        }
        let link_target = if kind.is_symlink() {
            std::fs::read_link(entry.path()).map_err(Error::at(&entry.path()))?
        } else {
            PathBuf::new()
        };
        let count_before = listed.files.len();
        listed.files.push(ContextFile {
            path: path.clone(),
            mode: metadata.mode(),
            size: metadata.len(),
            link_target: link_target.to_string_lossy().into_owned(),
            modified_at: unix_nanos(metadata.mtime(), metadata.mtime_nsec()),
            changed_at: unix_nanos(metadata.ctime(), metadata.ctime_nsec()),
            inode: metadata.ino(),
        });
        if kind.is_dir() {
            list_dir(&entry.path(), &path, ignore, listed)?;
            if is_ignored && listed.files.len() == count_before + 1 {
                // No exception in `.dockerignore` has selected a file of this directory.
                listed.files.pop();
            }
        }
    }
    Ok(())
}

/// Joins the two parts of a file's time. A time before 1970 becomes 0.
fn unix_nanos(seconds: i64, nanos: i64) -> u64 {
    let total = seconds.saturating_mul(1_000_000_000).saturating_add(nanos);
    u64::try_from(total).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ignored_files_are_not_listed() {
        let dir = tempfile::tempdir().unwrap();
        for path in ["dir/gone", "dir/kept/k", "sub/x/deep.txt", "a.log", "gone/a"] {
            let path = dir.path().join(path);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, "text").unwrap();
        }
        std::os::unix::fs::symlink("a.log", dir.path().join("link")).unwrap();
        let ignore = Ignore::parse("*.log\ngone\ndir/*\n!dir/kept\n**/deep.txt").unwrap();
        let listed = list(dir.path(), &ignore).unwrap();
        let paths: Vec<_> = listed.files.iter().map(|file| file.path.as_str()).collect();
        assert_eq!(paths, ["dir", "dir/kept", "dir/kept/k", "link", "sub", "sub/x"]);
        assert_eq!(listed.files[3].link_target, "a.log");
    }

    #[test]
    fn only_the_files_that_a_build_reads_are_offered() {
        let dir = tempfile::tempdir().unwrap();
        for name in ["page", "password", "token"] {
            std::fs::write(dir.path().join(name), "text").unwrap();
        }
        std::os::unix::fs::symlink("page", dir.path().join("link")).unwrap();
        let mut listed = list(dir.path(), &Ignore::default()).unwrap();
        listed.narrow(&["link", "pasword"].map(ReadPath::of_mount));
        let sizes: Vec<_> = listed.files.iter().map(|file| (&*file.path, file.size)).collect();
        assert_eq!(sizes, [("link", 4), ("page", 4), ("password", 0)]);
    }

    #[test]
    fn names_in_other_encodings_are_reported_unless_ignored() {
        use std::os::unix::ffi::OsStrExt as _;
        let dir = tempfile::tempdir().unwrap();
        for name in [b"\xe9.txt", b"\xe9.log"] {
            std::fs::write(dir.path().join(std::ffi::OsStr::from_bytes(name)), "").unwrap();
        }
        let listed = list(dir.path(), &Ignore::parse("*.log").unwrap()).unwrap();
        assert!(listed.files.is_empty());
        assert_eq!(listed.unlisted, ["\u{fffd}.txt"]);
    }

    #[test]
    fn archives_are_no_dockerfiles() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("context.tgz");
        std::fs::write(&file, b"\x1f\x8b\x08\0").unwrap();
        let error = BuildFiles::read(dir.path(), Some(&file)).unwrap_err();
        assert!(error.to_string().contains("is an archive"), "{error}");
    }

    #[test]
    fn ignore_file_of_the_dockerfile_overrides_the_general_one() {
        let dir = tempfile::tempdir().unwrap();
        for (name, text) in [
            ("My.Dockerfile", "FROM scratch"),
            ("My.Dockerfile.dockerignore", "own"),
            (".dockerignore", "all"),
        ] {
            std::fs::write(dir.path().join(name), text).unwrap();
        }
        let file = dir.path().join("My.Dockerfile");
        let files = BuildFiles::read(dir.path(), Some(&file)).unwrap();
        assert_eq!(files.ignore_text, "own");
        assert_eq!(files.dockerfile_name, "My.Dockerfile");
        assert!(BuildFiles::read(dir.path(), None).is_err(), "a default Dockerfile is required");
    }
}
