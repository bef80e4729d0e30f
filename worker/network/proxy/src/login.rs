//! Logins that belong to a connection: NTLM, Negotiate and Kerberos.
//!
//! After such a login, a server treats every request on the connection as coming from that user.
//! The connection to the task therefore never enters the pool. It stays with the connection of the
//! client, and ends with it. The client is the TCP peer: a visitor, or a load balancer for many.

use std::sync::Arc;

use http::header::AUTHORIZATION;
use http::{HeaderMap, HeaderValue};
use parking_lot::Mutex;

use crate::link::Link;
use crate::task::Task;

/// Maximum number of task connections that one client connection keeps. It needs one per service.
const KEPT_MAX: usize = 8;

/// The authenticated task connections that belong to one client connection.
#[derive(Default)]
pub(crate) struct Logins(Mutex<Vec<KeptLink>>);

/// A connection to a task, and the `X-Forwarded-For` value of the visitor that logged in on it.
pub(crate) struct KeptLink {
    visitor: Option<HeaderValue>,
    pub(crate) task: Arc<Task>,
    pub(crate) link: Link,
}

/// The login state of one request, whose connection to the task must not enter the pool.
pub(crate) struct Login {
    logins: Arc<Logins>,
    /// The value of `X-Forwarded-For`, which distinguishes the visitors of a load balancer.
    visitor: Option<HeaderValue>,
    /// The connection of the previous request.
    pub(crate) kept: Option<KeptLink>,
}

impl Logins {
    /// Takes out the visitor's connection to a task for which `is_of_service` returns true. `None`
    /// if there is none and the request does not log in. The box keeps such usual requests small.
    pub(crate) fn of_request(
        self: &Arc<Self>,
        headers: &HeaderMap,
        is_of_service: impl Fn(&Arc<Task>) -> bool,
    ) -> Option<Box<Login>> {
        let visitor = headers.get(crate::headers::FORWARDED_FOR);
        let mut links = self.0.lock();
        let fits = |kept: &KeptLink| kept.visitor.as_ref() == visitor && is_of_service(&kept.task);
        let kept = links.iter().position(fits).map(|index| links.remove(index));
        let logs_in = headers.get_all(AUTHORIZATION).iter().any(authenticates_connection);
        if !logs_in && kept.is_none() {
            return None;
        }
        Some(Box::new(Login { logins: Arc::clone(self), visitor: visitor.cloned(), kept }))
    }
}

impl Login {
    /// Keeps a connection for the next request of the client.
    pub(crate) fn keep(self, task: Arc<Task>, link: Link) {
        let mut links = self.logins.0.lock();
        if links.len() == KEPT_MAX {
            links.remove(0); // The one that was unused for the longest time.
        }
        links.push(KeptLink { visitor: self.visitor, task, link });
    }
}

fn authenticates_connection(credentials: &HeaderValue) -> bool {
    let mut words = credentials.as_bytes().split(u8::is_ascii_whitespace);
    let scheme = words.find(|word| !word.is_empty()).unwrap_or_default();
    ["ntlm", "negotiate", "kerberos"]
        .iter()
        .any(|name| scheme.eq_ignore_ascii_case(name.as_bytes()))
}
