//! The log of PostgreSQL: its cost next to a plain `pg_receivewal`, the commits that a loss costs, and
//! a restore next to plain restic and recovery.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use harness::backups::Storage;
use harness::database::{Database, SERVICE, Timestamp, cut_power, lost_time, restore_power};
use harness::playground::Postgres;
use harness::{Lab, Programs, eventually, run};

use crate::results::{Results, measure_seconds, milliseconds};
use crate::{SwarmSize, swarm};

const SIZE: SwarmSize = SwarmSize { managers: 1, workers: 2 };
const VERSION: Postgres = Postgres::Debian15;
const ROUNDS: usize = 5;
const PGBENCH: &str = "pgbench --no-vacuum --client 2 --time 6";
const WRITE_PERIOD: Duration = Duration::from_millis(2);

/// Restores the snapshot `$1` and the last upload of its log.
const PLAIN_RESTORE: &str = r#"
RESTIC_PASSWORD=$(printf services/shop_db | openssl dgst -sha256 -hmac "$(cat backup.key)" -r | cut -c 1-64)
export RESTIC_PASSWORD; rm -rf plain
history=$("$0" snapshots --json "$1" | grep -o 'log=[0-9]*')
"$0" restore "$1" --verify --sparse --target plain; "$0" restore latest --host log --tag "$history" --verify --target plain
chown -R 999 plain"#;
const PLAIN_RECOVERY: &str = "cd $PGDATA; rm postmaster.pid; touch recovery.signal; \
    echo \"restore_command = 'cp /log/%f %p || cp /log/%f.partial %p'\" >> postgresql.conf; \
    pg_ctl start -o '-c max_connections=150'; while [ -e recovery.signal ]; do sleep 0.02; done; pg_ctl stop -m immediate";

fn start(programs: &Programs) -> Result<(Lab, Storage, Database)> {
    let lab = swarm(programs, SIZE)?;
    let storage = Storage::start(&lab)?.context("restic or the S3 server is missing")?;
    storage.set_up(&lab)?;
    let database = Database::deploy(&lab, VERSION, "every=1h")?;
    Ok((lab, storage, database))
}

pub(crate) fn measure(programs: &Programs, results: &mut Results) -> Result<()> {
    let (mut lab, storage, database) = start(programs)?;
    let [mut ours, mut plain] = [vec![], vec![]];
    for _ in 0..ROUNDS {
        lab.node(0).try_run(&format!("service update -d --backup every=1h,log=off {SERVICE}"))?;
        let has_ended =
            |node: &harness::Node| node.pids_of("pg_receivewal").is_ok_and(|pids| pids.is_empty());
        eventually("the end of the log", || Ok(lab.nodes().iter().all(has_ended)))?;
        let receiver = "timeout 9 pg_receivewal -D $(mktemp -d)";
        lab.node(0).ctl(&["exec", "-d", SERVICE, "sh", "-c", receiver])?;
        plain.push(rate(&lab, &database)?);
        eventually("the end of the peer", || Ok(lab.nodes().iter().all(has_ended)))?;
        lab.node(0).try_run(&format!("service update -d --backup every=1h {SERVICE}"))?;
        database.wait_for_log(&lab)?;
        ours.push(rate(&lab, &database)?);
    }
    results.add("log.pgbench.receivewal", "1/s", plain);
    results.add("log.pgbench", "1/s", ours);
    results.add_ratio("log.pgbench", "log.pgbench.receivewal");

    let [mut losses, mut ours, mut plain] = [vec![], vec![], vec![]];
    for _ in 0..ROUNDS {
        database.query(&lab, "TRUNCATE notes")?;
        database.wait_for_log(&lab)?;
        let mut writer = database.start_writer(&lab, WRITE_PERIOD);
        database.exec(&lab, PGBENCH)?;
        let place = database.place(&lab)?;
        cut_power(&mut lab, place)?;
        writer.stop();
        let manager = lab.node(0);
        manager.wait_output("node ls --format {{.Status}}", "Down");
        let snapshot = manager.try_run(&format!("backup ls -q {SERVICE}"))?;
        ours.push(measure_seconds(|| {
            manager.try_run(&format!("service restore --yes {SERVICE}"))?;
            database.query(&lab, "SELECT 1")
        })?);
        losses.push(milliseconds(lost_time(&writer.writes(), &database.checked_rows(&lab)?)?));
        database.wait_for_log(&lab)?;
        plain.push(measure_seconds(|| restore_by_hand(&lab, &storage, &snapshot[..8]))?);
        restore_power(&mut lab, place)?;
        lab.wait_nodes_ready(SIZE.managers + SIZE.workers);
        eventually("another receiver", || {
            Ok(database.wait_for_log(&lab)? != database.place(&lab)?)
        })?;
    }
    results.add("log.lost_node", "ms", losses);
    results.add("log.restore.restic", "s", plain);
    results.add("log.restore", "s", ours);
    results.add_difference("log.restore", "log.restore.restic");
    Ok(())
}

fn rate(lab: &Lab, database: &Database) -> Result<f64> {
    eventually("the end of restic", || {
        Ok(lab.nodes().iter().all(|node| node.pids_of("restic").is_ok_and(|pids| pids.is_empty())))
    })?;
    let output = database.exec(lab, PGBENCH)?;
    let number = output.split_once("tps = ").and_then(|(_, rest)| rest.split(' ').next());
    Ok(number.context("pgbench has printed no rate")?.parse()?)
}

fn restore_by_hand(lab: &Lab, storage: &Storage, snapshot: &str) -> Result<String> {
    let mut shell = storage.command(lab, Path::new("sh"));
    shell.env("RESTIC_REPOSITORY", format!("{}/services/{SERVICE}", storage.address));
    run(shell.args(["-ec", PLAIN_RESTORE]).arg(&storage.restic).arg(snapshot))?;
    let volumes = storage.dir.join("plain/volumes");
    let target = VERSION.volume();
    let line = format!(
        "run --rm --user postgres -v {0}/shop_data:{target} -v {0}/log:/log {1} sh -ec",
        volumes.display(),
        VERSION.image()
    );
    lab.node(0).ctl(&[harness::words(&line), vec![PLAIN_RECOVERY]].concat())
}

/// The age of the repository's log just before an upload ends. The loss of all machines costs that.
pub(crate) fn uploads(programs: &Programs, results: &mut Results) -> Result<()> {
    let (lab, _storage, database) = start(programs)?;
    let start = Instant::now();
    let saved_at = Timestamp::now();
    database.start_load(&lab)?;
    while database.log_ends(&lab)?.iter().all(|end| *end <= saved_at) {
        anyhow::ensure!(start.elapsed() < Duration::from_mins(10), "the log is not uploaded");
        std::thread::sleep(Duration::from_secs(5));
    }
    results.add("log.all_machines", "s", vec![start.elapsed().as_secs_f64()]);
    Ok(())
}
