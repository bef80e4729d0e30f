//! Identity files of a node: three files that are replaced atomically, even in case of a crash.
//!
//! The key file is the commit point. The certificate and the root CA certificates are first written
//! as `.new` files. Then the key file is renamed into place, and after that the `.new` files. After
//! a crash, the change is completed if the new certificate matches the key file, and undone
//! otherwise. On a manager, the key file can be *locked*: encrypted with an *unlock key* that an
//! operator enters after each start. Recovery then waits for that key. PEM headers in the key file
//! hold further values, such as the *data key*, which encrypts the Raft log.
//!
//! ```text
//! 1. write swarm-root-ca.crt.new, then swarm-node.crt.new   after a crash: both are removed
//! 2. replace swarm-node.key                                 after a crash: 3 is completed
//! 3. rename swarm-root-ca.crt.new, then swarm-node.crt.new
//! ```

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use types::NodeRole;
use zeroize::Zeroizing;

use crate::certificate::{certificates, parse_leaf};
use crate::{Error, Identity, KeyFile, KeyFileError, PrivateKey, RootBundle, Subject, UnlockKey};

mod step;

use step::Step;

const ROOT_CERT: &str = "swarm-root-ca.crt";
const NODE_CERT: &str = "swarm-node.crt";
const NODE_KEY: &str = "swarm-node.key";
const ROOT_CERT_STAGED: &str = "swarm-root-ca.crt.new";
const NODE_CERT_STAGED: &str = "swarm-node.crt.new";

/// Readable by all users, because certificates are public.
const CERT_MODE: u32 = 0o644;
/// Readable only by the daemon's user.
const KEY_MODE: u32 = 0o600;

/// An error while reading or writing the identity files.
#[derive(Debug, thiserror::Error)]
pub enum FilesError {
    /// A file system operation failed.
    #[error("cannot {doing} {}", path.display())]
    Io {
        /// The verb for the message, such as `read`.
        doing: &'static str,
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    /// Some of the files exist, others are missing.
    #[error("{} is missing although other files of the node's identity are there", path.display())]
    Missing { path: PathBuf },
    /// The key file is damaged.
    #[error("cannot use {}", path.display())]
    KeyFile {
        path: PathBuf,
        #[source]
        source: KeyFileError,
    },
    /// The files are readable, but do not form a valid identity.
    #[error("the node's identity in {} is invalid", dir.display())]
    Identity {
        dir: PathBuf,
        #[source]
        source: Error,
    },
}

/// The directory with `swarm-root-ca.crt`, `swarm-node.crt` and `swarm-node.key`.
///
/// Cheap to clone. All clones share a mutex, so that a certificate renewal and a data key rotation
/// do not overwrite each other. Calls block on disk I/O. Only one process may use a directory.
#[derive(Clone, Debug)]
pub struct NodeFiles {
    dir: PathBuf,
    /// Held during each change of the files.
    write_mutex: Arc<Mutex<()>>,
    /// The unlock key of the key file, once it is known.
    unlock_key: Arc<Mutex<Option<UnlockKey>>>,
}

impl NodeFiles {
    /// Opens the directory, and creates it with mode 0700 if it does not exist. Completes or undoes
    /// a change that was interrupted by a crash.
    pub fn open(dir: impl Into<PathBuf>) -> Result<Self, FilesError> {
        let files =
            Self { dir: dir.into(), write_mutex: Arc::default(), unlock_key: Arc::default() };
        files::create_private_dir(&files.dir)
            .map_err(|source| io_error("create directory", &files.dir, source))?;
        files.recover()?;
        files.restrict_key_mode()?;
        Ok(files)
    }

    fn recover(&self) -> Result<(), FilesError> {
        for step in self.plan_recovery()? {
            self.run(&step)?;
        }
        Ok(())
    }

    /// True if the key file is locked and the unlock key is not known.
    pub fn is_locked(&self) -> Result<bool, FilesError> {
        let is_encrypted = self.stored_key_file()?.is_some_and(|file| file.is_locked());
        Ok(is_encrypted && self.known_unlock_key().is_none())
    }

