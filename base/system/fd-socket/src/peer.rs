//! The process at the other end of a socket: notices that it hangs, and kills it.
//!
//! A plain timeout would also expire for a healthy process. The wait is therefore counted in steps
//! of a second:
//!
//! - If the whole machine is suspended, however long, only one step passes.
//! - A step counts less while the process wants a processor or waits for the disk, as on a machine
//!   that is overloaded or swaps. An endless loop looks the same, so such steps still count.

use std::io;
use std::os::fd::OwnedFd;
use std::pin::pin;
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{Pid, PidfdFlags, Signal, getpid, pidfd_open, pidfd_send_signal};
use tokio::net::UnixStream;
use tokio::time::timeout;

const STEP: Duration = Duration::from_secs(1);
/// The steps after which a process hangs that is stopped or sleeps.
const IDLE_STEPS_MAX: u32 = 10;
/// The steps after which any process hangs.
const STEPS_MAX: u32 = 60;
/// Time limit for a killed process to exit.
const EXIT_TIMEOUT: Timespec = Timespec { tv_sec: 1, tv_nsec: 0 };

/// The default is an unknown process, which counts as idle and cannot be killed.
#[derive(Debug, Default)]
pub struct PeerProcess {
    /// Missing for a process in another PID namespace, and after the process was killed.
    identity: Option<(Pid, OwnedFd)>,
}

impl PeerProcess {
    /// The process that listens on the socket to which `stream` has connected.
    #[must_use]
    pub fn of(stream: &UnixStream) -> Self {
        // The PID comes from the kernel and not from the untrusted process, which could otherwise
        // have any other process killed. For a socket pair, the kernel names its creator.
        let pid = stream.peer_cred().ok().and_then(|peer| Pid::from_raw(peer.pid()?));
        let identity = pid
            .filter(|pid| *pid != getpid())
            .and_then(|pid| Some((pid, pidfd_open(pid, PidfdFlags::empty()).ok()?)));
        Self { identity }
    }

    /// Waits for an exchange with the process. Fails with [`io::ErrorKind::TimedOut`] if it hangs.
    pub async fn unless_hung<T>(
        &self,
        exchange: impl Future<Output = io::Result<T>>,
    ) -> io::Result<T> {
        let is_busy = || self.identity.as_ref().is_some_and(|(pid, _)| has_busy_thread(*pid));
        wait_in_steps(exchange, is_busy).await
    }

    /// Kills the process, and waits briefly until it has closed its files. Returns whether the
    /// signal was sent.
    pub async fn kill(&mut self) -> bool {
        let Some((_, pidfd)) = self.identity.take() else { return false };
        if pidfd_send_signal(&pidfd, Signal::KILL).is_err() {
            return false;
        }
        // A pidfd becomes readable when its process exits. After an error, the caller finds the
        // process again, as it does after the time limit.
        let wait = move || poll(&mut [PollFd::new(&pidfd, PollFlags::IN)], Some(&EXIT_TIMEOUT));
        let _ = tokio::task::spawn_blocking(move || rustix::io::retry_on_intr(wait)).await;
        true
    }
}

async fn wait_in_steps<T>(
    exchange: impl Future<Output = io::Result<T>>,
    is_busy: impl Fn() -> bool,
) -> io::Result<T> {
    let mut exchange = pin!(exchange);
    let mut idle_steps = 0;
    for _ in 0..STEPS_MAX {
        if let Ok(result) = timeout(STEP, &mut exchange).await {
            return result;
        }
        idle_steps += u32::from(!is_busy());
        if idle_steps == IDLE_STEPS_MAX {
            break;
        }
    }
    Err(io::Error::new(io::ErrorKind::TimedOut, "the process does not respond"))
}

/// Whether a thread is runnable (`R`) or waits for the disk (`D`); see proc_pid_stat(5).
fn has_busy_thread(pid: Pid) -> bool {
    let threads = std::fs::read_dir(format!("/proc/{}/task", pid.as_raw_nonzero()));
    threads.into_iter().flatten().flatten().any(|thread| {
        let stat = std::fs::read_to_string(thread.path().join("stat")).unwrap_or_default();
        // The state follows the name of the thread, which can contain any character.
        stat.rsplit_once(") ").is_some_and(|(_, fields)| fields.starts_with(['R', 'D']))
    })
}

#[cfg(test)]
mod tests {
    use tokio::time::{advance, sleep};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn busy_process_gets_more_time_than_an_idle_one() {
        for (is_busy, seconds, responds) in
            [(false, 9, true), (false, 11, false), (true, 59, true), (true, 61, false)]
        {
            let exchange = async {
                sleep(Duration::from_secs(seconds)).await;
                Ok(())
            };
            let result = wait_in_steps(exchange, || is_busy).await;
            assert_eq!(result.is_ok(), responds, "{is_busy} {seconds}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn suspended_machine_is_no_hang() {
        let exchange = async {
            advance(Duration::from_secs(3600)).await;
            sleep(Duration::from_secs(5)).await;
            Ok(())
        };
        wait_in_steps(exchange, || false).await.unwrap();
    }

    #[tokio::test]
    async fn own_process_is_busy_and_never_a_peer() {
        assert!(has_busy_thread(getpid()));
        let (stream, _other) = UnixStream::pair().unwrap();
        assert!(PeerProcess::of(&stream).identity.is_none());
    }
}
