//! Handle to a container: sends requests to its shim, and reads the files that the shim leaves.

use std::io::{self, ErrorKind};
use std::os::fd::{AsFd as _, BorrowedFd};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use background::blocking;
use files::failed_to;

use super::connection::{Connection, is_gone};
use super::exec::{ExecProcess, NewStreams};
use super::network::ContainerNetwork;
use super::shared::Shared;
use super::{Error, reap};
use crate::cgroup::{Cgroup, FreezerState};
use crate::control::{Phase, Reply, Request, UNKNOWN_REQUEST};
use crate::error::RuntimeError;
use crate::files::FileMounts;
use crate::spec::{ExecSpec, Resources};
use crate::state::{
    self, ContainerProcesses, ETC_DIR, EXIT_FILE, ExitStatus, LOG_DIR, SHUTDOWN_FILE, STATE_FILE,
    UPPER_DIR,
};

/// How long a new shim may take to create its socket, after its daemon has crashed.
const SHIM_START_MAX: Duration = Duration::from_secs(2);
const SHIM_START_POLL: Duration = Duration::from_millis(10);
/// How often the exit status is read while the shim cannot be asked for it.
const EXIT_POLL: Duration = Duration::from_millis(50);

/// Handle to a container. Clones share all state; dropping all of them does not affect the
/// container.
#[derive(Debug, Clone)]
pub struct Container {
    inner: Arc<Inner>,
    /// Mounts for file requests while the container does not run, see [`Self::with_mounts`].
    pub(super) mounts: Option<Arc<FileMounts>>,
}

/// Result of an executed program.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExecResult {
    /// Exit code, as in a shell: 128 + signal number after a signal, 126 or 127 if it could not
    /// be executed.
    pub code: i32,
    /// Start of its output; at most [`crate::control::EXEC_OUTPUT_BYTES_MAX`].
    pub output: String,
    /// Whether it was killed after the timeout.
    pub timed_out: bool,
}

#[derive(Debug)]
struct Inner {
    shared: Arc<Shared>,
    id: String,
    dir: PathBuf,
    pid: i32,
}

impl Container {
    pub(super) fn new(shared: Arc<Shared>, id: &str, pid: i32) -> Self {
        let dir = shared.dir(id);
        Self { inner: Arc::new(Inner { shared, id: id.to_owned(), dir, pid }), mounts: None }
    }

    pub fn id(&self) -> &str {
        &self.inner.id
    }

    /// PID of the init process on the host; 0 if it never existed. Stale after its exit.
    pub fn pid(&self) -> i32 {
        self.inner.pid
    }

    /// PIDs of all its processes on the host, ascending. Blocks.
    pub fn processes(&self) -> Result<Vec<i32>, Error> {
        let cgroup =
            self.shared().open_cgroup(self.id()).map_err(|fault| self.fault_error(fault))?;
        Ok(cgroup.map_or_else(Vec::new, |cgroup| cgroup.all_pids()))
    }

    /// Its first process, which may have exited. Blocks.
    pub fn init_process(&self) -> Result<state::Process, Error> {
        Ok(self.read_state()?.ok_or_else(|| self.ended())?.init)
    }

    /// The network of the running container.
    pub fn network(&self) -> Result<ContainerNetwork, Error> {
        let network =
            ContainerNetwork::of(self.init_process()?).map_err(|error| self.io_error(error))?;
        network.ok_or_else(|| self.ended())
    }

    /// Directory of its logs, for [`crate::log::Reader`].
    pub fn log_dir(&self) -> PathBuf {
        self.inner.dir.join(LOG_DIR)
    }

    /// Directory with its `hosts`, `hostname` and `resolv.conf`.
    pub fn etc_dir(&self) -> PathBuf {
        self.inner.dir.join(ETC_DIR)
    }

    pub(super) fn dir(&self) -> &Path {
        &self.inner.dir
    }

    pub(super) fn shared(&self) -> &Shared {
        &self.inner.shared
    }

