//! Container logs of services and tasks.

use std::sync::Arc;

use store::{Kind, State};
use types::logs::{LogOptions, LogSelector};
use types::{Task, TaskSpec};

use crate::{ControlApi, Error, LogStream, key};

impl ControlApi {
    /// Returns the logs of services or tasks. A key is a name, an ID or an ID prefix. It selects a
    /// service if one matches, and otherwise a task. With `options.with_removed_tasks`, a full ID
    /// can also be that of a removed service or task, except for a deployer: nothing shows anymore
    /// whose it was.
    ///
    /// # Errors
    /// Fails if a key matches nothing, there is no key, both streams are excluded, the log driver
    /// of a service keeps no logs on its nodes, or the log broker is not available.
    pub async fn logs(&self, keys: &[String], options: LogOptions) -> Result<LogStream, Error> {
        if !options.stdout && !options.stderr {
            return Err(Error::Precondition(
                "bad parameters: you must choose at least one stream".to_owned(),
            ));
        }
        if keys.is_empty() {
            // The error is the same as for an empty key: `service "" not found`.
            return Err(key::not_found(Kind::Service, "\"\""));
        }
        let state = self.state();
        let mut selector = LogSelector::default();
        let may_be_removed = options.with_removed_tasks && self.deployer.is_none();
        for key in keys {
            match (add_to_selector(&state, key, &mut selector), key.parse(), key.parse()) {
                (Err(Error::NoServiceOrTask(_)), Ok(service), Ok(task)) if may_be_removed => {
                    selector.services.insert(service);
                    selector.tasks.insert(task);
                }
                (added, ..) => added?,
            }
        }
        self.leader.logs(selector, options).await
    }
}

/// Adds the service with this key, or else the task.
fn add_to_selector(state: &State, key: &str, selector: &mut LogSelector) -> Result<(), Error> {
    match key::service(state, key) {
        Ok(service) => {
            selector.services.insert(service.id);
            check_readable(state, key, &service.spec.task, state.tasks_of_service(service.id))
        }
        Err(Error::NotFound { .. }) => {
            let task = key::task(state, key).map_err(|error| match error {
                Error::NotFound { .. } => Error::NoServiceOrTask(key.to_owned()),
                other => other,
            })?;
            selector.tasks.insert(task.id);
            check_readable(state, key, &task.spec, std::iter::once(task))
        }
        Err(error) => Err(error),
    }
}

/// Fails if no logs can exist: the spec's log driver keeps none, or the spec has no driver and the
/// default driver keeps none on every node with one of these tasks. If only some nodes keep none,
/// those nodes report the problem in place of their logs.
fn check_readable<'a>(
    state: &State,
    key: &str,
    spec: &TaskSpec,
    tasks: impl Iterator<Item = &'a Arc<Task>>,
) -> Result<(), Error> {
    let subject = match &spec.log_driver {
        Some(driver) if driver.keeps_logs() => return Ok(()),
        Some(driver) => format!("the log driver {} of {key}", driver.name),
        None => {
            let nodes: Vec<_> =
                tasks.filter_map(|task| state.node(task.node_id?)?.description.as_ref()).collect();
            if nodes.is_empty() || nodes.iter().any(|node| !node.has_unreadable_logs) {
                return Ok(());
            }
            format!("the default log driver of the nodes of {key}")
        }
    };
    Err(Error::Precondition(format!("{subject} does not support reading")))
}
