//! Decides whether a client expects a task on the ports that its image exposes. Those ports belong to
//! the server of an image, and a background worker with the same image never opens them.

use store::State;
use types::stack::STACK_LABEL;
use types::{Service, ServiceSpec};

/// Whether another service of the stack is the server of the image, and nothing leads to this one.
pub(crate) fn ignores_exposed_ports(state: &State, service: &Service) -> bool {
    let own = &service.spec;
    let Some(name) = own.labels.get(STACK_LABEL) else { return false };
    let stack = Vec::from_iter(state.services_of_stack(name).map(|member| &member.spec));
    let is_server = |other: &ServiceSpec| {
        other.name != own.name
            && has_same_image(own, other)
            && ((has_own_command(own) && !has_own_command(other)) || has_clients(other, &stack))
    };
    !has_clients(own, &stack) && stack.iter().copied().any(is_server)
}

/// Services that are built from the same sources have different names for one image.
fn has_same_image(own: &ServiceSpec, other: &ServiceSpec) -> bool {
    let images = own.task.container.image.reference().zip(other.task.container.image.reference());
    images.is_some_and(|(own, other)| {
        own.is_same_repository(other) || (own.digest().is_some() && own.digest() == other.digest())
    })
}

fn has_own_command(spec: &ServiceSpec) -> bool {
    !spec.task.container.command.is_empty() || !spec.task.container.args.is_empty()
}

/// Whether the service has ports or routes, or another one depends on it or names it in a variable
/// or an argument, as in `API=http://api:8000`.
fn has_clients(spec: &ServiceSpec, stack: &[&ServiceSpec]) -> bool {
    let is_name = |word: &str| {
        let mut aliases = spec.task.networks.iter().flat_map(|network| &network.aliases);
        word == spec.name || aliases.any(|alias| alias == word)
    };
    let has_name = |text: &str| {
        let is_separator = |letter: char| !letter.is_alphanumeric() && !"_-".contains(letter);
        text.split(is_separator).any(is_name)
    };
    let is_client = |other: &&ServiceSpec| {
        let container = &other.task.container;
        let values = container.env.iter().filter_map(|entry| Some(entry.split_once('=')?.1));
        // A bare word of a command is rarely a host, as in `celery worker`.
        let addresses = container.command.iter().chain(&container.args).map(String::as_str);
        other.depends_on.iter().any(|needed| needed.service == spec.name)
            || values.chain(addresses.filter(|text| text.contains(':'))).any(has_name)
    };
    !spec.endpoint.ports.is_empty()
        || spec.has_routes()
        || stack.iter().filter(|other| other.name != spec.name).any(is_client)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use store::Action;
    use types::dependency::Dependency;
    use types::network::NetworkAttachmentSpec;

    use super::*;
    use crate::fixture::{Fixture, at};

    /// Each word is a setting: `image=…`, `run=…`, `env=…`, `needs=…` or `route=…`.
    fn member(number: u128, name: &str, settings: &str) -> Service {
        let mut service = types::testing::service(number);
        let spec = &mut service.spec;
        spec.name = format!("s_{name}");
        spec.labels.insert(STACK_LABEL.to_owned(), "s".to_owned());
        Arc::make_mut(&mut spec.task).container.image = "app:1".into();
        for (key, value) in settings.split(' ').filter_map(|word| word.split_once('=')) {
            let container = &mut Arc::make_mut(&mut spec.task).container;
            match key {
                "image" => container.image = value.into(),
                "run" => container.args.push(value.to_owned()),
                "env" => container.env.push(format!("A={value}")),
                "needs" => spec
                    .depends_on
                    .push(Dependency { service: value.to_owned(), ..Dependency::default() }),
                _ => spec.set_routes(&[value.parse().unwrap()]),
            }
        }
        service
    }

    #[test]
    fn only_a_service_without_clients_beside_the_server_of_its_image_ignores_the_ports() {
        for (web, worker, expected) in [
            ("", "run=work", true),
            ("run=serve route=a.test", "run=work", true),
            ("route=a.test", "env=work needs=s_web", true),
            ("run=serve", "run=work env=http://s_web:80", true),
            ("route=a.test run=worker image=app:2", "run=work", true),
            ("run=serve", "run=work", false),
            ("", "", false),
            ("image=other:1", "run=work", false),
            ("", "run=work route=b.test", false),
            ("needs=s_worker", "run=work", false),
            ("env=http://worker:80/", "run=work", false),
            ("route=a.test run=--to=worker:80", "run=work", false),
        ] {
            let members = [member(101, "web", web), member(102, "worker", worker)];
            let mut fixture = Fixture::replicated(0, 1);
            fixture.apply(at(0), members.clone().map(|one| Action::Create(one.into())).into());
            let [_, mut own] = members;
            let network =
                NetworkAttachmentSpec { aliases: vec!["worker".to_owned()], ..Default::default() };
            Arc::make_mut(&mut own.spec.task).networks.push(network);
            assert_eq!(ignores_exposed_ports(&fixture.state, &own), expected, "{web} | {worker}");
        }
    }
}