    pub async fn phase(&self) -> Result<Phase, Error> {
        match self.call(Request::State).await? {
            None => self.reap_after_shim().await.map(|_| Phase::Exited),
            Some(Reply::State { phase, .. }) => Ok(phase),
            Some(other) => Err(self.protocol_error(other)),
        }
    }

    /// Starts the program of a created container. An error with [`crate::Step::Exec`] means that
    /// the image has no such executable; the container has exited then.
    pub async fn start(&self) -> Result<(), Error> {
        self.call_expecting_done(Request::Start).await
    }

    /// Pauses or unpauses all processes, and waits until the kernel has finished. A paused
    /// container does not react to signals.
    pub async fn set_paused(&self, is_paused: bool) -> Result<(), Error> {
        let state = if is_paused { FreezerState::Frozen } else { FreezerState::Thawed };
        self.change_cgroup(move |cgroup| cgroup.set_freezer_state(state)).await
    }

    /// Replaces the limits of a running container, except those for the access to devices. After an
    /// error, some of them may have changed.
    pub async fn update(&self, resources: Resources) -> Result<(), Error> {
        let inner = Arc::clone(&self.inner);
        let update = move |cgroup: &Cgroup| {
            let Inner { shared, id, .. } = &*inner;
            let updated = cgroup.update(&shared.hierarchies, &shared.cgroup_parent(id), &resources);
            // The list of limits that the kernel does not support is discarded: they are no error.
            updated.map(drop)
        };
        self.change_cgroup(update).await
    }

    /// Applies `change` on a blocking thread. A missing cgroup means that the container has ended.
    async fn change_cgroup(
        &self,
        change: impl FnOnce(&Cgroup) -> Result<(), RuntimeError> + Send + 'static,
    ) -> Result<(), Error> {
        let inner = Arc::clone(&self.inner);
        let changed = blocking(move || {
            let open = || inner.shared.open_cgroup(&inner.id);
            let Some(cgroup) = open()? else { return Ok(false) };
            match change(&cgroup) {
                // The container has ended in between.
                Err(_) if matches!(open(), Ok(None)) => Ok(false),
                result => result.map(|()| true),
            }
        });
        let has_cgroup = changed.await.map_err(|fault| self.fault_error(fault))?;
        if has_cgroup { Ok(()) } else { Err(self.ended()) }
    }

    /// Makes the shim kill the container at this [`crate::boot_time_ms`], or at an earlier time that
    /// it already has.
    pub async fn limit_lease(&self, until_ms: u64) -> Result<(), Error> {
        self.call_expecting_done(Request::Lease { until_ms: Some(until_ms), may_extend: false })
            .await
    }

    /// Replaces the time of [`Self::limit_lease`]. `None` lets the container run without a limit.
    pub async fn renew_lease(&self, until_ms: Option<u64>) -> Result<(), Error> {
        self.call_expecting_done(Request::Lease { until_ms, may_extend: true }).await
    }

    /// Sends a signal to the init process.
    pub async fn signal(&self, signal: i32) -> Result<(), Error> {
        self.call_expecting_done(Request::Signal { signal }).await
    }

    /// Kills the container; [`Self::wait`] returns after it has exited.
    pub async fn kill(&self) -> Result<(), Error> {
        self.signal(libc::SIGKILL).await?;
        self.unpause_killed().await;
        Ok(())
    }

    /// Unpauses a killed container, because frozen processes do not exit.
    async fn unpause_killed(&self) {
        // An error means that the container has ended.
        drop(self.set_paused(false).await);
    }

