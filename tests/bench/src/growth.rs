//! Whether the memory of a manager levels off while containers and tasks come and go.

use anyhow::Result;
use harness::{Programs, busybox};
use proto::objects::ServiceSpec;

use crate::client::{Client, spec_with_replicas};
use crate::memory::anonymous_mib;
use crate::results::Results;
use crate::run::{LocalClient, sleeping_container};
use crate::{SwarmSize, busybox_swarm};

/// Rounds of `run`, `exec`, `rm` and `service update`. The daemon's bounded buffers are full after
/// the first half, so growth in the second half indicates a leak.
const ROUNDS: usize = 10_000;
/// Every this many rounds, the update replaces the task. Other updates only change a service label.
const REPLACE_EVERY: usize = 10;
/// Rounds between two lines of progress. It must divide `ROUNDS / 2`, where a result is recorded.
const REPORT_EVERY: usize = 500;

pub(crate) fn measure_leaks(programs: &Programs, results: &mut Results) -> Result<()> {
    let lab = busybox_swarm(programs, SwarmSize { managers: 1, workers: 0 })?;
    let node = lab.node(0);
    let local = LocalClient::new(node)?;
    let mut client = Client::new(node)?;
    client.create(spec_of_round(0))?;
    for round in 1..=ROUNDS {
        let container_count = 1; // `LocalClient` names this container `c0`.
        local.create(container_count)?;
        local.start(container_count)?;
        node.ctl(&["exec", "c0", busybox::PROGRAM, "true"])?;
        local.remove(container_count)?;
        client.update(&spec_of_round(round))?;
        if round % REPORT_EVERY == 0 {
            let memory = anonymous_mib(node)?;
            eprintln!("# {round} rounds: {memory:.1} MiB");
            if round % (ROUNDS / 2) == 0 {
                results.add(&format!("growth.rounds{round}"), "MiB", vec![memory]);
            }
        }
    }
    let at_half = format!("growth.rounds{}", ROUNDS / 2);
    results.add_overhead(&format!("growth.rounds{ROUNDS}"), &at_half); // The growth in percent.
    Ok(())
}

fn spec_of_round(round: usize) -> ServiceSpec {
    let mut service = spec_with_replicas("changing", 1);
    service.labels.insert("round".into(), round.to_string());
    let mut container = sleeping_container();
    container.env = vec![format!("VERSION={}", round / REPLACE_EVERY)];
    // As the first process of a container, `sleep` ignores other signals.
    container.stop_signal = "SIGKILL".into();
    service.task.get_or_insert_default().container = Some(container);
    service
}
