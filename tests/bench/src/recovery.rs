//! Backup of a large swarm during writes, and its restoration.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use harness::{Node, Programs};
use proto::objects::{Placement, ServiceSpec};

use crate::client::{Client, connect, creation, spec_with_replicas};
use crate::results::Results;
use crate::{SwarmSize, swarm};

const SERVICES: usize = 10_000;
const TASKS_PER_SERVICE: u64 = 10;
/// Clients that create the services.
const CLIENTS: usize = 8;
const RUNS: usize = 3;

/// Measures `swarmctl backup` and `swarmctl restore` with 10,000 services and 100,000 tasks.
pub(crate) fn large_swarm(programs: &Programs, results: &mut Results) -> Result<()> {
    let mut lab = swarm(programs, SwarmSize { managers: 1, workers: 0 })?;
    create_services(lab.node(0))?;
    let key_file = lab.dir().join("key");
    let backup_file = lab.dir().join("swarm.backup");
    std::fs::write(&key_file, "correct horse battery staple")?;
    let key_file = key_file.display().to_string();
    let backup_file = backup_file.display().to_string();
    let mut backups = vec![];
    let mut writes = vec![];
    for run in 0..RUNS {
        let (time, rate) = during_writes(lab.node(0), run, || {
            lab.node(0).ctl(&["backup", "--key-file", &key_file, &backup_file])
        })?;
        backups.push(time);
        writes.push(rate);
    }
    results.add("backup.large", "s", backups);
    results.add("backup.writes_meanwhile", "services/s", writes);

    lab.node_mut(0).power_off();
    let mut restores = vec![];
    for _ in 0..RUNS {
        let index = lab.add_node()?;
        let node = lab.node(index);
        node.start_daemon()?;
        let start = Instant::now();
        node.ctl(&["restore", "--key-file", &key_file, &backup_file])?;
        // The restoration counts as complete once the manager accepts a write.
        node.ctl(&["node", "update", "--label-add", "run=1", "self"])?;
        restores.push(start.elapsed().as_secs_f64());
        lab.node_mut(index).power_off();
    }
    results.add("restore.large", "s", restores);
    Ok(())
}

/// A service whose tasks stay pending, because no node has the required label.
fn unschedulable_service(name: &str) -> ServiceSpec {
    let mut spec = spec_with_replicas(name, TASKS_PER_SERVICE);
    if let Some(task) = &mut spec.task {
        let constraints = vec!["node.labels.absent==yes".to_owned()];
        task.placement = Some(Placement { constraints, ..Placement::default() });
    }
    spec
}

fn create_services(node: &Node) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let mut clients = tokio::task::JoinSet::new();
        for client in 0..CLIENTS {
            let control = connect(node.socket()).await?;
            clients.spawn(async move {
                for number in (client..SERVICES).step_by(CLIENTS) {
                    let request = creation(unschedulable_service(&format!("s{number}")));
                    control.create_service(request).await?;
                }
                anyhow::Ok(())
            });
        }
        while let Some(done) = clients.join_next().await {
            done??;
        }
        anyhow::Ok(())
    })?;
    eprintln!("# {SERVICES} services created");
    // The last services receive their tasks last.
    let last = format!("s{}", SERVICES - 1);
    let mut client = Client::new(node)?;
    client.wait("all tasks", |client| Ok(client.tasks(&last)?.len() as u64 == TASKS_PER_SERVICE))
}

/// Runs an action. Returns its seconds, and the rate at which a client created services meanwhile.
fn during_writes(
    node: &Node,
    run: usize,
    action: impl FnOnce() -> Result<String>,
) -> Result<(f64, f64)> {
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
        let done = action();
        let took = start.elapsed();
        is_over.store(true, Ordering::Relaxed);
        let count = writer.join().expect("the writer does not panic")?;
        done?;
        ensure!(took > Duration::ZERO);
        Ok((took.as_secs_f64(), f64::from(count) / took.as_secs_f64()))
    })
}
