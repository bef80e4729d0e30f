//! Decodes consecutive zstd frames and verifies their checksums.

use std::io::{self, BufRead, Read};

use ::zstd::stream::raw::{DParameter, Decoder, Operation};

use super::input::Input;

/// Binary logarithm of the maximum window size in bytes: 128 MiB, as in the zstd program.
const WINDOW_LOG_MAX: u32 = 27;

pub(super) struct ZstdReader<R> {
    input: Input<R>,
    decoder: Decoder<'static>,
    /// Whether a frame is unfinished, so that the end of the input means truncation.
    in_frame: bool,
}

impl<R: Read> ZstdReader<R> {
    pub(super) fn new(input: Input<R>) -> io::Result<Self> {
        let mut decoder = Decoder::new()?;
        decoder.set_parameter(DParameter::WindowLogMax(WINDOW_LOG_MAX))?;
        Ok(Self { input, decoder, in_frame: false })
    }

    pub(super) fn input(&self) -> &Input<R> {
        &self.input
    }
}

impl<R: Read> Read for ZstdReader<R> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        if buf.is_empty() {
            return Ok(0);
        }
        loop {
            let available = self.input.fill_buf()?;
            let is_end = available.is_empty();
            if is_end && !self.in_frame {
                return Ok(0);
            }
            let status = self.decoder.run_on_buffers(available, buf)?;
            self.input.consume(status.bytes_read);
            // zstd reports zero exactly when it has decoded and returned a complete frame.
            self.in_frame = status.remaining > 0;
            if status.bytes_written > 0 {
                return Ok(status.bytes_written);
            }
            if is_end && self.in_frame {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
    }
}
