//! Runs programs of the host that prepare the container's file system, such as those of GPU
//! vendors.
//!
//! They correspond to the `createContainer` hooks of the OCI runtime specification: a hook sees the
//! host's file system, with the container's one below `rootfs` in the container's directory.

use std::ffi::CString;
use std::io::{Read as _, Seek as _, Write as _};
use std::os::fd::OwnedFd;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::{CWD, MemfdFlags, Mode, OFlags, memfd_create, openat};
use rustix::process::{Pid, PidfdFlags, WaitOptions, chroot, fchdir, getcwd, pidfd_open, waitpid};
use rustix::stdio::{dup2_stderr, dup2_stdin, dup2_stdout};
use rustix::thread::UnshareFlags;

use super::mount::{attach, clone_tree};
use crate::error::{ErrorContext, Result, RuntimeError, Step};
use crate::selinux;
use crate::spec::Hook;
use crate::state::{ROOTFS_DIR, ShimConfig};
use crate::syscall::{self, Forked};

/// Time limit for a hook without its own.
const TIMEOUT_DEFAULT_SECONDS: u32 = 30;
/// Maximum length of the output in an error message.
const OUTPUT_BYTES_MAX: u64 = 1000;
const OCI_VERSION: &str = "1.2.0";
/// As in a shell, the exit code of a hook that could not be executed.
const NOT_EXECUTED: i32 = 127;

/// The host as seen by hooks, opened before the root is changed.
pub(super) struct Host {
    /// One detached copy of the host's mounts for each hook, because each can be attached once.
    trees: Vec<OwnedFd>,
    /// Path of the container's directory, which is the bundle in OCI terms.
    bundle: String,
    /// State of the container, for the standard input of hooks.
    state: Vec<u8>,
}

