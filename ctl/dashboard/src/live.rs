//! The stream of an open page: runs its feeds, and sends its HTML whenever that differs.
//!
//! A page is rendered from the snapshot of the swarm, which all pages share, and from its own
//! feeds: data such as logs or events, read from the daemon while the page is open. The snapshot
//! determines which feeds the page needs. For example, on the page of the containers:
//!
//! ```text
//! event                            reaction
//! in a snapshot, n2 is ready       start the feed for the containers of n2, and render at once
//! that feed receives a list        mark the feeds as changed
//! the next frame is due            render, because the feeds have changed
//! in a snapshot, n2 is down        stop the feed, and render at once
//! ```

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use futures::future::{AbortHandle, Abortable, LocalBoxFuture, abortable};
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use tokio::sync::watch;
use tokio::time::{Instant, MissedTickBehavior, interval};
use types::Timestamp;

use crate::address::Page;
use crate::feeds::{Feeds, LINES_MAX, Need};
use crate::sampler::NODES_MAX;
use crate::source::{Source, State};
use crate::view::View;
use crate::{meter, pages};

/// Shortest time between two updates that feeds cause.
const FRAME_PERIOD: Duration = Duration::from_millis(250);

/// The number of log lines from before the opening of a page that it reads from all running tasks
/// together. With a filter it reads more, because few of them match.
const UNFILTERED_LINES: usize = 10 * LINES_MAX;
const FILTERED_LINES: usize = 20_000;

/// Builds the [`View`] of a page, and passes it to `read`.
pub(crate) fn with_view<T>(
    source: &Source,
    state: &State,
    page: &Page,
    feeds: &Feeds,
    read: impl FnOnce(&View<'_>) -> T,
) -> T {
    let examination = source.examination.borrow();
    let meter = source.sampler.meter.borrow();
    let now = Timestamp::now();
    read(&View {
        page,
        swarm: &state.swarm,
        feeds,
        meter: &meter,
        examination: examination.as_ref(),
        banner: state.banner(now),
        now,
    })
}

/// Keeps `html` up to date, and never returns. A slow browser only receives the newest version.
pub(crate) async fn run(source: &Source, page: Page, feeds: Feeds, html: watch::Sender<String>) {
    let earlier_lines = if feeds.filter.is_empty() { UNFILTERED_LINES } else { FILTERED_LINES };
    let feeds = RefCell::new(feeds);
    let mut open_page = OpenPage {
        source,
        page,
        feeds: &feeds,
        earlier_lines,
        feed_futures: FuturesUnordered::new(),
        running: Vec::new(),
    };
    let mut state_receiver = source.subscribe().await;
    let mut frames = interval(FRAME_PERIOD);
    frames.set_missed_tick_behavior(MissedTickBehavior::Delay);
    // No real snapshot is this allocation, so the first one counts as new.
    let mut shown_snapshot = Rc::default();
    let mut next_refresh = Instant::now();
    loop {
        let is_frame_due = tokio::select! {
            _ = frames.tick() => true,
            Ok(()) = state_receiver.changed() => false,
            // Polling runs the feeds. A feed only ends after it was aborted.
            Some(_) = open_page.feed_futures.next() => continue,
        };
        let state = state_receiver.borrow().clone();
        let is_new_snapshot = !Rc::ptr_eq(&shown_snapshot, &state.swarm);
        if is_new_snapshot {
            feeds.borrow_mut().note_names(&open_page.page, &state.swarm);
            open_page.divide_earlier_lines(&state);
            open_page.start_and_stop_feeds(&state);
        }
        if next_refresh <= Instant::now() {
            // This refreshes the charts, relative times such as "5 seconds ago", and the banner.
            feeds.borrow_mut().needs_rendering = true;
            next_refresh = Instant::now() + meter::PERIOD / 2;
        }
        if is_new_snapshot || (is_frame_due && feeds.borrow().needs_rendering) {
            let rendered = open_page.read_view(&state, pages::live_part).into_string();
            if *html.borrow() != rendered {
                html.send_replace(rendered);
            }
            shown_snapshot = state.swarm;
            feeds.borrow_mut().needs_rendering = false;
        }
    }
}

struct OpenPage<'a> {
    source: &'a Source,
    page: Page,
    feeds: &'a RefCell<Feeds>,
    /// The number of earlier log lines to read from all tasks together.
    earlier_lines: usize,
    /// The futures that write to `feeds`.
    feed_futures: FuturesUnordered<Abortable<LocalBoxFuture<'a, ()>>>,
    /// Each running feed, with the handle that stops its future.
    running: Vec<(Need, AbortHandle)>,
}

impl OpenPage<'_> {
    fn read_view<T>(&self, state: &State, read: impl FnOnce(&View<'_>) -> T) -> T {
        with_view(self.source, state, &self.page, &self.feeds.borrow(), read)
    }

    /// Gives each running task of the page an equal share of the earlier log lines.
    fn divide_earlier_lines(&self, state: &State) {
        let task_count = self.read_view(state, |view| match view.page {
            Page::Container(_) => 1,
            _ => view.tasks().iter().filter(|task| view.swarm.is_running(task)).count(),
        });
        self.feeds.borrow_mut().tail = self.earlier_lines.div_ceil(task_count.max(1)) as u64;
    }

    /// Makes the running feeds match those that the page needs for this snapshot.
    fn start_and_stop_feeds(&mut self, state: &State) {
        let needs = self.read_view(state, |view| view.needs());
        let nodes = self.read_view(state, |view| view.measured_nodes());
        if !nodes.is_empty() {
            self.source
                .sampler
                .note_page(self.page.subject(), nodes.into_iter().take(NODES_MAX).collect());
        }
        for (need, handle) in self.running.extract_if(.., |(need, _)| !needs.contains(need)) {
            handle.abort();
            self.feeds.borrow_mut().forget(&need);
        }
        for need in needs {
            if !self.running.iter().any(|(started, _)| *started == need) {
                let (future, handle) =
                    abortable(need.clone().supply(self.source, self.feeds).boxed_local());
                self.feed_futures.push(future);
                self.running.push((need, handle));
            }
        }
    }
}
