//! A run whose only service is a database with a backup and `failover`. Its node is away for minutes,
//! which the checkers of the usual application would not accept.
//!
//! The witness, which no fault reaches, shows whether two databases ever run at once, and whether
//! one starts without its rows.

use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};
use harness::TIMEOUT;
use harness::backups::Storage;
use harness::image::ImageRecipe;

use super::application::{PROGRAM, WEB_PORT, WORK_TIMEOUT, witness_mount};
use super::clients;
use super::cluster::Cluster;
use super::faults::Injector;
use crate::schedule::Schedule;

const IMAGE: &str = "localhost/ledger:1";
/// The operator asks for backups with and without a second copy.
const COMMANDS: [&str; 4] = [
    "backup run -d ledger",
    "service update -d --backup every=1m,failover=2m,copy=off,pause=30s ledger",
    "backup run -d ledger",
    "service update -d --backup every=1m,failover=2m ledger",
];
/// The time between two commands, so that faults meet a backup in each of its steps.
const BACKUP_PERIOD: Duration = Duration::from_secs(3);
/// Only longer faults must lead to a failover.
const LONG_OUTAGE: Duration = Duration::from_secs(200);

pub(super) fn execute(cluster: &Cluster, schedule: &Schedule) -> Result<()> {
    let storage = Storage::start(&cluster.lab())?.context("restic or the S3 server is missing")?;
    install(cluster, &storage)?;
    let mut injector = Injector::new(cluster)?;
    cluster.history().epoch = UNIX_EPOCH.elapsed()?;
    cluster.clock.start();
    std::thread::scope(|scope| {
        let operator = scope.spawn(|| {
            let mut commands = COMMANDS.iter().cycle();
            while let Some(line) = commands.next()
                && cluster.clock.now() < schedule.length
                && cluster.ensure_not_aborted().is_ok()
            {
                // A fault can make this fail.
                drop(cluster.manager().and_then(|manager| cluster.ctl(manager, line)));
                std::thread::sleep(BACKUP_PERIOD);
            }
        });
        injector.run(schedule, || operator.is_finished()).inspect_err(|_| cluster.abort())
    })?;
    cluster.history().healed = cluster.clock.now();

    // A restore by a user must work afterward too, and must not overlap with its predecessor either.
    for line in ["backup run ledger", "backup test-restore", "service restore ledger"] {
        let done = cluster.retry(TIMEOUT, || cluster.ctl_within(TIMEOUT, cluster.manager()?, line));
        cluster.record_error(line, done);
    }
    let rows = cluster.retry(TIMEOUT, || clients::request(cluster, 0, "rows"));
    cluster.record_error(
        "the rows",
        rows.and_then(|rows| rows.contains("1.").then_some(()).context(rows)),
    );
    let containers = cluster.witness.all().into_iter().map(|process| process.container);
    cluster.history().containers = containers.collect();
    cluster.history().finished = cluster.clock.now();
    cluster.record_error("failover", check_failovers(cluster));
    cluster.ensure_not_aborted()
}

fn install(cluster: &Cluster, storage: &Storage) -> Result<()> {
    let program = cluster.lab().programs().web.with_file_name(PROGRAM);
    let recipe = ImageRecipe {
        name: IMAGE,
        program: &program,
        command: &["/bin/chaos-app"],
        env: &[],
        check: &[],
    };
    cluster.lab().load_image(&recipe)?;
    storage.set_up(&cluster.lab())?;
    let variables = "--env ROLE=Database --env NODE={{.Node.Hostname}} --env TASK={{.Task.ID}}";
    let create = format!(
        "service create --name ledger --backup every=1m,failover=2m --restart-delay 1s --publish {WEB_PORT}:{WEB_PORT} \
         --volume ledger:/data {variables} {} {IMAGE}",
        witness_mount(cluster)
    );
    cluster.ctl_within(TIMEOUT, 0, &create)?;
    cluster.retry(WORK_TIMEOUT, || clients::request(cluster, 0, "write 1"))?;
    cluster.ctl_within(TIMEOUT, 0, "backup run ledger").map(drop)
}

/// During each long outage, the database has started on another node.
fn check_failovers(cluster: &Cluster) -> Result<()> {
    let history = cluster.history().clone();
    for fault in
        history.faults.iter().filter(|fault| fault.span.end - fault.span.start > LONG_OUTAGE)
    {
        let mut elsewhere =
            history.containers.iter().filter(|container| !fault.nodes.contains(&container.node));
        let successor = elsewhere
            .find(|container| (fault.span.start..fault.span.end).contains(&container.start));
        ensure!(successor.is_some(), "no database has started during {fault}");
    }
    for container in &history.containers {
        cluster.print(&format!(
            "{container} ran from {:.1?} to {:.1?}",
            container.start, container.end
        ));
    }
    Ok(())
}
