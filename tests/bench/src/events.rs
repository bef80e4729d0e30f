//! Processor time of the daemon for many readers of events.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use harness::{Node, Programs};
use proto::control::{CreateConfigRequest, RemoveConfigRequest};
use proto::events::events_client::EventsClient;
use proto::events::{WatchRequest, WatchResponse};
use proto::rpc::Streaming;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::task::JoinSet;

use crate::client::{channel, connect};
use crate::results::Results;
use crate::{SwarmSize, swarm};

const READERS: usize = 1000;
const CHANGES_PER_SECOND: u64 = 100;
const MEASURING_TIME: Duration = Duration::from_secs(20);
const CONFIG_NAME: &str = "config";

pub(crate) fn many_readers(programs: &Programs, results: &mut Results) -> Result<()> {
    // Each reader has its own connection, so raise the limit of open files. The daemon inherits it.
    let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum })?;
    let lab = swarm(programs, SwarmSize { managers: 1, workers: 0 })?;
    let node = lab.node(0);
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    let cost = runtime.block_on(cpu_of_readers(node))?;
    results.add("events.readers1000", "percent_of_a_core", vec![cost]);
    Ok(())
}

/// The processor time that the readers add during a steady rate of changes, in percent of a core.
async fn cpu_of_readers(node: &Node) -> Result<f64> {
    let without_readers = cpu_during_changes(node).await?;
    let counter = Arc::new(AtomicU64::new(0));
    let mut readers = JoinSet::new();
    for _ in 0..READERS {
        let client = EventsClient::new(channel(node.socket()).await?);
        let events = client.watch(WatchRequest::default()).await?;
        readers.spawn(count_events(events, Arc::clone(&counter)));
    }
    let with_readers = cpu_during_changes(node).await?;
    let expected = READERS as u64 * CHANGES_PER_SECOND * MEASURING_TIME.as_secs();
    let received = counter.load(Ordering::Relaxed);
    // The last batches may still be on their way.
    ensure!(received > expected * 9 / 10, "the readers received {received} of {expected} events");
    Ok(with_readers - without_readers)
}

async fn count_events(mut events: Streaming<WatchResponse>, counter: Arc<AtomicU64>) -> Result<()> {
    while let Some(batch) = events.message().await? {
        ensure!(batch.missed == 0, "missed {} events", batch.missed);
        counter.fetch_add(batch.events.len() as u64, Ordering::Relaxed);
    }
    Ok(())
}

/// Creates and removes configs, and returns the processor time of the node, in percent of a core.
async fn cpu_during_changes(node: &Node) -> Result<f64> {
    let control = connect(node.socket()).await?;
    let start = Instant::now();
    let before = node.cpu_time()?;
    let mut pace = tokio::time::interval(Duration::from_secs(1) / CHANGES_PER_SECOND as u32);
    // Each iteration makes two changes.
    for _ in 0..CHANGES_PER_SECOND * MEASURING_TIME.as_secs() / 2 {
        pace.tick().await;
        let spec =
            proto::objects::ConfigSpec { name: CONFIG_NAME.to_owned(), ..Default::default() };
        let request = CreateConfigRequest { spec: Some(spec), data: b"x".to_vec() };
        control.create_config(request).await?;
        pace.tick().await;
        control.remove_config(RemoveConfigRequest { key: CONFIG_NAME.to_owned() }).await?;
    }
    let used = node.cpu_time()?.saturating_sub(before);
    Ok(100.0 * used.as_secs_f64() / start.elapsed().as_secs_f64())
}
