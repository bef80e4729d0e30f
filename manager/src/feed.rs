//! Feeds committed changes to a planner, each commit exactly once.
//!
//! A repeated change would corrupt the counters of a planner such as the scheduler. The watch
//! starts before the state is read, so that no change is missed; changes in that state are skipped.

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
    pub(crate) fn new(store: Store) -> Self {
        Self { watch: store.watch(), store, seen: Version::default() }
    }

    pub(crate) fn seen(&self) -> Version {
        self.seen
    }

    /// Lets the planner read the complete state.
    pub(crate) fn resync(&mut self, planner: &mut dyn Planner) {
        let state = self.store.state();
        // With many tasks this takes long, and must not block the thread that sends heartbeats.
        without_delaying_raft(state.tasks_count(), || planner.resync(&state));
        self.seen = state.version();
    }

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
            // The state of the last resync contained this commit.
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
    struct Counter {
        nodes: usize,
    }

    impl Planner for Counter {
        fn observe(&mut self, change: &Change) {
            if change.old.is_none() {
                self.nodes += 1;
            }
        }

        fn resync(&mut self, state: &State) {
            self.nodes = state.nodes().count();
        }

        fn plan(&mut self, _: &mut PlanContext<'_>) -> Plan {
            Plan::default()
        }
    }

    fn create_node(number: u128) -> Action {
        let node = Node::new(NodeId::from_number(number));
        Action::Create(node.into())
    }

    #[tokio::test]
    async fn commits_are_counted_once() {
        let store = Store::new();
        let proposer = LocalProposer::new(store.clone());
        let mut counter = Counter::default();
        let mut feed = Feed::new(store.clone());
        // This commit is in the watch and also in the state that `resync` reads.
        proposer.propose(vec![create_node(1)]).await.unwrap();
        feed.resync(&mut counter);
        feed.catch_up(&mut counter);
        assert_eq!(counter.nodes, 1);
        proposer.propose(vec![create_node(2)]).await.unwrap();
        feed.wait(&mut counter).await;
        assert_eq!(counter.nodes, 2);
        // A rejected transaction increments the version, which must not hide the next commit.
        proposer.propose(vec![create_node(2)]).await.unwrap_err();
        feed.resync(&mut counter);
        proposer.propose(vec![create_node(3)]).await.unwrap();
        feed.catch_up(&mut counter);
        assert_eq!(counter.nodes, 3);
    }

    #[tokio::test]
    async fn lagging_feed_reads_full_state_without_duplicates() {
        let store = Store::new();
        let proposer = LocalProposer::new(store.clone());
        let mut counter = Counter::default();
        let mut feed = Feed::new(store.clone());
        feed.resync(&mut counter);
        // More commits than the watch buffers, so it reports `Resync`.
        for number in 1..=5000 {
            proposer.propose(vec![create_node(number)]).await.unwrap();
        }
        feed.catch_up(&mut counter);
        assert_eq!(counter.nodes, 5000);
    }
}
