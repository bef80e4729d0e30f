//! Runs the hooks of services. As in Docker Compose, the client does that, so no hook runs when the
//! daemon restarts a container.
//!
//! ```text
//! pre_start    in a container of its own, before the first start; a failure prevents the start
//! post_start   in the container, after each start; a failure ends the command
//! pre_stop     in the container, before each stop; a failure is a warning
//! ```

use std::sync::Arc;

use compose::{
    Hook, Hooks, InitContainer, ONE_OFF_LABEL, PROJECT_LABEL, Project, Pull, SERVICE_LABEL, Service,
};
use ctl_client::connection::connect::Connection;
use ctl_client::connection::session::{SessionEnd, SessionOptions, message};
use ctl_client::error::Error;
use ctl_client::output::{self, Stream};
use proto::containers::StartExec;
use proto::containers::exec_request::Request;
use proto::containers::exec_response::Response;
use proto::local::Container;
use serde_json::json;
use types::local::{LocalSpec, NetworkEndpoint};
use types::{ContainerSpec, TaskSpec};

use super::application::{AnonymousVolumes, Application, remove_silently, service_of};
use super::interrupts::Interrupts;
use super::project::find_service;
use crate::container::foreground;
use crate::container::ls::is_running;

/// The hooks of a container; `None` if it belongs to no service of the project.
pub(super) fn of<'p>(project: &'p Project, container: &Container) -> Option<&'p Hooks> {
    Some(&find_service(project, service_of(container)?).ok()?.hooks)
}

/// A digest of the hooks that run at a start, if there are any. As a label, it makes `up` replace
/// the containers after a change of these hooks.
pub(super) fn digest(hooks: &Hooks) -> Option<String> {
    let process = |hook: &Hook| {
        json!([hook.command, hook.user, hook.directory, hook.environment, hook.is_privileged])
    };
    let container =
        |init: &InitContainer| json!([process(&init.hook), init.image, init.is_per_replica]);
    let all: Vec<_> =
        hooks.pre_start.iter().map(container).chain(hooks.post_start.iter().map(process)).collect();
    (!all.is_empty()).then(|| oci::Digest::of(json!(all).to_string().as_bytes()).hex())
}

impl Application {
    /// Runs an entry of `pre_start` for the container `id`, and removes its own container.
    pub(super) async fn pre_start(
        &self,
        service: &Service,
        init: &InitContainer,
        id: &str,
        interrupts: &mut Interrupts,
    ) -> Result<(), Error> {
        let name = init.image.as_deref().unwrap_or(service.image());
        // The plan has already downloaded or built the image of the service.
        let pull = if name == service.image() { Pull::Never } else { service.pull };
        let is_quiet = true;
        let image = self.named_image(name, pull, is_quiet)?;
        interrupts.cancellable(image.pull_by_policy()).await?;
        let spec = init_spec(self.project.container(service, 1).spec, &init.hook, name, id);
        // The daemon selects a name.
        let container = compose::Container { name: String::new(), spec, files: vec![] };
        let created = Box::pin(self.create(&image, container)).await?;
        let options = SessionOptions {
            has_input: false,
            has_terminal: false,
            detach_keys: "ctrl-p,ctrl-q".parse().expect("these are valid keys"),
            forwards_signals: false,
        };
        let running = foreground::run(&self.connection, &created.id, options, vec![], None);
        let result = interrupts.cancellable(running).await.and_then(SessionEnd::into_exit);
        // The volumes of the container `id` are in use, and therefore stay.
        remove_silently(&self.connection, &created.id, AnonymousVolumes::Remove).await?;
        result.map_err(|error| match error {
            Error::Program { code, reason } => {
                exit_error(&format!("pre_start of service {}", service.name), code, &reason)
            }
            other => other,
        })
    }

    pub(super) async fn pre_stop(&self, container: &Container) {
        pre_stop(&self.connection, of(&self.project, container), container).await;
    }
}