    /// Sends a signal, kills the container after the grace period, and waits for its exit. The shim
    /// measures the time, so it also works if this process exits.
    pub async fn stop(&self, signal: i32, grace: Duration) -> Result<ExitStatus, Error> {
        // Both requests are sent at once: on a full disk the shim cannot store the exit status, so
        // only clients that already wait receive it.
        let requests = [Request::Stop { signal, grace_ms: to_ms(grace) }, Request::Wait];
        let stop = async {
            let mut connection = Connection::open(&self.inner.dir).await?;
            connection.send(&requests).await?;
            match connection.next_reply().await? {
                Reply::Done { .. } => connection.next_reply().await,
                other => Ok(other),
            }
        };
        match stop.await {
            Ok(Reply::Exited { status }) => Ok(status),
            Ok(other) => Err(self.error_of_reply(other)),
            Err(error) if is_gone(&error) => self.stop_without_socket(signal, grace).await,
            Err(error) => Err(self.io_error(error)),
        }
    }

    /// Records that the machine shuts down, so that the next daemon does not take the exit for the
    /// program's own. The file is empty, and so needs no free blocks.
    pub fn note_shutdown(&self) -> Result<(), Error> {
        let path = self.dir().join(SHUTDOWN_FILE);
        Ok(std::fs::write(&path, "").map_err(failed_to("write", &path))?)
    }

    /// Whether [`Self::note_shutdown`] was called in any run of the container.
    pub fn has_seen_shutdown(&self) -> Result<bool, Error> {
        let path = self.dir().join(SHUTDOWN_FILE);
        Ok(path.try_exists().map_err(failed_to("find", &path))?)
    }

    /// A shim without a socket has usually exited. If another program has removed the socket, the
    /// shim still runs, and records the exit once this process has ended the container.
    async fn stop_without_socket(&self, signal: i32, grace: Duration) -> Result<ExitStatus, Error> {
        if self.exit_status()?.is_none() && self.is_shim_running().await {
            reap::signal_init(self.dir(), signal);
            let start = tokio::time::Instant::now();
            while self.exit_status()?.is_none() && start.elapsed() < grace {
                tokio::time::sleep(EXIT_POLL).await;
            }
            if self.exit_status()?.is_none() {
                reap::signal_init(self.dir(), libc::SIGKILL);
                self.unpause_killed().await;
            }
        }
        self.wait().await
    }

    async fn is_shim_running(&self) -> bool {
        let inner = Arc::clone(&self.inner);
        blocking(move || reap::is_shim_running(&inner.dir)).await
    }

    /// Executes a program in the running container and waits for it, at most `timeout`.
    pub async fn exec(&self, args: &[String], timeout: Duration) -> Result<ExecResult, Error> {
        let request = Request::Exec { args: args.to_vec(), timeout_ms: to_ms(timeout) };
        match self.call(request).await? {
            Some(Reply::Executed { code, output, timed_out }) => {
                Ok(ExecResult { code, output, timed_out })
            }
            Some(other) => Err(self.error_of_reply(other)),
            None => Err(self.reap_and_report_end().await),
        }
    }

    /// Executes a program in the running container, connected to this process. [`Error::Fault`]
    /// means that it was not executed.
    pub async fn spawn(&self, program: &ExecSpec) -> Result<ExecProcess, Error> {
        let (ours, theirs) = NewStreams::new(program).map_err(|error| self.io_error(error))?;
        let descriptors: Vec<_> = theirs.iter().map(|end| end.as_fd()).collect();
        self.spawn_with(program, ours, &descriptors).await
    }

    /// Executes a program in the running container, which continues without this process. Its
    /// output is discarded.
    pub async fn spawn_detached(&self, program: &ExecSpec) -> Result<(), Error> {
        let process = match program.terminal {
            Some(_) => self.spawn(program).await?,
            None => self.spawn_with(program, NewStreams::None, &[]).await?,
        };
        process.detach().await.map_err(|error| self.io_error(error))
    }

