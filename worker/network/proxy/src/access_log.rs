//! The latest requests, in a ring of fixed slots. Recording one allocates and formats nothing, and
//! never waits, so a reader cannot slow down the proxy. It misses requests instead.
//!
//! Only a failed or slow request is also copied to a list, which the daemon fetches and keeps.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use http::header::HOST;
use http::{HeaderValue, Method, Request, Uri};
use parking_lot::Mutex;
use proxy_client::notable::{self, UNFETCHED_MAX};
use proxy_client::{LOGGED_REQUESTS_MAX, LogEntry, LogPage, LogPosition};

use crate::routes::Route;
use crate::task::Task;

const SLOTS: u64 = LOGGED_REQUESTS_MAX as u64;
/// The limits for method, host, service and task. The path has the rest of the text.
const TEXT_LIMITS: [usize; 5] = [16, 128, 64, 96, TEXT_BYTES];
const TEXT_BYTES: usize = 432;
/// A slot this close to the newest one may have its number, but not yet its content.
const UNWRITTEN_MAX: u64 = 64;
/// The status of a request whose client has not waited for the response, as in nginx.
const ABANDONED: u16 = 499;

pub(crate) struct AccessLog {
    /// See [`LogPosition::process`].
    process: u64,
    newest: AtomicU64,
    /// The request with the number N is at N modulo their count.
    slots: Box<[Mutex<Option<Slot>>]>,
    /// The failed and slow requests that the daemon has not fetched.
    notable: Mutex<Vec<LogEntry>>,
}

const _: () = assert!(size_of::<Mutex<Option<Slot>>>() <= 512);

/// The fixed order keeps all that a short request writes in few cache lines.
#[repr(C)]
struct Slot {
    number: u64,
    ended_at: Instant,
    duration: Duration,
    client: IpAddr,
    status: u16,
    lengths: [u16; 5],
    /// Method, host, service, task and path, one after the other.
    text: [u8; TEXT_BYTES],
}

/// A request that has no response yet. It is recorded when it is dropped.
pub(crate) struct Pending {
    log: &'static AccessLog,
    pub(crate) started_at: Instant,
    method: Method,
    /// Clones of these two share the buffer of the connection.
    uri: Uri,
    host: Option<HeaderValue>,
    pub(crate) client: IpAddr,
    /// Set if the request is forwarded to a service.
    pub(crate) route: Option<Arc<Route>>,
    /// The last task that was tried.
    pub(crate) task: Option<Arc<Task>>,
    pub(crate) status: u16,
}

impl AccessLog {
    pub(crate) fn new() -> Self {
        Self {
            // 0 is the process of a reader that has read nothing.
            process: rand::random::<u64>().max(1),
            newest: AtomicU64::new(0),
            slots: (0..SLOTS).map(|_| Mutex::new(None)).collect(),
            notable: Mutex::default(),
        }
    }

    pub(crate) fn begin<B>(&'static self, request: &Request<B>, client: IpAddr) -> Pending {
        Pending {
            log: self,
            started_at: Instant::now(),
            method: request.method().clone(),
            uri: request.uri().clone(),
            host: request.headers().get(HOST).cloned(),
            client,
            route: None,
            task: None,
            status: ABANDONED,
        }
    }

    fn slot(&self, number: u64) -> &Mutex<Option<Slot>> {
        &self.slots[(number % SLOTS) as usize]
    }

    pub(crate) fn read(&self, after: LogPosition) -> LogPage {
        let newest = self.newest.load(Relaxed);
        let known = if after.process == self.process { after.number.min(newest) } else { 0 };
        let first = known.max(newest.saturating_sub(SLOTS)) + 1;
        let mut page = LogPage {
            entries: vec![],
            // A new reader has not missed what happened before it began.
            missed: if after.process == 0 { 0 } else { first - known - 1 },
            end: LogPosition { process: self.process, number: first - 1 },
        };
        for number in first..=newest {
            match self.slot(number).lock().as_ref().filter(|slot| slot.number == number) {
                Some(slot) => page.entries.push(slot.to_entry(self.process)),
                // The next read begins here, and counts it as missed if it is still not written.
                None if number > first && newest - number < UNWRITTEN_MAX => break,
                None => page.missed += 1,
            }
            page.end.number = number;
        }
        page
    }

    fn add_notable(&self, slot: &Slot) {
        let entry = LogEntry { time_us: notable::now_us(), ..slot.to_entry(self.process) };
        let mut entries = self.notable.lock();
        entries.push(entry);
        if entries.len() >= 2 * UNFETCHED_MAX {
            notable::thin(&mut entries, UNFETCHED_MAX);
        }
    }

    pub(crate) fn has_notable(&self) -> bool {
        !self.notable.lock().is_empty()
    }

    pub(crate) fn take_notable(&self) -> Vec<LogEntry> {
        std::mem::take(&mut self.notable.lock())
    }
}

