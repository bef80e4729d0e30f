//! Records what visitors experience and what the swarm says about it, for the checker `truth`.
//!
//! During the faults, the site `kiosk` and the job `report` break without a command: their program
//! fails while the directory of the witness has a certain file. Each stays broken until the swarm has
//! reported it. After the removal of the application, a calm swarm does planned work, while the
//! backups of `ledger` fail. The message about them comes last, and so follows any false alarm.
//!
//! ```text
//! faults   xxxxxxxxxxxxxxxxxxxxxxxx
//! kiosk       |--500 or 502--|
//! report      |--hangs------------|  no error remains
//! blog                                                 update, reboot
//! ledger                                             |--no backup------|  no error remains
//! ```

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use harness::backups::Storage;
use harness::site::Site;
use harness::{TIMEOUT, words};

use super::application::{LOCAL_IMAGE, witness_dir, witness_mount};
use super::clients::repeat;
use super::cluster::Cluster;
use super::faults::Injector;
use crate::check::truth::{self, SILENCE_MAX};
use crate::history::{Overview, Planned, Span, Stoppage, Subject, Visit, node_name};
use crate::schedule::Schedule;

const VISIT_PAUSE: Duration = Duration::from_millis(250);
const OVERVIEW_PAUSE: Duration = Duration::from_secs(4);
/// The site and the job first work for this time.
const BREAK_AT: Duration = Duration::from_secs(30);
/// Visitors must see errors for more than a minute, also if the swarm reports them earlier.
const BROKEN_MIN: Duration = Duration::from_secs(75);

pub(super) fn install(cluster: &Cluster) -> Result<()> {
    let manager = cluster.manager()?;
    create_site(cluster, Subject::Kiosk)?;
    let create = format!(
        "service create -d --name {} --mode replicated-job --stop-signal KILL --env ROLE=Report {}",
        Subject::Report.service(),
        witness_mount(cluster)
    );
    let mut args = words(&create);
    args.extend(["--schedule", "* * * * *", LOCAL_IMAGE]);
    cluster.lab().node(manager).ctl(&args).map(drop)
}

fn create_site(cluster: &Cluster, site: Subject) -> Result<()> {
    let create = format!(
        "service create --name {} --replicas 2 --route {},port=8080,tls=off --env ROLE=Kiosk \
         --update-order start-first --update-monitor 0s --stop-signal KILL {} {LOCAL_IMAGE}",
        site.service(),
        site.keyword(),
        witness_mount(cluster)
    );
    cluster.ctl_within(TIMEOUT, cluster.manager()?, &create).map(drop)
}

pub(super) fn remove(cluster: &Cluster) -> Result<()> {
    let line = format!("service rm {} {}", Subject::Kiosk.service(), Subject::Report.service());
    cluster.ctl_within(TIMEOUT, cluster.retry(TIMEOUT, || cluster.manager())?, &line).map(drop)
}

/// Requests a site through these nodes in turn.
pub(super) fn visit(cluster: &Cluster, site: Subject, nodes: &[usize], is_over: &AtomicBool) {
    let client = Site::http(site.keyword());
    let mut nodes = nodes.iter().cycle();
    repeat(is_over, VISIT_PAUSE, |_| {
        let Some(node) = nodes.next() else { return };
        let at = cluster.clock.now();
        let response = client.request(cluster.addresses[*node], "GET /", &[]);
        let status = response.ok().map(|response| response.status);
        cluster.history().truth.visits.push(Visit { site, at, status });
    });
}

/// Records the errors of `swarmctl overview`.
pub(super) fn watch(cluster: &Cluster, is_over: &AtomicBool) {
    repeat(is_over, OVERVIEW_PAUSE, |_| {
        let leader = cluster.roles().leader;
        let at = cluster.clock.now();
        // A manager without a quorum says that its data can be old, which is an error here.
        let Ok(page) = cluster.ctl(leader, "overview") else { return };
        let is_error = |line: &&str| line.starts_with("error: ") || line.starts_with("  - ");
        let errors = page.lines().filter(is_error).map(str::to_owned).collect();
        cluster.history().truth.overviews.push(Overview { at, errors });
    });
}

/// Breaks the site or the job, and repairs it when the swarm has reported that, or is too late.
pub(super) fn break_until_reported(cluster: &Cluster, subject: Subject, is_healed: &AtomicBool) {
    wait_until(cluster, || cluster.clock.now() >= BREAK_AT);
    let file = format!("{}/broken-{subject:?}", witness_dir(cluster));
    // In every second run, the proxy answers 502 for a server that closes its connections.
    let defect = if cluster.history().schedule.seed % 4 < 2 { "status" } else { "close" };
    cluster.record_error(&file, std::fs::write(&file, defect).map_err(Into::into));
    let span = wait_until_reported(cluster, subject, is_healed);
    cluster.record_error(&file, std::fs::remove_file(&file).map_err(Into::into));
    if subject == Subject::Report {
        cluster.history().truth.stoppages.push(Stoppage { subject, span });
    }
}

