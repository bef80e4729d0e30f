//! Identity files of a node: three files that are replaced atomically, even in case of a crash.
//!
//! The key file is the commit point. The certificate and the root CA certificates are first
//! *staged*: written as `.new` files. Then the key file is renamed into place, and after that the
//! staged files. After a crash, the change is completed if the new certificate matches the key
//! file, and undone otherwise. On a manager, the key file can be *locked*: encrypted with an
//! *unlock key* that an operator enters after each start. Recovery then waits for that key. PEM
//! headers in the key file hold more values, such as the *data key*, which encrypts the Raft log.
//!
//! ```text
//! 1. write swarm-root-ca.crt.new, then swarm-node.crt.new   after a crash: both are removed
//! 2. replace swarm-node.key                                 after a crash: 3 is completed
//! 3. rename swarm-root-ca.crt.new, then swarm-node.crt.new
//! ```

use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use types::NodeRole;
use zeroize::Zeroizing;

use crate::certificate::{NODE_CERTIFICATE, first_certificate, parse_node_certificate};
use crate::{Error, Identity, KeyFile, KeyFileError, PrivateKey, RootBundle, Subject, UnlockKey};

mod step;

use step::Step;

const ROOT_CERT: &str = "swarm-root-ca.crt";
const NODE_CERT: &str = "swarm-node.crt";
const NODE_KEY: &str = "swarm-node.key";
/// A certificate for the same key that was replaced before it became valid.
const NODE_CERT_KEPT: &str = "swarm-node.crt.kept";
const ROOT_CERT_STAGED: &str = "swarm-root-ca.crt.new";
const NODE_CERT_STAGED: &str = "swarm-node.crt.new";

/// Readable by all users, because certificates are public.
const CERT_MODE: u32 = 0o644;
/// Readable only by the daemon's user.
const KEY_MODE: u32 = 0o600;

/// An error while reading or writing the identity files.
#[derive(Debug, thiserror::Error)]
pub enum FilesError {
    #[error(transparent)]
    Io(#[from] files::FileError),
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
        let opened =
            Self { dir: dir.into(), write_mutex: Arc::default(), unlock_key: Arc::default() };
        files::create_private_dir(&opened.dir).map_err(files::failed_to("create", &opened.dir))?;
        opened.recover()?;
        opened.restrict_key_mode()?;
        Ok(opened)
    }

    fn recover(&self) -> Result<(), FilesError> {
        self.run(&self.plan_recovery()?)
    }

    /// True if the key file is locked and the unlock key is not known.
    pub fn is_locked(&self) -> Result<bool, FilesError> {
        let is_encrypted = self.stored_key_file()?.is_some_and(|file| file.is_locked());
        Ok(is_encrypted && self.known_unlock_key().is_none())
    }

    /// Checks the unlock key, keeps it in memory, and completes or undoes an interrupted change.
    /// The file on disk stays encrypted.
    pub fn unlock(&self, key: &UnlockKey) -> Result<(), FilesError> {
        let _guard = self.write_mutex.lock();
        let stored = self.stored_key_file()?;
        let opened = stored.map_or(Err(KeyFileError::NotLocked), |file| file.unlock(key));
        opened.map_err(|source| self.bad_key_file(source))?;
        *self.unlock_key.lock() = Some(key.clone());
        self.recover()
    }

