//! `ps` for the processes of a container.
//!
//! The list is read from `/proc`: the node may have no `ps`, and the container's `ps` is untrusted,
//! so it must not be executed outside of the container.

mod columns;
mod process;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use background::blocking;
use tokio::sync::Semaphore;
use tokio::time::timeout;
use types::Timestamp;

use super::Containers;
use crate::{Error, ErrorKind};
use columns::Column;
use process::Process;

/// Number of lists that are read at the same time.
const READERS_MAX: usize = 4;
/// Time limit for a list: reading a command line waits while its process locks its memory map.
const READ_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum size of all arguments in a list, in bytes.
const ARGUMENTS_BYTES_MAX: usize = 2 << 20;

/// The output of `ps`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProcessList {
    pub titles: Vec<String>,
    /// The values of each process, in the order of the titles.
    pub processes: Vec<Vec<String>>,
}

/// Limits the threads that read process lists, because a blocked read outlasts its time limit.
#[derive(Clone)]
pub(super) struct ReadPermits(Arc<Semaphore>);

impl Default for ReadPermits {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(READERS_MAX)))
    }
}

/// Properties of this machine that some columns need.
struct Machine {
    now: Timestamp,
    booted: Timestamp,
    ticks_per_sec: u64,
    page_bytes: u64,
    memory_bytes: u64,
    /// User names by UID.
    users: BTreeMap<u32, String>,
}

impl Containers {
    /// Lists the processes of a running container, like `ps` with these arguments.
    pub async fn processes(&self, key: &str, ps_args: &[String]) -> Result<ProcessList, Error> {
        let columns =
            columns::parse(ps_args).map_err(|problem| ErrorKind::Invalid.error(problem))?;
        let container = self.running(key).await?;
        let permits = Arc::clone(&self.process_read_permits.0);
        let reading = async {
            let permit = permits.acquire_owned().await.expect("the semaphore is never closed");
            blocking(move || {
                let _permit = permit;
                let pids = container.processes()?;
                Ok(list(&pids, &columns, &Machine::read()))
            })
            .await
        };
        let timed_out =
            |_| ErrorKind::TimedOut.error("the processes of the container do not respond");
        timeout(READ_TIMEOUT, reading).await.map_err(timed_out)?
    }
}

fn list(pids: &[i32], columns: &[&Column], machine: &Machine) -> ProcessList {
    let mut arguments_bytes_left = ARGUMENTS_BYTES_MAX;
    let mut processes = vec![];
    for pid in pids {
        // A process can exit at any time.
        let Some(process) = Process::read(*pid, arguments_bytes_left) else { continue };
        arguments_bytes_left = arguments_bytes_left.saturating_sub(process.arguments.len());
        let values = columns.iter().map(|column| (column.value)(&process, machine));
        processes.push(values.collect());
    }
    ProcessList {
        titles: columns.iter().map(|column| column.title.to_owned()).collect(),
        processes,
    }
}

impl Machine {
    fn read() -> Self {
        let read_or_empty = |path: &str| std::fs::read_to_string(path).unwrap_or_default();
        let system = rustix::system::sysinfo();
        let stat = read_or_empty("/proc/stat");
        let boot_secs = stat.lines().find_map(|line| line.strip_prefix("btime "));
        Self {
            now: Timestamp::now(),
            booted: Timestamp::from_secs(boot_secs.and_then(|text| text.parse().ok()).unwrap_or(0)),
            ticks_per_sec: rustix::param::clock_ticks_per_second(),
            page_bytes: rustix::param::page_size() as u64,
            memory_bytes: system.totalram * u64::from(system.mem_unit),
            users: users(&read_or_empty("/etc/passwd")),
        }
    }
}

/// The user names by UID in a passwd file, whose lines start with `NAME:PASSWORD:UID`.
fn users(passwd: &str) -> BTreeMap<u32, String> {
    let user = |line: &str| {
        let mut fields = line.split(':');
        let name = fields.next()?.to_owned();
        let _password = fields.next()?;
        let uid = fields.next()?.parse().ok()?;
        Some((uid, name))
    };
    // If a UID has several names, the first one counts: in reverse order, it is inserted last.
    passwd.lines().rev().filter_map(user).collect()
}
