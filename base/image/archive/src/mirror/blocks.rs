//! Finds and sends the changed blocks of a file, and verifies those of its copy. A *pass* is one
//! round of sending the changes of a directory.

use std::fs::File;
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::FileExt as _;

use ring::aead::{AES_128_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use rustix::fs::{SeekFrom, Stat};
use rustix::io::Errno;

use super::frame::{BLOCK_BYTES, Block, Key, Tag, put_block, put_size};

/// The unit of `st_blocks`.
const STAT_BLOCK_BYTES: u64 = 512;

/// Compares blocks by their AES-GCM tags. That is several times faster than a cryptographic digest,
/// and no program can construct a collision, because only the sender and the receiver see the key
/// and the tags. The nonce can be constant, because the ciphertext is discarded.
pub(super) struct Blocks {
    key: LessSafeKey,
    buffer: Vec<u8>,
    ciphertext: Vec<u8>,
}

impl Blocks {
    pub(super) fn new(key: &Key) -> Self {
        let key = UnboundKey::new(&AES_128_GCM, key).expect("the key has the size of the cipher");
        Self {
            key: LessSafeKey::new(key),
            ciphertext: vec![0; BLOCK_BYTES],
            buffer: vec![0; BLOCK_BYTES],
        }
    }

    /// Sends the blocks of a file and then its size. Blocks that are among the `old_blocks` of the
    /// previous pass are sent without data. Returns the blocks that the receiver has afterwards.
    pub(super) fn send(
        &mut self,
        file: &File,
        stat: &Stat,
        old_blocks: &[Block],
        out: &mut impl Write,
    ) -> io::Result<Box<[Block]>> {
        let size = u64::try_from(stat.st_size).unwrap_or_default();
        let has_holes = u64::try_from(stat.st_blocks).unwrap_or_default() * STAT_BLOCK_BYTES < size;
        // A write sets the file's time when it starts, so the next pass would miss the rest of a
        // write in progress. Unlike a read, `SEEK_DATA` waits for that write to end.
        next_data(file, 0)?;
        let mut old_blocks = old_blocks.iter().peekable();
        let mut blocks = Vec::new();
        let mut offset = 0;
        loop {
            if has_holes {
                // Holes are skipped, unless the copy has a block there, which must be zeroed.
                let old_offset = old_blocks.peek().map(|block| block.offset);
                let Some(start) = next_data(file, offset)?.into_iter().chain(old_offset).min()
                else {
                    break;
                };
                offset = start - start % BLOCK_BYTES as u64;
            }
            if offset >= size {
                break;
            }
            let length = (size - offset).min(BLOCK_BYTES as u64) as usize;
            let data = &mut self.buffer[..length];
            fill(file, offset, data)?;
            let ciphertext = &mut self.ciphertext[..length];
            ciphertext.copy_from_slice(data);
            let block = Block { offset, tag: compute_tag(&self.key, ciphertext) };
            let is_new = old_blocks.next_if(|old| old.offset == offset) != Some(&block);
            put_block(out, block, data, is_new)?;
            blocks.push(block);
            offset += BLOCK_BYTES as u64;
        }
        put_size(out, size)?;
        Ok(blocks.as_slice().into())
    }

    /// Whether the `length` bytes (at most [`BLOCK_BYTES`]) at the block's offset have its tag.
    pub(super) fn file_has_block(
        &mut self,
        file: &File,
        block: Block,
        length: usize,
    ) -> io::Result<bool> {
        let data = &mut self.buffer[..length];
        fill(file, block.offset, data)?;
        Ok(compute_tag(&self.key, data) == block.tag)
    }
}

/// Computes the tag of a block. Overwrites `data` with its ciphertext.
fn compute_tag(key: &LessSafeKey, data: &mut [u8]) -> Tag {
    let nonce = Nonce::assume_unique_for_key([0; 12]);
    let sealed = key.seal_in_place_separate_tag(nonce, Aad::empty(), data);
    let mut tag = [0; 16];
    tag.copy_from_slice(sealed.expect("a block is small enough").as_ref());
    tag
}

/// The first offset from `offset` on that is not in a hole, if there is one.
fn next_data(file: &File, offset: u64) -> io::Result<Option<u64>> {
    match rustix::fs::seek(file, SeekFrom::Data(offset)) {
        Ok(start) => Ok(Some(start)),
        Err(Errno::NXIO) => Ok(None),
        Err(errno) => Err(errno.into()),
    }
}

/// Fills the buffer, with zeroes if the file has become shorter. The next pass notices that.
fn fill(file: &File, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
    let mut filled = 0;
    while filled < buffer.len() {
        match file.read_at(&mut buffer[filled..], offset + filled as u64) {
            Ok(0) => break,
            Ok(count) => filled += count,
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    buffer[filled..].fill(0);
    Ok(())
}
