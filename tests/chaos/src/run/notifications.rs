//! The receiver of the swarm's notifications, and news that each leader of the run knows.
//!
//! Most findings of a run are too short to be announced. But the update of the service `rejected` is
//! rolled back before the faults begin, and stays its latest release. One leader must announce that,
//! and its successors must not repeat it.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::Scope;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context as _, Result, ensure};
use harness::TIMEOUT;
use serde_json::Value;

use super::application::{FIRST_MANAGER, LOCAL_IMAGE, SECRET_PREFIX, witness_mount};
use super::cluster::Cluster;
use crate::history::Notification;

const SERVICE: &str = "rejected";
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const READ_TIMEOUT: Duration = Duration::from_secs(5);
/// After failed messages, a leader pauses for 1, 2 and then 4 minutes.
const NEWS_TIMEOUT: Duration = Duration::from_mins(5);

/// Turns notifications on, and records them until `is_over` is set.
pub(super) fn start<'scope>(
    scope: &'scope Scope<'scope, '_>,
    cluster: &'scope Cluster,
    is_over: &'scope AtomicBool,
) -> Result<()> {
    let [hub, _ipv6] = cluster.lab().outside_addresses();
    let listener = TcpListener::bind((hub, 0))?;
    listener.set_nonblocking(true)?;
    // With this path, the search for secrets also finds the URL on a disk or in a log.
    let url = format!("http://{}/{SECRET_PREFIX}webhook", listener.local_addr()?);
    scope.spawn(move || {
        while !is_over.load(Ordering::Relaxed) {
            match listener.accept() {
                // A fault can interrupt a request, which the leader then has to repeat.
                Ok((stream, _)) => drop(scope.spawn(move || receive(cluster, &stream))),
                Err(_) => std::thread::sleep(POLL_INTERVAL),
            }
        }
    });
    let file = cluster.dir.join("webhook");
    std::fs::write(&file, url)?;
    let ctl = |line: &str| cluster.ctl_within(TIMEOUT, FIRST_MANAGER, line);
    ctl(&format!("secret create webhook {}", file.display()))?;
    cluster.retry(TIMEOUT, || ctl("update --notify-secret webhook"))?;
    // The command sends a greeting for each of its attempts, without a pause.
    let greeting = cluster.history().notifications.pop().context("no greeting has arrived")?;
    cluster.history().notifications = vec![greeting];
    cluster.history().truth.has_receiver = true;
    Ok(())
}

fn receive(cluster: &Cluster, mut stream: &TcpStream) -> Result<()> {
    stream.set_read_timeout(Some(READ_TIMEOUT))?;
    let mut reader = BufReader::new(stream);
    let mut length = 0;
    for line in reader.by_ref().lines() {
        let header = line?.to_lowercase();
        if header.is_empty() {
            break;
        }
        if let Some(value) = header.strip_prefix("content-length:") {
            length = value.trim().parse()?;
        }
    }
    let body: Value = serde_json::from_reader(reader.take(length))?;
    let text = body["text"].as_str().context("the message has no text")?.to_owned();
    cluster.print(&format!("notification: {text:?}"));
    cluster.history().notifications.push(Notification { unix_time: UNIX_EPOCH.elapsed()?, text });
    Ok(stream.write_all(b"HTTP/1.1 204 No Content\r\nConnection: close\r\n\r\n")?)
}

/// Lets the swarm roll back an update of a new service, and leaves that service without tasks.
pub(super) fn create_news(cluster: &Cluster) -> Result<()> {
    let ctl = |line: String| cluster.ctl_within(TIMEOUT, FIRST_MANAGER, &line);
    let mount = witness_mount(cluster);
    let no_monitoring = "--update-monitor 0s --rollback-monitor 0s";
    ctl(format!("service create --name {SERVICE} {no_monitoring} {mount} {LOCAL_IMAGE}"))?;
    let bad = "--env-add BAD=true --update-monitor 1h --update-failure-action rollback";
    ctl(format!("service update --detach --update-order start-first {bad} {SERVICE}"))?;
    cluster.retry(TIMEOUT, || {
        let status = &cluster.get(FIRST_MANAGER, &format!("services/{SERVICE}"))?["UpdateStatus"];
        ensure!(status["State"] == "rollback_completed", "{SERVICE} has the status {status}");
        Ok(())
    })?;
    ctl(format!("service scale --detach {SERVICE}=0")).map(drop)
}

/// Waits until the rollback of [`create_news`] has been announced.
pub(super) fn wait_for_news(cluster: &Cluster) -> Result<()> {
    let news = format!("release: {SERVICE}: ");
    cluster.retry(NEWS_TIMEOUT, || {
        let has_arrived =
            cluster.history().notifications.iter().any(|message| message.text.contains(&news));
        ensure!(has_arrived, "the rollback of {SERVICE} was not announced");
        Ok(())
    })
}
