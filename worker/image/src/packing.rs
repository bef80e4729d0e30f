//! Creates the archive of a layer from its files.

use std::io::{self, Write};
use std::path::Path;

use archive::{Descriptors, Ids, Node, Packed, Packer};
use oci::{Digest, Hasher};

/// Writes the archive of a layer. An opaque layer hides all layers below it. Returns the archive's
/// digest and size, which are reproducible, and the number and size of the packed files.
pub(crate) fn pack(
    files: &Path,
    is_opaque: bool,
    out: impl Write,
) -> io::Result<(Digest, u64, Packed)> {
    let mut writer = HashingWriter { out, hasher: Hasher::default() };
    let root = Node::at(rustix::fs::CWD, files)?;
    // The packer reopens files through `/proc/self/fd`. The default `Ids` leave owners unchanged.
    let packer = Packer::new(&mut writer, Descriptors::open()?, Ids::default());
    let packed = packer.layer(&root, is_opaque)?;
    let (digest, bytes) = writer.hasher.finish();
    Ok((digest, bytes, packed))
}

struct HashingWriter<W> {
    out: W,
    hasher: Hasher,
}

impl<W: Write> Write for HashingWriter<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.out.write(bytes)?;
        self.hasher.update(&bytes[..written]);
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}
