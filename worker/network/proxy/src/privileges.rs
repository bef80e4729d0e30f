//! Gives up the privileges that the process has inherited from the daemon.

use rustix::io::{Errno, Result};
use rustix::process::{DumpableBehavior, Gid, Uid, geteuid, set_dumpable_behavior};
use rustix::thread::{
    CapabilitySet, CapabilitySets, set_capabilities, set_no_new_privs, set_thread_groups,
    set_thread_res_gid, set_thread_res_uid,
};

/// The user and group ID of the process. Debian reserves 65000 to 65533, and within that range,
/// container images use only IDs from 65532 on, so no other process should have it.
const UNPRIVILEGED_ID: u32 = 65_087;

/// Switches from root to an unprivileged user, and drops all capabilities. Must be called before
/// any other thread exists, because each thread has its own credentials.
pub(crate) fn give_up() -> Result<()> {
    if geteuid().is_root() {
        let uid = Uid::from_raw(UNPRIVILEGED_ID);
        let gid = Gid::from_raw(UNPRIVILEGED_ID);
        // A user namespace can forbid changing the groups (PERM), and may map no ID but root
        // (INVAL). The process then stays root, without capabilities.
        tolerate(Errno::PERM, set_thread_groups(&[]))?;
        tolerate(Errno::INVAL, set_thread_res_gid(gid, gid, gid))?;
        tolerate(Errno::INVAL, set_thread_res_uid(uid, uid, uid))?;
    }
    let none = CapabilitySet::empty();
    set_capabilities(None, CapabilitySets { effective: none, permitted: none, inheritable: none })?;
    set_no_new_privs(true)?;
    // No dump may reveal the private keys. This comes last, because a new user resets the flag.
    set_dumpable_behavior(DumpableBehavior::NotDumpable)
}

fn tolerate(expected: Errno, result: Result<()>) -> Result<()> {
    if result == Err(expected) { Ok(()) } else { result }
}