    /// Checks the unlock key, keeps it in memory, and recovers. The file on disk stays encrypted.
    pub fn unlock(&self, key: &UnlockKey) -> Result<(), FilesError> {
        let _guard = self.write_mutex.lock();
        let stored = self.stored_key_file()?;
        let opened = stored.map_or(Err(KeyFileError::NotLocked), |file| file.unlock(key));
        opened.map_err(|source| self.bad_key_file(source))?;
        *self.unlock_key.lock() = Some(key.clone());
        self.recover()
    }

    /// Encrypts the key file with another unlock key, or decrypts it, and applies `change` to its
    /// headers. Both happen atomically.
    pub fn relock(
        &self,
        key: Option<&UnlockKey>,
        change: impl FnOnce(&mut KeyFile) -> Result<(), KeyFileError>,
    ) -> Result<(), FilesError> {
        let _guard = self.write_mutex.lock();
        self.rewrite(key, change)?;
        *self.unlock_key.lock() = key.cloned();
        Ok(())
    }

    /// The subject of the certificate on disk, which is readable even if the key is locked. `None`
    /// if there is no certificate.
    pub fn subject(&self) -> Result<Option<Subject>, FilesError> {
        let Some(chain) = self.read(NODE_CERT)? else { return Ok(None) };
        let subject = || {
            let chain = certificates("the node certificate", &chain)?;
            Ok::<_, Error>(parse_leaf(&chain[0])?.subject)
        };
        subject().map(Some).map_err(|source| self.invalid_identity(source))
    }

    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Reads the identity. `None` if this node has none.
    pub fn load(&self) -> Result<Option<Identity>, FilesError> {
        let Some(key_file) = self.key_file()? else { return Ok(None) };
        let read_required = |name| {
            self.read(name)?.ok_or_else(|| FilesError::Missing { path: self.dir.join(name) })
        };
        let chain = read_required(NODE_CERT)?;
        let roots = read_required(ROOT_CERT)?;
        let identity = || {
            let key = PrivateKey::from_pem(&key_file.key_pem())?;
            Identity::new(key, &String::from_utf8_lossy(&chain), RootBundle::from_pem(&**roots)?)
        };
        identity().map(Some).map_err(|source| self.invalid_identity(source))
    }

    /// Replaces the identity. The headers of the key file are preserved.
    ///
    /// The change is durable on return. After a crash, the next [`NodeFiles::open`] restores either
    /// the old identity or the new one.
    pub fn save(&self, identity: &Identity) -> Result<(), FilesError> {
        let _guard = self.write_mutex.lock();
        for step in self.plan_save(identity)? {
            self.run(&step)?;
        }
        // `plan_save` does not encrypt the key file of a worker.
        if identity.role() == NodeRole::Worker {
            *self.unlock_key.lock() = None;
        }
        Ok(())
    }

    /// Reads the key file with its headers, and decrypts it if necessary. `None` if this node has
    /// none.
    ///
    /// # Errors
    /// The file cannot be read, is damaged, or is locked and the unlock key is not known.
    pub fn key_file(&self) -> Result<Option<KeyFile>, FilesError> {
        let Some(file) = self.stored_key_file()? else { return Ok(None) };
        if !file.is_locked() {
            return Ok(Some(file));
        }
        let opened = match &*self.unlock_key.lock() {
            Some(key) => file.unlock(key),
            None => Err(KeyFileError::Locked),
        };
        opened.map(Some).map_err(|source| self.bad_key_file(source))
    }

    /// The key file as stored on disk.
    fn stored_key_file(&self) -> Result<Option<KeyFile>, FilesError> {
        let Some(bytes) = self.read(NODE_KEY)? else { return Ok(None) };
        let text = std::str::from_utf8(&bytes)
            .map_err(|e| KeyFileError::Pem(e.to_string()))
            .map_err(|source| self.bad_key_file(source))?;
        KeyFile::parse(text).map(Some).map_err(|source| self.bad_key_file(source))
    }

