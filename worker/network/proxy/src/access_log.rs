//! The latest requests, in a ring of fixed slots. Recording one allocates and formats nothing, and
//! never waits, so a reader cannot slow down the proxy. It misses requests instead.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use http::header::HOST;
use http::{HeaderValue, Method, Request, Uri};
use parking_lot::Mutex;
use proxy_client::{LOGGED_REQUESTS_MAX, LogEntry, LogPage, LogPosition};

use crate::routes::Route;

const SLOTS: u64 = LOGGED_REQUESTS_MAX as u64;
/// The limits for method, host and service. The path has the rest of the text.
const TEXT_LIMITS: [usize; 4] = [16, 128, 64, TEXT_BYTES];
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
    lengths: [u16; 4],
    /// Method, host, service and path, one after the other.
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
    pub(crate) status: u16,
}

impl AccessLog {
    pub(crate) fn new() -> Self {
        Self {
            // 0 is the process of a reader that has read nothing.
            process: rand::random::<u64>().max(1),
            newest: AtomicU64::new(0),
            slots: (0..SLOTS).map(|_| Mutex::new(None)).collect(),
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
                Some(slot) => page.entries.push(slot.to_entry()),
                // The next read begins here, and counts it as missed if it is still not written.
                None if number > first && newest - number < UNWRITTEN_MAX => break,
                None => page.missed += 1,
            }
            page.end.number = number;
        }
        page
    }
}

impl Drop for Pending {
    fn drop(&mut self) {
        let ended_at = Instant::now();
        let number = self.log.newest.fetch_add(1, Relaxed) + 1;
        let Some(mut guard) = self.log.slot(number).try_lock() else { return };
        let slot = guard.get_or_insert_with(|| Slot {
            number,
            ended_at,
            duration: Duration::ZERO,
            client: self.client,
            status: 0,
            lengths: [0; 4],
            text: [0; TEXT_BYTES],
        });
        slot.number = number;
        slot.ended_at = ended_at;
        slot.duration = ended_at - self.started_at;
        slot.client = self.client;
        slot.status = self.status;
        let in_uri = || self.uri.host().unwrap_or_default().as_bytes();
        let host = self.host.as_ref().map_or_else(in_uri, HeaderValue::as_bytes);
        let service = self.route.as_ref().map_or("", |route| &route.balancer.spec.name);
        let texts =
            [self.method.as_str().as_bytes(), host, service.as_bytes(), self.uri.path().as_bytes()];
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
    fn to_entry(&self) -> LogEntry {
        let mut rest = &self.text[..];
        let [method, host, service, path] = self.lengths.map(|length| {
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
}
