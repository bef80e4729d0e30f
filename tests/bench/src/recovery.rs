//! Backup of a large swarm during writes, and its restoration.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use anyhow::Result;
use harness::{Node, Programs};
use proto::objects::ServiceSpec;

use crate::client::{Client, create_concurrently, spec_with_replicas};
use crate::results::Results;
use crate::{SwarmSize, swarm};

const SERVICES: usize = 10_000;
const TASKS_PER_SERVICE: u64 = 10;
const CREATING_CLIENTS: usize = 8;
const RUNS: usize = 3;

/// Measures `swarmctl backup` and `swarmctl restore` with 10,000 services and 100,000 tasks.
pub(crate) fn large_swarm(programs: &Programs, results: &mut Results) -> Result<()> {
    let mut lab = swarm(programs, SwarmSize { managers: 1, workers: 0 })?;
    create_services(lab.node(0))?;
    let key_file = lab.dir().join("key").display().to_string();
    let backup_file = lab.dir().join("swarm.backup").display().to_string();
    std::fs::write(&key_file, "correct horse battery staple")?;
    let mut backup_seconds = vec![];
    let mut write_rates = vec![];
    for run in 0..RUNS {
        let backup = during_writes(lab.node(0), run, || {
            lab.node(0).ctl(&["backup", "--key-file", &key_file, &backup_file])
        })?;
        backup_seconds.push(backup.seconds);
        write_rates.push(backup.write_rate);
    }
    results.add("backup.large", "s", backup_seconds);
    results.add("backup.writes_meanwhile", "services/s", write_rates);

    lab.node_mut(0).power_off();
    let mut restore_seconds = vec![];
    for _ in 0..RUNS {
        let index = lab.add_node()?;
        let node = lab.node(index);
        node.start_daemon()?;
        let start = Instant::now();
        node.ctl(&["restore", "--key-file", &key_file, &backup_file])?;
        // The restoration counts as complete once the manager accepts a write, such as any label.
        node.ctl(&["node", "update", "--label-add", "run=1", "self"])?;
        restore_seconds.push(start.elapsed().as_secs_f64());
        lab.node_mut(index).power_off();
    }
    results.add("restore.large", "s", restore_seconds);
    Ok(())
}

/// A service whose tasks stay pending, because no node has the required label.
fn unschedulable_service(name: &str) -> ServiceSpec {
    let mut spec = spec_with_replicas(name, TASKS_PER_SERVICE);
    let placement = spec.task.get_or_insert_default().placement.get_or_insert_default();
    placement.constraints = vec!["node.labels.absent==yes".to_owned()];
    spec
}

fn create_services(node: &Node) -> Result<()> {
    create_concurrently(node, CREATING_CLIENTS, SERVICES, unschedulable_service)?;
    eprintln!("# {SERVICES} services created");
    let last = format!("s{}", SERVICES - 1); // The last services receive their tasks last.
    let mut client = Client::new(node)?;
    client.wait("all tasks", |client| Ok(client.tasks(&last)?.len() as u64 == TASKS_PER_SERVICE))
}

struct Timing {
    seconds: f64,
    /// The services per second that a client created meanwhile.
    write_rate: f64,
}

/// Times `work` while a client creates services without tasks. `run` makes their names unique.
fn during_writes<T>(node: &Node, run: usize, work: impl FnOnce() -> Result<T>) -> Result<Timing> {
    let is_over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            let mut client = Client::new(node)?;
            let mut count = 0_u32;
            while !is_over.load(Ordering::Relaxed) {
                client.create(spec_with_replicas(&format!("w{run}-{count}"), 0))?;
                count += 1;
            }
            anyhow::Ok(count)
        });
        let start = Instant::now();
        let result = work();
        let seconds = start.elapsed().as_secs_f64();
        is_over.store(true, Ordering::Relaxed);
        let count = writer.join().expect("the writer does not panic")?;
        result.map(|_| Timing { seconds, write_rate: f64::from(count) / seconds })
    })
}
