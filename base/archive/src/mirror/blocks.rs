//! Finds and sends the changed blocks of a file, and verifies those of its copy.

use std::fs::File;
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::FileExt as _;

use poly1305::Poly1305;
use poly1305::universal_hash::{KeyInit as _, UniversalHash as _};
use rustix::fs::{SeekFrom, Stat};
use rustix::io::Errno;

use super::frame::{BLOCK_BYTES, Block, put_block, put_size};

/// Compares blocks by their Poly1305 tags. It is several times faster than a cryptographic digest, and no
/// program can construct a collision, because only the sender and the receiver see the key and the tags.
pub(super) struct Blocks {
    hasher: Poly1305,
    buffer: Vec<u8>,
}

impl Blocks {
    pub(super) fn new(key: &[u8; 32]) -> Self {
        Self {
            hasher: Poly1305::new(key.into()),
            buffer: vec![0; BLOCK_BYTES],
        }
    }

    /// Sends the blocks that differ from those `before`, and the size. Returns those that the receiver has then.
    pub(super) fn send(
        &mut self,
        file: &File,
        stat: &Stat,
        before: &[Block],
        out: &mut impl Write,
    ) -> io::Result<Box<[Block]>> {
        let size = u64::try_from(stat.st_size).unwrap_or_default();
        let has_holes = u64::try_from(stat.st_blocks).unwrap_or_default() * 512 < size;
        // A long write sets the time of the file at its start. This call waits for its end, which reading does not.
        next_data(file, 0)?;
        let mut before = before.iter().peekable();
        let (mut blocks, mut offset) = (Vec::new(), 0);
        loop {
            if has_holes {
                // A hole in the place of an earlier block is sent as zeroes.
                let known = before.peek().map_or(u64::MAX, |block| block.offset);
                let start = next_data(file, offset)?.min(known);
                offset = start - start % BLOCK_BYTES as u64;
            }
            if offset >= size {
                break;
            }
            let length = (size - offset).min(BLOCK_BYTES as u64) as usize;
            let data = &mut self.buffer[..length];
            fill(file, offset, data)?;
            let block = Block {
                offset,
                tag: tag(self.hasher.clone(), data),
            };
            let is_new = before.next_if(|known| known.offset == offset) != Some(&block);
            put_block(out, block, data, is_new)?;
            blocks.push(block);
            offset += BLOCK_BYTES as u64;
        }
        put_size(out, size)?;
        Ok(blocks.as_slice().into())
    }

    /// Whether a file has this block. `length` is at most [`BLOCK_BYTES`].
    pub(super) fn is_in(&mut self, file: &File, block: Block, length: usize) -> io::Result<bool> {
        let data = &mut self.buffer[..length];
        fill(file, block.offset, data)?;
        Ok(tag(self.hasher.clone(), data) == block.tag)
    }
}

fn tag(mut hasher: Poly1305, data: &[u8]) -> [u8; 16] {
    hasher.update_padded(data);
    // The padding consists of zeroes, which the data can end with too.
    hasher.update_padded(&(data.len() as u64).to_le_bytes());
    hasher.finalize().into()
}

/// The first offset from `offset` on that is not in a hole; the highest number if there is none.
fn next_data(file: &File, offset: u64) -> io::Result<u64> {
    match rustix::fs::seek(file, SeekFrom::Data(offset)) {
        Ok(start) => Ok(start),
        Err(Errno::NXIO) => Ok(u64::MAX),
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
