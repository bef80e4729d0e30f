//! Shows why the tasks of a service fail, so that the user needs no second command.

use std::time::Duration;

use ctl_client::connection::connect::Connection;
use ctl_client::error::Error;
use ctl_client::output;
use proto::control::ServiceLogsRequest;
use proto::logs::LogOptions;
use types::task::TaskCause;
use types::update::UpdateCause;
use types::{Service, Task, TaskId};

const LINES: u64 = 10;
const LINE_CHARS_MAX: usize = 500;
/// The node of the task may not respond, and the command has its result already.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Prints the end and the last output of the newest task that has failed since `service` was read,
/// or else of one that waits, unless it is `explained` already.
/// Errors are ignored, because this only adds to a message.
pub(crate) async fn print(
    connection: &Connection,
    service: &Service,
    explained: &mut Option<TaskId>,
) {
    let reading = Box::pin(try_print(connection, service, explained));
    drop(tokio::time::timeout(TIMEOUT, reading).await);
}

/// The error of a command whose update was rolled back: the cause, and what runs now.
pub(super) async fn rolled_back(connection: &Connection, service: &Service) -> Error {
    let tasks = tasks_for_message(connection, service).await;
    let status = service.update_status.clone().unwrap_or_default();
    let result = match report::tasks::update_failure(&status, &tasks) {
        Some(failure) => format!("rollback completed after {failure}"),
        None => status.message.clone(),
    };
    let version = match service.present_deployment().restores {
        // The deployments of a stack have other numbers than those of its services.
        Some(number) if !service.spec.labels.contains_key(types::stack::STACK_LABEL) => {
            format!("the service's deployment {number}")
        }
        Some(_) | None => "the previous version".to_owned(),
    };
    let image = report::without_digest(&service.spec.task.container.image);
    let is_unhealthy = |task: &Task| {
        status.cause == Some(UpdateCause::TaskFailed(task.id))
            && task.status.cause == Some(TaskCause::Unhealthy)
            && task.is_on_probation()
    };
    let hint = if tasks.iter().any(is_unhealthy) {
        "; if the new one only starts slowly, give its health check a longer start_period"
    } else {
        ""
    };
    Error::Failed(format!(
        "service rolled back: {result}; {version} runs again, with image {image}{hint}"
    ))
}

/// The message of an update, with the name and the error of its failed task.
pub(super) async fn update_message(connection: &Connection, service: &Service) -> String {
    let status = service.update_status.clone().unwrap_or_default();
    report::tasks::update_message(&status, &tasks_for_message(connection, service).await)
}

/// Errors are ignored: without the tasks, a message still has the ID of the failed one.
async fn tasks_for_message(connection: &Connection, service: &Service) -> Vec<Task> {
    let listed = tokio::time::timeout(TIMEOUT, tasks_of(connection, service)).await;
    listed.ok().and_then(Result::ok).unwrap_or_default()
}

async fn tasks_of(connection: &Connection, service: &Service) -> Result<Vec<Task>, Error> {
    connection.list_tasks(vec![service.id.to_string()]).await
}

async fn try_print(
    connection: &Connection,
    service: &Service,
    explained: &mut Option<TaskId>,
) -> Result<(), Error> {
    let tasks = tasks_of(connection, service).await?;
    let recent = tasks.iter().filter(|task| task.meta.version >= service.meta.version);
    let waiting = || tasks.iter().find(|task| task.is_runnable() && !task.status.err.is_empty());
    let Some(task) = report::tasks::last_failed(recent).or_else(waiting) else { return Ok(()) };
    if explained.replace(task.id) == Some(task.id) {
        return Ok(());
    }
    // The reason contains the last output of the health check, if that has failed.
    let verb = if task.status.state.is_terminal() { "" } else { " waits:" };
    output::note(format!("{}{verb} {}", task.name(), report::tasks::problem(task)));
    let options = LogOptions { tail: Some(LINES), ..LogOptions::default() };
    let request = ServiceLogsRequest { keys: vec![task.id.to_string()], options: Some(options) };
    let mut batches = connection.control().service_logs(request).await?;
    while let Some(batch) = batches.message().await? {
        for line in batch.lines {
            let text = String::from_utf8_lossy(&line.line);
            let shown = output::task_list::truncate(text.trim_end(), LINE_CHARS_MAX);
            output::container_line(output::Stream::Stderr, "  | ", shown.as_bytes())?;
        }
    }
    Ok(())
}
