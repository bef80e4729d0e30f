//! Checks whether containers can have user namespaces.

use std::path::Path;

use files::failed_to;

use super::Error;
use super::program::ShimProgram;
use super::trash::Trash;
use crate::shim::CHECK_USER_NAMESPACES;
use crate::user_namespace::IdRange;

/// It lies among the directories of containers, whose names never start with a dot.
const CHECK_DIR: &str = ".user-namespace";

/// Checks that the kernel and the file system of the containers support user namespaces, and that
/// `ids` overlaps no subordinate IDs of a host user, who could control the containers. Blocks.
pub(super) fn check(
    program: &ShimProgram,
    trash: &Trash,
    state_dir: &Path,
    ids: IdRange,
) -> Result<(), Error> {
    if this_process::is_in_user_namespace() {
        let reason = "the node itself runs in a user namespace: remove --userns-remap".to_owned();
        return Err(Error::UserNamespaces { reason });
    }
    for file in ["/etc/subuid", "/etc/subgid"] {
        // Hosts without subordinate IDs lack these files. Root can read existing ones.
        let subordinate_ids = std::fs::read_to_string(file).unwrap_or_default();
        if let Some(owner) = ids.overlapping_user(&subordinate_ids) {
            let reason = format!("the IDs {ids} overlap with those of {owner} in {file}");
            return Err(Error::UserNamespaces { reason });
        }
    }
    let dir = state_dir.join(CHECK_DIR);
    // A previous daemon may have crashed during the check.
    trash.discard(&dir);
    std::fs::create_dir(&dir).map_err(failed_to("create", &dir))?;
    // The shim program creates a user namespace, and mounts an idmapped layer in `dir`.
    let checked = program.run(CHECK_USER_NAMESPACES, &dir, &[ids.to_string()]);
    trash.discard(&dir);
    checked.map_err(|problem| Error::UserNamespaces {
        reason: format!(
            "{problem} (they require Linux 5.19, and a file system with idmapped mounts such as \
             ext4, XFS or Btrfs)"
        ),
    })
}
