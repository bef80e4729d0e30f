//! The thread that writes the write-ahead log (WAL): seals (encrypts) all waiting entries, writes
//! them as one batch with one sync, and then notifies all callers in order.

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

const COMMANDS_MAX: usize = 1024;
/// Maximum size of a batch, which limits memory and the time until the next sync.
const BATCH_BYTES_MAX: usize = 4 << 20;
/// Entries that a purge deletes with each batch. With more, sled can block for 0.2 s.
const PURGE_ENTRIES_MAX: usize = 500;

/// A callback that receives the result of a command exactly once. Dropping it reports an error.
pub(crate) struct Done(Option<Box<dyn FnOnce(io::Result<()>) + Send>>);

impl Done {
    pub(crate) fn new(callback: impl FnOnce(io::Result<()>) + Send + 'static) -> Self {
        Self(Some(Box::new(callback)))
    }

    fn call(mut self, outcome: io::Result<()>) {
        if let Some(callback) = self.0.take() {
            callback(outcome);
        }
    }
}

impl Drop for Done {
    fn drop(&mut self) {
        if let Some(callback) = self.0.take() {
            callback(Err(stopped_error()));
        }
    }
}

pub(crate) enum Command {
    /// Appends encoded entries, each with its index.
    Append(Vec<(u64, Vec<u8>)>, Done),
    /// Stores an encoded vote.
    Vote(Vec<u8>, Done),
    /// Removes the entry with the index `from`, and all later ones.
    Truncate { from: u64, done: Done },
    /// Gradually removes the entries up to the index `upto`, and stores its log ID at once.
    Purge { upto: u64, encoded_id: Vec<u8> },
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
    commands: mpsc::Sender<Command>,
    /// The encoded log ID of the last committed entry, if not queued yet.
    committed: Arc<Mutex<Option<Vec<u8>>>>,
    /// Shared with [`Writer::error`].
    error: Arc<OnceLock<io::Error>>,
}

impl Wal {
    /// Starts the thread for a log with this content.
    pub(crate) fn spawn(
        backend: Box<dyn Backend>,
        keyring: Keyring,
        recovered: &Recovered,
        tail: Tail,
    ) -> io::Result<Self> {
        let (this, writer, queue) = Self::new(backend, keyring, recovered, Some(tail));
        std::thread::Builder::new().name("raft-log".to_owned()).spawn(move || writer.run(queue))?;
        Ok(this)
    }

    /// Like [`Self::spawn`], with a task instead of the thread: a simulated clock does not wait for
    /// threads. The task needs no owner, because it ends with [`Command::Close`] or the last `Wal`.
    pub(crate) fn simulate(
        backend: Box<dyn Backend>,
        keyring: Keyring,
        recovered: &Recovered,
    ) -> Self {
        let tail = None;
        let (this, writer, queue) = Self::new(backend, keyring, recovered, tail);
        drop(tokio::runtime::Handle::current().spawn(writer.run_simulated(queue)));
        this
    }

    fn new(
        backend: Box<dyn Backend>,
        keyring: Keyring,
        recovered: &Recovered,
        tail: Option<Tail>,
    ) -> (Self, Writer, mpsc::Receiver<Command>) {
        let (commands, queue) = mpsc::channel(COMMANDS_MAX);
        let error = Arc::new(OnceLock::new());
        let writer = Writer {
            backend,
            keyring,
            part_counts: recovered.part_counts.clone(),
            purge_upto: recovered.purged.map(|log_id| log_id.index),
            committed: None,
            error: Arc::clone(&error),
            vote_term: End::of(recovered).term,
            tail,
        };
        (Self { commands, committed: Arc::default(), error }, writer, queue)
    }

    /// The error after which nothing is written, if any.
    pub(crate) fn failure(&self) -> Option<String> {
        self.error.get().map(|error| format!("failed to write Raft log: {error}"))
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
            self.commands.send(command).await.map_err(|_| stopped_error())?;
        }
        Ok(())
    }

    /// Queues a command and waits for its result.
    pub(crate) async fn run(&self, make_command: impl FnOnce(Done) -> Command) -> io::Result<()> {
        let (reply, result) = tokio::sync::oneshot::channel();
        // The receiver is dropped if the caller was canceled.
        let done = Done::new(move |outcome| drop(reply.send(outcome)));
        self.send(make_command(done)).await?;
        result.await.map_err(|_| stopped_error())?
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
    entry_count: usize,
    must_sync: bool,
    callers: Vec<Done>,
    /// A `Reseal` or `Close`, which ends the batch and runs after the batch is on disk.
    barrier: Option<Command>,
}

