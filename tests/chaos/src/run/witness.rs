//! Records when containers start and end, and provides the run's clock. Each container keeps a
//! connection to a socket, which the kernel closes when its process ends for any reason.

use std::io::{BufRead, BufReader};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use anyhow::Result;
use parking_lot::Mutex;

use crate::history::{Container, Role, Time};

/// The clock for the times in the history. It shows zero until it is started.
#[derive(Clone, Default)]
pub(super) struct Clock(Arc<OnceLock<Instant>>);

impl Clock {
    pub(super) fn start(&self) {
        self.0.get_or_init(Instant::now);
    }

    pub(super) fn now(&self) -> Time {
        self.0.get().map_or(Time::ZERO, Instant::elapsed)
    }
}

/// The index of the node with this hostname: 0 for `n1`.
pub(super) fn node_index(hostname: &str) -> Option<usize> {
    let number: usize = hostname.strip_prefix('n')?.parse().ok()?;
    number.checked_sub(1)
}

#[derive(Clone)]
pub(super) struct Process {
    pub(super) container: Container,
    /// The PID of the container's process in the PID namespace of the test.
    pub(super) pid: i32,
}

/// The listener to which the containers connect, and all processes that it has seen.
pub(super) struct Witness {
    socket: PathBuf,
    processes: Arc<Mutex<Vec<Process>>>,
    is_closed: Arc<AtomicBool>,
}

impl Witness {
    /// Listens in a new directory, which the containers mount.
    pub(super) fn start(dir: &Path, clock: Clock) -> Result<Self> {
        std::fs::create_dir_all(dir)?;
        let witness = Self {
            socket: dir.join("socket"),
            processes: Arc::default(),
            is_closed: Arc::default(),
        };
        let listener = UnixListener::bind(&witness.socket)?;
        let processes = Arc::clone(&witness.processes);
        let is_closed = Arc::clone(&witness.is_closed);
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                if is_closed.load(Ordering::SeqCst) {
                    break;
                }
                let processes = Arc::clone(&processes);
                let clock = clock.clone();
                std::thread::spawn(move || record(stream, &processes, &clock));
            }
        });
        Ok(witness)
    }

    /// All processes, except those that ended while the clock still showed zero.
    pub(super) fn all(&self) -> Vec<Process> {
        let mut processes = self.processes.lock().clone();
        processes.retain(|process| process.container.end != Some(Time::ZERO));
        processes
    }

    /// The running processes, except those of the application's job, which exit at once.
    pub(super) fn running(&self) -> Vec<Process> {
        let mut processes = self.all();
        processes.retain(|process| {
            process.container.end.is_none() && process.container.role != Role::Job
        });
        processes
    }

    /// The node on which the application's database has started last.
    pub(super) fn database_node(&self) -> Option<usize> {
        let mut containers = self.all().into_iter().map(|process| process.container);
        let last = containers.rfind(|container| container.role == Role::Database);
        last.map(|container| container.node)
    }
}

impl Drop for Witness {
    fn drop(&mut self) {
        self.is_closed.store(true, Ordering::SeqCst);
        drop(UnixStream::connect(&self.socket)); // This wakes the listening thread.
    }
}

/// Records one process until its connection closes. Its first line is `ROLE NODE TASK DATA`, where
/// `DATA` is `empty` for a volume without rows. It sends `exit` before it exits by itself, and
/// `terminated` on SIGTERM. A connection without a valid first line, such as the one that wakes the
/// listener, is not a container: it is ignored, and the result is `None`.
fn record(stream: UnixStream, processes: &Mutex<Vec<Process>>, clock: &Clock) -> Option<()> {
    let peer = rustix::net::sockopt::socket_peercred(&stream).ok()?;
    let mut lines = BufReader::new(stream).lines().map_while(Result::ok);
    let greeting = lines.next()?;
    let mut words = greeting.split(' ');
    let role = words.next()?;
    let node = words.next()?;
    let task = words.next()?;
    let container = Container {
        name: task.to_owned(),
        role: serde_json::from_value(serde_json::Value::from(role)).ok()?, // By the variant's name.
        node: node_index(node)?,
        start: clock.now(),
        terminated: None,
        end: None,
        has_exited: false,
        is_empty: words.next() == Some("empty"),
    };
    let pid = peer.pid.as_raw_nonzero().get();
    let index = {
        let mut processes = processes.lock();
        processes.push(Process { container, pid });
        processes.len() - 1
    };
    for line in lines {
        let mut processes = processes.lock();
        if line == "exit" {
            processes[index].container.has_exited = true;
        } else {
            processes[index].container.terminated = Some(clock.now());
        }
    }
    processes.lock()[index].container.end = Some(clock.now());
    Some(())
}
