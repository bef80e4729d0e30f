//! The threads that serve connections: one for each processor, each with a runtime of its own.
//!
//! A connection stays on one thread with its streams and its links, so a request never has to wake
//! another thread.

use std::io;
use std::task::{Context, Poll};

use proxy_client::PROGRAM;
use tokio::runtime::{Builder, Handle};
use tokio::task::coop;

const THREADS_MAX: usize = 16;

/// The bytes that count as one operation. tokio allows 128 operations in a turn of an async task.
const OPERATION_BYTES: usize = 2 << 10;

pub(crate) struct Threads(Vec<Handle>);

impl Threads {
    /// The threads run until the process ends.
    pub(crate) fn start() -> io::Result<Self> {
        let start_one = |_| {
            let runtime = Builder::new_current_thread().enable_all().build()?;
            let handle = runtime.handle().clone();
            let run = move || runtime.block_on(std::future::pending::<()>());
            std::thread::Builder::new().name(PROGRAM.to_owned()).spawn(run).map(|_| handle)
        };
        let count = std::thread::available_parallelism().map_or(1, usize::from).min(THREADS_MAX);
        (0..count).map(start_one).collect::<io::Result<_>>().map(Self)
    }

    /// The thread with the fewest connections and streams.
    pub(crate) fn least_busy(&self) -> &Handle {
        let least = self.0.iter().min_by_key(|handle| handle.metrics().num_alive_tasks());
        least.expect("a machine has a processor")
    }
}

/// Counts transferred bytes toward the turn of the calling async task. A large body then lets the
/// other connections of its thread run after each 256 KiB.
pub(crate) fn charge(cx: &mut Context<'_>, bytes: usize) {
    for _ in 0..bytes / OPERATION_BYTES {
        let Poll::Ready(operation) = coop::poll_proceed(cx) else { return };
        operation.made_progress();
    }
}
