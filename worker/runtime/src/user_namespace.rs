//! User namespaces: root of a container is an unprivileged user of the host.
//!
//! Each container has its own user namespace. All of them map the same range of host IDs. Files on
//! disk keep their owners, which the kernel converts when a container uses an idmapped mount.
//!
//! The container's first process prepares the container with the privileges of the host, and enters
//! the user namespace last. Until then, its new files belong to the container's root user.

use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::str::FromStr;

use rustix::fs::{Mode, OFlags, open};
use rustix::io::Errno;
use rustix::mount::MountAttrFlags;
use rustix::pipe::{PipeFlags, pipe_with};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use rustix::thread::{
    LinkNameSpaceType, ThreadNameSpaceType, UnshareFlags, capabilities, move_into_link_name_space,
    move_into_thread_name_spaces,
};
use serde::{Deserialize, Serialize};

use crate::error::{ErrorContext, Result, RuntimeError, Step};
use crate::syscall::{self, Forked, MountAttributes, Scope, mount_setattr};
use crate::user::ID_MAX;

/// Host IDs of the users and groups in containers: ID 0 of a container is the first one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, derive_more::Display)]
#[display("{start}:{count}")]
pub struct IdRange {
    start: u32,
    count: u32,
}

const ROOT_ID: u32 = 0;
/// Number of IDs that images expect: distributions use IDs up to 65534.
const COUNT_MIN: u32 = 1 << 16;
/// Lowest first ID, because the lower ones belong to the users of the host.
const START_MIN: u32 = 1 << 16;
/// The default range is the highest sixteenth of the valid IDs.
const START_DEFAULT: u32 = 0x7800_0000;

impl Default for IdRange {
    /// The highest IDs, which no distribution uses for users, `/etc/subuid` or directory services.
    fn default() -> Self {
        Self { start: START_DEFAULT, count: ID_MAX - START_DEFAULT + 1 }
    }
}

impl FromStr for IdRange {
    type Err = String;

    /// Parses `default` or `START:COUNT`.
    fn from_str(text: &str) -> std::result::Result<Self, String> {
        if text == "default" {
            return Ok(Self::default());
        }
        let numbers = text
            .split_once(':')
            .and_then(|(start, count)| Some((start.parse().ok()?, count.parse().ok()?)));
        match numbers {
            Some((start, count))
                if start >= START_MIN
                    && count >= COUNT_MIN
                    && u64::from(start) + u64::from(count) <= u64::from(ID_MAX) + 1 =>
            {
                Ok(Self { start, count })
            }
            Some(_) | None => Err(format!(
                "it must be `default`, or START:COUNT with at least {COUNT_MIN} IDs from {START_MIN} to {ID_MAX}"
            )),
        }
    }
}

impl From<IdRange> for archive::Ids {
    fn from(ids: IdRange) -> Self {
        Self { first: ids.start, count: ids.count }
    }
}

impl IdRange {
    /// The host ID of root in containers.
    #[must_use]
    pub fn root(self) -> u32 {
        self.start
    }

    /// The user or group on the host for one in a container.
    fn host_id(self, id: u32) -> Result<u32> {
        if id < self.count {
            return Ok(self.start + id);
        }
        let reason = format!("containers of this node can use the IDs 0 to {}", self.count - 1);
        Err(RuntimeError::refuse(Step::User, id, reason))
    }

    /// Searches the text of `/etc/subuid` or `/etc/subgid` for a user with an overlapping range,
    /// who could control containers. Ranges of the user `swarmd` are meant for containers.
    pub(crate) fn overlapping_user(self, subordinate_ids: &str) -> Option<&str> {
        let start = u64::from(self.start);
        let end = u64::from(self.start) + u64::from(self.count);
        subordinate_ids.lines().find_map(|line| {
            let mut fields = line.trim().split(':');
            let owner = fields.next().filter(|owner| *owner != "swarmd")?;
            let first: u64 = fields.next()?.parse().ok()?;
            let count: u64 = fields.next()?.parse().ok()?;
            (first < end && start < first.saturating_add(count)).then_some(owner)
        })
    }
}

