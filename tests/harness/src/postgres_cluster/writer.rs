//! A client that adds ten rows a second to the example's table, and remembers the confirmed ones.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::Result;
use parking_lot::Mutex;

use super::Connection;
use crate::Namespace;

const PERIOD: Duration = Duration::from_millis(100);
/// The time after which the client gives up a connection, and tries the next address.
const PATIENCE: Duration = Duration::from_secs(2);

/// An attempt to add a row. After an error, the row may exist or not.
#[derive(Clone, Debug)]
pub struct Write {
    pub row: u64,
    pub start: Instant,
    pub end: Instant,
    pub error: Option<String>,
}

/// It writes until it is dropped.
pub struct Writer {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<Result<()>>>,
}

struct Shared {
    period: Duration,
    addresses: Vec<SocketAddr>,
    password_file: PathBuf,
    writes: Mutex<Vec<Write>>,
    is_over: AtomicBool,
}

impl Writer {
    /// Starts to write from the namespace `net`. Each new connection reads the password again.
    #[must_use]
    pub fn start(net: &Namespace, addresses: Vec<SocketAddr>, password_file: &Path) -> Self {
        Self::with_period(net, addresses, password_file, PERIOD)
    }

    #[must_use]
    pub fn with_period(
        net: &Namespace,
        addresses: Vec<SocketAddr>,
        password_file: &Path,
        period: Duration,
    ) -> Self {
        let shared = Arc::new(Shared {
            period,
            addresses,
            password_file: password_file.to_owned(),
            writes: Mutex::default(),
            is_over: AtomicBool::new(false),
        });
        let own = Arc::clone(&shared);
        let thread = net.spawn(move || {
            own.write();
            Ok(())
        });
        Self { shared, thread: Some(thread) }
    }

    #[must_use]
    pub fn writes(&self) -> Vec<Write> {
        self.shared.writes.lock().clone()
    }

    /// Fails with the last error unless a write that began after `since` is confirmed.
    pub fn check_confirmed(&self, since: Instant) -> Result<()> {
        let writes = self.shared.writes.lock();
        let mut later = writes.iter().rev().take_while(|write| write.start >= since);
        anyhow::ensure!(later.any(|write| write.error.is_none()), "{:?}", writes.last());
        Ok(())
    }

    /// The longest time without a confirmed write, from `since` until now.
    #[must_use]
    pub fn longest_gap(&self, since: Instant) -> Duration {
        let writes = self.shared.writes.lock();
        let confirmed = writes.iter().filter(|write| write.error.is_none() && write.end > since);
        let mut times = vec![since];
        times.extend(confirmed.map(|write| write.end));
        times.push(Instant::now());
        times.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap_or_default()
    }

    /// The rows that the database has, read from the namespace `net`.
    pub fn stored_rows(&self, net: &Namespace) -> Result<BTreeSet<u64>> {
        let rows = net.inside(|| self.shared.connect(0)?.run("SELECT id FROM notes"))?;
        rows.iter().map(|row| Ok(row.parse()?)).collect()
    }

    /// The confirmed rows that the database lacks.
    pub fn lost_rows(&self, net: &Namespace) -> Result<Vec<u64>> {
        let writes = self.writes();
        let stored = self.stored_rows(net)?;
        let confirmed = writes.iter().filter(|write| write.error.is_none());
        Ok(confirmed.map(|write| write.row).filter(|row| !stored.contains(row)).collect())
    }

    /// Waits for the end of the last write.
    pub fn stop(&mut self) {
        self.shared.is_over.store(true, Ordering::Relaxed);
        // The thread has no result, and this may run while a test is panicking.
        drop(self.thread.take().map(JoinHandle::join));
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.stop();
    }
}

impl Shared {
    fn connect(&self, turn: usize) -> Result<Connection> {
        let password = std::fs::read_to_string(&self.password_file)?;
        Connection::open(self.addresses[turn % self.addresses.len()], password.trim(), PATIENCE)
    }

    fn write(&self) {
        let mut open = None;
        let mut failures = 0;
        for row in (1..u64::MAX).take_while(|_| !self.is_over.load(Ordering::Relaxed)) {
            let start = Instant::now();
            let connection = open.take().map_or_else(|| self.connect(failures), Ok);
            let result = connection.and_then(|mut connection| {
                connection.run(&format!("INSERT INTO notes (id, text) VALUES ({row}, '')"))?;
                open = Some(connection);
                Ok(())
            });
            failures += usize::from(result.is_err());
            let error = result.err().map(|error| format!("{error:#}"));
            self.writes.lock().push(Write { row, start, end: Instant::now(), error });
            std::thread::sleep(self.period.saturating_sub(start.elapsed()));
        }
    }
}
