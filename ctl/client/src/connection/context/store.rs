//! Stores contexts, which are named connections to a daemon or cluster: one file for each in
//! `~/.swarm/contexts`, readable only by the owner.

use std::fs::OpenOptions;
use std::io::{ErrorKind, Read as _, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use types::FormatVersion;

use super::Document;
use super::document::{Endpoint, LEN_MAX};
use super::managers::KnownFile;
use crate::connection::daemon_address::HOST_DEFAULT;
use crate::error::Error;
use crate::home;

/// Name of the predefined context, which uses the daemon on this host.
pub const DEFAULT: &str = "default";
const NAME_LEN_MAX: usize = 63;

/// The contexts in `dir/contexts`, and the name of the current one in `dir/current`.
#[derive(Clone, Debug)]
pub struct ContextStore {
    dir: PathBuf,
}

impl ContextStore {
    pub fn of_user() -> Result<Self, Error> {
        home::swarm_dir().map(Self::at).ok_or_else(|| {
            Error::Failed("cannot find contexts in ~/.swarm: HOME is not set".to_owned())
        })
    }

    pub fn at(dir: PathBuf) -> Self {
        Self { dir }
    }

    /// Names of all contexts except the default one, sorted. Unreadable entries are skipped.
    pub fn names(&self) -> Result<Vec<String>, Error> {
        let dir = self.contexts_dir();
        let read = files::optional(std::fs::read_dir(&dir));
        let entries =
            read.map_err(|source| Error::File { path: dir, source })?.into_iter().flatten();
        let mut names: Vec<String> = entries
            .filter_map(|entry| entry.ok()?.file_name().into_string().ok())
            .filter_map(|file| file.strip_suffix(".json").map(str::to_owned))
            .filter(|name| check_name(name).is_ok())
            .collect();
        names.sort();
        Ok(names)
    }

    pub fn read(&self, name: &str) -> Result<Document, Error> {
        if name == DEFAULT {
            return Ok(Document {
                version: FormatVersion,
                name: name.to_owned(),
                description: "Daemon on this host".to_owned(),
                endpoint: Endpoint::Socket { host: HOST_DEFAULT.to_owned() },
            });
        }
        check_name(name)?;
        let path = self.path(name);
        let text = match read_bounded(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                return Err(Error::Failed(format!(
                    "context {name:?} does not exist: run `swarmctl context ls` to list contexts"
                )));
            }
            read => read.map_err(|source| Error::File { path, source })?,
        };
        let mut document = Document::parse(&text)?;
        // A file that was copied or renamed still contains its old name.
        name.clone_into(&mut document.name);
        Ok(document)
    }

    pub fn create(&self, document: &Document) -> Result<(), Error> {
        check_name(&document.name)?;
        if document.name == DEFAULT {
            return Err(Error::Usage(format!(
                "context name {DEFAULT} is reserved: use another name"
            )));
        }
        self.make_dirs()?;
        let path = self.path(&document.name);
        match write_new(&path, document.text().as_bytes()) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => Err(Error::Failed(format!(
                "context {:?} already exists: remove it first, or use another name",
                document.name
            ))),
            written => written.map_err(|source| Error::File { path, source }),
        }
    }

    /// Replaces a context. The caller has read it before, so its existence is not checked.
    pub fn update(&self, document: &Document) -> Result<(), Error> {
        check_name(&document.name)?;
        if document.name == DEFAULT {
            let text = "the default context cannot be changed: create another one";
            return Err(Error::Usage(text.to_owned()));
        }
        let path = self.path(&document.name);
        files::replace(&path, document.text().as_bytes())
            .map_err(|source| Error::File { path, source })
    }

    /// Removes a context. The current one requires `force`, and is replaced by the default context.
    pub fn remove(&self, name: &str, force: bool) -> Result<(), Error> {
        check_name(name)?;
        if name == DEFAULT {
            let text = "the default context cannot be removed";
            return Err(Error::Usage(text.to_owned()));
        }
        let is_current = self.current()?.as_deref() == Some(name);
        if is_current && !force {
            return Err(Error::Failed(format!(
                "context {name:?} is in use: select another one with `swarmctl context use`, or \
                 use --force"
            )));
        }
        let path = self.path(name);
        match std::fs::remove_file(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                return Err(Error::Failed(format!("context {name:?} does not exist")));
            }
            removed => removed.map_err(|source| Error::File { path, source })?,
        }
        let known = self.managers_path(name);
        files::remove(&known).map_err(|source| Error::File { path: known, source })?;
        if is_current {
            self.use_context(DEFAULT)?;
        }
        Ok(())
    }

    /// The current context. `None` for the default context, if the file is missing or empty.
    pub fn current(&self) -> Result<Option<String>, Error> {
        let path = self.dir.join("current");
        let name =
            files::optional(read_bounded(&path)).map_err(|source| Error::File { path, source })?;
        Ok(name.map(|name| name.trim().to_owned()).filter(|name| !name.is_empty()))
    }

    pub fn use_context(&self, name: &str) -> Result<(), Error> {
        let path = self.dir.join("current");
        let failed = |source| Error::File { path: path.clone(), source };
        if name == DEFAULT {
            return files::remove(&path).map_err(failed);
        }
        // A missing or invalid context must not become the current one.
        self.read(name)?;
        self.make_dirs()?;
        files::replace(&path, format!("{name}\n").as_bytes()).map_err(failed)
    }

    /// The file with what a context has learned about its managers.
    pub(crate) fn known_file(&self, document: &Document) -> KnownFile {
        KnownFile { path: self.managers_path(&document.name), context_address: document.address() }
    }

    fn managers_path(&self, name: &str) -> PathBuf {
        self.dir.join("managers").join(format!("{name}.json"))
    }

    fn contexts_dir(&self) -> PathBuf {
        self.dir.join("contexts")
    }

    fn path(&self, name: &str) -> PathBuf {
        self.contexts_dir().join(format!("{name}.json"))
    }

    /// Creates the directories, and restricts their permissions if they exist.
    fn make_dirs(&self) -> Result<(), Error> {
        for path in [self.dir.clone(), self.contexts_dir()] {
            files::create_private_dir(&path).map_err(|source| Error::File { path, source })?;
        }
        Ok(())
    }
}

