//! Keeps visitors from a route: during maintenance, by their address, and by a password.
//!
//! Nearly all passwords are compared at once, with a digest. Only for a user with a line of bcrypt who
//! has not logged in yet, a request waits three times:
//!
//! 1. In one of the route's lanes, which its address selects. So one address delays few others.
//! 2. For the route's turn. So each route has at most one request in the next queue.
//! 3. For the only thread that runs bcrypt. Its low priority leaves the processors to other requests.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use http::HeaderMap;
use http::header::{AUTHORIZATION, CONNECTION};
use ipnet::IpNet;
use passwords::{Users, Verdict};
use tokio::sync::{Mutex, Semaphore, oneshot};

use crate::hash::hash_address;
use crate::headers::has_element;
use crate::refusal::Refusal;

/// Time after which a wrong password is answered. It slows down a client that waits for its answers.
pub(crate) const WRONG_PASSWORD_DELAY: Duration = Duration::from_millis(250);

const LANES: usize = 16;
/// As many requests as one connection with HTTP/2 can have, because a browser sends them all at once.
const WAITING_PER_LANE: usize = 128;
/// Under full load, the thread still gets a tenth of a processor.
const HASHING_NICENESS: i32 = 10;

pub(crate) struct Guard {
    allowed: Vec<IpNet>,
    queue: Arc<Queue>,
}

#[derive(Default)]
struct Queue {
    lanes: [Lane; LANES],
    turn: Mutex<()>,
}

struct Lane {
    places: Semaphore,
    turn: Mutex<()>,
}

/// A password that only bcrypt can check.
pub(crate) struct SlowCheck {
    users: Arc<Users>,
    credentials: Vec<u8>,
    queue: Arc<Queue>,
    lane: usize,
}

impl Default for Lane {
    fn default() -> Self {
        Self { places: Semaphore::new(WAITING_PER_LANE), turn: Mutex::default() }
    }
}

impl Guard {
    /// It continues the queue of the `old` guard of the same route.
    pub(crate) fn new(spec: &proxy_client::Route, old: Option<&Self>) -> Self {
        Self {
            // The daemon sends only valid networks. Any other one would allow no visitor.
            allowed: spec.allow.iter().filter_map(|text| text.parse().ok()).collect(),
            queue: old.map_or_else(Arc::default, |old| Arc::clone(&old.queue)),
        }
    }

    /// Checks a request of a visitor, whose `address` is `None` if it is unreadable. The request may
    /// pass as soon as the returned check has succeeded too. `users` are those of the route `spec`.
    pub(crate) fn check(
        &self,
        spec: &proxy_client::Route,
        users: Option<&Arc<Users>>,
        address: Option<IpAddr>,
        headers: &HeaderMap,
    ) -> Result<Option<SlowCheck>, Refusal> {
        let is_listed = address
            .is_some_and(|address| self.allowed.iter().any(|network| network.contains(&address)));
        if spec.is_in_maintenance && !is_listed {
            return Err(Refusal::Maintenance);
        }
        if !spec.allow.is_empty() && !is_listed {
            return Err(Refusal::ForbiddenAddress);
        }
        if spec.passwords.is_none() {
            return Ok(None);
        }
        let users = users.ok_or(Refusal::MissingPasswords)?;
        let credentials = basic_credentials(headers).ok_or(Refusal::NoPassword)?;
        match users.check_quickly(&credentials) {
            Verdict::Right => Ok(None),
            Verdict::Wrong => Err(Refusal::WrongPassword),
            Verdict::Unknown => Ok(Some(SlowCheck {
                users: Arc::clone(users),
                credentials,
                queue: Arc::clone(&self.queue),
                lane: (address.map_or(0, hash_address) % LANES as u64) as usize,
            })),
        }
    }
}

/// `user:password` from the only header `Authorization`, as RFC 7617 defines it.
fn basic_credentials(headers: &HeaderMap) -> Option<Vec<u8>> {
    let mut values = headers.get_all(AUTHORIZATION).iter();
    let (scheme, encoded) = values.next()?.as_bytes().split_at_checked("basic ".len())?;
    // A header that `Connection` names is meant for an earlier hop.
    let is_for_proxy =
        values.next().is_none() && !has_element(headers, &CONNECTION, b"authorization");
    if !(is_for_proxy && scheme.eq_ignore_ascii_case(b"basic ")) {
        return None;
    }
    BASE64_STANDARD.decode(encoded).ok()
}

impl SlowCheck {
    /// `hashing` has one permit for the whole process.
    pub(crate) async fn run(self, hashing: &'static Semaphore) -> Result<(), Refusal> {
        let Self { users, credentials, queue, lane } = self;
        let lane = &queue.lanes[lane];
        let _place = lane.places.try_acquire().map_err(|_| Refusal::TooManyPasswords)?;
        let _lane_turn = lane.turn.lock().await;
        // An earlier request in the lane can have been that of the same browser.
        let is_right = match users.check_quickly(&credentials) {
            Verdict::Unknown => {
                let _route_turn = queue.turn.lock().await;
                hash(hashing, move || users.check(&credentials))
                    .await
                    .ok_or(Refusal::Unavailable)?
            }
            known => known == Verdict::Right,
        };
        if is_right { Ok(()) } else { Err(Refusal::WrongPassword) }
    }
}

/// Runs `check` on a thread with a low priority, after all earlier ones. `None` if none can start.
async fn hash(
    hashing: &'static Semaphore,
    check: impl FnOnce() -> bool + Send + 'static,
) -> Option<bool> {
    let permit = hashing.acquire().await.ok()?;
    let (sender, result) = oneshot::channel();
    // The thread owns the permit, because it continues if the visitor disconnects. It is a new one,
    // because a thread without privileges cannot raise its priority again.
    let work = move || {
        // On Linux, this only concerns the calling thread. The check also works without it.
        let _ = rustix::process::nice(HASHING_NICENESS);
        let _ = sender.send(check());
        drop(permit);
    };
    std::thread::Builder::new().name("swarm-bcrypt".to_owned()).spawn(work).ok()?;
    result.await.ok()
}