impl Host {
    /// Writes the bundle's configuration and opens the host's file system.
    pub(super) fn open(config: &ShimConfig) -> Result<Self> {
        let prepare = || -> std::io::Result<Self> {
            let bundle = getcwd(Vec::new())?.to_string_lossy().into_owned();
            // Hooks need the PID on the host, which `getpid` hides. This `/proc` is the host's.
            let pid: u32 = std::fs::read_link("/proc/self")?.to_string_lossy().parse().unwrap_or(0);
            // Hooks find the container's root in this minimal configuration.
            let spec =
                serde_json::json!({ "ociVersion": OCI_VERSION, "root": { "path": ROOTFS_DIR } });
            std::fs::write("config.json", spec.to_string())?;
            let state = serde_json::json!({
                "ociVersion": OCI_VERSION,
                "id": config.id,
                "status": "creating",
                "pid": pid,
                "bundle": bundle,
                "annotations": config.spec.annotations,
            });
            let root = openat(CWD, "/", OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?;
            let clones = config.spec.hooks.iter().map(|_| clone_tree(&root));
            let trees = clones.collect::<rustix::io::Result<_>>()?;
            Ok(Self { trees, bundle, state: state.to_string().into_bytes() })
        };
        prepare().during(Step::Hook, "the host's file system")
    }

    /// Runs the hooks in their order.
    pub(super) fn run(&self, hooks: &[Hook]) -> Result<()> {
        hooks.iter().zip(&self.trees).try_for_each(|(hook, tree)| self.run_one(hook, tree))
    }

    fn run_one(&self, hook: &Hook, tree: &OwnedFd) -> Result<()> {
        let memory_file = |name: &str| {
            memfd_create(name, MemfdFlags::CLOEXEC)
                .map(std::fs::File::from)
                .during(Step::Hook, &hook.path)
        };
        let mut input = memory_file("state")?;
        let mut output = memory_file("output")?;
        input.write_all(&self.state).during(Step::Hook, &hook.path)?;
        input.rewind().during(Step::Hook, &hook.path)?;
        let pid = match syscall::fork().during(Step::Hook, &hook.path)? {
            Forked::Child => {
                let error = self.execute(hook, tree, &input.into(), &output.into());
                // The parent reports this text as the hook's output, or else only the exit code.
                let _ = rustix::io::write(rustix::stdio::stderr(), error.to_string().as_bytes());
                syscall::exit_now(NOT_EXECUTED)
            }
            Forked::Parent(pid) => pid,
        };
        let status = wait_or_kill(pid, hook.timeout_seconds.unwrap_or(TIMEOUT_DEFAULT_SECONDS));
        let problem = match status.during(Step::Hook, &hook.path)? {
            Some(0) => return Ok(()),
            Some(code) => format!("exit code {code}"),
            None => "it did not end in time".to_owned(),
        };
        let mut bytes = Vec::new();
        output.rewind().during(Step::Hook, &hook.path)?;
        output.take(OUTPUT_BYTES_MAX).read_to_end(&mut bytes).during(Step::Hook, &hook.path)?;
        let reason = format!("{problem}: {}", String::from_utf8_lossy(&bytes).trim());
        Err(RuntimeError::refuse(Step::Hook, &hook.path, reason))
    }

    /// Executes the hook with `tree`, the host's file system, as its root, and the container's file
    /// system mounted below `rootfs` in the bundle. Only returns on errors.
    fn execute(
        &self,
        hook: &Hook,
        tree: &OwnedFd,
        input: &OwnedFd,
        output: &OwnedFd,
    ) -> RuntimeError {
        let enter = || -> rustix::io::Result<()> {
            dup2_stdin(input)?;
            dup2_stdout(output)?;
            dup2_stderr(output)?;
            syscall::unshare(UnshareFlags::NEWNS)?;
            // The root is opened after `unshare`, because only own mounts can be changed.
            let root = openat(CWD, "/", OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?;
            let container_tree = clone_tree(&root)?;
            attach(tree, &root)?;
            fchdir(tree)?;
            chroot(".")?;
            let rootfs_path = format!("{}/{ROOTFS_DIR}", self.bundle);
            let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
            attach(container_tree, openat(CWD, rootfs_path, flags, Mode::empty())?)?;
            syscall::reset_signals()
        };
        if let Err(errno) = enter() {
            return RuntimeError::errno(Step::Hook, &hook.path, errno);
        }
        // A hook belongs to the host, so it runs without the container's AppArmor profile and
        // SELinux label. The write fails on a host without AppArmor.
        let _ = std::fs::write("/proc/self/attr/apparmor/exec", "exec unconfined");
        selinux::unconfine_next_program();
        let c_strings = |texts: &[String]| -> std::result::Result<Vec<CString>, _> {
            texts.iter().map(|text| CString::new(text.as_str())).collect()
        };
        let converted =
            (CString::new(hook.path.as_str()), c_strings(&hook.args), c_strings(&hook.env));
        let (Ok(path), Ok(mut args), Ok(env)) = converted else {
            return RuntimeError::refuse(Step::Hook, &hook.path, "it contains a NUL byte");
        };
        // Programs expect their name as the first argument.
        args.extend(args.is_empty().then(|| path.clone()));
        RuntimeError::errno(Step::Hook, &hook.path, syscall::execve(&path, &args, &env))
    }
}

/// Returns the exit code (255 after a signal), or kills the process on timeout and returns `None`.
fn wait_or_kill(pid: i32, seconds: u32) -> rustix::io::Result<Option<i32>> {
    let pid = Pid::from_raw(pid).ok_or(rustix::io::Errno::SRCH)?;
    let process = pidfd_open(pid, PidfdFlags::empty())?;
    let timeout = Timespec { tv_sec: seconds.into(), tv_nsec: 0 };
    let has_ended = poll(&mut [PollFd::new(&process, PollFlags::IN)], Some(&timeout))? > 0;
    if !has_ended {
        syscall::kill(pid.as_raw_pid(), libc::SIGKILL)?;
    }
    let status = waitpid(Some(pid), WaitOptions::empty())?;
    let code = status.map(|(_, status)| status.exit_status().unwrap_or(syscall::UNKNOWN_EXIT_CODE));
    Ok(if has_ended { code } else { None })
}