impl Drop for Pending {
    fn drop(&mut self) {
        let ended_at = Instant::now();
        let number = self.log.newest.fetch_add(1, Relaxed) + 1;
        let blank = || Slot {
            number,
            ended_at,
            duration: Duration::ZERO,
            client: self.client,
            status: 0,
            lengths: [0; 5],
            text: [0; TEXT_BYTES],
        };
        let is_notable = self.status >= 500 || ended_at - self.started_at >= notable::SLOW;
        let task = self.task.as_ref().filter(|_| is_notable).map_or("", |task| &task.name);
        if let Some(mut guard) = self.log.slot(number).try_lock() {
            self.write(guard.get_or_insert_with(blank), number, ended_at, task);
        }
        if is_notable {
            let mut slot = blank();
            self.write(&mut slot, number, ended_at, task);
            self.log.add_notable(&slot);
        }
    }
}

impl Pending {
    fn write(&self, slot: &mut Slot, number: u64, ended_at: Instant, task: &str) {
        slot.number = number;
        slot.ended_at = ended_at;
        slot.duration = ended_at - self.started_at;
        slot.client = self.client;
        slot.status = self.status;
        let in_uri = || self.uri.host().unwrap_or_default().as_bytes();
        let host = self.host.as_ref().map_or_else(in_uri, HeaderValue::as_bytes);
        let service = self.route.as_ref().map_or("", |route| &route.balancer.spec.name);
        let texts = [
            self.method.as_str().as_bytes(),
            host,
            service.as_bytes(),
            task.as_bytes(),
            self.uri.path().as_bytes(),
        ];
        let mut start = 0;
        for (index, text) in texts.into_iter().enumerate() {
            let length = text.len().min(TEXT_LIMITS[index]).min(TEXT_BYTES - start);
            slot.text[start..start + length].copy_from_slice(&text[..length]);
            slot.lengths[index] = length as u16;
            start += length;
        }
    }
}

impl Slot {
    fn to_entry(&self, process: u64) -> LogEntry {
        let mut rest = &self.text[..];
        let [method, host, service, task, path] = self.lengths.map(|length| {
            let text = rest.split_off(..usize::from(length)).unwrap_or_default();
            String::from_utf8_lossy(text).into_owned()
        });
        LogEntry {
            age_us: self.ended_at.elapsed().as_micros() as u64,
            duration_us: self.duration.as_micros() as u64,
            client: self.client.to_canonical().to_string(),
            method,
            host,
            path,
            status: self.status.into(),
            service,
            task,
            position: LogPosition { process, number: self.number },
            time_us: 0,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(log: &'static AccessLog, path: &str) {
        let request = Request::get(path).header(HOST, "a.test:80").body(()).unwrap();
        drop(log.begin(&request, [192, 0, 2, 1].into()));
    }

    #[test]
    fn stalled_reader_learns_how_many_requests_it_has_missed() {
        let log: &AccessLog = Box::leak(Box::new(AccessLog::new()));
        record(log, &format!("/{}?secret", "x".repeat(1000)));
        let first = log.read(LogPosition::default());
        let entry = &first.entries[0];
        assert_eq!((entry.status, entry.host.as_str()), (499, "a.test:80"));
        assert_eq!(entry.path.len(), TEXT_BYTES - "GETa.test:80".len());
        assert!(log.read(first.end).entries.is_empty());

        (0..SLOTS + 120).for_each(|number| record(log, &format!("/{number}?secret")));
        let second = log.read(first.end);
        assert_eq!((second.missed, second.entries.len()), (120, LOGGED_REQUESTS_MAX));
        assert_eq!(second.entries[0].path, "/120");
        assert_eq!(log.read(LogPosition::default()).missed, 0);

        // A request that finds its slot locked is skipped.
        let locked = log.slot(second.end.number + 1).lock();
        record(log, "/skipped");
        drop(locked);
        record(log, "/next");
        let third = log.read(second.end);
        assert_eq!((third.missed, third.entries[0].path.as_str()), (1, "/next"));
    }

    #[test]
    fn failed_and_slow_requests_wait_for_the_daemon_in_a_bounded_list() {
        let log: &AccessLog = Box::leak(Box::new(AccessLog::new()));
        let record = |path: &str, status, duration: Duration| {
            let mut pending = log.begin(&Request::get(path).body(()).unwrap(), [0; 4].into());
            pending.status = status;
            pending.started_at -= duration;
        };
        record("/failed?secret", 500, Duration::ZERO);
        record("/missing", 404, Duration::ZERO);
        record("/slow?secret", 200, notable::SLOW);
        (0..10 * UNFETCHED_MAX).for_each(|_| record("/flood", 500, Duration::ZERO));
        let mut paths = Vec::from_iter(log.take_notable().into_iter().map(|entry| entry.path));
        assert!(paths.len() <= 2 * UNFETCHED_MAX && !log.has_notable());
        paths.dedup();
        assert_eq!(paths, ["/failed", "/slow", "/flood"]);
    }
}