    /// Encrypts the key file with another unlock key, or stores it in plaintext if `key` is `None`,
    /// and applies `change` to its headers. Both happen atomically.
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
        let leaf = first_certificate(NODE_CERTIFICATE, &chain)
            .and_then(|der| parse_node_certificate(&der))
            .map_err(|source| self.invalid_identity(source))?;
        Ok(Some(leaf.subject))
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
        self.run(&self.plan_save(identity)?)?;
        // The key file of a worker is now in plaintext, and later writes must not lock it again.
        if identity.role() == NodeRole::Worker {
            *self.unlock_key.lock() = None;
        }
        Ok(())
    }

    /// Keeps a copy of a certificate that is about to be replaced because it is not valid yet. It
    /// is needed again if it was the clock that was wrong.
    pub fn keep(&self, identity: &Identity) -> Result<(), FilesError> {
        let _guard = self.write_mutex.lock();
        let chain = identity.chain_pem().as_bytes();
        self.run(&step::write_and_rename(NODE_CERT, NODE_CERT_KEPT, CERT_MODE, chain))?;
        self.run(&[Step::SyncDir])
    }

    /// The identity with the certificate of [`Self::keep`]. `None` if there is none, or if key,
    /// role or root CA of the node have changed since.
    pub fn kept(&self, current: &Identity) -> Result<Option<Identity>, FilesError> {
        let Some(chain) = self.read(NODE_CERT_KEPT)? else { return Ok(None) };
        let kept =
            current.with_certificate(&String::from_utf8_lossy(&chain), current.roots().clone());
        Ok(kept.ok().filter(|kept| kept.subject() == current.subject()))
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
            .map_err(|error| self.bad_key_file(KeyFileError::Pem(error.to_string())))?;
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
        self.run(&self.plan_key_file(&file, unlock_key)?)
    }

    /// Removes the identity when the node leaves the cluster. Removes the key first.
    pub fn remove(&self) -> Result<(), FilesError> {
        let _guard = self.write_mutex.lock();
        *self.unlock_key.lock() = None;
        for name in [NODE_KEY, NODE_CERT, NODE_CERT_KEPT, ROOT_CERT] {
            self.run(&[Step::Remove { name: name.to_owned() }, Step::SyncDir])?;
        }
        Ok(())
    }

    fn plan_save(&self, identity: &Identity) -> Result<Vec<Step>, FilesError> {
        let key_pem = identity.key().to_pem();
        let old_file = self.key_file()?;
        let is_new_key = old_file.as_ref().is_none_or(|old| old.key_pem() != key_pem);
        let invalid = |source| self.bad_key_file(source);
        let mut key_file = match old_file {
            Some(mut key_file) => {
                key_file.set_key_pem(&key_pem).map_err(invalid)?;
                key_file
            }
            None => KeyFile::parse(&key_pem).map_err(invalid)?,
        };
        if is_new_key {
            // If a header of the key file has requested a new private key, that is now done.
            key_file.set_wants_renewal(false);
        }
        let mut unlock_key = self.known_unlock_key();
        if unlock_key.is_some() && identity.role() == NodeRole::Worker {
            // A worker must start without an operator, so the version of its unlock key is reset.
            key_file.set_kek_version(0);
            unlock_key = None;
        }
        let roots = identity.roots().pem();
        let chain = identity.chain_pem().as_bytes();
        let mut steps = Vec::new();
        // The root CA certificates are staged first, so that they exist whenever a staged node
        // certificate does. That one is renamed last, because recovery depends on its existence.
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
            Some(key) => key_file.lock(key).map_err(|source| self.bad_key_file(source))?.to_text(),
            None => key_file.to_text(),
        };
        // The key file is not staged: its temporary file directly replaces it.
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
        // The staged certificate cannot be compared with a locked key, so `unlock` continues later.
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
            let leaf =
                parse_node_certificate(&first_certificate("the staged certificate", chain)?)?;
            let key = PrivateKey::from_pem(&key_file.key_pem())?;
            Ok::<_, Error>(leaf.public_key_bits == key.public_key_bits())
        };
        belongs().map_err(|source| self.invalid_identity(source))
    }

    /// Restricts the key file to its owner. It can have a wider mode, for example after a manual
    /// copy.
    fn restrict_key_mode(&self) -> Result<(), FilesError> {
        let path = self.dir.join(NODE_KEY);
        let was_changed = step::restrict_mode(&path, KEY_MODE)
            .map_err(files::failed_to("set the mode of", &path))?;
        if was_changed {
            tracing::warn!(path = %path.display(), "restricted key file permissions to 0600");
        }
        Ok(())
    }

    fn read(&self, name: &str) -> Result<Option<Zeroizing<Vec<u8>>>, FilesError> {
        let path = self.dir.join(name);
        let bytes =
            files::optional(std::fs::read(&path)).map_err(files::failed_to("read", path))?;
        Ok(bytes.map(Zeroizing::new))
    }

    fn run(&self, steps: &[Step]) -> Result<(), FilesError> {
        steps.iter().try_for_each(|step| {
            let path = self.dir.join(step.file_name().unwrap_or_default());
            Ok(step.run(&self.dir).map_err(files::failed_to(step.verb(), path))?)
        })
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

/// The steps that durably rename a staged file to its final name.
fn put_in_place(staged: &str, name: &str) -> [Step; 2] {
    [Step::Rename { from: staged.to_owned(), to: name.to_owned() }, Step::SyncDir]
}

#[cfg(test)]
mod tests;
