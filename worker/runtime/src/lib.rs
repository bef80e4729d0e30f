//! Container runtime: namespaces, cgroups, overlayfs, seccomp, and shims.
//!
//! The daemon creates containers through [`client::Runtime`], which starts one [`shim`] per
//! container. The shim creates the container, is its parent, records its output and exit status,
//! and keeps running while the daemon restarts. The client and the shim are in this crate, so that
//! their shared formats ([`state`], [`control`], [`log`]) are defined once. The shim starts no
//! async runtime. It reports a [`RuntimeError`], which the client wraps in its own [`Error`].
//!
//! Requires Linux 5.10 and root. User namespaces require Linux 5.19.

mod apparmor;
mod capability;
mod cgroup;
pub mod client;
mod container_root;
pub mod control;
mod error;
pub mod files;
pub mod fuzz;
mod init;
pub mod log;
mod process;
mod quota;
mod rootfs;
mod seccomp;
pub mod secrets;
mod selinux;
pub mod shim;
pub mod spec;
pub mod state;
mod syscall;
mod user;
pub mod user_namespace;
pub mod volume;

pub use cgroup::{Disk, Limits, Unsupported, Usage};
pub use client::{
    Container, ContainerNetwork, ContainerStatistics, Error, ExecEvent, ExecProcess, ExecResult,
    FileTransfer, OomKills, Runtime, RuntimeOptions,
};
pub use error::{RuntimeError, Step};
pub use fd_socket::ProgramSource;
pub use rootfs::{ContentFile, LayerMount, overlay_failure};
pub use selinux::SelinuxLabels;
pub use spec::RuntimeSpec;
pub use state::ExitStatus;
pub use syscall::boot_time_ms;
