//! The store as Raft state machine.

use event_log::{Entry, EventLog};
use parking_lot::Mutex;
use raft::{BoxError, StateMachine};
use store::{Action, Event, EventRecord, Object, State, Store, Transaction, Watch, codec};
use types::feature_level::check_support;
use types::{Timestamp, Version};

/// Applies committed transactions to a store, and records their events.
pub struct StoreStateMachine {
    store: Store,
    decoded_snapshot: Mutex<Option<DecodedSnapshot>>,
    events: EventLog,
    /// A watch of `store`, which provides the changes of the transaction just applied.
    commits: Mutex<Watch>,
}

/// The state of a backup that this manager has restored before Raft starts. Raft passes it back as
/// a snapshot, and decoding a large one again would take seconds.
#[derive(Debug)]
pub(crate) struct DecodedSnapshot {
    /// Index of its last log entry.
    pub(crate) index: u64,
    pub(crate) state: State,
}

impl StoreStateMachine {
    /// Creates the state machine, which must be the only writer of `store`. Events stay in memory.
    #[must_use]
    pub fn new(store: Store) -> Self {
        Self::with_snapshot(store, None, EventLog::default())
    }

    /// Like [`Self::new`], with the snapshot from which the Raft log continues, and an event log.
    pub(crate) fn with_snapshot(
        store: Store,
        decoded: Option<DecodedSnapshot>,
        events: EventLog,
    ) -> Self {
        let commits = Mutex::new(store.watch());
        Self { store, decoded_snapshot: Mutex::new(decoded), events, commits }
    }

    /// Records the events of the transaction just applied. `record` has its author and node events.
    fn record_events(&self, version: Version, now: Timestamp, record: EventRecord) {
        let mut commits = self.commits.lock();
        let commit = match commits.try_next() {
            Some(Event::Commit(commit)) => Some(commit),
            // The transaction changed nothing. `restore` has already consumed any `Resync`.
            Some(Event::Resync) | None => None,
        };
        self.events.record(Entry {
            version,
            now,
            state: &self.store.state(),
            changes: commit.as_ref().map_or(&[], |commit| &commit.changes),
            record,
        });
    }
}

impl StateMachine for StoreStateMachine {
    fn apply(&self, index: u64, data: &[u8]) -> Result<Vec<u8>, BoxError> {
        let version = Version { index };
        let (transaction, record) = decode_supported(data)?;
        let outcome = self.store.apply(version, &transaction);
        self.record_events(version, transaction.now, record);
        Ok(codec::encode_outcome(version, &outcome))
    }

    fn check(&self, data: &[u8]) -> Result<(), BoxError> {
        decode_supported(data).map(drop)
    }

    fn snapshot(&self) -> Box<dyn FnOnce() -> Vec<u8> + Send> {
        let state = self.store.state();
        Box::new(move || codec::encode_snapshot(&state))
    }

    fn snapshot_interval(&self) -> Option<u64> {
        let state = self.store.state();
        state.cluster().map(|cluster| cluster.spec.snapshot_interval)
    }

    fn timeout_factor(&self) -> Option<u32> {
        let state = self.store.state();
        // A stored 0 means that the factor was never set.
        state.cluster().map(|cluster| cluster.timeout_factor.max(1))
    }

    fn restore(&self, index: u64, data: &[u8]) -> Result<(), BoxError> {
        let decoded = self.decoded_snapshot.lock().take();
        let state = match decoded.filter(|decoded| decoded.index == index) {
            Some(decoded) => decoded.state,
            None => codec::decode_snapshot(data)?,
        };
        // A snapshot contains no events, so those of the replaced entries are missed. Nothing is
        // replaced when a manager starts or joins, because its store is empty.
        if self.store.state().cluster().is_some() {
            self.events.record_gap();
        }
        self.store.replace(state);
        // Discards the `Resync` of the replacement, so that the next event is a commit.
        drop(self.commits.lock().try_next());
        Ok(())
    }
}

