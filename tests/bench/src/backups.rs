//! Scheduled backups of PostgreSQL under `pgbench`, next to plain restic with the same S3 server.

mod clones;

use anyhow::{Context as _, Result};
use harness::applications::{self, Packages};
use harness::backups::Storage;
use harness::{Lab, Node, Programs, Signal, eventually, run, words};

use crate::results::{Results, measure_seconds};
use crate::{SwarmSize, swarm};

/// About 1 GiB.
const SCALE: u32 = 50;
const TRANSACTIONS_PER_SECOND: u32 = 200;
/// The load before a second backup.
const LOAD_SECONDS: u32 = 20;
/// Single restores differ by more than the target allows, so both programs take turns.
const RESTORES: usize = 5;

pub(crate) fn measure(programs: &Programs, results: &mut Results) -> Result<()> {
    clones::measure(programs, results)?;
    measure_postgres(programs, results)
}

fn measure_postgres(programs: &Programs, results: &mut Results) -> Result<()> {
    let lab = swarm(programs, SwarmSize { managers: 1, workers: 0 })?;
    let storage = Storage::start(&lab)?.context("restic or the S3 server is missing")?;
    storage.set_up(&lab)?;
    start_postgres(&lab)?;
    let node = lab.node(0);
    let data = node.state_dir().join("volumes/data/data");
    let restic = |line: &str| {
        let mut command = storage.command(&lab, &storage.restic);
        command
            .env("RESTIC_PASSWORD", "peer")
            .args(["--repo", &format!("{}/peer", storage.address)]);
        run(command.args(words(line)))
    };
    let save = format!("backup {}", data.display());
    let load = format!("--no-vacuum --client 2 --rate {TRANSACTIONS_PER_SECOND} --time");
    pgbench(&lab, "--detach", &format!("{load} 100000"))?;

    let seconds = measure_seconds(|| restic("init").and_then(|_| restic(&save)))?;
    results.add("backups.first.restic", "s", vec![seconds]);
    let seconds = measure_seconds(|| {
        node.try_run("service update --detach --backup every=24h db")?;
        eventually("the first backup", || {
            Ok(node.try_run("backup ls --filter state=ok -q")?.contains("db.1"))
        })
    })?;
    results.add("backups.first", "s", vec![seconds]);
    results.add_overhead("backups.first", "backups.first.restic");

    // Without a copy, a consistent backup needs a second pass of restic while the database is paused.
    pgbench(&lab, "", &format!("{load} {LOAD_SECONDS}"))?;
    restic(&save)?;
    let pids = node.pids_of("postgres")?;
    // A process can end at any time.
    let signal_all = |signal| pids.iter().for_each(|pid| drop(node.signal(*pid, signal)));
    signal_all(Signal::STOP);
    let seconds = measure_seconds(|| restic(&save));
    signal_all(Signal::CONT);
    results.add("backups.pause.restic", "s", vec![seconds?]);
    node.try_run("backup run db")?;
    let pause = node.try_run("backup ls --format {{.Pause}}")?;
    results.add("backups.pause", "s", vec![pause.split(' ').next().unwrap_or_default().parse()?]);
    results.add_overhead("backups.pause", "backups.pause.restic");
    eventually("the end of restic", || Ok(node.pids_of("restic")?.is_empty()))?;

    let mut plain = Vec::new();
    let mut ours = Vec::new();
    for round in 0..RESTORES {
        plain.push(measure_seconds(|| {
            restic(&format!("restore latest --verify --sparse --target restored-{round}"))?;
            run(std::process::Command::new("sync").arg("--file-system").arg(&storage.dir))
        })?);
        ours.push(restore(lab.node(0))?);
        // The load has ended with the replaced task.
        eventually("the database", || pgbench(&lab, "", &format!("{load} 1")).map(|_| true))?;
        pgbench(&lab, "--detach", &format!("{load} 100000"))?;
    }
    results.add("backups.restore.restic", "s", plain);
    results.add("backups.restore", "s", ours);
    results.add_difference("backups.restore", "backups.restore.restic");
    Ok(())
}

/// The seconds until a new task runs with the restored data.
fn restore(node: &Node) -> Result<f64> {
    let old_tasks = node.try_run("service ps -q db")?;
    measure_seconds(|| {
        node.try_run("service restore db")?;
        eventually("the new task", || {
            let tasks = node.tasks("db")?;
            Ok(tasks.iter().any(|task| task.is_running() && !old_tasks.contains(&task.id[..12])))
        })
    })
}

fn start_postgres(lab: &Lab) -> Result<()> {
    let cache = harness::clients::directory()?;
    let packages =
        applications::download(&cache, |debian| Packages::download(debian, &["postgres"]));
    let (_name, archive) =
        packages.context("PostgreSQL is missing")?.write_images(lab.dir())?.remove(0);
    let node = lab.node(0);
    node.try_run(&format!("image load {}", archive.display()))?;
    // Any file of the image serves as the password.
    let variables = "--env POSTGRES_PASSWORD_FILE=/etc/group --env PGPASSWORD=root:x:0:";
    node.try_run(&format!("service create --name db --volume data:/data {variables} postgres:1"))?;
    eventually("the database", || {
        pgbench(lab, "", &format!("--initialize --scale {SCALE}")).map(|_| true)
    })
}

/// `flags` are those of `swarmctl exec`.
fn pgbench(lab: &Lab, flags: &str, options: &str) -> Result<String> {
    let script = format!(
        "/usr/lib/postgresql/*/bin/pgbench --host 127.0.0.1 --username postgres {options} postgres"
    );
    lab.node(0).ctl(&[words(&format!("exec {flags} db.1 sh -c")), vec![&script]].concat())
}