/// The state of the thread.
struct Writer {
    backend: Box<dyn Backend>,
    keyring: Keyring,
    /// For the index of each entry on disk: the number of records (parts) into which it is split.
    part_counts: BTreeMap<u64, u16>,
    /// Entries up to this index are deleted, [`PURGE_ENTRIES_MAX`] with each batch.
    purge_upto: Option<u64>,
    /// The encoded log ID of the last committed entry, if not written yet.
    committed: Option<Vec<u8>>,
    /// The first error. Nothing is written afterwards, because the content of the disk is unknown.
    error: Arc<OnceLock<io::Error>>,
    /// The term of the last vote, for `tail`.
    vote_term: u64,
    /// The file that records the end of the log, to detect lost entries. `None` in simulations.
    tail: Option<Tail>,
}

impl Writer {
    /// Writes batches until the queue is closed. Without commands, it continues a purge, or waits.
    fn run(mut self, mut queue: mpsc::Receiver<Command>) {
        loop {
            let first = match queue.try_recv() {
                Ok(command) => Some(command),
                Err(TryRecvError::Empty) if self.has_to_purge() => None,
                Err(_) => match queue.blocking_recv() {
                    Some(command) => Some(command),
                    None => return,
                },
            };
            let Some(writer) = self.write_waiting(first, &mut queue) else { return };
            self = writer;
        }
    }

    async fn run_simulated(mut self, mut queue: mpsc::Receiver<Command>) {
        loop {
            let first = match queue.try_recv() {
                Ok(command) => Some(command),
                Err(TryRecvError::Empty) if self.has_to_purge() => None,
                Err(_) => match queue.recv().await {
                    Some(command) => Some(command),
                    None => return,
                },
            };
            tokio::time::sleep(memory::WRITE_TIME).await;
            let Some(writer) = self.write_waiting(first, &mut queue) else { return };
            self = writer;
        }
    }

    /// Writes `first` and all waiting commands. Returns the writer, unless a command has closed it.
    fn write_waiting(
        mut self,
        first: Option<Command>,
        queue: &mut mpsc::Receiver<Command>,
    ) -> Option<Self> {
        let mut batch = Batch::default();
        let collected = self.collect(first, queue, &mut batch);
        let outcome = collected.and_then(|()| self.write_unless_failed(&mut batch));
        for done in batch.callers {
            let error = outcome.as_ref().err().map(clone_error);
            done.call(error.map_or(Ok(()), Err));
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
            // No other command is stored as a barrier.
            _ => {}
        }
        Some(self)
    }

