//! The thread that writes the write-ahead log (WAL): encrypts all waiting entries, writes them as
//! one batch with one sync, and then notifies all callers in order.

use std::collections::BTreeMap;
use std::io;
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use prost::Message as _;
use proto::raft as pb;
use tokio::sync::mpsc;
use tokio::sync::mpsc::error::TryRecvError;

use super::encryption::Keyring;
use super::record;
use super::recover::Recovered;
use super::tail::{End, Tail};
use super::{Backend, Durability, Op, ProgressHook, memory};

/// Maximum number of queued commands.
const COMMANDS_MAX: usize = 1024;
/// Maximum size of a batch, which limits memory and the time until the next sync.
const BATCH_BYTES_MAX: usize = 4 << 20;
/// Entries that a purge deletes with each batch. With more, sled can block for 0.2 s.
const PURGE_SLICE: usize = 500;

/// A callback that receives the result of a command exactly once. Dropping it reports an error.
pub(crate) struct Done(Option<Box<dyn FnOnce(io::Result<()>) + Send>>);

impl Done {
    pub(crate) fn new(f: impl FnOnce(io::Result<()>) + Send + 'static) -> Self {
        Self(Some(Box::new(f)))
    }

    fn call(mut self, outcome: io::Result<()>) {
        if let Some(f) = self.0.take() {
            f(outcome);
        }
    }
}

impl Drop for Done {
    fn drop(&mut self) {
        if let Some(f) = self.0.take() {
            f(Err(stopped_error()));
        }
    }
}

/// Commands for the thread.
pub(crate) enum Command {
    /// Appends encoded entries, each with its index.
    Append(Vec<(u64, Vec<u8>)>, Done),
    /// Stores an encoded vote.
    Vote(Vec<u8>, Done),
    /// Removes all entries from this index on.
    Truncate(u64, Done),
    /// Gradually removes the entries up to this index, and stores its encoded log ID at once.
    Purge(u64, Vec<u8>),
    /// Stores the encoded log ID of the last committed entry with the next durable batch.
    Committed(Vec<u8>),
    /// Encrypts all records again with the current key. Tests observe the steps through the hook.
    Reseal(ProgressHook, Done),
    /// Writes remaining data, closes the files and ends the thread.
    Close(Done),
}

/// Sends commands to the thread.
#[derive(Clone)]
pub(crate) struct Wal {
    tx: mpsc::Sender<Command>,
    /// The encoded log ID of the last committed entry, if not queued yet.
    committed: Arc<Mutex<Option<Vec<u8>>>>,
    /// Set by the writer at its first error.
    failure: Arc<OnceLock<String>>,
}

impl Wal {
    /// Starts the thread for a log with this content.
    pub(crate) fn spawn(
        backend: Box<dyn Backend>,
        keyring: Keyring,
        recovered: &Recovered,
        tail: Tail,
    ) -> io::Result<Self> {
        let (this, mut writer, rx) = Self::new(backend, keyring, recovered);
        writer.tail = Some(tail);
        std::thread::Builder::new().name("raft-log".to_owned()).spawn(move || writer.run(rx))?;
        Ok(this)
    }

    /// Like [`Self::spawn`], with a task instead of the thread: a simulated clock does not wait for
    /// threads. It also ends with [`Command::Close`] or the last handle.
    pub(crate) fn simulate(
        backend: Box<dyn Backend>,
        keyring: Keyring,
        recovered: &Recovered,
    ) -> Self {
        let (this, writer, rx) = Self::new(backend, keyring, recovered);
        drop(tokio::runtime::Handle::current().spawn(writer.run_simulated(rx)));
        this
    }

    fn new(
        backend: Box<dyn Backend>,
        keyring: Keyring,
        recovered: &Recovered,
    ) -> (Self, Writer, mpsc::Receiver<Command>) {
        let (tx, rx) = mpsc::channel(COMMANDS_MAX);
        let failure = Arc::new(OnceLock::new());
        let writer = Writer {
            failure: Arc::clone(&failure),
            backend,
            keyring,
            on_disk: recovered.on_disk.clone(),
            purge_upto: recovered.purged.as_ref().map(|p| p.index),
            committed: None,
            error: None,
            vote_term: End::of(recovered).term,
            tail: None,
        };
        let this = Self { tx, committed: Arc::default(), failure };
        (this, writer, rx)
    }

    /// The error after which nothing is written, if any.
    pub(crate) fn failure(&self) -> Option<String> {
        self.failure.get().cloned()
    }

    /// Keeps the encoded log ID of the last committed entry, to be queued before the next command.
    /// It is not written on its own, so queuing it now would wake the thread for nothing.
    pub(crate) fn set_committed(&self, encoded: Vec<u8>) {
        *self.committed.lock() = Some(encoded);
    }

    /// Queues a command; its `Done` receives the result.
    pub(crate) async fn send(&self, command: Command) -> io::Result<()> {
        let committed = self.committed.lock().take().map(Command::Committed);
        for command in committed.into_iter().chain([command]) {
            self.tx.send(command).await.map_err(|_| stopped_error())?;
        }
        Ok(())
    }

