//! Exec instances: the programs that clients create with `POST /containers/{id}/exec`.

use std::collections::HashMap;
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use proto::containers::TerminalSize;
use tokio::sync::watch;
use tokio::time::Instant;
use types::id::{OsRandom, RandomSource as _};

use crate::wire::exec::NewExec;

/// Maximum number of exec instances. A further one evicts the oldest that is not running.
const EXECS_MAX: usize = 4096;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum State {
    Created,
    Running,
    Exited(i32), // With the exit code.
}

pub(crate) struct Exec {
    pub(crate) id: String,
    pub(crate) created_at: Instant,
    pub(crate) container_id: String,
    /// The command line, which was taken out of `config`, the body of the client's request.
    pub(crate) args: Vec<String>,
    pub(crate) config: NewExec,
    pub(crate) state: watch::Sender<State>,
    /// The process ID on the node of the container, once the program has started.
    pub(crate) pid: OnceLock<i32>,
    /// The size of its terminal, once a client has set one.
    pub(crate) size: watch::Sender<Option<TerminalSize>>,
}

/// The exec instances by ID. They are kept in memory only.
#[derive(Default)]
pub(crate) struct Execs(Mutex<HashMap<String, Arc<Exec>>>);

impl Execs {
    pub(crate) fn get(&self, id: &str) -> Option<Arc<Exec>> {
        self.0.lock().get(id).cloned()
    }

    /// Adds an instance, and returns its ID.
    pub(crate) fn add(&self, exec: Exec) -> String {
        let id = exec.id.clone();
        let mut all = self.0.lock();
        if all.len() >= EXECS_MAX {
            // An idle instance always exists, because at most `SESSIONS_MAX` run at a time.
            let idle = all.values().filter(|exec| *exec.state.borrow() != State::Running);
            let oldest_id = idle.min_by_key(|exec| exec.created_at).map(|exec| exec.id.clone());
            if let Some(oldest_id) = oldest_id {
                all.remove(&oldest_id);
            }
        }
        all.insert(id.clone(), Arc::new(exec));
        id
    }

    /// The IDs of the instances of a container that have not ended, the oldest first.
    pub(crate) fn unfinished_ids(&self, container: &str) -> Vec<String> {
        let all = self.0.lock();
        let has_ended = |exec: &Exec| matches!(*exec.state.borrow(), State::Exited(_));
        let is_wanted = |exec: &&Arc<Exec>| exec.container_id == container && !has_ended(exec);
        let mut found: Vec<&Arc<Exec>> = all.values().filter(is_wanted).collect();
        found.sort_by_key(|exec| exec.created_at);
        found.iter().map(|exec| exec.id.clone()).collect()
    }
}

/// A random ID of 64 hexadecimal digits.
pub(crate) fn new_id() -> String {
    let random = || u128::from_be_bytes(OsRandom.bytes());
    format!("{:032x}{:032x}", random(), random())
}
