//! Handles the mounts in a container's [`Tree`]: single files, and file systems of the kernel.
//!
//! The extracting process has rights that the container lacks, such as opening any device. The
//! container can replace a name at any time, so each check applies to a descriptor.

use std::fs::File;
use std::io::{self, Seek as _};
use std::os::fd::OwnedFd;

use rustix::fs::{FileType, OFlags};
use rustix::io::Errno;

use super::Tree;
use crate::{Descriptors, Error, Node};

impl Tree {
    /// Marks the root as that of a container. `descriptors` were opened before this process has
    /// entered it.
    #[must_use]
    pub fn in_container(self, descriptors: Descriptors) -> Self {
        Self { container_descriptors: Some(descriptors), ..self }
    }

    /// Refuses a directory such as a container's `/proc`. Entries would change the owners and modes
    /// of its directories, some of which all containers share with the node.
    pub(super) fn refuse_kernel_directory(&self, name: &[u8], dir: &OwnedFd) -> Result<(), Error> {
        if self.container_descriptors.is_none() {
            return Ok(());
        }
        let is_of_kernel = || Node::new(dir.try_clone()?)?.is_of_kernel();
        if is_of_kernel().map_err(|error| Error::file("look into", &self.path, error))? {
            return Err(self.bad_entry(&self.path_of(name), "belongs to the kernel"));
        }
        Ok(())
    }

    /// Copies the content of `source` into the mount point `name`. If that is not a regular file,
    /// the error is `BUSY`, as for a rename.
    pub(super) fn overwrite(&self, mut source: &File, name: &[u8]) -> io::Result<()> {
        let node = Node::at(self.current(), name)?;
        if node.kind() != FileType::RegularFile || node.is_of_kernel()? {
            return Err(Errno::BUSY.into());
        }
        let access = OFlags::WRONLY | OFlags::TRUNC;
        let mut target = match &self.container_descriptors {
            Some(descriptors) => node.reopen(descriptors, access)?,
            None => node.reopen(&Descriptors::open()?, access)?,
        };
        source.rewind()?;
        io::copy(&mut source, &mut target).map(drop)
    }
}