/// The user or group on the host for one in a container. Without `ids` they are the same.
pub fn host_id(ids: Option<IdRange>, id: u32) -> Result<u32> {
    // If the daemon itself runs in a user namespace, higher IDs do not exist.
    if let Some(last) = this_process::last_id().filter(|last| id > *last) {
        let reason = format!("this node runs in a user namespace with the IDs 0 to {last}");
        return Err(RuntimeError::refuse(Step::User, id, reason));
    }
    ids.map_or(Ok(id), |ids| ids.host_id(id))
}

/// The user namespace of a new container.
pub(crate) struct UserNamespace {
    user: OwnedFd,
    /// The container's own network namespace, which belongs to the user namespace: `ping` and
    /// similar programs need capabilities in it.
    network: Option<OwnedFd>,
    ids: IdRange,
}

/// Whether a new user namespace gets a network namespace that belongs to it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum OwnNetwork {
    Yes,
    No,
}

impl UserNamespace {
    /// Creates a user namespace, with a network namespace if requested.
    pub(crate) fn create(ids: IdRange, network: OwnNetwork) -> Result<Self> {
        let create = || -> std::io::Result<Self> {
            // A namespace needs a process until its descriptor is open, so a child waits in it.
            let (child_end, parent_end) = pipe_with(PipeFlags::CLOEXEC)?;
            let Forked::Parent(pid) = clone_unlimited(network)? else {
                // The read ends when the parent closes the pipe. The parent notices any failure.
                let _ = syscall::close_all_but(&[child_end.as_fd()]);
                let _ = rustix::io::read(&child_end, &mut [0]);
                syscall::exit_now(0)
            };
            let opened = Self::map_ids_and_open(pid, ids, network);
            drop(parent_end);
            syscall::reap(pid);
            opened
        };
        create().during(Step::Clone, "in a user namespace")
    }

    /// Writes the ID maps of the new process `pid`, and opens its namespaces.
    fn map_ids_and_open(pid: i32, ids: IdRange, network: OwnNetwork) -> std::io::Result<Self> {
        let map = format!("0 {} {}", ids.start, ids.count);
        std::fs::write(format!("/proc/{pid}/uid_map"), &map)?;
        std::fs::write(format!("/proc/{pid}/gid_map"), &map)?;
        let namespace = |kind: &str| {
            let flags = OFlags::RDONLY | OFlags::CLOEXEC;
            open(format!("/proc/{pid}/ns/{kind}"), flags, Mode::empty())
        };
        Ok(Self {
            user: namespace("user")?,
            network: (network == OwnNetwork::Yes).then(|| namespace("net")).transpose()?,
            ids,
        })
    }

    /// Descriptors that the init process needs.
    pub(crate) fn descriptors(&self) -> impl Iterator<Item = &OwnedFd> {
        [&self.user].into_iter().chain(&self.network)
    }

    /// Gives all files that this process creates from now on to the container's root. They could
    /// not be created in an idmapped mount otherwise.
    pub(crate) fn create_files_as_root(&self) -> Result<()> {
        create_files_as_root(self.ids)
    }

    /// Enters the container's own network namespace, if there is one.
    pub(crate) fn enter_network(&self) -> rustix::io::Result<()> {
        let Some(network) = &self.network else { return Ok(()) };
        move_into_link_name_space(network.as_fd(), Some(LinkNameSpaceType::Network))
    }

    /// Makes a detached mount idmapped: a file whose owner on disk has the ID N belongs to the user
    /// N of the container.
    pub(crate) fn map_owners(&self, mount: &OwnedFd) -> rustix::io::Result<()> {
        let attributes = MountAttributes {
            set: u64::from(MountAttrFlags::MOUNT_ATTR_IDMAP.bits()),
            user_namespace: u64::from(self.user.as_raw_fd().cast_unsigned()),
            ..MountAttributes::default()
        };
        mount_setattr(mount, attributes, Scope::Tree)
    }

    /// Like [`Self::map_owners`], but file systems without support, such as NFS, stay unmapped.
    pub(crate) fn map_owners_if_supported(&self, mount: &OwnedFd) -> rustix::io::Result<()> {
        match self.map_owners(mount) {
            Err(Errno::INVAL) => Ok(()),
            mapped => mapped,
        }
    }

