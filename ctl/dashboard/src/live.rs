//! The stream of an open page: runs its feeds, and sends its HTML whenever that differs.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::future::{AbortHandle, abortable};
use futures::stream::FuturesUnordered;
use tokio::sync::watch;
use tokio::time::{Instant, MissedTickBehavior, interval};
use types::Timestamp;

use crate::address::Page;
use crate::feeds::{Feeds, LINES_MAX, Need};
use crate::source::{Source, State};
use crate::view::View;
use crate::{meter, pages};

/// Least time between two updates by feeds.
const FRAME: Duration = Duration::from_millis(250);

/// The number of earlier lines in which a filter searches, shared by the running tasks.
const SEARCHED_LINES: usize = 20_000;

pub(crate) fn with_view<T>(
    source: &Source,
    state: &State,
    page: &Page,
    feeds: &Feeds,
    read: impl FnOnce(&View<'_>) -> T,
) -> T {
    let examination = source.examination.borrow();
    let now = Timestamp::now();
    read(&View {
        page,
        swarm: &state.swarm,
        feeds,
        examination: examination.as_ref(),
        banner: state.banner(now),
        now,
    })
}

/// Never returns. A slow browser only receives the newest `html`.
pub(crate) async fn run(source: &Source, page: Page, filter: &str, html: watch::Sender<String>) {
    let feeds = RefCell::new(Feeds::new(filter));
    let mut states = source.subscribe().await;
    let mut supplies = FuturesUnordered::new();
    let mut running = Vec::<(Need, AbortHandle)>::new();
    let mut frames = interval(FRAME);
    let mut shown = Rc::default();
    let mut sample_at = Instant::now();
    frames.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let is_frame = tokio::select! {
            _ = frames.tick() => true,
            Ok(()) = states.changed() => false,
            Some(_) = supplies.next() => continue,
        };
        let state = states.borrow().clone();
        let mut data = feeds.borrow_mut();
        let is_new = !Rc::ptr_eq(&shown, &state.swarm);
        if is_new {
            let (needs, tasks) = with_view(source, &state, &page, &data, |view| {
                (view.needs(), view.tasks().iter().filter(|task| view.swarm.runs(task)).count())
            });
            let tasks = if matches!(page, Page::Container(_)) { 1 } else { tasks.max(1) };
            data.tail = (if filter.is_empty() { 10 * LINES_MAX } else { SEARCHED_LINES })
                .div_ceil(tasks) as u64;
            for (need, supply) in running.extract_if(.., |(need, _)| !needs.contains(need)) {
                supply.abort();
                data.changed(&need).machines.retain(|node, _| need != Need::Machine(*node));
            }
            for need in needs {
                if running.iter().all(|(known, _)| *known != need) {
                    let (supply, handle) = abortable(need.clone().supply(source, &feeds));
                    supplies.push(supply);
                    running.push((need, handle));
                }
            }
        }
        // This also advances the times on the page, and its banner.
        if sample_at <= Instant::now() {
            let keys = with_view(source, &state, &page, &data, |view| view.measured());
            data.meter.sample(
                |key| keys.as_ref().is_none_or(|keys| keys.contains(key)),
                Timestamp::now(),
            );
            sample_at = Instant::now() + meter::PERIOD / 2;
            data.has_changed = true;
        }
        if is_new || (is_frame && data.has_changed) {
            let new = with_view(source, &state, &page, &data, pages::live).0;
            html.send_if_modified(|old| std::mem::replace(old, new) != *old);
            shown = state.swarm;
            data.has_changed = false;
        }
    }
}
