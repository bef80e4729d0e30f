//! Network namespaces that tests create and enter, to run code and programs in them.

use std::fs::File;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::OnceLock;
use std::thread::JoinHandle;

use anyhow::{Context, Result};
use rustix::thread::{LinkNameSpaceType, UnshareFlags, move_into_link_name_space};

use crate::run;

/// A new namespace copies the host's settings of IPv4, see `devconf_inherit_init_net` in
/// `Documentation/admin-guide/sysctl/net.rst` of Linux. Docker and systemd turn these on.
const INHERITED_SETTINGS: [&str; 3] = ["forwarding", "rp_filter", "promote_secondaries"];

/// An open network namespace. The kernel removes it, with its interfaces, once nothing uses it.
#[derive(Debug)]
pub struct Namespace {
    file: File,
    /// A sleeping process in the namespace, which [`Self::pid`] starts on first use.
    process: OnceLock<Child>,
}

impl Namespace {
    /// Creates a namespace that only has the loopback interface.
    pub fn new() -> Result<Self> {
        // `unshare` moves the calling thread into the new namespace, so a new thread calls it.
        let create = || {
            #[expect(deprecated, reason = "only unsound for descriptors, which stay shared here")]
            rustix::thread::unshare(UnshareFlags::NEWNET)?;
            Self::open("/proc/thread-self/ns/net")
        };
        let created = std::thread::spawn(create).join().expect("the thread does not panic");
        let namespace = created.context("failed to create a network namespace")?;
        namespace.initialize()?;
        Ok(namespace)
    }

    /// Activates the loopback interface of a new namespace, and undoes what it has inherited.
    pub fn initialize(&self) -> Result<()> {
        self.inside(|| {
            for interface in ["all", "default"] {
                for name in INHERITED_SETTINGS {
                    let path = format!("/proc/sys/net/ipv4/conf/{interface}/{name}");
                    std::fs::write(&path, "0").context(path)?;
                }
            }
            Ok(())
        })?;
        self.ip("link set lo up").map(drop)
    }

    pub fn open(path: impl AsRef<Path>) -> Result<Self> {
        let path = path.as_ref();
        Ok(Self {
            file: File::open(path).with_context(|| path.display().to_string())?,
            process: OnceLock::new(),
        })
    }

    pub fn of_process(pid: u32) -> Result<Self> {
        Self::open(format!("/proc/{pid}/ns/net"))
    }

    pub fn fd(&self) -> BorrowedFd<'_> {
        self.file.as_fd()
    }

    /// A path for other processes, valid as long as this value.
    pub fn path(&self) -> String {
        format!("/proc/{}/fd/{}", std::process::id(), self.file.as_raw_fd())
    }

    /// PID of a process in the namespace, for functions that expect a container. The process ends
    /// on drop, or after ten minutes if the test is killed.
    pub fn pid(&self) -> u32 {
        let start_sleep = || Ok(Command::new("sleep").arg("600").stdin(Stdio::null()).spawn()?);
        self.process.get_or_init(|| self.inside(start_sleep).expect("sleep is installed")).id()
    }

    /// Moves the calling thread, and everything it starts, into the namespace.
    pub fn enter(&self) -> Result<()> {
        enter(self.fd())
    }

    /// Runs `work` on a thread in the namespace.
    pub fn inside<T: Send>(&self, work: impl FnOnce() -> Result<T> + Send) -> Result<T> {
        std::thread::scope(|scope| {
            let inside = || {
                self.enter()?;
                work()
            };
            match scope.spawn(inside).join() {
                Ok(result) => result,
                Err(panic) => std::panic::resume_unwind(panic),
            }
        })
    }

    /// Starts a thread in the namespace.
    pub fn spawn<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> Result<T> + Send + 'static,
    ) -> JoinHandle<Result<T>> {
        let file = self.file.try_clone();
        std::thread::spawn(move || {
            enter(file?.as_fd())?;
            work()
        })
    }

    /// Runs a program in the namespace and returns its output. `arguments` is split at white space.
    pub fn run(&self, program: &str, arguments: &str) -> Result<String> {
        self.inside(|| run(Command::new(program).args(arguments.split_ascii_whitespace())))
    }

    /// Runs the `ip` program in the namespace and returns its output.
    pub fn ip(&self, arguments: &str) -> Result<String> {
        self.run("ip", arguments)
    }

    /// Writes a kernel parameter below `/proc/sys`.
    pub fn set(&self, path: &str, value: &str) -> Result<()> {
        let path = format!("/proc/sys/{path}");
        self.inside(|| std::fs::write(&path, value).with_context(|| path.clone()))
    }
}

impl Drop for Namespace {
    fn drop(&mut self) {
        if let Some(process) = self.process.get_mut() {
            // Errors are ignored, because the process may have ended already.
            let _ = process.kill();
            let _ = process.wait();
        }
    }
}

fn enter(namespace: BorrowedFd<'_>) -> Result<()> {
    move_into_link_name_space(namespace, Some(LinkNameSpaceType::Network))
        .context("failed to enter a network namespace")
}