    /// Queues the command created by `command` and waits for its result.
    pub(crate) async fn run(&self, command: impl FnOnce(Done) -> Command) -> io::Result<()> {
        let (tx, rx) = tokio::sync::oneshot::channel();
        // The receiver is dropped if the caller was canceled.
        self.send(command(Done::new(move |outcome| drop(tx.send(outcome))))).await?;
        rx.await.map_err(|_| stopped_error())?
    }
}

fn stopped_error() -> io::Error {
    io::Error::new(io::ErrorKind::BrokenPipe, "the log writer has stopped")
}

/// Content of a batch, and its callers.
#[derive(Default)]
struct Batch {
    ops: Vec<Op>,
    bytes: usize,
    /// Number of appended entries.
    entries: usize,
    /// Whether the batch must be synced.
    durable: bool,
    callers: Vec<Done>,
    /// A `Reseal` or `Close`, which ends the batch and runs after the batch is on disk.
    barrier: Option<Command>,
}

/// The state of the thread.
struct Writer {
    /// A description of `error`, for [`Wal::failure`].
    failure: Arc<OnceLock<String>>,
    backend: Box<dyn Backend>,
    keyring: Keyring,
    /// For the index of each entry on disk: the number of records (parts) into which it is split.
    on_disk: BTreeMap<u64, u16>,
    /// Entries up to this index are deleted, [`PURGE_SLICE`] with each batch.
    purge_upto: Option<u64>,
    /// The encoded log ID of the last committed entry, if not written yet.
    committed: Option<Vec<u8>>,
    /// The first error. Nothing is written afterwards, because the content of the disk is unknown.
    error: Option<(io::ErrorKind, String)>,
    vote_term: u64,
    /// The file that records the end of the log, to detect lost entries. `None` in simulations.
    tail: Option<Tail>,
}

impl Writer {
    fn run(mut self, mut rx: mpsc::Receiver<Command>) {
        loop {
            let first = match self.try_next(&mut rx) {
                Ok(first) => first,
                Err(TryRecvError::Disconnected) => return,
                Err(TryRecvError::Empty) => match rx.blocking_recv() {
                    Some(command) => Some(command),
                    None => return,
                },
            };
            let Some(writer) = self.write_waiting(first, &mut rx) else { return };
            self = writer;
        }
    }

    async fn run_simulated(mut self, mut rx: mpsc::Receiver<Command>) {
        loop {
            let first = match self.try_next(&mut rx) {
                Ok(first) => first,
                Err(TryRecvError::Disconnected) => return,
                Err(TryRecvError::Empty) => match rx.recv().await {
                    Some(command) => Some(command),
                    None => return,
                },
            };
            tokio::time::sleep(memory::WRITE_TIME).await;
            let Some(writer) = self.write_waiting(first, &mut rx) else { return };
            self = writer;
        }
    }

