//! Decodes gzip files with one or more members (concatenated streams), and ignores trailing data.

use std::io::{self, Read};

use flate2::bufread::GzDecoder;

use super::input::Input;

/// The first bytes of each member.
const MAGIC: [u8; 2] = [0x1f, 0x8b];

pub(super) struct GzipReader<R> {
    member: GzDecoder<Input<R>>,
}

impl<R: Read> GzipReader<R> {
    pub(super) fn new(input: Input<R>) -> Self {
        Self { member: GzDecoder::new(input) }
    }

    pub(super) fn input(&self) -> &Input<R> {
        self.member.get_ref()
    }
}

impl<R: Read> Read for GzipReader<R> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        loop {
            let n = self.member.read(buf)?;
            let has_member_ended = n == 0 && !buf.is_empty();
            if !has_member_ended || self.member.get_mut().peek(MAGIC.len())? != MAGIC {
                return Ok(n);
            }
            // Another member follows. The decoder can only be reset by replacing its input, so the
            // input is taken out and put back.
            let input = self.member.reset(Input::empty());
            self.member.reset(input);
        }
    }
}