/// The container for a hook. It has the mounts of the container `id`, and the variables and
/// networks of its service, but neither its names nor its ports.
fn init_spec(of_service: LocalSpec, hook: &Hook, image: &str, id: &str) -> LocalSpec {
    let main = &of_service.task.container;
    let mut labels = main.labels.clone();
    labels.retain(|name, _| [PROJECT_LABEL, SERVICE_LABEL].contains(&name.as_str()));
    labels.insert(ONE_OFF_LABEL.to_owned(), "True".to_owned());
    let container = ContainerSpec {
        image: image.into(),
        labels,
        args: hook.command.clone(),
        env: main.env.iter().chain(&hook.environment).cloned().collect(),
        user: if hook.user.is_empty() { main.user.clone() } else { hook.user.clone() },
        dir: if hook.directory.is_empty() {
            main.dir.clone()
        } else {
            hook.directory.as_str().into()
        },
        dns: main.dns.clone(),
        hosts: main.hosts.clone(),
        ..ContainerSpec::default()
    };
    let without_names = |endpoint: NetworkEndpoint| NetworkEndpoint {
        network: endpoint.network,
        ..NetworkEndpoint::default()
    };
    LocalSpec {
        task: Arc::new(TaskSpec { container, ..TaskSpec::default() }),
        network_mode: of_service.network_mode,
        networks: of_service.networks.into_iter().map(without_names).collect(),
        userns_mode: of_service.userns_mode,
        privileged: hook.is_privileged,
        volumes_from: vec![id.to_owned()],
        ..LocalSpec::default()
    }
}

pub(super) async fn post_start(
    connection: &Connection,
    commands: &[Hook],
    id: &str,
    name: &str,
) -> Result<(), Error> {
    for hook in commands {
        Box::pin(exec(connection, id, name, start_of(hook)))
            .await
            .map_err(|error| Error::Failed(format!("post_start of container {name}: {error}")))?;
    }
    Ok(())
}

/// A faulty hook only causes a warning, because a container must remain stoppable.
pub(super) async fn pre_stop(
    connection: &Connection,
    hooks: Option<&Hooks>,
    container: &Container,
) {
    let Some(hooks) = hooks.filter(|_| is_running(container)) else { return };
    let name = &container.name;
    for hook in &hooks.pre_stop {
        if let Err(error) = Box::pin(exec(connection, &container.id, name, start_of(hook))).await {
            output::note(format_args!("warning: pre_stop of container {name}: {error}"));
            return;
        }
    }
}

/// Runs a command in a container, and prints its output after the name of the container.
pub(super) async fn exec(
    connection: &Connection,
    id: &str,
    name: &str,
    start: StartExec,
) -> Result<(), Error> {
    let command = start.args.first().cloned().unwrap_or_default();
    let client = connection.container(id)?;
    let mut responses =
        client.exec(futures::stream::iter([message(Request::Start(start))])).await?;
    let prefix = format!("{name} | ");
    while let Some(response) = responses.message().await? {
        match response.response {
            Some(Response::Output(bytes) | Response::Errors(bytes)) => {
                for line in bytes.trim_ascii_end().split(|byte| *byte == b'\n') {
                    output::container_line(Stream::Stdout, &prefix, line)?;
                }
            }
            Some(Response::Result(result)) if result.exit_code == 0 => return Ok(()),
            Some(Response::Result(result)) => {
                return Err(exit_error(&command, result.exit_code, &result.error));
            }
            Some(Response::InputWritten(_)) | None => {}
        }
    }
    Err(Error::Connect("the daemon has closed the connection to the command".to_owned()))
}

fn exit_error(command: &str, code: impl std::fmt::Display, reason: &str) -> Error {
    Error::Failed(format!("{command} exited with code {code} {reason}").trim_end().to_owned())
}

pub(super) fn start_of(hook: &Hook) -> StartExec {
    StartExec {
        args: hook.command.clone(),
        env: hook.environment.clone(),
        cwd: hook.directory.clone(),
        user: hook.user.clone(),
        privileged: hook.is_privileged,
        ..StartExec::default()
    }
}
