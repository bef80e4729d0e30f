//! The contents (secrets and configs) that a node must have, and their changes. A [`ContentKey`]
//! only identifies a version of a content; a [`SealKey`] and a [`StoreKey`] encrypt.

use std::collections::BTreeSet;

use proto::dispatcher::{self as wire, assignment_change::Change};
use seal::{SealKey, StoreKey};
use store::State;
use types::secret::{ContentId, ContentKey};
use types::{NodeId, Secret, Task, TaskId, TaskState};

use crate::fetch::{Fetch, FetchResult, Fetches};
use crate::secret_driver::Request;

/// Secrets and configs that were sent in a session.
#[derive(Debug)]
pub(crate) struct SentContents {
    node: NodeId,
    /// Public key of the agent; without one it receives no secrets.
    seal_key: Option<SealKey>,
    sent: BTreeSet<ContentKey>,
    /// Tasks of the node that use secrets or configs.
    consumers: BTreeSet<TaskId>,
    /// Fetches the secrets that are not stored, but provided by programs (secret drivers).
    fetches: Fetches,
}

/// A node needs the `updates` before the tasks that use them, and the `removals` after the tasks.
#[derive(Debug, Default)]
pub(crate) struct ContentDiff {
    pub(crate) updates: Vec<wire::AssignmentChange>,
    pub(crate) removals: Vec<wire::AssignmentChange>,
}

impl SentContents {
    pub(crate) fn new(node: NodeId, seal_key: Option<SealKey>, fetches: Fetches) -> Self {
        Self { node, seal_key, sent: BTreeSet::new(), consumers: BTreeSet::new(), fetches }
    }

    pub(crate) fn seal_key(&self) -> Option<&SealKey> {
        self.seal_key.as_ref()
    }

    /// Returns all secrets and configs of the node, and records them as sent.
    pub(crate) fn all_changes(&mut self, state: &State) -> ContentDiff {
        self.sent.clear();
        // No fetch is retained, so that the drivers provide their secrets again.
        self.fetches.retain(&BTreeSet::new());
        self.reconcile(state)
    }

    /// Returns the changes that the `dirty` tasks cause, and records them as sent.
    pub(crate) fn changes_for(&mut self, state: &State, dirty: &BTreeSet<TaskId>) -> ContentDiff {
        let is_affected = |id: &TaskId| {
            let current = state.task(*id);
            self.consumers.contains(id) || current.is_some_and(|task| uses_contents(task))
        };
        if !dirty.iter().any(is_affected) {
            return ContentDiff::default();
        }
        self.reconcile(state)
    }

    /// Compares the contents that the tasks of the node need with those that were sent.
    fn reconcile(&mut self, state: &State) -> ContentDiff {
        let mut needed = BTreeSet::new();
        self.consumers.clear();
        let tasks = state.tasks_on_node(self.node);
        for task in tasks.filter(|task| is_active(task)) {
            for used in task.spec.container.contents() {
                self.consumers.insert(task.id);
                let key = key_for(state, task, used.key());
                // `key.task` marks a secret from a driver, which is only needed until the start.
                if key.task.is_none() || task.status.state < TaskState::Running {
                    needed.insert(key);
                }
            }
        }
        self.fetches.retain(&needed);
        let removals = self.sent.difference(&needed).map(removal).collect();
        let mut updates = Vec::new();
        self.sent.retain(|key| needed.contains(key));
        // Without a valid key, the agent receives an error in place of each stored secret.
        let key_bytes = state.cluster().map(|cluster| cluster.content_key.bytes());
        let store_key = key_bytes.and_then(|bytes| StoreKey::try_from(bytes).ok());
        for key in needed {
            let update = match key.task {
                Some(task) => self.driver_secret_update(state, key, task),
                None if self.sent.contains(&key) => None,
                None => self.stored_update(state, store_key.as_ref(), key),
            };
            if let Some(update) = update {
                self.sent.insert(key);
                updates.push(update);
            }
        }
        ContentDiff { updates, removals }
    }

