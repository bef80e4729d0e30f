//! Waits for conditions and system calls. After [`TIMEOUT`], [`wait_for`] and [`eventually`] return
//! an error, while the async functions [`until`] and [`with_timeout`] panic.

use std::io;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};

/// Timeout of every condition and operation. Emulated machines are slow.
pub const TIMEOUT: Duration = Duration::from_secs(180);

const INTERVAL_MIN: Duration = Duration::from_millis(10);
const INTERVAL_MAX: Duration = Duration::from_millis(200);

/// The interval between two checks: a tenth of the elapsed time. It grows, because a check such as
/// `service ls` needs processor time that the condition may depend on.
fn interval(start: Instant) -> Duration {
    (start.elapsed() / 10).clamp(INTERVAL_MIN, INTERVAL_MAX)
}

/// Calls `check` until it returns `Ok(Ok(value))`. Both kinds of error cause another call; the
/// inner error describes a state that is not yet the expected one. A timeout reports the last one.
pub fn wait_for<T>(what: &str, mut check: impl FnMut() -> Result<Result<T, String>>) -> Result<T> {
    let start = Instant::now();
    loop {
        let check_start = Instant::now();
        let problem = match check() {
            Ok(Ok(value)) => return Ok(value),
            Ok(Err(problem)) => problem,
            Err(error) => format!("{error:#}"),
        };
        if start.elapsed() > TIMEOUT {
            bail!("waited {TIMEOUT:?} for {what}; last: {problem}");
        }
        // Checks are slow on a busy machine, so also sleep twice as long as this one took.
        let load_interval = check_start.elapsed().min(INTERVAL_MAX) * 2;
        std::thread::sleep(interval(start).max(load_interval));
    }
}

/// Waits until `check` returns true.
pub fn eventually(what: &str, mut check: impl FnMut() -> Result<bool>) -> Result<()> {
    wait_for(what, || Ok(if check()? { Ok(()) } else { Err("not yet".to_owned()) }))
}

/// Repeats a system call that a signal interrupts. The end of any child process can interrupt a
/// read from a socket with a timeout, even if the signal has no handler.
pub fn uninterrupted<T>(mut call: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    loop {
        match call() {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            result => return result,
        }
    }
}

/// Waits until a condition is true, while other tasks of the test run.
///
/// # Panics
/// If it is still false after [`TIMEOUT`].
pub async fn until(what: &str, mut is_true: impl AsyncFnMut() -> bool) {
    let start = Instant::now();
    while !is_true().await {
        assert!(start.elapsed() < TIMEOUT, "timed out waiting for {what}");
        tokio::time::sleep(interval(start)).await;
    }
}

/// Waits for the end of an operation.
///
/// # Panics
/// If it takes longer than [`TIMEOUT`].
pub async fn with_timeout<T>(operation: impl Future<Output = T>) -> T {
    let result = tokio::time::timeout(TIMEOUT, operation).await;
    result.expect("the operation ends in time")
}
