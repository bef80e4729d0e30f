//! Creates the archive of a layer from its files.

use std::io::{self, Write};
use std::path::Path;

use archive::{Descriptors, Ids, Node, Packed, Packer};
use oci::{Digest, Hasher};

/// The result of [`pack`]. The same files always have the same digest and size.
pub(crate) struct PackedLayer {
    pub(crate) digest: Digest,
    pub(crate) archive_bytes: u64,
    pub(crate) files: Packed,
}

/// Writes the archive of the layer in `dir`. An opaque layer hides all layers below it.
pub(crate) fn pack(dir: &Path, is_opaque: bool, out: impl Write) -> io::Result<PackedLayer> {
    let mut writer = HashingWriter { out, hasher: Hasher::default() };
    let root = Node::at(rustix::fs::CWD, dir)?;
    // `Descriptors` reopens files through `/proc/self/fd`. Default `Ids` leave owners unchanged.
    let packer = Packer::new(&mut writer, Descriptors::open()?, Ids::default());
    let files = packer.layer(&root, is_opaque)?;
    let (digest, archive_bytes) = writer.hasher.finish();
    Ok(PackedLayer { digest, archive_bytes, files })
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