/// Decodes a transaction. One that this daemon cannot decode or support is from a newer daemon.
/// Skipping it would make the state differ from that of the other managers, so it is an error.
fn decode_supported(data: &[u8]) -> Result<(Transaction, EventRecord), BoxError> {
    let (transaction, record) = codec::decode_entry(data).map_err(|error| {
        format!("a newer version of swarmd wrote this change ({error}): install it on this manager")
    })?;
    for action in &transaction.actions {
        let (Action::Create(object) | Action::Update(object)) = action else { continue };
        if let Object::Cluster(cluster) = object {
            check_support(cluster.feature_level)?;
        }
    }
    Ok((transaction, record))
}

#[cfg(test)]
mod tests {
    use types::{Cluster, ClusterSpec, FEATURE_LEVEL};

    use super::*;

    #[test]
    fn snapshot_interval_follows_cluster_settings() {
        let machine = StoreStateMachine::new(Store::new());
        assert_eq!(machine.snapshot_interval(), None);
        let cluster = Cluster {
            spec: ClusterSpec { snapshot_interval: 77, ..ClusterSpec::default() },
            ..types::testing::cluster()
        };

        let transaction = Transaction {
            now: Timestamp::from_secs(1),
            actions: vec![Action::Create(cluster.into())],
        };
        machine.apply(1, &codec::encode_transaction(&transaction)).unwrap();
        assert_eq!(machine.snapshot_interval(), Some(77));
    }

    #[test]
    fn changes_and_snapshots_of_newer_versions_are_not_applied() {
        let cluster = |feature_level| Cluster { feature_level, ..types::testing::cluster() };
        let create = |cluster: Cluster| Transaction {
            now: Timestamp::from_secs(1),
            actions: vec![Action::Create(cluster.into())],
        };
        let newer_transaction = create(cluster(FEATURE_LEVEL + 1));
        let mut state = State::default();
        state.apply(Version { index: 1 }, &newer_transaction).unwrap();
        let snapshot = codec::encode_snapshot(&state);
        let newer_entry = codec::encode_transaction(&newer_transaction);
        let current = codec::encode_transaction(&create(cluster(FEATURE_LEVEL)));
        // Protobuf bytes that append an action (field 2) to the transaction: an empty one, whose
        // kind is unknown, and the removal of an object of the unknown kind 99.
        let empty_action = [current.clone(), vec![0x12, 0]].concat();
        let unknown_removal = [current.clone(), vec![0x12, 4, 0x1a, 2, 8, 99]].concat();

        let store = Store::new();
        let machine = StoreStateMachine::new(store.clone());
        for (data, expected) in [
            (&newer_entry, "install a newer version"),
            (&empty_action, "newer version"),
            (&unknown_removal, "newer version"),
        ] {
            for result in [machine.apply(1, data).map(drop), machine.check(data)] {
                let error = result.unwrap_err().to_string();
                assert!(error.contains(expected), "{error}");
            }
        }
        let error = machine.restore(1, &snapshot).unwrap_err().to_string();
        assert!(error.contains("install a newer version"), "{error}");
        assert!(store.state().cluster().is_none());
        machine.check(&current).unwrap();
        machine.apply(1, &current).unwrap();
        assert!(store.state().cluster().is_some());
    }

    #[test]
    fn decoded_state_is_used_once_and_only_for_its_index() {
        let state_at = |version: u64| {
            let mut state = State::default();
            let transaction = Transaction { now: Timestamp::from_secs(1), actions: vec![] };
            state.apply(Version { index: version }, &transaction).unwrap();
            state
        };
        // The decoded state (version 3) is for index 7. Other indexes use the bytes (version 4).
        for (index, expected) in [(7, 3), (8, 4)] {
            let decoded = DecodedSnapshot { index: 7, state: state_at(3) };
            let store = Store::new();
            let machine =
                StoreStateMachine::with_snapshot(store.clone(), Some(decoded), EventLog::default());
            let encoded = codec::encode_snapshot(&state_at(4));
            machine.restore(index, &encoded).unwrap();
            assert_eq!(store.state().version().index, expected);
            machine.restore(9, &encoded).unwrap();
            assert_eq!(store.state().version().index, 4, "the decoded state is used only once");
        }
    }
}
