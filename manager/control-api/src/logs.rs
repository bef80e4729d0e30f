//! Container logs of services and tasks.

use std::sync::Arc;

use store::{Kind, State};
use types::logs::{LogOptions, LogSelector};
use types::{Task, TaskSpec};

use crate::{ControlApi, Error, LogStream, key};

impl ControlApi {
    /// Returns the logs of services or tasks. A key is a name, an ID or an ID prefix. It selects a
    /// service if one matches, and otherwise a task.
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
            return Err(Error::NotFound { kind: Kind::Service, key: "\"\"".to_owned() });
        }
        let state = self.state();
        let mut selector = LogSelector::default();
        for name in keys {
            match key::service(&state, name) {
                Ok(service) => {
                    let tasks = state.tasks_of_service(service.id);
                    check_readable(&state, name, &service.spec.task, tasks)?;
                    selector.services.insert(service.id);
                }
                Err(Error::NotFound { .. }) => match key::task(&state, name) {
                    Ok(task) => {
                        check_readable(&state, name, &task.spec, std::iter::once(task))?;
                        selector.tasks.insert(task.id);
                    }
                    Err(Error::NotFound { .. }) => return Err(not_found(name)),
                    Err(error) => return Err(error),
                },
                Err(error) => return Err(error),
            }
        }
        self.leader.logs(selector, options).await
    }
}

/// Fails if no logs can exist: the spec's log driver keeps none, or the spec has no driver and the
/// default driver keeps none on every node with one of these tasks. If only some nodes keep none,
/// those nodes report the problem in place of their logs.
fn check_readable<'a>(
    state: &State,
    name: &str,
    spec: &TaskSpec,
    tasks: impl Iterator<Item = &'a Arc<Task>>,
) -> Result<(), Error> {
    let driver = match &spec.log_driver {
        Some(driver) if driver.keeps_logs() => return Ok(()),
        Some(driver) => format!("the log driver {} of {name}", driver.name),
        None => {
            let mut nodes =
                tasks.filter_map(|task| state.node(task.node_id?)?.description.as_ref()).peekable();
            if nodes.peek().is_none() || !nodes.all(|node| node.has_unreadable_logs) {
                return Ok(());
            }
            format!("the default log driver of the nodes of {name}")
        }
    };
    Err(Error::Precondition(format!("{driver} does not support reading")))
}

/// An error that reads "service or task NAME not found".
fn not_found(name: &str) -> Error {
    Error::NotFound { kind: Kind::Service, key: format!("or task {name}") }
}
