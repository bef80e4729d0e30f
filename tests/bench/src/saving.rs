//! The time that the saving of 100 MiB adds to a release.

use anyhow::{Result, ensure};
use harness::{Programs, run, words};

use crate::results::{Results, measure_seconds};
use crate::{SwarmSize, busybox_swarm};

const RUNS: usize = 5;

/// Like a database, `db` keeps changing one of its files.
const COMPOSE: &str = "
name: shop
services:
  db:
    image: busybox:1
    entrypoint: busybox sh -c 'while true; do date >> /data/log; sleep 0.1; done'
    volumes: ['data:/data']
    deploy: {placement: {constraints: [node.role==worker]}, update_config: {monitor: 0s}}
  migrate:
    image: busybox:1
    entrypoint: busybox echo RELEASE
    deploy: {mode: replicated-job}
volumes: {data: {}}
";

/// The pause lets the files become older than the changes that a copy reads again.
const FILL: &str =
    "for n in $(seq 100); do head -c 1048576 /dev/urandom > /data/$n; done; sync; sleep 3";

pub(crate) fn measure(programs: &Programs, results: &mut Results) -> Result<()> {
    let lab = busybox_swarm(programs, SwarmSize { managers: 1, workers: 1 })?;
    let manager = lab.node(0);
    let file = lab.dir().join("compose.yaml");
    let release = |number: usize, flags: &str| {
        std::fs::write(&file, COMPOSE.replace("RELEASE", &number.to_string()))?;
        let line = format!("deploy -q --wait-timeout 2m {flags} -f");
        run(manager.ctl_command(&words(&line)).arg(&file))
    };
    release(0, "")?;
    manager.ctl(&["exec", "shop_db.1", "busybox", "sh", "-ec", FILL])?;
    let mut saved = vec![];
    let mut unsaved = vec![];
    for round in 1..=RUNS {
        unsaved.push(measure_seconds(|| release(2 * round, "--save-data none"))?);
        saved.push(measure_seconds(|| {
            let output = release(2 * round + 1, "")?;
            ensure!(output.contains("Saved shop_data"), "nothing was saved: {output}");
            Ok(())
        })?);
        // The list waits for the sync of the copy, which must not delay the next release.
        manager.ctl(&["volume", "trash"])?;
    }
    results.add("saving.none", "s", unsaved);
    results.add("saving.release", "s", saved);
    results.add_difference("saving.release", "saving.none");
    Ok(())
}