    /// Changes the headers of the key file atomically and durably.
    pub fn update_headers(
        &self,
        change: impl FnOnce(&mut KeyFile) -> Result<(), KeyFileError>,
    ) -> Result<(), FilesError> {
        let _guard = self.write_mutex.lock();
        self.rewrite(self.known_unlock_key().as_ref(), change)
    }

    /// Replaces the key file with a changed version. The caller must hold `write_mutex`.
    fn rewrite(
        &self,
        unlock_key: Option<&UnlockKey>,
        change: impl FnOnce(&mut KeyFile) -> Result<(), KeyFileError>,
    ) -> Result<(), FilesError> {
        let mut file = self.require_key_file()?;
        change(&mut file).map_err(|source| self.bad_key_file(source))?;
        for step in self.plan_key_file(&file, unlock_key)? {
            self.run(&step)?;
        }
        Ok(())
    }

    /// Removes the identity when the node leaves the cluster. Removes the key first.
    pub fn remove(&self) -> Result<(), FilesError> {
        let _guard = self.write_mutex.lock();
        *self.unlock_key.lock() = None;
        for name in [NODE_KEY, NODE_CERT, ROOT_CERT] {
            self.run(&Step::Remove { name: name.to_owned() })?;
            self.run(&Step::SyncDir)?;
        }
        Ok(())
    }

    fn plan_save(&self, identity: &Identity) -> Result<Vec<Step>, FilesError> {
        let key_pem = identity.key().to_pem();
        let old_file = self.key_file()?;
        let is_new_key = old_file.as_ref().is_none_or(|old| old.key_pem() != key_pem);
        let mut key_file = match old_file {
            Some(mut key_file) => key_file.set_key_pem(&key_pem).map(|()| key_file),
            None => KeyFile::parse(&key_pem),
        }
        .map_err(|source| self.bad_key_file(source))?;
        if is_new_key {
            // This header requests a new private key, which now exists.
            key_file.set_wants_renewal(false);
        }
        let mut unlock_key = self.known_unlock_key();
        if unlock_key.is_some() && identity.role() == NodeRole::Worker {
            // A worker must start without an operator. Version 0 means that it has no unlock key.
            key_file.set_kek_version(0);
            unlock_key = None;
        }
        let roots = identity.roots().pem();
        let chain = identity.chain_pem().as_bytes();
        let mut steps = Vec::new();
        // The new root CA certificates are written first, so that they exist whenever a new node
        // certificate does.
        steps.extend(step::write_and_rename(ROOT_CERT, ROOT_CERT_STAGED, CERT_MODE, roots));
        steps.push(Step::SyncDir);
        steps.extend(step::write_and_rename(NODE_CERT, NODE_CERT_STAGED, CERT_MODE, chain));
        steps.push(Step::SyncDir);
        steps.extend(self.plan_key_file(&key_file, unlock_key.as_ref())?);
        steps.extend(put_in_place(ROOT_CERT_STAGED, ROOT_CERT));
        steps.extend(put_in_place(NODE_CERT_STAGED, NODE_CERT));
        Ok(steps)
    }

    /// The steps that replace the key file. It is encrypted if there is an unlock key.
    fn plan_key_file(
        &self,
        key_file: &KeyFile,
        unlock_key: Option<&UnlockKey>,
    ) -> Result<Vec<Step>, FilesError> {
        let text = match unlock_key {
            Some(unlock_key) => key_file.lock(unlock_key).map(|locked| locked.to_text()),
            None => Ok(key_file.to_text()),
        }
        .map_err(|source| self.bad_key_file(source))?;
        let mut steps =
            Vec::from(step::write_and_rename(NODE_KEY, NODE_KEY, KEY_MODE, text.as_bytes()));
        steps.push(Step::SyncDir);
        Ok(steps)
    }

