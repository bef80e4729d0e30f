//! Lets the saves of several nodes pause their containers at one moment, so that the copies of a
//! replicated database agree. The client takes all nodes to each step before any takes the next one.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio::sync::watch;
use types::stack::saving::SaveStep;

/// The meetings of a node, by their random numbers.
#[derive(Clone, Default)]
pub(crate) struct Meetings(Arc<Mutex<HashMap<u64, Weak<Meeting>>>>);

pub(super) struct Meeting {
    /// The step that the client has asked for.
    permitted: watch::Sender<Option<SaveStep>>,
    reached: watch::Sender<Option<SaveStep>>,
}

impl Meetings {
    /// The save and the client's first step can arrive in any order.
    pub(super) fn join(&self, number: u64) -> Arc<Meeting> {
        let mut all = self.0.lock();
        all.retain(|_, meeting| meeting.strong_count() > 0);
        all.get(&number).and_then(Weak::upgrade).unwrap_or_else(|| {
            let [permitted, reached] = [None, None].map(watch::Sender::new);
            let meeting = Arc::new(Meeting { permitted, reached });
            all.insert(number, Arc::downgrade(&meeting));
            meeting
        })
    }
}

impl Meeting {
    /// Lets the save advance to a step, and waits until it is there.
    pub(super) async fn advance(&self, step: SaveStep) {
        self.permitted.send_replace(Some(step));
        drop(self.reached.subscribe().wait_for(|reached| *reached >= Some(step)).await);
    }

    /// Waits until the client permits the first step.
    pub(super) async fn begin(&self) {
        drop(self.permitted.subscribe().wait_for(Option::is_some).await);
    }

    pub(super) fn end(&self) {
        self.reached.send_replace(Some(SaveStep::Ended));
    }

    /// Reports a step, and waits until the client permits a later one.
    pub(super) async fn wait_at(&self, step: SaveStep) {
        self.reached.send_replace(Some(step));
        drop(self.permitted.subscribe().wait_for(|permitted| *permitted > Some(step)).await);
    }
}
