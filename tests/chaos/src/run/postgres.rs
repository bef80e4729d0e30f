//! A run whose application is the example `postgres-cluster`. A client writes all the time, and an
//! operator updates the members, whatever faults are active.

use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant, UNIX_EPOCH};

use anyhow::{Result, ensure};
use harness::TIMEOUT;
use harness::postgres_cluster::{self, MEMBERS, PORT, Writer};

use super::cluster::Cluster;
use super::faults::Injector;
use super::witness::node_index;
use crate::history::{Outcome, Request, RequestKind, Span, Time};
use crate::schedule::Schedule;

/// An update replaces six members, one at a time.
const DEPLOY_TIMEOUT: Duration = Duration::from_mins(8);
const DEPLOY_PERIOD: Duration = Duration::from_secs(100);
/// Each third minute has almost no faults. A database that takes no writes could not lose any.
const GAP_MAX: Duration = Duration::from_mins(5);
const LOOKUP_PERIOD: Duration = Duration::from_secs(2);
const QUERY_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) fn execute(cluster: &Cluster, schedule: &Schedule) -> Result<()> {
    let dir = cluster.dir.join("postgres-cluster");
    postgres_cluster::copy_to(&dir)?;
    // It stays the same, because the client would get a new one long before the database.
    std::fs::write(dir.join("password"), format!("{}first", super::application::SECRET_PREFIX))?;
    let load = format!("image load {}", postgres_cluster::base_archive()?.display());
    cluster.ctl_within(TIMEOUT, 0, &load)?;
    println!("Deploying the application");
    deploy(cluster, &dir, 0, "")?;

    let mut injector = Injector::new(cluster)?;
    cluster.history().epoch = UNIX_EPOCH.elapsed()?;
    cluster.clock.start();
    let start = Instant::now();
    let addresses = cluster.addresses.iter().map(|address| SocketAddr::new(*address, PORT));
    let mut writer = Writer::start(&cluster.hub, addresses.collect(), &dir.join("password"));
    let last_version = std::thread::scope(|scope| {
        scope.spawn(|| follow_leader(cluster, schedule));
        let operator = scope.spawn(|| operate(cluster, schedule, &dir));
        injector.run(schedule, || operator.is_finished()).inspect_err(|_| cluster.abort())?;
        anyhow::Ok(operator.join().expect("the operator does not panic"))
    })?;
    cluster.history().healed = cluster.clock.now();
    cluster.print("faults and work have ended");

    cluster.record_error("the members", cluster.retry(DEPLOY_TIMEOUT, || check_members(cluster)));
    // A fault can have paused an update, which only a deployment continues.
    let deployed = cluster.retry(TIMEOUT, || deploy(cluster, &dir, last_version, ""));
    cluster.record_error("the last deployment", deployed);
    let now = Instant::now();
    cluster.record_error("the last write", cluster.retry(TIMEOUT, || writer.check_confirmed(now)));
    writer.stop();
    record(cluster, &writer, start);
    cluster.ensure_not_aborted()
}

/// Each version changes the members of both sets.
fn deploy(cluster: &Cluster, dir: &Path, version: usize, flags: &str) -> Result<()> {
    let members = ["etcd1", "etcd2", "etcd3", "db1", "db2", "db3"];
    let changes = members.map(|name| format!("  {name}: {{environment: [VERSION={version}]}}\n"));
    let services = format!("services:\n  postgres: {{ports: ['{PORT}:{PORT}']}}\n");
    std::fs::write(dir.join("compose.override.yaml"), services + &changes.concat())?;
    // Only the first node has the base image.
    let host = format!("-H unix://{}", cluster.lab().node(0).socket().display());
    let limit = if flags.is_empty() { DEPLOY_TIMEOUT } else { DEPLOY_PERIOD };
    cluster.ctl_in(limit, dir, &format!("{host} deploy {flags}"))
}

fn is_running(cluster: &Cluster, schedule: &Schedule) -> bool {
    cluster.clock.now() < schedule.length && cluster.ensure_not_aborted().is_ok()
}

/// Returns the last version.
fn operate(cluster: &Cluster, schedule: &Schedule, dir: &Path) -> usize {
    let mut version = 0;
    let mut next_at = Time::ZERO;
    while is_running(cluster, schedule) {
        if cluster.clock.now() >= next_at {
            version += 1;
            next_at += DEPLOY_PERIOD;
            // A fault can make this fail.
            let result = cluster.retry(DEPLOY_PERIOD, || deploy(cluster, dir, version, "--detach"));
            cluster.print(&format!("deployment of version {version}: {result:?}"));
        }
        std::thread::sleep(LOOKUP_PERIOD);
    }
    version
}

/// Tells the faults which node has the leader.
fn follow_leader(cluster: &Cluster, schedule: &Schedule) {
    let find = |member: &str| {
        let manager = cluster.manager().ok()?;
        let ask = format!("exec {member} curl --fail --silent http://localhost:8008/primary");
        cluster.ctl_within(QUERY_TIMEOUT, manager, &ask).ok()?;
        let nodes = cluster.ctl(manager, &format!("service ps --format {{{{.Node}}}} {member}"));
        nodes.ok()?.lines().find_map(node_index)
    };
    while is_running(cluster, schedule) {
        if let Some(node) = MEMBERS.into_iter().find_map(find) {
            cluster.roles().database = Some(node);
        }
        std::thread::sleep(LOOKUP_PERIOD);
    }
}

/// All members have returned without a command.
fn check_members(cluster: &Cluster) -> Result<()> {
    let list = cluster.ctl(cluster.manager()?, "service ls --format {{.Name}}={{.Replicas}}")?;
    ensure!(list.lines().filter(|line| line.ends_with("=1/1")).count() == 6, list);
    Ok(())
}

pub(super) fn record(cluster: &Cluster, writer: &Writer, start: Instant) {
    let gap = writer.longest_gap(start);
    cluster.print(&format!("the longest time without a confirmed write was {gap:.1?}"));
    if gap > GAP_MAX {
        cluster.history().end.unsettled.push(format!("no write was confirmed for {gap:.0?}"));
    }
    let rows = cluster.retry(TIMEOUT, || writer.stored_rows(&cluster.hub));
    let rows = cluster.record_error("the rows", rows);
    let mut history = cluster.history();
    let mut failures = 0;
    for write in writer.writes() {
        history.requests.push(Request {
            // The writer tries the next node after each error.
            node: failures % cluster.addresses.len(),
            kind: RequestKind::Write(write.row),
            span: Span::new(write.start - start, write.end - start),
            outcome: write.error.clone().map_or(Outcome::Done, Outcome::Unknown),
        });
        failures += usize::from(write.error.is_some());
    }
    history.end.rows = rows;
    history.finished = cluster.clock.now();
}