    /// Makes this process root of the user namespace, without any privileges on the host. Its
    /// mounts and hostname are copied to namespaces that belong to the container, which can neither
    /// remove the mounts nor see what they cover.
    pub(crate) fn enter(&self) -> Result<()> {
        let enter = || -> rustix::io::Result<()> {
            move_into_link_name_space(self.user.as_fd(), Some(LinkNameSpaceType::User))?;
            syscall::set_ids(ROOT_ID, ROOT_ID)?;
            syscall::unshare(UnshareFlags::NEWNS | UnshareFlags::NEWUTS)
        };
        enter().during(Step::Privileges, "user namespace")
    }
}

/// Gives all files that this process creates from now on to root of a user namespace.
pub(crate) fn create_files_as_root(ids: IdRange) -> Result<()> {
    let own = || -> rustix::io::Result<()> {
        syscall::set_file_ids(ids.start, ids.start);
        // Changing the file system UID has cleared the effective capabilities for files.
        syscall::set_capabilities(capabilities(None)?.permitted.bits())
    };
    own().during(Step::Privileges, "owner of new files")
}

/// Makes this process root of the user namespace of a container's process.
pub(crate) fn join(process: &OwnedFd) -> Result<()> {
    move_into_thread_name_spaces(process.as_fd(), ThreadNameSpaceType::USER)
        .and_then(|()| syscall::set_ids(ROOT_ID, ROOT_ID))
        .during(Step::Privileges, "user namespace")
}

/// Creates a process in a new user namespace, with three rlimits lifted meanwhile. The kernel caps
/// a namespace's total use of these resources at its creator's limits, which would restrict the
/// container's `--ulimit`.
fn clone_unlimited(network: OwnNetwork) -> rustix::io::Result<Forked> {
    const CAPPED: [Resource; 3] = [Resource::Memlock, Resource::Msgqueue, Resource::Sigpending];
    let unlimited = Rlimit { current: None, maximum: None };
    let previous_limits = CAPPED.map(getrlimit);
    for resource in CAPPED {
        // Without the right to raise it, the inherited limit applies.
        let _ = setrlimit(resource, unlimited);
    }
    let network_flag = if network == OwnNetwork::Yes { libc::CLONE_NEWNET } else { 0 };
    let forked = syscall::clone3(libc::CLONE_NEWUSER | network_flag, None);
    for (resource, limit) in CAPPED.into_iter().zip(previous_limits) {
        // Lowering a limit again does not fail.
        let _ = setrlimit(resource, limit);
    }
    forked
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_are_parsed_and_limited() {
        for (text, expected) in [
            ("default", Some("2013265920:134217728")),
            ("100000:65536", Some("100000:65536")),
            // This range ends exactly at `ID_MAX`.
            ("65536:2147418112", Some("65536:2147418112")),
            ("65536:2147418113", None),
            ("65535:65536", None),
            ("100000:65535", None),
            ("4294967295:4294967295", None),
            ("100000", None),
            ("a:b", None),
            ("-1:65536", None),
            ("", None),
        ] {
            let range = text.parse::<IdRange>().ok();
            assert_eq!(range.map(|range| range.to_string()).as_deref(), expected, "{text}");
        }
    }

    #[test]
    fn ids_outside_the_range_are_rejected() {
        let ids: IdRange = "100000:65536".parse().unwrap();
        assert_eq!(host_id(Some(ids), 0), Ok(100_000));
        assert_eq!(host_id(Some(ids), 65_535), Ok(165_535));
        let error = host_id(Some(ids), 65_536).unwrap_err();
        assert!(error.to_string().contains("0 to 65535"), "{error}");
        assert_eq!(host_id(None, 65_536), Ok(65_536));
    }

    #[test]
    fn subordinate_ids_of_users_are_found() {
        let ids: IdRange = "200000:65536".parse().unwrap();
        // The range ends with 265535. Each line is `USER:FIRST:COUNT`.
        for (file, expected) in [
            ("", None),
            ("ada:100000:65536\n", None),
            ("ada:100000:65536\nbob:265535:65536", Some("bob")),
            ("bob:265536:65536", None),
            ("ada:100000:100000", None),
            ("ada:100000:100001", Some("ada")),
            ("swarmd:200000:65536", None),
            ("ada:200000:many\n# comment", None),
        ] {
            assert_eq!(ids.overlapping_user(file), expected, "{file:?}");
        }
    }
}
