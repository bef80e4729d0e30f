//! Executes a schedule on real daemons.
//!
//! One thread injects the faults, two simulate an administrator (the *operator*), and the others
//! are clients. All run in the network namespace of the lab's hub, the bridge between the nodes.

mod addresses;
mod application;
mod books;
pub(crate) mod clients;
pub(crate) mod cluster;
mod convergence;
mod database;
mod deployer;
mod diary;
mod end;
mod failover;
mod faults;
mod installation;
mod laptop;
mod lost_disk;
mod machine;
mod members;
mod notifications;
mod operator;
mod passwords;
mod postgres;
mod resources;
mod truth;
mod wiki;
mod witness;
mod year;

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context, Result};
use harness::clients::Client;

use self::books::Team;
use self::cluster::Cluster;
use self::diary::Diary;
use self::faults::Injector;
use self::operator::{Duty, Operator};
use self::wiki::Author;
use crate::history::{History, Subject};
use crate::schedule::{FAILOVER, FaultKind, POSTGRES_CLUSTER, POSTGRES_LOG, Schedule};

pub use self::year::run_year;

/// Executes a schedule in a new lab, and removes the lab. `dir` receives `history.json`, the logs
/// of the nodes and their disks.
///
/// # Errors
/// If the lab itself fails, or the application does not start. Later failures of the product are
/// part of the history.
pub fn run(schedule: &Schedule, dir: &Path) -> Result<History> {
    std::fs::create_dir_all(dir).with_context(|| dir.display().to_string())?;
    println!("Starting {} nodes", schedule.nodes);
    // Downloads are impossible in the namespace of the hub.
    let execute = match schedule.faults.as_deref() {
        Some(POSTGRES_CLUSTER) => {
            harness::postgres_cluster::base_archive().map(|_| postgres::execute)?
        }
        Some(POSTGRES_LOG) => database::VERSION.archive().map(|_| database::execute)?,
        Some(FAILOVER) => failover::execute,
        _ => execute,
    };
    if matches!(schedule.faults.as_deref(), Some(POSTGRES_LOG | FAILOVER)) {
        Client::Restic
            .install()
            .and(Client::Minio.install())
            .context("restic or MinIO is missing")?;
    } else if is_long(schedule) {
        Client::DebianRestic.install().context("restic is missing")?;
    }
    let cluster = Cluster::start(schedule)?;
    let executed = cluster.hub.inside(|| execute(&cluster, schedule));
    finish(&cluster, executed, dir)
}

/// Switches the nodes off, and stores their files and the history in `dir`.
fn finish(cluster: &Cluster, executed: Result<()>, dir: &Path) -> Result<History> {
    let examined = end::examine_disks(cluster, dir); // Also keeps the logs of a failed run.

    let mut history = cluster.history().clone();
    // Events are recorded at their end, but the checkers need them in the order of their start.
    history.faults.sort_by_key(|fault| fault.span.start);
    history.timeout_factors.sort();
    history.work.sort_by_key(|work| work.span.start);
    history.operations.sort_by_key(|operation| operation.span.start);
    history.requests.sort_by_key(|request| request.span.start);
    history.containers.sort_by_key(|container| container.start);
    std::fs::write(dir.join("history.json"), serde_json::to_vec(&history)?)?;
    let result = executed.and(examined).map(|()| history);
    result.with_context(|| format!("the run has failed; its logs are in {}", dir.display()))
}

fn execute(cluster: &Cluster, schedule: &Schedule) -> Result<()> {
    run_with_notifications(cluster, schedule)?;
    // A machine without power costs timeouts and a boot, for which the shortest run has no time.
    let outage = if is_long(schedule) { FaultKind::PowerLoss } else { FaultKind::KillDaemon };
    cluster.record_error("the laptop", laptop::work_without_each_manager(cluster, outage));
    cluster.ensure_not_aborted()
}

fn run_with_notifications(cluster: &Cluster, schedule: &Schedule) -> Result<()> {
    // With notifications, each new leader verifies and repairs the networks, which can hide an error
    // from the check at the end. Every third seed therefore runs without them.
    if schedule.seed.is_multiple_of(3) {
        return run_application(cluster, schedule);
    }
    let is_over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let _stop_receiver = StopClientsOnDrop(&is_over);
        notifications::start(scope, cluster, &is_over)?;
        run_application(cluster, schedule)?;
        if is_long(schedule) {
            cluster.record_error("notifications", notifications::wait_for_news(cluster));
        }
        Ok(())
    })
}

/// Only such a run waits for findings and messages, which would multiply the time of the shortest.
fn is_long(schedule: &Schedule) -> bool {
    schedule.length > Duration::from_mins(1)
}