fn wait_until_reported(cluster: &Cluster, subject: Subject, is_healed: &AtomicBool) -> Span {
    let start = cluster.clock.now();
    cluster.print(&format!("{} is broken", subject.service()));
    let mut calm_since = start;
    wait_until(cluster, || {
        let now = cluster.clock.now();
        if !is_healed.load(Ordering::Relaxed) {
            calm_since = now;
        }
        let is_reported = truth::is_reported(&cluster.history(), subject, Span::new(start, now));
        (is_reported && now > start + BROKEN_MIN) || now > calm_since + SILENCE_MAX
    });
    cluster.print(&format!("repairing {}", subject.service()));
    Span::new(start, cluster.clock.now())
}

/// Waits until `overview` shows no error, or one has lasted too long. Everything must work by now.
pub(super) fn wait_until_well(cluster: &Cluster) {
    let start = cluster.clock.now();
    wait_until(cluster, || {
        let history = cluster.history();
        let last = history.truth.overviews.last().filter(|overview| overview.at > start);
        last.is_some_and(|overview| overview.errors.is_empty())
            || cluster.clock.now() > start + truth::recovery_limit() + TIMEOUT
    });
    cluster.history().truth.recoveries.push(Span::new(start, cluster.clock.now()));
}

/// Each condition has a time limit of its own.
fn wait_until(cluster: &Cluster, mut condition: impl FnMut() -> bool) {
    drop(cluster.retry(Duration::MAX, || condition().then_some(()).context("not yet")));
}

/// Updates a site and reboots a node of a swarm without faults, and lets a backup become late.
pub(super) fn work_calmly(cluster: &Cluster, injector: &mut Injector<'_>) -> Result<()> {
    let (manager, nodes) = cluster.list_nodes(0)?;
    cluster.roles().leader = manager;
    let others = nodes.iter().filter(|node| node.index != manager && !node.is_leader);
    let rebooted = others.min_by_key(|node| node.is_manager).context("no node to reboot")?.index;
    let storage = Storage::in_directory(&cluster.lab())?.context("restic is missing")?;
    let ctl = |line: &str| cluster.ctl_within(TIMEOUT, manager, line).map(drop);
    ctl(&format!("backup setup {} {}", storage.address, storage.flags()))?;
    create_site(cluster, Subject::Blog)?;
    let ledger = Subject::Ledger.service();
    // The image has no shell that could run the command.
    ctl(&format!(
        "service create --name {ledger} --env ROLE=BooksDatabase --volume {ledger}:/data \
         --backup every=1m --label swarm.backup-command=true --update-monitor 0s \
         --constraint node.hostname=={} {LOCAL_IMAGE}",
        node_name(manager)
    ))?;
    let is_over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let _stop_watching = super::StopClientsOnDrop(&is_over);
        scope.spawn(|| watch(cluster, &is_over));
        let start = cluster.clock.now();
        let late =
            scope.spawn(|| wait_until_reported(cluster, Subject::Ledger, &AtomicBool::new(true)));
        let worked = update_and_reboot(cluster, injector, manager, rebooted);
        let span = late.join().expect("waiting does not panic");
        cluster.history().truth.stoppages.push(Stoppage { subject: Subject::Ledger, span });
        worked?;
        ctl(&format!("service update --label-rm swarm.backup-command {ledger}"))?;
        ctl(&format!("backup run {ledger}"))?;
        wait_until_well(cluster);
        let span = Span::new(start, cluster.clock.now());
        cluster.history().truth.planned = Some(Planned { node: rebooted, span });
        Ok(())
    })
}

fn update_and_reboot(
    cluster: &Cluster,
    injector: &mut Injector<'_>,
    manager: usize,
    rebooted: usize,
) -> Result<()> {
    let staying: Vec<usize> = cluster.nodes().filter(|node| *node != rebooted).collect();
    let site = Site::http(Subject::Blog.keyword());
    for node in &staying {
        cluster.retry(TIMEOUT, || site.get(cluster.addresses[*node], "/", &[]))?;
    }
    // The other checkers have no observations of this time, so they must not see the reboot.
    let faults = cluster.history().faults.clone();
    let is_over = AtomicBool::new(false);
    let worked = std::thread::scope(|scope| {
        let _stop_visitor = super::StopClientsOnDrop(&is_over);
        scope.spawn(|| visit(cluster, Subject::Blog, &staying, &is_over));
        let operator = scope.spawn(|| {
            let update = format!("service update --env-add VERSION=2 {}", Subject::Blog.service());
            cluster.ctl_within(TIMEOUT, manager, &update)?;
            cluster.ctl_within(TIMEOUT, manager, &format!("node reboot {}", node_name(rebooted)))
        });
        injector.run(&Schedule::default(), || operator.is_finished())?;
        operator.join().expect("the operator does not panic")
    });
    let has_rebooted =
        std::mem::replace(&mut cluster.history().faults, faults.clone()).len() > faults.len();
    worked?;
    ensure!(has_rebooted, "{} has not rebooted", node_name(rebooted));
    Ok(())
}