    /// Returns a new result of a secret driver for a task, and calls the driver if that has not
    /// happened yet.
    fn driver_secret_update(
        &mut self,
        state: &State,
        key: ContentKey,
        task_id: TaskId,
    ) -> Option<wire::AssignmentChange> {
        let ContentId::Secret(id) = key.id else { return None };
        let secret = state.secret(id)?;
        let task = state.task(task_id)?;
        let seal_key = self.seal_key?;
        let service = state.service(task.service_id).map(|service| &**service);
        let driver = secret.spec.driver.as_ref()?;
        self.fetches.begin(key, || Fetch {
            task: task.id,
            driver: driver.name.clone(),
            request: Request::new(secret, service, task),
            seal_key,
        });
        let content = secret_message(secret, &key, self.fetches.take_result(&key)?);
        Some(wire::AssignmentChange { change: Some(Change::UpdateSecret(content)) })
    }

    /// The change that sends a stored secret or config. `None` if it cannot be sent. `store_key`
    /// decrypts the secrets in the store.
    fn stored_update(
        &self,
        state: &State,
        store_key: Option<&StoreKey>,
        key: ContentKey,
    ) -> Option<wire::AssignmentChange> {
        let change = match key.id {
            ContentId::Secret(id) => {
                Change::UpdateSecret(self.seal_secret(state.secret(id)?, store_key, key)?)
            }
            ContentId::Config(id) => {
                let config = state.config(id)?;
                Change::UpdateConfig(wire::ConfigContent {
                    key: Some(to_wire(&key)),
                    spec: Some((&config.spec).into()),
                    data: config.version(key.version)?.data.bytes().to_vec(),
                })
            }
        };
        Some(wire::AssignmentChange { change: Some(change) })
    }

    /// Encrypts the secret for the agent, or gives it the reason. `None` if the agent has no key.
    fn seal_secret(
        &self,
        secret: &Secret,
        store_key: Option<&StoreKey>,
        key: ContentKey,
    ) -> Option<wire::SecretContent> {
        let seal_key = self.seal_key?;
        let stored_version = secret.version(key.version);
        let sealed = match (stored_version, store_key) {
            (Some(version), Some(store_key)) => store_key
                .open(&key.context(), version.data.bytes())
                .and_then(|plain| seal_key.seal(&key.context(), plain))
                .map_err(|error| error.to_string()),
            (None, _) => Err("this version no longer exists".to_owned()),
            (Some(_), None) => Err("the cluster has no key for secrets".to_owned()),
        };
        Some(secret_message(secret, &key, sealed))
    }
}

fn secret_message(secret: &Secret, key: &ContentKey, sealed: FetchResult) -> wire::SecretContent {
    let mut content = wire::SecretContent {
        key: Some(to_wire(key)),
        spec: Some((&secret.spec).into()),
        ..wire::SecretContent::default()
    };
    match sealed {
        Ok(data) => content.data = data,
        Err(problem) => content.error = problem,
    }
    content
}

/// Adds the task to the key of a secret from a driver, which may return another value per task.
fn key_for(state: &State, task: &Task, key: ContentKey) -> ContentKey {
    let ContentId::Secret(id) = key.id else { return key };
    let has_driver = state.secret(id).is_some_and(|secret| secret.spec.driver.is_some());
    ContentKey { task: has_driver.then_some(task.id), ..key }
}

/// Whether a change from `old` to `new` may change the contents on the node: a secret or config is
/// removed with the last task that uses it.
pub(crate) fn may_affect_contents(old: &Task, new: &Task) -> bool {
    uses_contents(new) && is_active(old) != is_active(new)
}

/// Whether a task is assigned and has not ended. Only then does it need its secrets and configs.
fn is_active(task: &Task) -> bool {
    task.status.state >= TaskState::Assigned && !task.status.state.is_terminal()
}

fn uses_contents(task: &Task) -> bool {
    let container = &task.spec.container;
    !container.secrets.is_empty() || !container.configs.is_empty()
}

fn removal(key: &ContentKey) -> wire::AssignmentChange {
    let change = match key.id {
        ContentId::Secret(_) => Change::RemoveSecret(to_wire(key)),
        ContentId::Config(_) => Change::RemoveConfig(to_wire(key)),
    };
    wire::AssignmentChange { change: Some(change) }
}

fn to_wire(key: &ContentKey) -> wire::ContentKey {
    wire::ContentKey {
        id: match key.id {
            ContentId::Secret(id) => id.to_string(),
            ContentId::Config(id) => id.to_string(),
        },
        version: key.version,
        task_id: key.task.map(|task| task.to_string()).unwrap_or_default(),
    }
}
