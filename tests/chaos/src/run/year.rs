//! Executes the plan of a year. One thread does everything in turn, and no command repairs anything.

mod incidents;
mod machines;
mod shop;

use std::path::Path;

use anyhow::{Context, Result};
use harness::backups::Storage;

use self::machines::Machines;
use self::shop::Shop;
use super::cluster::Cluster;
use crate::history::{History, Span};
use crate::year::{Day, NODES, Plan, Usage, Year};

/// The number of days between two lines of progress.
const PROGRESS_DAYS: usize = 10;

/// Like [`super::run`], for the plan of a year.
pub fn run_year(plan: &Plan, dir: &Path) -> Result<History> {
    std::fs::create_dir_all(dir).with_context(|| dir.display().to_string())?;
    let cluster = machines::create(plan.managers)?;
    cluster.history().schedule.seed = plan.seed;
    cluster.history().schedule.nodes = NODES;
    record(&cluster, |year| year.plan = plan.clone());
    // This may download restic, which is impossible in the namespace of the hub.
    let storage = Storage::in_directory(&cluster.lab())?.context("restic is missing")?;
    let executed = cluster.hub.inside(|| execute(&cluster, plan, storage));
    super::finish(&cluster, executed, dir)
}

fn record(cluster: &Cluster, change: impl FnOnce(&mut Year)) {
    change(cluster.history().year.get_or_insert_default());
}

fn execute(cluster: &Cluster, plan: &Plan, storage: Storage) -> Result<()> {
    let mut machines = Machines::form_swarm(cluster, plan.managers)?;
    let mut shop = Shop::install(cluster, storage, plan.seed)?;
    cluster.clock.start();
    for index in 0..plan.days {
        if let Err(error) = pass_day(&mut machines, &mut shop, plan, index) {
            let failure = (cluster.clock.now(), format!("day {}: {error:#}", index + 1));
            record(cluster, |year| year.failures.push(failure));
            shop.print_state();
            break;
        }
    }
    let containers = cluster.witness.all().into_iter().map(|process| process.container);
    cluster.history().containers = containers.collect();
    cluster.history().finished = cluster.clock.now();
    cluster.ensure_not_aborted()
}

fn pass_day(
    machines: &mut Machines<'_>,
    shop: &mut Shop<'_>,
    plan: &Plan,
    index: usize,
) -> Result<()> {
    let cluster = machines.cluster;
    let number = index + 1;
    // Each day makes a backup of the swarm due, which takes much longer than the rest of the day.
    if plan.quiet_days().contains(&index) {
        shop.end_backups()?;
    } else {
        shop.begin_backups()?;
    }
    let start = cluster.clock.now();
    machines.begin_next_day()?;
    shop.release(number)?;
    shop.wait_for_starts(start)?;
    shop.wait_until_served()?;
    // Old tasks need seconds to stop, which on most days overlap with the next build.
    let incident = plan.incidents.get(&index);
    if incident.is_some() || number.is_multiple_of(PROGRESS_DAYS) || number == plan.days {
        shop.wait_until_settled()?;
    }
    let usage: Vec<Usage> =
        cluster.nodes().map(|node| machines.measure(node)).collect::<Result<_>>()?;
    if number.is_multiple_of(PROGRESS_DAYS) {
        let disks: Vec<u64> = usage.iter().map(|usage| usage.disk_percent).collect();
        let memory: Vec<u64> = usage.iter().map(|usage| usage.memory_kib >> 10).collect();
        cluster.print(&format!("day {number}: disks {disks:?} %, memory {memory:?} MiB"));
    }
    let span = Span::new(start, cluster.clock.now());
    record(cluster, |year| year.days.push(Day { span, usage }));

    let Some(incident) = incident else { return Ok(()) };
    incidents::inject(machines, incident, number)?;
    let healed = cluster.clock.now();
    let context = || format!("after {:?}", incident.kind);
    shop.wait_until_settled().with_context(context)?;
    shop.wait_until_served().with_context(context)?;
    cluster.print(&format!("  recovered in {:.1?}", cluster.clock.now() - healed));
    shop.save_and_restore().with_context(context)
}
