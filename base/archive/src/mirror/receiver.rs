//! Applies passes to a directory that no other program uses. No change leaves it.

use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use oci::printable;

use super::blocks::Blocks;
use super::frame::{BLOCK_BYTES, Frame, Part, get_part};
use crate::{Entry, Error, Kind, Tree, components};

/// Receives the passes for one copy.
pub struct Receiver {
    tree: Tree,
    what: String,
    buffer: Vec<u8>,
    blocks: Blocks,
}

impl Receiver {
    /// Uses the empty directory `path`, which error messages call `what`. `trash`, on the same file system,
    /// receives removed directories.
    pub fn new(path: &Path, trash: &Path, what: &str) -> Result<Self, Error> {
        Ok(Self {
            tree: Tree::exact(path, trash, what)?,
            what: what.to_owned(),
            buffer: vec![0; BLOCK_BYTES],
            // Each pass begins with the real key.
            blocks: Blocks::new(&[0; 16]),
        })
    }

    /// Applies the next pass.
    pub fn pass(&mut self, input: &mut impl Read) -> Result<(), Error> {
        loop {
            match Frame::read(input).map_err(|error| unreadable(&self.what, error))? {
                Frame::Begin(key) => self.blocks = Blocks::new(&key),
                Frame::Create(entry) => self.create(&entry, input)?,
                Frame::Update(entry) => {
                    let name = self.enter(&entry.path)?.1;
                    let file = self.tree.existing_file(name)?;
                    self.content(&file, &entry, None, input)?;
                }
                Frame::Remove(path) => {
                    let name = self.enter(&path)?.1;
                    self.tree.remove(name)?;
                }
                Frame::End => return Ok(()),
            }
        }
    }

    /// Sets the modes and times of the directories, after the last pass.
    pub fn finish(self) -> Result<(), Error> {
        self.tree.finish()
    }

    fn create(&mut self, entry: &Entry, input: &mut impl Read) -> Result<(), Error> {
        if entry.path.is_empty() && entry.kind == Kind::Directory {
            return self.tree.root_directory(entry);
        }
        let (parents, name) = self.enter(&entry.path)?;
        if entry.kind != Kind::File {
            return self.tree.create_other(&parents, name, entry);
        }
        let file = self.tree.file(name)?;
        self.content(&file, entry, Some(0), input)
    }

    /// Changes to the directory of an entry. Returns its path, and the name of the entry.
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

    /// Writes and verifies the blocks of a file, and sets its metadata. `size` is its present one, if that is known.
    fn content(
        &mut self,
        file: &File,
        entry: &Entry,
        mut size: Option<u64>,
        input: &mut impl Read,
    ) -> Result<(), Error> {
        let what = &self.what;
        let failed = |error: io::Error| Error::file("write a file of", Path::new(what), error);
        loop {
            match get_part(input, &mut self.buffer).map_err(|error| unreadable(what, error))? {
                Part::Block {
                    block,
                    length,
                    data,
                } => {
                    if let Some(data) = data {
                        file.write_all_at(data, block.offset).map_err(failed)?;
                        let end = block.offset.saturating_add(length as u64);
                        size = size.map(|size| size.max(end));
                    }
                    if !self.blocks.is_in(file, block, length).map_err(failed)? {
                        return Err(Error::BadEntry {
                            what: what.clone(),
                            entry: printable(&entry.path),
                            reason: "differs from the original".to_owned(),
                        });
                    }
                }
                Part::Size(last) => {
                    if size != Some(last) {
                        file.set_len(last).map_err(failed)?;
                    }
                    return self.tree.finish_file(file, entry);
                }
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