    /// The next command, or `None` if there is only a purge to continue.
    fn try_next(&self, rx: &mut mpsc::Receiver<Command>) -> Result<Option<Command>, TryRecvError> {
        match rx.try_recv() {
            Ok(command) => Ok(Some(command)),
            Err(TryRecvError::Empty) if self.error.is_none() && self.has_to_purge() => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Writes `first` and all waiting commands. Returns `None` after [`Command::Close`].
    fn write_waiting(
        mut self,
        first: Option<Command>,
        rx: &mut mpsc::Receiver<Command>,
    ) -> Option<Self> {
        let mut batch = Batch::default();
        let collected = self.collect(first, rx, &mut batch);
        let outcome = collected.and_then(|()| self.write(&mut batch));
        for done in batch.callers {
            done.call(outcome.as_ref().copied().map_err(clone_error));
        }
        match batch.barrier {
            Some(Command::Reseal(progress, done)) => {
                let outcome = outcome.and_then(|()| self.reseal(&progress));
                done.call(outcome);
            }
            Some(Command::Close(done)) => {
                // Closes the files first, because the caller may open them again at once.
                drop(self);
                done.call(outcome);
                return None;
            }
            _ => {}
        }
        Some(self)
    }

    /// Collects `first` and all other waiting commands.
    fn collect(
        &mut self,
        first: Option<Command>,
        rx: &mut mpsc::Receiver<Command>,
        batch: &mut Batch,
    ) -> io::Result<()> {
        let mut next = first;
        let mut outcome = Ok(());
        while let Some(command) = next {
            let added = self.add(command, batch);
            outcome = outcome.and(added);
            if batch.barrier.is_some() || batch.bytes >= BATCH_BYTES_MAX {
                break;
            }
            next = rx.try_recv().ok();
        }
        outcome
    }

    fn add(&mut self, command: Command, batch: &mut Batch) -> io::Result<()> {
        let sealer = self.keyring.sealer();
        let put = |batch: &mut Batch, name: &[u8], value: &[u8]| -> io::Result<()> {
            batch.ops.push(Op::Put(name.to_vec(), sealer.seal(name, value)?));
            Ok(())
        };
        match command {
            Command::Append(entries, done) => {
                batch.durable = true;
                batch.callers.push(done);
                let value_bytes_max = self.backend.value_bytes_max();
                for (index, encoded) in entries {
                    batch.bytes += encoded.len();
                    batch.entries += 1;
                    let ops = &mut batch.ops;
                    let parts = record::put_entry(&sealer, index, &encoded, value_bytes_max, ops)?;
                    self.on_disk.insert(index, parts);
                }
            }
            Command::Vote(encoded, done) => {
                batch.durable = true;
                batch.callers.push(done);
                put(batch, record::VOTE, &encoded)?;
                let vote = pb::Vote::decode(&*encoded).map_err(io::Error::other)?;
                self.vote_term = vote.term;
            }
            Command::Truncate(from, done) => {
                batch.durable = true;
                batch.callers.push(done);
                let removed = self.on_disk.split_off(&from);
                batch.ops.extend(deletions(&removed));
            }
            Command::Purge(upto, encoded) => {
                put(batch, record::PURGED, &encoded)?;
                self.purge_upto = self.purge_upto.max(Some(upto));
            }
            Command::Committed(encoded) => self.committed = Some(encoded),
            Command::Reseal(..) | Command::Close(_) => {
                batch.durable = true;
                batch.barrier = Some(command);
            }
        }
        Ok(())
    }

    fn has_to_purge(&self) -> bool {
        let Some(upto) = self.purge_upto else { return false };
        self.on_disk.first_key_value().is_some_and(|(first, _)| *first <= upto)
    }

    /// Commits the batch unless an earlier one has failed, and remembers an error.
    fn write(&mut self, batch: &mut Batch) -> io::Result<()> {
        if let Some((kind, reason)) = &self.error {
            return Err(io::Error::new(*kind, reason.clone()));
        }
        let outcome = self.commit(batch);
        if let Err(error) = &outcome {
            tracing::error!(%error, "failed to write Raft log");
            // Only the first error gets here.
            self.failure.set(format!("failed to write Raft log: {error}")).ok();
            self.error = Some((error.kind(), error.to_string()));
        }
        outcome
    }

    fn commit(&mut self, batch: &mut Batch) -> io::Result<()> {
        if self.has_to_purge() {
            let upto = self.purge_upto.unwrap_or(0);
            let slice: BTreeMap<u64, u16> =
                self.on_disk.range(..=upto).take(PURGE_SLICE).map(|(i, p)| (*i, *p)).collect();
            for index in slice.keys() {
                self.on_disk.remove(index);
            }
            batch.ops.extend(deletions(&slice));
        }
        // If the batch only appends entries that have a single part, the log is valid after each
        // operation, so the batch need not be atomic.
        let may_be_partial = batch.durable && batch.ops.len() == batch.entries;
        if batch.durable
            && let Some(encoded) = self.committed.take()
        {
            let sealed = self.keyring.sealer().seal(record::COMMITTED, &encoded)?;
            batch.ops.push(Op::Put(record::COMMITTED.to_vec(), sealed));
        }
        if batch.ops.is_empty() {
            return Ok(());
        }
        let ops = std::mem::take(&mut batch.ops);
        let durability = if batch.durable { Durability::Now } else { Durability::Later };
        let end = self.end();
        if let Some(tail) = &mut self.tail {
            tail.before_write(end)?;
        }
        let backend = AssertUnwindSafe(&mut self.backend);
        // sled may panic instead of returning an error. Both stop the member in the same way.
        std::panic::catch_unwind(move || {
            // Captures the whole wrapper instead of its field, which is not unwind safe.
            let backend = backend;
            if may_be_partial {
                backend.0.commit_in_order(ops)
            } else {
                backend.0.commit(ops, durability)
            }
        })
        .unwrap_or_else(|_| Err(io::Error::other("the log library panicked")))?;
        if let Some(tail) = &mut self.tail
            && durability == Durability::Now
        {
            tail.after_sync(end);
        }
        Ok(())
    }

    /// The end of the log after the current batch.
    fn end(&self) -> End {
        let last = self.on_disk.last_key_value().map(|(index, _)| *index);
        End { index: last.max(self.purge_upto).unwrap_or(0), term: self.vote_term }
    }

    /// Encrypts every record with the current key.
    fn reseal(&mut self, progress: &ProgressHook) -> io::Result<()> {
        let sealer = self.keyring.sealer();
        let mut seal = |name: &[u8], sealed: &[u8]| {
            let plain = sealer.open(name, sealed).map_err(io::Error::other)?;
            sealer.seal(name, &zeroize::Zeroizing::new(plain))
        };
        let outcome = self.backend.rewrite(&mut seal, progress);
        if let Err(error) = &outcome {
            tracing::error!(%error, "failed to re-encrypt Raft log");
        }
        outcome
    }
}

fn deletions(entries: &BTreeMap<u64, u16>) -> impl Iterator<Item = Op> {
    entries.iter().flat_map(|(index, parts)| {
        (0..*parts).map(|part| Op::Del(record::entry_name(*index, part)))
    })
}

fn clone_error(error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), error.to_string())
}
