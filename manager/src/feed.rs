//! Feeds committed changes to a planner, each commit exactly once.
//!
//! Planners may count changes, as the scheduler does. The watch starts before the state is read, so
//! that no change is missed; changes that the state already contains are skipped.

use store::{Event, Planner, Store, Watch, without_delaying_raft};
use types::Version;

/// A planner's position in the stream of commits.
pub(crate) struct Feed {
    store: Store,
    watch: Watch,
    /// Last version that the planner has seen.
    seen: Version,
}

impl Feed {
    /// Creates a feed whose planner has seen nothing.
    pub(crate) fn new(store: Store) -> Self {
        Self { watch: store.watch(), store, seen: Version::default() }
    }

    /// The last version that the planner has seen.
    pub(crate) fn seen(&self) -> Version {
        self.seen
    }

    /// Lets the planner read the complete state.
    pub(crate) fn resync(&mut self, planner: &mut dyn Planner) {
        let state = self.store.state();
        without_delaying_raft(state.tasks_count(), || planner.resync(&state));
        self.seen = state.version();
    }

    /// Feeds all commits so far.
    pub(crate) fn catch_up(&mut self, planner: &mut dyn Planner) {
        while let Some(event) = self.watch.try_next() {
            self.feed(planner, event);
        }
    }

    /// Waits for the next commit and feeds all available ones. Cancel safe.
    pub(crate) async fn wait(&mut self, planner: &mut dyn Planner) {
        let event = self.watch.next().await;
        self.feed(planner, event);
        self.catch_up(planner);
    }

    fn feed(&mut self, planner: &mut dyn Planner, event: Event) {
        match event {
            Event::Commit(commit) if commit.version > self.seen => {
                commit.changes.iter().for_each(|change| planner.observe(change));
                self.seen = commit.version;
            }
            Event::Commit(_) => {}
            Event::Resync => self.resync(planner),
        }
    }
}

#[cfg(test)]
mod tests {
    use store::testing::LocalProposer;
    use store::{Action, Change, Plan, PlanContext, Propose as _, State};
    use types::{Node, NodeId};

    use super::*;

    /// Counts nodes, as the scheduler counts tasks.
    #[derive(Default)]
    struct Counter(usize);

    impl Planner for Counter {
        fn observe(&mut self, change: &Change) {
            self.0 += usize::from(change.old.is_none());
        }

        fn resync(&mut self, state: &State) {
            self.0 = state.nodes().count();
        }

        fn plan(&mut self, _: &mut PlanContext<'_>) -> Plan {
            Plan::default()
        }
    }

    fn node(number: u128) -> Action {
        let node = Node::new(NodeId::from_number(number));
        Action::Create(node.into())
    }

    #[tokio::test]
    async fn commits_are_counted_once() {
        let store = Store::new();
        let proposer = LocalProposer::new(store.clone());
        let mut counter = Counter::default();
        let mut feed = Feed::new(store.clone());
        // Part of both the watch and the state.
        proposer.propose(vec![node(1)]).await.unwrap();
        feed.resync(&mut counter);
        feed.catch_up(&mut counter);
        assert_eq!(counter.0, 1);
        proposer.propose(vec![node(2)]).await.unwrap();
        feed.wait(&mut counter).await;
        assert_eq!(counter.0, 2);
        // A rejected transaction increments the version and changes nothing.
        proposer.propose(vec![node(2)]).await.unwrap_err();
        feed.resync(&mut counter);
        proposer.propose(vec![node(3)]).await.unwrap();
        feed.catch_up(&mut counter);
        assert_eq!(counter.0, 3);
    }

    #[tokio::test]
    async fn lagging_feed_reads_full_state_without_duplicates() {
        let store = Store::new();
        let proposer = LocalProposer::new(store.clone());
        let mut counter = Counter::default();
        let mut feed = Feed::new(store.clone());
        feed.resync(&mut counter);
        for number in 1..=5000 {
            proposer.propose(vec![node(number)]).await.unwrap();
        }
        feed.catch_up(&mut counter);
        assert_eq!(counter.0, 5000);
    }
}
