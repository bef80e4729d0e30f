//! Random kills of daemons, shims and containers: no acknowledged write is lost, and the cluster
//! recovers.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::time::Instant;

use harness::demo::{Demo, MANAGERS, Silent, WORKERS};
use harness::{number_from_env, short_or_long, wait_for};
use swarm_e2e::Random;

/// Number of rounds, each with one kill and one write.
fn rounds() -> usize {
    short_or_long(8, 20)
}

#[test]
fn swarm_recovers_from_random_kills_without_lost_writes() {
    let seed = number_from_env("SWARM_CHAOS_SEED").unwrap_or(1);
    let Some(mut lab) = swarm_e2e::lab() else {
        return;
    };
    let mut silent = Silent;
    let mut random = Random::new(seed);
    let mut demo = Demo::new(&mut lab, &mut silent, None);
    demo.form().unwrap();
    demo.load_images().unwrap();
    demo.create_web().unwrap();
    demo.create_second().unwrap();

    for round in 0..rounds() {
        kill_random_node_and_write(&demo, &mut random, round, seed);
    }

    demo.wait_nodes_ready(MANAGERS + WORKERS).unwrap();
    demo.wait_replicas("web", "5/5").unwrap();
    demo.wait_replicas("second", "2/2").unwrap();
    every_manager_has_all_writes(&demo, seed);
    exactly_seven_containers(&demo);
}

/// Kills a random process and writes immediately afterwards.
fn kill_random_node_and_write(demo: &Demo<'_>, random: &mut Random, round: usize, seed: u64) {
    let victim = demo.lab.node(random.below(MANAGERS + WORKERS));
    let what = ["swarmd", "swarm-shim", "web"][random.below(3)];
    for node in demo.lab.nodes() {
        node.remark(&format!("round {round}: {what} of {}", victim.name()))
            .unwrap();
    }
    let pids = victim.pids_of(what).unwrap();
    if what == "swarmd" {
        victim.stop_daemon(9).unwrap();
    } else if !pids.is_empty() {
        // The process may have exited in the meantime.
        drop(victim.signal(pids[random.below(pids.len())], 9));
    }
    let label = format!("kill-{round}={what}");
    let start = Instant::now();
    let mut attempt = round;
    wait_for(&format!("round {round}'s write (seed {seed})"), || {
        attempt += 1;
        let manager = demo.lab.node(attempt % MANAGERS);
        let update = ["service", "update", "-d", "--label-add", &label, "second"];
        Ok(manager
            .ctl(&update)
            .map(drop)
            .map_err(|e| format!("{:?}: {e:#}", start.elapsed())))
    })
    .unwrap();
    if what == "swarmd" {
        victim.start_daemon().unwrap();
    }
}

/// Checks that every manager has all acknowledged writes, including restarted ones.
fn every_manager_has_all_writes(demo: &Demo<'_>, seed: u64) {
    for manager in &demo.lab.nodes()[..MANAGERS] {
        let labels = [
            "service",
            "inspect",
            "--format",
            "{{json .Spec.Labels}}",
            "second",
        ];
        // A restarted manager may still replicate the log.
        wait_for(
            &format!("all writes on {} (seed {seed})", manager.name()),
            || {
                let labels = manager.ctl(&labels)?;
                let lost: Vec<usize> = (0..rounds())
                    .filter(|n| !labels.contains(&format!("\"kill-{n}\"")))
                    .collect();
                Ok(if lost.is_empty() {
                    Ok(())
                } else {
                    Err(format!("lost {lost:?} of {labels}"))
                })
            },
        )
        .unwrap();
    }
}

/// Checks that exactly the declared containers run, and none was left behind.
fn exactly_seven_containers(demo: &Demo<'_>) {
    wait_for("seven containers", || {
        let mut count = 0;
        for node in demo.lab.nodes() {
            count += node.pids_of("web")?.len();
        }
        Ok(if count == 7 {
            Ok(())
        } else {
            Err(format!("{count} containers"))
        })
    })
    .unwrap();
}