/// Checks a context name. Names are file names, so only letters, digits, `.`, `-` and `_` are
/// valid, and the first character must be a letter or digit.
pub(super) fn check_name(name: &str) -> Result<(), Error> {
    let is_allowed =
        |character: char| character.is_ascii_alphanumeric() || ".-_".contains(character);
    let has_valid_start = name.starts_with(|first: char| first.is_ascii_alphanumeric());
    if has_valid_start && name.len() <= NAME_LEN_MAX && name.chars().all(is_allowed) {
        return Ok(());
    }
    Err(Error::Usage(format!(
        "invalid context name {name:?}: use at most {NAME_LEN_MAX} letters, digits, '.', '-' and \
         '_', starting with a letter or digit"
    )))
}

/// Writes a new file that only its owner can read. Fails if the file exists.
pub fn write_new(path: &Path, content: &[u8]) -> std::io::Result<()> {
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)?;
    let written = file.write_all(content).and_then(|()| file.sync_all());
    if written.is_err() {
        drop(std::fs::remove_file(path));
    }
    written
}

/// Reads a file, and silently truncates it to the maximum size of a document.
pub fn read_bounded(path: &Path) -> std::io::Result<String> {
    types::text_file::read(std::fs::File::open(path)?.take(LEN_MAX))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    fn socket_context(name: &str) -> Document {
        Document {
            version: FormatVersion,
            name: name.to_owned(),
            description: String::new(),
            endpoint: Endpoint::Socket { host: format!("unix:///run/{name}.sock") },
        }
    }

    #[test]
    fn context_files_are_readable_by_owner_only() {
        let home = tempfile::tempdir().unwrap();
        let store = ContextStore::at(home.path().join(".swarm"));
        assert!(store.names().unwrap().is_empty());
        store.create(&socket_context("b")).unwrap();
        store.create(&socket_context("a")).unwrap();
        assert_eq!(store.names().unwrap(), ["a", "b"]);
        let mode = |path: &str| {
            let path = home.path().join(path);
            std::fs::metadata(path).unwrap().permissions().mode() & 0o777
        };
        assert_eq!(mode(".swarm"), 0o700);
        assert_eq!(mode(".swarm/contexts"), 0o700);
        assert_eq!(mode(".swarm/contexts/a.json"), 0o600);
        let twice = store.create(&socket_context("a")).unwrap_err();
        assert!(twice.to_string().contains("already exists"), "{twice}");
    }

    #[test]
    fn removing_current_context_requires_force() {
        let home = tempfile::tempdir().unwrap();
        let store = ContextStore::at(home.path().to_owned());
        store.create(&socket_context("a")).unwrap();
        assert_eq!(store.current().unwrap(), None);
        assert!(store.use_context("nope").is_err());
        store.use_context("a").unwrap();
        assert_eq!(store.current().unwrap().as_deref(), Some("a"));
        store.create(&socket_context("a2")).unwrap();
        let force = true;
        assert!(store.remove("a", !force).is_err());
        store.remove("a", force).unwrap();
        store.read("a2").expect("a context with a similar name remains");
        assert_eq!(store.current().unwrap(), None);
        assert!(store.remove("default", force).is_err());
        assert!(store.create(&socket_context("default")).is_err());
    }

    #[test]
    fn context_names_cannot_contain_paths() {
        for name in ["", ".", "..", "../x", "a/b", "-a", ".a", "a b", "é"] {
            assert!(matches!(check_name(name), Err(Error::Usage(_))), "{name:?}");
        }
        for name in ["a", "prod-1", "a.b_c"] {
            check_name(name).unwrap();
        }
    }
}
