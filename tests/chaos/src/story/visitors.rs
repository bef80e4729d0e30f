//! The visitors of the forum, who read, write rows, upload files and try the protected path. Once the
//! album runs, they also add photos to it.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use harness::Lab;
use harness::http::Response;
use harness::site::Site;
use parking_lot::Mutex;

use super::judge::kind_of_write;
use crate::history::{Intrusion, Outcome, Request, RequestKind, Span};
use crate::run::clients::repeat;

const PAUSE: Duration = Duration::from_millis(300);
/// It is long, because a busy host must not look like a failure.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(20);
const ALBUM_PATH: &str = "/cgi-bin/photos";

#[derive(Default)]
pub(super) struct Visits {
    pub(super) requests: Vec<Request>,
    pub(super) intrusions: Vec<Intrusion>,
    /// A login in base64 that the team has replaced.
    pub(super) leaked_login: String,
}

/// The forum, as its DNS record leads to it. Its methods must run outside of the swarm.
#[derive(Clone)]
pub(super) struct Forum {
    site: Site,
    pub(super) address: Arc<Mutex<IpAddr>>,
    /// The second application, which has visitors from the moment at which `has_album` is set.
    album: Site,
    pub(super) has_album: Arc<AtomicBool>,
}

pub(super) struct Visitors {
    pub(super) forum: Forum,
    pub(super) visits: Arc<Mutex<Visits>>,
    is_over: Arc<AtomicBool>,
    thread: Option<JoinHandle<Result<()>>>,
}

impl Forum {
    fn send(&self, call: &str, header: &str, body: &str) -> Result<Response> {
        let length = format!("Content-Length: {}", body.len());
        let headers = if header.is_empty() { &[&*length][..] } else { &[&*length, header] };
        let site = if call.contains(ALBUM_PATH) { &self.album } else { &self.site };
        let address = *self.address.lock();
        site.send(address, call, headers, body.as_bytes(), RESPONSE_TIMEOUT)
    }

    pub(super) fn call(&self, call: &str, body: &str) -> Result<String> {
        let response = self.send(call, "", body)?;
        ensure!(response.status == 200, "{call}: {} {}", response.status, response.text().trim());
        Ok(response.text())
    }

    /// The status of the protected path for a login in base64, which may be empty.
    pub(super) fn staff_status(&self, login: &str) -> Result<u16> {
        let header = if login.is_empty() { "" } else { &format!("Authorization: Basic {login}") };
        Ok(self.send("GET /admin/", header, "")?.status)
    }

    /// The numbers in all rows, uploads and photos.
    pub(super) fn stored(&self) -> Result<BTreeSet<u64>> {
        let rows = self.call("GET /cgi-bin/forum/rows", "")?;
        let uploads = self.call("GET /cgi-bin/forum/uploads", "")?;
        let photos = self.has_album().then(|| self.call(&format!("GET {ALBUM_PATH}"), ""));
        let texts = [rows, uploads].into_iter().chain(photos.transpose()?);
        let mut numbers = BTreeSet::new();
        for text in texts {
            numbers.extend(text.lines().map(str::parse).collect::<Result<Vec<u64>, _>>()?);
        }
        Ok(numbers)
    }

    fn has_album(&self) -> bool {
        self.has_album.load(Ordering::Relaxed)
    }

    fn visit(&self, turn: u64, epoch: Instant, visits: &Mutex<Visits>) {
        let start = epoch.elapsed();
        let (kind, result) = match turn % 4 {
            0 if turn % 8 == 4 && self.has_album() => {
                let call = format!("POST {ALBUM_PATH}?{turn}");
                (RequestKind::Write(turn), self.call(&call, &format!("{turn}\n")))
            }
            0 => (RequestKind::Routed, self.call("GET /version", "")),
            1 | 2 => {
                let call = format!("POST /cgi-bin/forum/{}?{turn}", kind_of_write(turn));
                (RequestKind::Write(turn), self.call(&call, &format!("{turn}\n")))
            }
            _ => {
                let leaked = visits.lock().leaked_login.clone();
                let login = if turn % 8 == 3 { "" } else { &leaked };
                if self.staff_status(login).is_ok_and(|status| status == 200) {
                    let request = if login.is_empty() { "no" } else { "a replaced" }.to_owned();
                    visits.lock().intrusions.push(Intrusion { at: start, node: 0, request });
                }
                return;
            }
        };
        let outcome =
            result.map_or_else(|error| Outcome::Unknown(format!("{error:#}")), |_| Outcome::Done);
        let span = Span::new(start, epoch.elapsed());
        visits.lock().requests.push(Request { node: 0, kind, span, outcome });
    }
}

impl Visitors {
    pub(super) fn start(lab: &Lab, epoch: Instant) -> Result<Self> {
        let root = lab.dir().join("root.crt");
        let forum = Forum {
            site: Site::https("www.example.com", &root)?,
            address: Arc::new(Mutex::new(lab.node(0).address())),
            album: Site::https("preview.example.com", &root)?,
            has_album: Arc::default(),
        };
        let mut visitors = Self {
            forum: forum.clone(),
            visits: Arc::default(),
            is_over: Arc::default(),
            thread: None,
        };
        let visits = Arc::clone(&visitors.visits);
        let is_over = Arc::clone(&visitors.is_over);
        visitors.thread = Some(lab.stay_outside(move || {
            repeat(&is_over, PAUSE, |turn| forum.visit(turn, epoch, &visits));
            Ok(())
        }));
        Ok(visitors)
    }
}

impl Drop for Visitors {
    fn drop(&mut self) {
        self.is_over.store(true, Ordering::Relaxed);
        drop(self.thread.take().map(JoinHandle::join));
    }
}
