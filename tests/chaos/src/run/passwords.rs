//! A visitor who lacks the password of the route `/staff` of the web service.

use std::sync::atomic::AtomicBool;
use std::time::Duration;

use anyhow::{Result, ensure};

use super::application::SECRET_PREFIX;
use super::clients;
use super::cluster::Cluster;
use crate::history::Intrusion;

const PAUSE: Duration = Duration::from_millis(500);
/// The line of [`write_file`] in base64, and the same user with the password `wrong`.
const RIGHT_LOGIN: &str = "Authorization: Basic c3RhZmY6c2VjcmV0LW9mLXRoZS1zaG9wLXN0YWZm";
const WRONG_LOGIN: &str = "Authorization: Basic c3RhZmY6d3Jvbmc=";
/// The requests take turns. The route of the whole host is open, and leads to the same tasks.
const REQUESTS: [(&str, &[&str]); 5] = [
    ("GET /staff", &[]),
    ("GET /staff/list", &[WRONG_LOGIN]),
    ("GET /staff/list", &["Cookie: swarm-trial=0"]),
    ("GET /STAFF", &[]),
    ("GET //%73taff", &[]),
];

/// Writes the secret of the route. The checker `secrets` finds its prefix on any disk.
pub(super) fn write_file(cluster: &Cluster) -> Result<()> {
    Ok(std::fs::write(cluster.dir.join("staff"), format!("staff:{SECRET_PREFIX}staff\n"))?)
}

/// Sends requests through a node until `is_over` is set, and records those that a task answers.
pub(super) fn visit_without_password(cluster: &Cluster, node: usize, is_over: &AtomicBool) {
    clients::repeat(is_over, PAUSE, |turn| {
        let (call, headers) = REQUESTS[turn as usize % REQUESTS.len()];
        let at = cluster.clock.now();
        // A fault can make the request fail, and tasks answer each request with 200.
        let result = cluster.site.request(cluster.addresses[node], call, headers);
        if result.is_ok_and(|response| response.status == 200) {
            let request = format!("{call} {headers:?}");
            cluster.history().intrusions.push(Intrusion { at, node, request });
        }
    });
}

/// Fails unless a node demands the password, and accepts it.
pub(super) fn check(cluster: &Cluster, node: usize) -> Result<()> {
    let address = cluster.addresses[node];
    let status = cluster.site.request(address, "GET /staff", &[])?.status;
    ensure!(status == 401, "a request without the password has the status {status}");
    cluster.site.get(address, "/staff", &[RIGHT_LOGIN]).map(drop)
}
