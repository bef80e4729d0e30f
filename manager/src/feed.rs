//! Feeds committed changes to a planner, each commit exactly once.
//!
//! Planners may count changes, as the scheduler does. The watch starts before the state is read, so
//! that no change is missed; changes that the state already contains are skipped.

use store::{Event, Plan, PlanContext, Planner, State, Store, Watch};
use tokio::runtime::{Handle, RuntimeFlavor};
use types::Version;

/// Number of tasks from which reading all of them can delay the heartbeats of Raft.
const MANY_TASKS: usize = 10_000;

/// A planner's position in the stream of commits.
pub(crate) struct Feed {
    store: Store,
    watch: Watch,
    /// Last version that the planner has seen.
    seen: Version,
    /// Whether the next plan covers the complete state.
    is_resynced: bool,
}

impl Feed {
    /// Creates a feed whose planner has seen nothing.
    pub(crate) fn new(store: Store) -> Self {
        Self {
            watch: store.watch(),
            store,
            seen: Version::default(),
            is_resynced: false,
        }
    }

    /// The last version that the planner has seen.
    pub(crate) fn seen(&self) -> Version {
        self.seen
    }

    /// Lets the planner read the complete state.
    pub(crate) fn resync(&mut self, planner: &mut dyn Planner) {
        let state = self.store.state();
        without_delaying_raft(&state, || planner.resync(&state));
        self.seen = state.version();
        self.is_resynced = true;
    }

    /// Lets the planner plan what it has seen.
    pub(crate) fn plan(
        &mut self,
        planner: &mut dyn Planner,
        context: &mut PlanContext<'_>,
    ) -> Plan {
        match std::mem::take(&mut self.is_resynced) {
            true => without_delaying_raft(context.state, || planner.plan(context)),
            false => planner.plan(context),
        }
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
                commit
                    .changes
                    .iter()
                    .for_each(|change| planner.observe(change));
                self.seen = commit.version;
            }
            Event::Commit(_) => {}
            Event::Resync => self.resync(planner),
        }
    }
}

/// Works on the complete state while another thread takes over the other work of this one. Otherwise, the
/// planners of a new leader would occupy all threads until the followers elect the next one.
fn without_delaying_raft<T>(state: &State, work: impl FnOnce() -> T) -> T {
    let has_threads = || Handle::current().runtime_flavor() == RuntimeFlavor::MultiThread;
    match state.tasks_count() >= MANY_TASKS && has_threads() {
        true => tokio::task::block_in_place(work),
        false => work(),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use store::testing::LocalProposer;
    use store::{Action, Change, Propose as _};
    use tokio::task::JoinSet;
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

    /// Reads the state until another task of the runtime has run.
    struct Blocked(std::sync::mpsc::Receiver<()>);

    impl Planner for Blocked {
        fn observe(&mut self, _: &Change) {}

        fn resync(&mut self, _: &State) {
            self.0.recv_timeout(Duration::from_secs(60)).unwrap();
        }

        fn plan(&mut self, context: &mut PlanContext<'_>) -> Plan {
            self.resync(context.state);
            Plan::default()
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn large_state_is_read_and_planned_while_other_tasks_run() {
        let store = Store::new();
        let proposer = LocalProposer::new(store.clone());
        let numbers: Vec<u128> = (1..).take(MANY_TASKS).collect();
        for numbers in numbers.chunks(store::TRANSACTION_ACTIONS_MAX) {
            let tasks = numbers.iter().map(|it| types::testing::task(*it));
            let actions = tasks.map(|task| Action::Create(task.into())).collect();
            proposer.propose(actions).await.unwrap();
        }
        for is_planned in [false, true] {
            let mut feed = Feed::new(store.clone());
            let mut planning = JoinSet::new();
            planning.spawn(async move {
                let (sender, receiver) = std::sync::mpsc::sync_channel(1);
                let mut planner = Blocked(receiver);
                if is_planned {
                    feed.resync(&mut Counter::default());
                }
                let mut heartbeat = JoinSet::new();
                heartbeat.spawn(async move { sender.send(()) });
                let mut context = PlanContext {
                    state: &feed.store.state(),
                    now: types::Timestamp::default(),
                    ids: &mut types::System::host().random(),
                };
                match is_planned {
                    true => drop(feed.plan(&mut planner, &mut context)),
                    false => feed.resync(&mut planner),
                }
            });
            planning.join_all().await;
        }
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
