//! Applies *passes* to the copy of a directory, such as a volume that moves. Each has the changes
//! since the previous one. No other program may use the copy, and no pass can leave it.

use std::io::{self, ErrorKind, Read};
use std::panic::resume_unwind;
use std::path::Path;

use oci::printable;

use super::frame::{BLOCK_BYTES, Frame, Part, get_part};
use super::writer::{Queue, Step, Writer};
use super::{Base, Clones};
use crate::{Entry, Error, Kind, Tree, components};

/// Receives the passes for one copy.
pub struct Receiver {
    creator: Creator,
    writer: Writer,
}

impl Receiver {
    /// Uses the empty directory `path`, which error messages call `what`. `trash`, on the same file
    /// system, receives removed directories.
    pub fn new(path: &Path, trash: &Path, what: &str) -> Result<Self, Error> {
        // Each of the two threads needs its own tree. An exact one keeps all metadata.
        let tree = || Tree::exact(path, trash, what);
        Ok(Self {
            creator: Creator {
                tree: tree()?,
                what: what.to_owned(),
                buffer: vec![0; BLOCK_BYTES],
                base: None,
                clones: None,
                cloned_paths: vec![],
            },
            writer: Writer { tree: tree()?, what: what.to_owned() },
        })
    }

    /// Accepts the clones of a sender with the same `clones`.
    #[must_use]
    pub fn with_clones(mut self, clones: Option<Clones>) -> Self {
        self.creator.clones = clones;
        self
    }

    /// Accepts the links of a sender with the same `base`.
    #[must_use]
    pub fn with_base(mut self, base: Option<Base>) -> Self {
        self.creator.base = base;
        self
    }

    /// After a last pass, empties the clones that it has made, which the next passes repeat anyway.
    /// Their originals keep changing, and each write to a shared block would take a new one.
    pub fn release_clones(&mut self) -> Result<(), Error> {
        let creator = &mut self.creator;
        for path in std::mem::take(&mut creator.cloned_paths) {
            let (_parents, name) = creator.enter(&path)?;
            let emptied = creator.tree.existing_file(name)?.set_len(0);
            emptied.map_err(|error| Error::file("shrink", Path::new(&creator.what), error))?;
        }
        Ok(())
    }

    /// Applies the next pass. This thread creates the entries, and a second one fills them.
    pub fn pass(&mut self, input: &mut impl Read) -> Result<(), Error> {
        let Self { creator, writer } = self;
        let (queue, batches) = Queue::new();
        std::thread::scope(|scope| {
            let builder = std::thread::Builder::new().name("volume writer".to_owned());
            let writing = builder
                .spawn_scoped(scope, || writer.run(batches))
                .map_err(|error| Error::file("write", Path::new(&creator.what), error))?;
            let created = creator.apply_pass(input, queue);
            // The writer's error wins, because the creator only sees that the queue is closed.
            writing.join().unwrap_or_else(|panic| resume_unwind(panic)).and(created)
        })
    }

    /// Sets the modes and times of the directories, after a pass without changes. Further passes
    /// can follow.
    pub fn finish(&mut self) -> Result<(), Error> {
        self.creator.tree.finish()
    }
}

/// Reads a pass, and creates and removes its entries.
struct Creator {
    tree: Tree,
    what: String,
    buffer: Vec<u8>,
    base: Option<Base>,
    clones: Option<Clones>,
    /// The files that the latest pass has cloned.
    cloned_paths: Vec<Vec<u8>>,
}

impl Creator {
    fn apply_pass(&mut self, input: &mut impl Read, mut queue: Queue) -> Result<(), Error> {
        self.cloned_paths.clear();
        loop {
            match Frame::read(input).map_err(|error| unreadable(&self.what, error))? {
                Frame::Begin(hash_key) => queue.push(Step::Begin(hash_key))?,
                Frame::Create(entry) if entry.kind == Kind::File => {
                    let (_parents, name) = self.enter(&entry.path)?;
                    let new_file = self.tree.file(name)?;
                    queue.push(Step::Open { file: new_file, entry, known_size: Some(0) })?;
                    self.queue_blocks(input, &mut queue)?;
                }
                Frame::Create(entry) => self.create_other(&entry)?,
                Frame::Update(entry) => {
                    let (_parents, name) = self.enter(&entry.path)?;
                    let file = self.tree.existing_file(name)?;
                    queue.push(Step::Open { file, entry, known_size: None })?;
                    self.queue_blocks(input, &mut queue)?;
                }
                Frame::Clone(entry, number) => self.take_clone(entry, number)?,
                Frame::Link(path) => {
                    let (_parents, name) = self.enter(&path)?;
                    let Some(base) = &self.base else {
                        return Err(unreadable(&self.what, ErrorKind::InvalidData.into()));
                    };
                    self.tree.linked_file(base.directory(), &path, name)?;
                }
                Frame::Remove(path) => {
                    let (_parents, name) = self.enter(&path)?;
                    self.tree.remove(name)?;
                }
                Frame::End => return queue.flush(),
            }
        }
    }

    fn take_clone(&mut self, entry: Entry, number: u64) -> Result<(), Error> {
        let (_parents, name) = self.enter(&entry.path)?;
        let Some(clones) = &self.clones else {
            return Err(unreadable(&self.what, ErrorKind::InvalidData.into()));
        };
        let file = self.tree.moved_file(clones.directory(), &Clones::name(number), name)?;
        self.tree.finish_file(&file, &entry)?;
        self.cloned_paths.push(entry.path);
        Ok(())
    }

    /// Creates an entry that is not a regular file. The empty path is the root of the copy.
    fn create_other(&mut self, entry: &Entry) -> Result<(), Error> {
        if entry.path.is_empty() && entry.kind == Kind::Directory {
            return self.tree.root_directory(entry);
        }
        let (parents, name) = self.enter(&entry.path)?;
        self.tree.create_other(&parents, name, entry)
    }

    /// Changes to the parent directory of an entry. Returns the components of that directory, and
    /// the name of the entry.
    fn enter<'p>(&mut self, path: &'p [u8]) -> Result<(Vec<&'p [u8]>, &'p [u8]), Error> {
        let bad = |reason: &str| Error::BadEntry {
            what: self.what.clone(),
            entry: printable(path),
            reason: reason.to_owned(),
        };
        let mut names = components(path).map_err(|error| bad(error.reason()))?;
        let name = names.pop().ok_or_else(|| bad("has no name"))?;
        self.tree.enter(&names)?;
        Ok((names, name))
    }

    /// Queues the blocks of a file and its size for the writer. Unchanged blocks have no data.
    fn queue_blocks(&mut self, input: &mut impl Read, queue: &mut Queue) -> Result<(), Error> {
        loop {
            let part = get_part(input, &mut self.buffer);
            match part.map_err(|error| unreadable(&self.what, error))? {
                Part::Block { block, length, data } => {
                    queue.push(Step::Block { block, length, data: data.map(<[u8]>::to_vec) })?;
                }
                Part::Size(final_size) => return queue.push(Step::Close { final_size }),
            }
        }
    }
}

fn unreadable(what: &str, source: io::Error) -> Error {
    let what = what.to_owned();
    if source.kind() == ErrorKind::UnexpectedEof {
        Error::Truncated { what }
    } else {
        Error::Read { what, source }
    }
}
