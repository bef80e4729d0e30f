//! Counts the tasks of each service that ended without a request, which are restarts unless the
//! restart policy forbids them.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use store::{Change, Event, Object, Store};
use types::{ServiceId, TaskState};

/// Number of ended tasks by service and last state.
pub type EndedTasks = BTreeMap<(ServiceId, TaskState), u64>;

/// Counts ended tasks. Clones share the counters.
#[derive(Clone, Default)]
pub(crate) struct TaskEnds(Arc<Mutex<EndedTasks>>);

impl TaskEnds {
    pub(crate) fn counted(&self) -> EndedTasks {
        self.0.lock().clone()
    }

    /// Counts until dropped.
    pub(crate) async fn count(self, store: Store) {
        let mut watch = store.watch();
        loop {
            match watch.next().await {
                Event::Commit(commit) => {
                    let mut ended = self.0.lock();
                    commit.changes.iter().for_each(|change| record(&mut ended, change));
                }
                Event::Resync => {
                    let state = store.state();
                    self.0.lock().retain(|(service, _), _| state.service(*service).is_some());
                }
            }
        }
    }
}

fn record(ended: &mut EndedTasks, change: &Change) {
    match (&change.old, &change.new) {
        (Some(Object::Service(service)), None) => ended.retain(|(id, _), _| *id != service.id),
        (Some(Object::Task(old)), Some(Object::Task(new))) => {
            let before = old.status.state;
            let after = new.status.state;
            if old.is_runnable() && !before.is_terminal() && after.is_terminal() {
                *ended.entry((new.service_id, after)).or_default() += 1;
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
        let mut end = |desired: TaskState, to: TaskState| {
            let mut old = Task::new(TaskId::from_number(1), &service, 1);
            old.status.state = TaskState::Running;
            old.desired_state = desired;
            let mut new = old.clone();
            new.status.state = to;
            let change =
                Change { old: Some(Object::Task(old.into())), new: Some(Object::Task(new.into())) };
            record(&mut ended, &change);
        };
        end(TaskState::Running, TaskState::Failed);
        end(TaskState::Running, TaskState::Failed);
        end(TaskState::Running, TaskState::Complete);
        end(TaskState::Shutdown, TaskState::Shutdown);
        end(TaskState::Shutdown, TaskState::Failed);
        end(TaskState::Running, TaskState::Running);
        let of = |state| (service.id, state);
        let expected = [(of(TaskState::Complete), 1), (of(TaskState::Failed), 2)];
        assert_eq!(ended, expected.into());

        let removed = Change { old: Some(Object::Service(service.into())), new: None };
        record(&mut ended, &removed);
        assert_eq!(ended, EndedTasks::new());
    }
}
