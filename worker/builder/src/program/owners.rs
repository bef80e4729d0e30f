//! Restores the owners that files had inside a user namespace, after a program has written them.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;

use archive::{Descriptors, Ids, Node};
use rustix::fs::{
    AtFlags, FileType, Gid, Mode, Uid, XattrFlags, chownat, fchmod, fgetxattr, fsetxattr,
};

use crate::walk::{Next, walk};

/// The extended attribute with the capabilities of a program.
const CAPABILITY: &str = "security.capability";
/// Size of the attribute in revision 2. Revision 3, which a program in a user namespace writes,
/// appends the ID of that namespace's root, and is only valid there.
const CAPABILITY_BYTES: usize = 20;

/// Maps the owners of all files from the host IDs `ids` back to container IDs, which images store.
pub(super) fn restore(layer: &Path, ids: Ids) -> io::Result<()> {
    let root = Node::at(rustix::fs::CWD, layer)?;
    let descriptors = Descriptors::open()?;
    restore_file(&root, ids, &descriptors)?;
    let mut seen_inodes = BTreeSet::new();
    walk(&root.into(), &mut |_path, file| {
        let stat = file.stat();
        // A file with hard links is mapped only once: a second time would make root its owner.
        let has_one_name = file.is_directory() || stat.st_nlink < 2;
        if has_one_name || seen_inodes.insert(stat.st_ino) {
            restore_file(file.open_node()?.as_ref(), ids, &descriptors)?;
        }
        Ok(Next::Enter)
    })
}

fn restore_file(node: &Node, ids: Ids, descriptors: &Descriptors) -> io::Result<()> {
    let stat = node.stat();
    // IDs outside of the range become root: the host's root owns the whiteouts of overlayfs.
    let unmap = |id: u32| id.checked_sub(ids.first).filter(|id| *id < ids.count).unwrap_or(0);
    let uid = Uid::from_raw(unmap(stat.st_uid));
    let gid = Gid::from_raw(unmap(stat.st_gid));
    let change_owner = || chownat(node, c"", Some(uid), Some(gid), AtFlags::EMPTY_PATH);
    if node.kind() != FileType::RegularFile {
        return Ok(change_owner()?);
    }
    // `chown` clears capabilities and the setuid and setgid bits, so they are set again.
    let file = node.open_file(descriptors)?;
    // The buffer also has room for revision 3. Any error counts as a missing attribute.
    let mut capability = [0; 2 * CAPABILITY_BYTES];
    let has_capability = fgetxattr(&file, CAPABILITY, &mut capability).is_ok();
    change_owner()?;
    fchmod(&file, Mode::from_raw_mode(stat.st_mode))?;
    if has_capability {
        // The fourth byte is the revision. Revision 2 is valid outside of this user namespace.
        capability[3] = 2;
        fsetxattr(&file, CAPABILITY, &capability[..CAPABILITY_BYTES], XattrFlags::empty())?;
    }
    Ok(())
}
