//! Runs the entries of `pre_start`, each in a container of its own.

use std::sync::Arc;

use compose::{Hook, InitContainer, ONE_OFF_LABEL, PROJECT_LABEL, Pull, SERVICE_LABEL, Service};
use ctl_client::connection::session::{SessionEnd, SessionOptions};
use ctl_client::error::Error;
use types::local::{LocalSpec, NetworkEndpoint};
use types::{ContainerSpec, TaskSpec};

use super::application::{AnonymousVolumes, Application, remove_silently};
use super::hooks::exit_error;
use super::interrupts::Interrupts;
use crate::container::foreground;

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
