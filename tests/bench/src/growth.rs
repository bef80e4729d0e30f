//! Whether the memory of a manager reaches a limit while containers and tasks come and go.

use anyhow::Result;
use harness::image::ImageRecipe;
use harness::{Lab, LabOptions, Programs, busybox};
use proto::objects::ServiceSpec;

use crate::client::{Client, spec_with_replicas};
use crate::memory::anonymous_mib;
use crate::results::Results;
use crate::run::{LocalClient, sleeping_container};

/// Rounds of `run`, `exec`, `rm` and `service update`. The daemon's bounded buffers are full after
/// the first half, so growth in the second half indicates a leak.
const ROUNDS: usize = 10_000;
/// Every this many rounds, the update replaces the task. Other updates only change a service label.
const REPLACE_EVERY: usize = 10;
/// Rounds between two lines of progress.
const REPORT_EVERY: usize = 500;

pub(crate) fn many_rounds(programs: &Programs, results: &mut Results) -> Result<()> {
    let mut lab = Lab::new(LabOptions::new(programs.clone()))?;
    lab.form_swarm(1, 0)?; // One manager and no worker.
    lab.load_image(&ImageRecipe::busybox())?;
    let node = lab.node(0);
    let local = LocalClient::new(node)?;
    let mut client = Client::new(node)?;
    client.create(spec_of_round(0))?;
    for round in 1..=ROUNDS {
        // The argument is the number of containers. The first one is named `c0`.
        local.create(1)?;
        local.start(1)?;
        node.ctl(&["exec", "c0", busybox::PROGRAM, "true"])?;
        local.remove(1)?;
        client.update(&spec_of_round(round))?;
        if round % REPORT_EVERY == 0 {
            let memory = anonymous_mib(node)?;
            eprintln!("# {round} rounds: {memory:.1} MiB");
            if round % (ROUNDS / 2) == 0 {
                results.add(&format!("growth.rounds{round}"), "MiB", vec![memory]);
            }
        }
    }
    results.overhead("growth.rounds10000", "growth.rounds5000");
    Ok(())
}

fn spec_of_round(round: usize) -> ServiceSpec {
    let mut service = spec_with_replicas("changing", 1);
    service.labels.insert("round".into(), round.to_string());
    if let Some(task) = &mut service.task {
        let mut container = sleeping_container();
        container.env = vec![format!("VERSION={}", round / REPLACE_EVERY)];
        // As the first process of a container, `sleep` ignores other signals.
        container.stop_signal = "SIGKILL".into();
        task.container = Some(container);
    }
    service
}
