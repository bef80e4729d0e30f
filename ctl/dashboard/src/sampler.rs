//! Measures the nodes as long as the command runs, so that a page opens with its charts filled. In
//! a large swarm, it only measures the nodes of the pages that were opened last.

use std::cell::RefCell;
use std::collections::{HashMap, HashSet, VecDeque};
use std::rc::Rc;

use futures::future::{AbortHandle, abortable};
use futures::stream::FuturesUnordered;
use futures::{StreamExt as _, TryStreamExt as _};
use report::Snapshot;
use tokio::time::{MissedTickBehavior, interval, sleep};
use types::{NodeId, Timestamp};

use crate::address::Page;
use crate::backend::{Backend, RETRY_PAUSE, with_timeout};
use crate::meter::{Meter, PERIOD};

/// Maximum number of nodes that a page contacts. Up to four pages with a stream for each node stay
/// below the limit of 128 concurrent requests on the connection to the daemon.
pub(crate) const NODES_MAX: usize = 25;
const PAGES_MAX: usize = 4;

#[derive(Default)]
pub(crate) struct Sampler {
    pub(crate) meter: RefCell<Meter>,
    /// The last pages with charts, oldest first, with their nodes.
    recent_pages: RefCell<VecDeque<(Page, Vec<Option<NodeId>>)>>,
}

impl Sampler {
    pub(crate) fn note_page(&self, page: Page, nodes: Vec<Option<NodeId>>) {
        let mut pages = self.recent_pages.borrow_mut();
        pages.retain(|(other, _)| *other != page);
        pages.push_back((page, nodes));
        if pages.len() > PAGES_MAX {
            pages.pop_front();
        }
    }

    /// Never returns.
    pub(crate) async fn run(&self, backend: &dyn Backend, snapshot: impl Fn() -> Rc<Snapshot>) {
        let mut streams = FuturesUnordered::new();
        let mut handles = HashMap::<_, AbortHandle>::new();
        let mut ticks = interval(PERIOD / 2);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                _ = ticks.tick() => {}
                // Polling runs the streams. A stream only ends after it was aborted.
                Some(_) = streams.next() => continue,
            }
            let swarm = snapshot();
            let is_large = swarm.nodes.len() > NODES_MAX;
            let pages = self.recent_pages.borrow();
            let nodes: HashSet<Option<NodeId>> = if swarm.is_confined {
                HashSet::new()
            } else if is_large {
                pages.iter().flat_map(|(_, nodes)| nodes.clone()).collect()
            } else if swarm.is_swarm() {
                swarm
                    .nodes
                    .values()
                    .filter(|view| view.is_ready())
                    .map(|view| Some(view.node.id))
                    .collect()
            } else {
                [None].into()
            };
            handles
                .extract_if(|node, _| !nodes.contains(node))
                .for_each(|(_, handle)| handle.abort());
            for &node in &nodes {
                handles.entry(node).or_insert_with(|| {
                    let (stream, handle) = abortable(self.measure(backend, node));
                    streams.push(stream);
                    handle
                });
            }
            let is_measured =
                |page: &Page| !is_large || pages.iter().any(|(other, _)| other == page);
            let mut meter = self.meter.borrow_mut();
            meter.problems.retain(|node, _| nodes.contains(node));
            if !nodes.is_empty() {
                meter.sample(&swarm, is_measured, Timestamp::now());
            }
        }
    }

    async fn measure(&self, backend: &dyn Backend, node: Option<NodeId>) {
        loop {
            let reading = async {
                let mut stream = with_timeout(backend.statistics(node, PERIOD)).await?;
                while let Some(counters) = with_timeout(Box::pin(stream.try_next())).await? {
                    self.meter.borrow_mut().add(node, counters, Timestamp::now());
                }
                Ok(())
            };
            if let Err(problem) = reading.await {
                self.meter.borrow_mut().problems.insert(node, problem);
            }
            sleep(2 * RETRY_PAUSE).await;
        }
    }
}
