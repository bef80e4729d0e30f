//! A run whose application is one PostgreSQL with backups. A client writes all the time, and faults hit
//! the database, its receiver and their uploads. Afterward, each period of the log must return exactly
//! its rows, and the loss of the database's node must cost none.

use std::time::{Duration, Instant, UNIX_EPOCH};

use anyhow::{Context as _, Result, ensure};
use harness::TIMEOUT;
use harness::backups::Storage;
use harness::database::{Database, SERVICE};
use harness::playground::Postgres;

use super::cluster::Cluster;
use super::faults::Injector;
use crate::schedule::Schedule;

pub(super) const VERSION: Postgres = Postgres::Debian15;
const WRITE_PERIOD: Duration = Duration::from_millis(100);
const LOAD_PERIOD: Duration = Duration::from_secs(5);
/// So many of the snapshots are tried with their logs.
const COPIES: usize = 8;

pub(super) fn execute(cluster: &Cluster, schedule: &Schedule) -> Result<()> {
    let storage = Storage::start(&cluster.lab())?.context("restic or the S3 server is missing")?;
    storage.set_up(&cluster.lab())?;
    let database = Database::deploy(&cluster.lab(), VERSION, "every=1m")?;
    let place = database.place(&cluster.lab())?;
    cluster.roles().database = Some(place);

    let mut injector = Injector::new(cluster)?;
    cluster.history().epoch = UNIX_EPOCH.elapsed()?;
    cluster.clock.start();
    let start = Instant::now();
    let mut writer = database.start_writer(&cluster.lab(), WRITE_PERIOD);
    std::thread::scope(|scope| {
        let load = scope.spawn(|| {
            let line = format!("exec -d {SERVICE} pgbench -n -R 30 -T {}", LOAD_PERIOD.as_secs());
            while cluster.clock.now() < schedule.length && cluster.ensure_not_aborted().is_ok() {
                // A fault can make this fail.
                drop(cluster.manager().and_then(|manager| cluster.ctl(manager, &line)));
                std::thread::sleep(LOAD_PERIOD);
            }
        });
        injector.run(schedule, || load.is_finished()).inspect_err(|_| cluster.abort())
    })?;
    cluster.history().healed = cluster.clock.now();
    cluster.print("faults have ended");

    let receiver = database.wait_for_log(&cluster.lab());
    cluster.record_error("the log", receiver);
    let now = Instant::now();
    cluster.record_error("the last write", cluster.retry(TIMEOUT, || writer.check_confirmed(now)));
    writer.stop();
    cluster.record_error("the periods", check_periods(cluster, &database));
    cluster.record_error("the lost node", restore_after_loss(cluster, &database, place));
    super::postgres::record(cluster, &writer, start);
    cluster.ensure_not_aborted()
}

/// Returns to the last moment of several snapshots' logs, and compares the rows.
fn check_periods(cluster: &Cluster, database: &Database) -> Result<()> {
    let lab = cluster.lab();
    let mut ends = database.log_ends(&lab)?;
    ends.dedup();
    ensure!(!ends.is_empty(), "no snapshot has a log");
    for end in ends.iter().step_by(ends.len().div_ceil(COPIES)) {
        let [rows, expected] =
            [database.rows_of_copy(&lab, *end)?, database.rows_until(&lab, *end)?];
        let differing = Vec::from_iter(rows.symmetric_difference(&expected));
        ensure!(differing.is_empty(), "the copy for {end:?} differs in the rows {differing:?}");
        cluster.print(&format!("a copy has exactly its {} rows", rows.len()));
    }
    Ok(())
}

fn restore_after_loss(cluster: &Cluster, database: &Database, place: usize) -> Result<()> {
    cluster.lab_mut().node_mut(place).power_off();
    let line = format!("service restore --yes {SERVICE}");
    cluster.retry(TIMEOUT, || {
        ensure!(cluster.ctl(0, "node ls --format {{.Status}}")?.contains("Down"));
        cluster.ctl_within(TIMEOUT, 0, &line)
    })?;
    database.checked_rows(&cluster.lab()).map(drop)
}