fn run_application(cluster: &Cluster, schedule: &Schedule) -> Result<()> {
    application::prepare(cluster)?;
    let baseline = resources::baseline(cluster)?; // The use of resources without the application.
    println!("Deploying the application");
    let (mut author, mut team) = std::thread::scope(|scope| {
        let news = scope.spawn(|| notifications::create_news(cluster));
        let author = scope.spawn(|| Author::install(cluster));
        let team = scope.spawn(|| Team::install(cluster));
        application::install(cluster).and(news.join().expect("the commands do not panic"))?;
        let installed = author.join().expect("the author does not panic")?;
        anyhow::Ok((installed, team.join().expect("the team does not panic")?))
    })?;
    if is_long(schedule) {
        truth::install(cluster)?;
        members::install(cluster)?;
    }
    let mut diary = is_long(schedule).then(|| Diary::install(cluster)).transpose()?;
    cluster.retry(harness::TIMEOUT, || convergence::check(cluster))?;
    let mut injector = Injector::new(cluster)?;
    cluster.history().epoch = UNIX_EPOCH.elapsed()?; // The Unix time at which the clock starts.
    cluster.clock.start();

    run_users(cluster, schedule, &mut injector, &mut author, &mut team, &mut diary)?;
    cluster.ensure_not_aborted()?;
    end::record_final_state(cluster);
    injector.restore_nodes()?;

    cluster.print("removing the application");
    if is_long(schedule) {
        cluster.record_error("removal", truth::remove(cluster));
        cluster.record_error("removal", diary::remove(cluster));
        cluster.record_error("removal", members::remove(cluster));
    }
    cluster.record_error("removal", application::remove(cluster));
    resources::record_final_counts(cluster, &baseline);
    if is_long(schedule) {
        cluster.record_error("planned work", truth::work_calmly(cluster, &mut injector));
    }
    cluster.ensure_not_aborted()
}

/// Runs the faults with all clients and users, and waits until the swarm has recovered.
fn run_users(
    cluster: &Cluster,
    schedule: &Schedule,
    injector: &mut Injector<'_>,
    author: &mut Author<'_>,
    team: &mut Team<'_>,
    diary: &mut Option<Diary<'_>>,
) -> Result<()> {
    let is_over = AtomicBool::new(false);
    let is_healed = AtomicBool::new(false);
    let nodes = Vec::from_iter(cluster.nodes());
    std::thread::scope(|scope| {
        clients::start(scope, cluster, &is_over);
        scope.spawn(|| deployer::run(cluster, &is_over));
        let _stop_clients = StopClientsOnDrop(&is_over);
        if is_long(schedule) {
            scope.spawn(|| truth::watch(cluster, &is_over));
            scope.spawn(|| truth::visit(cluster, Subject::Kiosk, &nodes, &is_over));
        }
        // These users stop before the clients, because the swarm cannot converge during updates.
        std::thread::scope(|scope| {
            scope.spawn(|| author.run(&is_healed));
            scope.spawn(|| team.run(&is_healed));
            scope.spawn(|| diary.as_mut().map(|own| own.run(&is_healed)));
            if is_long(schedule) {
                scope.spawn(|| truth::break_until_reported(cluster, Subject::Kiosk, &is_healed));
                scope.spawn(|| truth::break_until_reported(cluster, Subject::Report, &is_healed));
            }
            let _stop_users = StopClientsOnDrop(&is_healed);
            run_steps(cluster, schedule, injector)?;
            cluster.history().healed = cluster.clock.now();
            cluster.print("faults and work have ended");
            anyhow::Ok(())
        })?;
        std::thread::scope(|scope| {
            scope.spawn(|| cluster.record_error("the last edition of the wiki", author.finish()));
            let mut last_round = || diary.as_mut().map_or(Ok(()), Diary::finish);
            scope.spawn(move || cluster.record_error("the last return of diary", last_round()));
            cluster.record_error("the last releases of books", team.finish());
        });
        convergence::wait(cluster);
        clients::wait_for_success(cluster);
        if is_long(schedule) {
            truth::wait_until_well(cluster);
        }
        Ok(())
    })
}

/// Runs all steps, and reverts what would keep the swarm from converging, such as a drained node.
fn run_steps(cluster: &Cluster, schedule: &Schedule, injector: &mut Injector<'_>) -> Result<()> {
    let operators = std::thread::scope(|scope| {
        // Commands for local containers need no manager, so they do not wait for other work.
        let threads = [Duty::Swarm, Duty::LocalContainers].map(|duty| {
            scope.spawn(move || {
                let mut operator = Operator::new(cluster, duty);
                operator.run(schedule);
                operator
            })
        });
        let is_done = || threads.iter().all(|thread| thread.is_finished());
        let result = injector.run(schedule, is_done);
        if result.is_err() {
            cluster.abort();
        }
        let operators = threads.map(|thread| thread.join().expect("an operator does not panic"));
        result.map(|()| operators)
    })?;
    std::thread::scope(|scope| {
        let thread = scope.spawn(|| {
            for mut operator in operators {
                let finished = operator.finish(schedule.unused_step_id());
                cluster.record_error("the operator's last work", finished);
            }
        });
        // Repeated work can still need the restart of a daemon, or a reboot.
        injector.run(&Schedule::default(), || thread.is_finished()).inspect_err(|_| cluster.abort())
    })
}

/// Ends the clients, also after an error or a panic.
struct StopClientsOnDrop<'a>(&'a AtomicBool);

impl Drop for StopClientsOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}