    /// Collects `first` and all other waiting commands. If one cannot be added, the others are
    /// still collected, so that all their callers receive the error. The batch is then not written.
    fn collect(
        &mut self,
        first: Option<Command>,
        queue: &mut mpsc::Receiver<Command>,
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
            next = queue.try_recv().ok();
        }
        outcome
    }

    fn add(&mut self, command: Command, batch: &mut Batch) -> io::Result<()> {
        let sealer = self.keyring.sealer();
        let put_sealed = |batch: &mut Batch, name: &[u8], value: &[u8]| -> io::Result<()> {
            batch.ops.push(Op::Put(name.to_vec(), sealer.seal(name, value)?));
            Ok(())
        };
        match command {
            Command::Append(entries, done) => {
                batch.must_sync = true;
                batch.callers.push(done);
                let value_bytes_max = self.backend.value_bytes_max();
                for (index, encoded) in entries {
                    batch.bytes += encoded.len();
                    batch.entry_count += 1;
                    let ops = &mut batch.ops;
                    let parts = record::put_entry(&sealer, index, &encoded, value_bytes_max, ops)?;
                    self.part_counts.insert(index, parts);
                }
            }
            Command::Vote(encoded, done) => {
                batch.must_sync = true;
                batch.callers.push(done);
                put_sealed(batch, record::VOTE, &encoded)?;
                let vote = pb::Vote::decode(&*encoded).map_err(io::Error::other)?;
                self.vote_term = vote.term;
            }
            Command::Truncate { from, done } => {
                batch.must_sync = true;
                batch.callers.push(done);
                let removed = self.part_counts.split_off(&from);
                batch.ops.extend(deletions(&removed));
            }
            Command::Purge { upto, encoded_id } => {
                put_sealed(batch, record::PURGED, &encoded_id)?;
                self.purge_upto = self.purge_upto.max(Some(upto));
            }
            Command::Committed(encoded) => self.committed = Some(encoded),
            Command::Reseal(..) | Command::Close(_) => {
                batch.must_sync = true;
                batch.barrier = Some(command);
            }
        }
        Ok(())
    }

    fn has_to_purge(&self) -> bool {
        let Some(upto) = self.purge_upto else { return false };
        let first_index = self.part_counts.keys().next();
        self.error.get().is_none() && first_index.is_some_and(|index| *index <= upto)
    }

    /// Writes the batch unless an earlier one has failed, and remembers an error.
    fn write_unless_failed(&mut self, batch: &mut Batch) -> io::Result<()> {
        if let Some(error) = self.error.get() {
            return Err(clone_error(error));
        }
        self.write(batch).inspect_err(|error| {
            tracing::error!(%error, "failed to write Raft log");
            self.error.get_or_init(|| clone_error(error));
        })
    }

    /// Writes the batch, with the next step of a purge and the ID of the last committed entry.
    fn write(&mut self, batch: &mut Batch) -> io::Result<()> {
        if let Some(upto) = self.purge_upto {
            let purgeable = self.part_counts.extract_if(..=upto, |_, _| true);
            let purged: BTreeMap<u64, u16> = purgeable.take(PURGE_ENTRIES_MAX).collect();
            batch.ops.extend(deletions(&purged));
        }
        // With one operation for each entry, the batch only appends entries that have a single
        // part. The log is then valid after each operation, so the batch need not be atomic. The
        // committed ID comes last, so it never survives a crash without the entries.
        let may_be_partial = batch.must_sync && batch.ops.len() == batch.entry_count;
        if batch.must_sync
            && let Some(encoded) = self.committed.take()
        {
            let sealed = self.keyring.sealer().seal(record::COMMITTED, &encoded)?;
            batch.ops.push(Op::Put(record::COMMITTED.to_vec(), sealed));
        }
        if batch.ops.is_empty() {
            return Ok(());
        }
        let ops = std::mem::take(&mut batch.ops);
        let durability = if batch.must_sync { Durability::Now } else { Durability::Later };
        let end = self.end();
        if let Some(tail) = &mut self.tail {
            tail.before_write(end)?;
        }
        let backend = &mut self.backend;
        let commit = || {
            if may_be_partial {
                backend.commit_in_order(ops)
            } else {
                backend.commit(ops, durability)
            }
        };
        // sled may panic instead of returning an error. Both stop the member in the same way.
        std::panic::catch_unwind(AssertUnwindSafe(commit))
            .unwrap_or_else(|_| Err(io::Error::other("the log library panicked")))?;
        if let Some(tail) = &mut self.tail
            && durability == Durability::Now
        {
            tail.after_sync(end);
        }
        Ok(())
    }

    /// The end of the log after the current batch. A snapshot can move it beyond the stored
    /// entries, to `purge_upto`. The index of an empty log is 0.
    fn end(&self) -> End {
        let last = self.part_counts.last_key_value().map(|(index, _)| *index);
        End { index: last.max(self.purge_upto).unwrap_or(0), term: self.vote_term }
    }

    /// Encrypts every record with the current key.
    fn reseal(&mut self, progress: &ProgressHook) -> io::Result<()> {
        let sealer = self.keyring.sealer();
        let mut reseal_record = |name: &[u8], sealed: &[u8]| {
            let plain = sealer.open(name, sealed).map_err(io::Error::other)?;
            sealer.seal(name, &zeroize::Zeroizing::new(plain))
        };
        self.backend.rewrite(&mut reseal_record, progress).inspect_err(|error| {
            tracing::error!(%error, "failed to re-encrypt Raft log");
        })
    }
}

pub(crate) fn deletions(entries: &BTreeMap<u64, u16>) -> impl Iterator<Item = Op> {
    entries.iter().flat_map(|(index, parts)| {
        (0..*parts).map(|part| Op::Delete(record::entry_name(*index, part)))
    })
}

fn clone_error(error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), error.to_string())
}