    /// Spawns a program. `ours` are the ends of its streams that stay here; `theirs` are sent.
    async fn spawn_with(
        &self,
        program: &ExecSpec,
        ours: NewStreams,
        theirs: &[BorrowedFd<'_>],
    ) -> Result<ExecProcess, Error> {
        let request = Request::Spawn { program: program.clone() };
        let (connection, reply) = self.send_streams(&request, theirs).await?;
        let Reply::Done { pid } = reply else { return Err(self.error_of_reply(reply)) };
        let mut process = ours.connect(connection, None).map_err(|error| self.io_error(error))?;
        process.pid = pid;
        Ok(process)
    }

    /// Attaches this process to the container's own program. Input is ignored unless the program
    /// has a terminal or open standard input. A program that has not started yet will wait for this
    /// process to read its output, and its input will end when this process closes it. A program
    /// that already runs does not wait, and this process is disconnected if it reads too slowly.
    pub async fn attach(&self, has_input: bool) -> Result<ExecProcess, Error> {
        let (ours, theirs) =
            NewStreams::attached(has_input).map_err(|error| self.io_error(error))?;
        let descriptors = theirs.each_ref().map(|end| end.as_fd());
        let request = Request::Attach { has_input };
        let (connection, reply) = self.send_streams(&request, &descriptors).await?;
        let Reply::Attached { at_ns } = reply else { return Err(self.error_of_reply(reply)) };
        ours.connect(connection, Some(at_ns)).map_err(|error| self.io_error(error))
    }

    /// Sends a request with the streams of a program. Returns the connection and the reply.
    async fn send_streams(
        &self,
        request: &Request,
        streams: &[BorrowedFd<'_>],
    ) -> Result<(Connection, Reply), Error> {
        let sent = async {
            let mut connection = Connection::open(&self.inner.dir).await?;
            connection.send_with_descriptors(request, streams).await?;
            let reply = connection.next_reply().await?;
            Ok((connection, reply))
        };
        match sent.await {
            Ok(connected) => Ok(connected),
            Err(error) if is_gone(&error) => Err(self.reap_and_report_end().await),
            Err(error) => Err(self.io_error(error)),
        }
    }

    /// Waits for the container to exit. Returns immediately if it has.
    pub async fn wait(&self) -> Result<ExitStatus, Error> {
        match self.exit_status()? {
            // The processes of a container whose shim died may still have to be killed.
            Some(status) if status.is_of_dead_shim() => return self.reap_after_shim().await,
            Some(status) => return Ok(status),
            None => {}
        }
        match self.call(Request::Wait).await? {
            Some(Reply::Exited { status }) => Ok(status),
            Some(other) => Err(self.protocol_error(other)),
            None => self.reap_after_shim().await,
        }
    }

    /// The exit status; `None` while the container runs.
    pub fn exit_status(&self) -> Result<Option<ExitStatus>, Error> {
        state::read(&self.inner.dir, EXIT_FILE).map_err(|fault| self.fault_error(fault))
    }

    /// Waits for the exit of a container whose writable layer becomes a layer of an image, and
    /// returns the layer's directory. It remains until [`Self::remove`], unless the caller moves
    /// it.
    pub async fn finish_layer(&self) -> Result<(ExitStatus, PathBuf), Error> {
        let status = self.wait().await?;
        let inner = Arc::clone(&self.inner);
        // The layer stays mounted until the shim has exited, so this waits for the shim.
        blocking(move || reap::end_processes(&inner.shared, &inner.id, &inner.dir)).await?;
        Ok((status, self.inner.dir.join(UPPER_DIR)))
    }

    /// Kills the container if necessary, and removes its cgroups, writable layer and logs.
    pub async fn remove(&self) -> Result<(), Error> {
        match Connection::open(&self.inner.dir).await {
            Ok(mut connection) => {
                let kill = Request::Signal { signal: libc::SIGKILL };
                self.unless_gone(connection.call(kill).await)?;
                self.unpause_killed().await;
                self.unless_gone(connection.call(Request::Wait).await)?;
                connection.closed().await;
            }
            Err(error) if is_gone(&error) => {}
            Err(error) => return Err(self.io_error(error)),
        }
        let inner = Arc::clone(&self.inner);
        blocking(move || reap::remove_container(&inner.shared, &inner.id, &inner.dir)).await
    }

    /// Cleans up after a shim that exited without recording the exit status. Waits for a shim that
    /// is still starting.
    pub(super) async fn finish_if_orphaned(&self) -> Result<(), Error> {
        let mut waited = Duration::ZERO;
        loop {
            if self.exit_status()?.is_some() {
                return Ok(());
            }
            match Connection::open(&self.inner.dir).await {
                Ok(_) => return Ok(()),
                // There is no socket yet: the previous daemon may have crashed right after starting
                // the shim.
                Err(error) if error.kind() == ErrorKind::NotFound && waited < SHIM_START_MAX => {
                    tokio::time::sleep(SHIM_START_POLL).await;
                    waited += SHIM_START_POLL;
                }
                Err(error) if is_gone(&error) => {
                    // A shim that has lost its socket keeps its container, which can be stopped.
                    if !self.is_shim_running().await {
                        self.reap_after_shim().await?;
                    }
                    return Ok(());
                }
                Err(error) => return Err(self.io_error(error)),
            }
        }
    }

    /// Determines the exit status after the shim has exited, and cleans up.
    async fn reap_after_shim(&self) -> Result<ExitStatus, Error> {
        let inner = Arc::clone(&self.inner);
        blocking(move || reap::final_status(&inner.shared, &inner.id, &inner.dir)).await
    }

    /// Sends a request to the shim; `None` if it has exited.
    async fn call(&self, request: Request) -> Result<Option<Reply>, Error> {
        let reply = match Connection::open(&self.inner.dir).await {
            Ok(mut connection) => connection.call(request).await,
            Err(error) => Err(error),
        };
        self.unless_gone(reply)
    }

    /// Converts the result of a request to the shim; `None` if the shim has exited.
    fn unless_gone(&self, reply: io::Result<Reply>) -> Result<Option<Reply>, Error> {
        match reply {
            Ok(reply) => Ok(Some(reply)),
            Err(error) if is_gone(&error) => Ok(None),
            Err(error) => Err(self.io_error(error)),
        }
    }

    async fn call_expecting_done(&self, request: Request) -> Result<(), Error> {
        match self.call(request).await? {
            Some(Reply::Done { .. }) => Ok(()),
            Some(other) => Err(self.error_of_reply(other)),
            None => Err(self.reap_and_report_end().await),
        }
    }

    /// Converts a reply that reports a failure or an exit. Any other one is a protocol error.
    fn error_of_reply(&self, reply: Reply) -> Error {
        match reply {
            Reply::Failed { fault } => self.fault_error(fault),
            Reply::Exited { .. } => self.ended(),
            other @ (Reply::State { .. }
            | Reply::Done { .. }
            | Reply::Executed { .. }
            | Reply::Attached { .. }
            | Reply::Disconnected) => self.protocol_error(other),
        }
    }

    /// Cleans up after a shim that has exited, and returns the error for a request to it.
    async fn reap_and_report_end(&self) -> Error {
        match self.reap_after_shim().await {
            Ok(_) => self.ended(),
            Err(error) => error,
        }
    }

    fn read_state(&self) -> Result<Option<ContainerProcesses>, Error> {
        state::read(&self.inner.dir, STATE_FILE).map_err(|fault| self.fault_error(fault))
    }

    fn ended(&self) -> Error {
        Error::Ended(self.inner.id.clone())
    }

    fn fault_error(&self, fault: RuntimeError) -> Error {
        // `ESRCH` means that the init process has exited before the shim has noticed it.
        if fault.step == crate::Step::Exec && fault.errno == Some(libc::ESRCH) {
            return self.ended();
        }
        if fault.step == crate::Step::Shim && fault.subject == UNKNOWN_REQUEST {
            return Error::EarlierVersion(self.inner.id.clone());
        }
        Error::of_container(self.id(), fault)
    }

    fn io_error(&self, error: io::Error) -> Error {
        failed_to("communicate with the shim of", &self.inner.dir)(error).into()
    }

    fn protocol_error(&self, reply: Reply) -> Error {
        Error::Protocol { id: self.inner.id.clone(), response: format!("{reply:?}") }
    }
}

fn to_ms(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