    /// The remaining steps of an interrupted change.
    fn plan_recovery(&self) -> Result<Vec<Step>, FilesError> {
        let mut steps: Vec<_> = [ROOT_CERT, NODE_CERT, NODE_KEY]
            .map(|name| Step::Remove { name: step::tmp_name(name) })
            .into();
        if self.is_locked()? {
            return Ok(steps);
        }
        let has_staged_roots = self.read(ROOT_CERT_STAGED)?.is_some();
        let staged_chain = self.read(NODE_CERT_STAGED)?;
        let is_committed = match &staged_chain {
            Some(chain) => self.key_belongs_to(chain)?,
            None => false,
        };
        if is_committed {
            if has_staged_roots {
                steps.extend(put_in_place(ROOT_CERT_STAGED, ROOT_CERT));
            }
            steps.extend(put_in_place(NODE_CERT_STAGED, NODE_CERT));
        } else {
            // The staged node certificate is removed first. If a crash follows, the staged root CA
            // certificates alone have no effect, and the next start removes them.
            steps.extend([
                Step::Remove { name: NODE_CERT_STAGED.to_owned() },
                Step::SyncDir,
                Step::Remove { name: ROOT_CERT_STAGED.to_owned() },
                Step::SyncDir,
            ]);
        }
        Ok(steps)
    }

    /// True if the key on disk matches this certificate chain.
    fn key_belongs_to(&self, chain: &[u8]) -> Result<bool, FilesError> {
        let Some(key_file) = self.key_file()? else { return Ok(false) };
        let belongs = || {
            let leaf = parse_leaf(&certificates("the staged certificate", chain)?[0])?;
            let key = PrivateKey::from_pem(&key_file.key_pem())?;
            Ok::<_, Error>(leaf.public_key_bits == key.public_key_bits())
        };
        belongs().map_err(|source| self.invalid_identity(source))
    }

    /// Restricts the key file to its owner. It can have a wider mode, for example after a manual
    /// copy.
    fn restrict_key_mode(&self) -> Result<(), FilesError> {
        let path = self.dir.join(NODE_KEY);
        match step::restrict_mode(&path, KEY_MODE) {
            Ok(true) => {
                tracing::warn!(path = %path.display(), "restricted key file permissions to 0600");
                Ok(())
            }
            Ok(false) => Ok(()),
            Err(source) => Err(io_error("set the mode of", &path, source)),
        }
    }

    fn read(&self, name: &str) -> Result<Option<Zeroizing<Vec<u8>>>, FilesError> {
        let path = self.dir.join(name);
        match std::fs::read(&path) {
            Ok(bytes) => Ok(Some(Zeroizing::new(bytes))),
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(source) => Err(io_error("read", &path, source)),
        }
    }

    fn run(&self, step: &Step) -> Result<(), FilesError> {
        step.run(&self.dir)
            .map_err(|source| io_error(step.doing(), &self.dir.join(step.name()), source))
    }

    fn require_key_file(&self) -> Result<KeyFile, FilesError> {
        self.key_file()?.ok_or_else(|| FilesError::Missing { path: self.dir.join(NODE_KEY) })
    }

    fn known_unlock_key(&self) -> Option<UnlockKey> {
        self.unlock_key.lock().clone()
    }

    fn bad_key_file(&self, source: KeyFileError) -> FilesError {
        FilesError::KeyFile { path: self.dir.join(NODE_KEY), source }
    }

    fn invalid_identity(&self, source: Error) -> FilesError {
        FilesError::Identity { dir: self.dir.clone(), source }
    }
}

fn io_error(doing: &'static str, path: &Path, source: io::Error) -> FilesError {
    FilesError::Io { doing, path: path.to_owned(), source }
}

/// Renames a new file into place. The node certificate must come last, because recovery only
/// completes a change while its new file exists.
fn put_in_place(staged: &str, name: &str) -> [Step; 2] {
    [Step::Rename { from: staged.to_owned(), to: name.to_owned() }, Step::SyncDir]
}

#[cfg(test)]
mod tests;
