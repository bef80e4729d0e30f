//! Counts, for each service, the tasks that ended although the orchestrator wanted them to run.
//! Each such end causes a restart, unless the restart policy forbids it.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use store::{Change, Event, Object, Store};
use types::{ServiceId, TaskState};

/// Number of ended tasks by service and last state.
pub type EndedTasks = BTreeMap<(ServiceId, TaskState), u64>;

/// Counts ended tasks. Clones share the counters.
#[derive(Clone, Default)]
pub(crate) struct EndedTaskCounter {
    counts: Arc<Mutex<EndedTasks>>,
}

impl EndedTaskCounter {
    pub(crate) fn counts(&self) -> EndedTasks {
        self.counts.lock().clone()
    }

    /// Watches the store and updates the counters, until the future is dropped.
    pub(crate) async fn run(self, store: Store) {
        let mut watch = store.watch();
        loop {
            match watch.next().await {
                Event::Commit(commit) => {
                    let mut ended = self.counts.lock();
                    commit.changes.iter().for_each(|change| record(&mut ended, change));
                }
                // Tasks in the missed commits stay uncounted, but removed services are dropped.
                Event::Resync => {
                    let state = store.state();
                    self.counts.lock().retain(|(service, _), _| state.service(*service).is_some());
                }
            }
        }
    }
}

fn record(ended: &mut EndedTasks, change: &Change) {
    match (&change.old, &change.new) {
        (Some(Object::Service(service)), None) => ended.retain(|(id, _), _| *id != service.id),
        (Some(Object::Task(old)), Some(Object::Task(new))) => {
            let old_state = old.status.state;
            let new_state = new.status.state;
            if old.is_runnable() && !old_state.is_terminal() && new_state.is_terminal() {
                *ended.entry((new.service_id, new_state)).or_default() += 1;
            }
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use types::{Service, ServiceSpec, Task, TaskId};

    use super::*;

    #[test]
    fn requested_ends_are_not_counted() {
        let service = Service::new(ServiceId::from_number(1), ServiceSpec::default());
        let mut ended = EndedTasks::new();
        let mut report = |desired: TaskState, new_state: TaskState| {
            let slot = 1;
            let mut old = Task::new(TaskId::from_number(1), &service, slot);
            old.status.state = TaskState::Running;
            old.desired_state = desired;
            let mut new = old.clone();
            new.status.state = new_state;
            record(&mut ended, &Change { old: Some(old.into()), new: Some(new.into()) });
        };
        report(TaskState::Running, TaskState::Failed);
        report(TaskState::Running, TaskState::Failed);
        report(TaskState::Running, TaskState::Complete);
        // These do not count: two ends were requested, and the last task still runs.
        report(TaskState::Shutdown, TaskState::Shutdown);
        report(TaskState::Shutdown, TaskState::Failed);
        report(TaskState::Running, TaskState::Running);
        let key = |state| (service.id, state);
        let expected = [(key(TaskState::Complete), 1), (key(TaskState::Failed), 2)];
        assert_eq!(ended, expected.into());

        let removed = Change { old: Some(Object::Service(service.into())), new: None };
        record(&mut ended, &removed);
        assert_eq!(ended, EndedTasks::new());
    }
}
