//! The visitors of the forum, who read, write rows, upload files and try the protected path.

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
    address: IpAddr,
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
        self.site.send(self.address, call, headers, body.as_bytes(), RESPONSE_TIMEOUT)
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

    /// The numbers in all rows and uploads.
    pub(super) fn stored(&self) -> Result<BTreeSet<u64>> {
        let rows = self.call("GET /cgi-bin/forum/rows", "")?;
        let uploads = self.call("GET /cgi-bin/forum/uploads", "")?;
        Ok(rows.lines().chain(uploads.lines()).map(str::parse).collect::<Result<_, _>>()?)
    }

    fn visit(&self, turn: u64, epoch: Instant, visits: &Mutex<Visits>) {
        let start = epoch.elapsed();
        let (kind, result) = match turn % 4 {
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
        let site = Site::https("www.example.com", &lab.dir().join("root.crt"))?;
        let forum = Forum { site, address: lab.node(0).address() };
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
