//! The labels by which `swarmctl` and Docker Compose know whether a container matches the files.

use compose::{Container, Project, Service};
use ctl_client::error::Error;
use ctl_client::output::object;
use prost::Message as _;
use proto::local;
use types::container_spec::{Mount, plain_path};
use types::local::{LocalSpec, OWN_HASH_LABEL};

use super::application::Application;
use super::{contents, hooks};

/// The hash of the service as Docker Compose calculates it, or the value of [`OWN_HASH_LABEL`] if
/// `swarmctl` cannot reproduce that hash.
const DOCKER_HASH_LABEL: &str = "com.docker.compose.config-hash";
const HOOKS_LABEL: &str = "swarm.compose.hooks";
const IMAGE_LABEL: &str = "com.docker.compose.image";

/// Writes and mounts the secrets and configs of a container, and exposes its published ports. Adds
/// labels with its hash, and with its origin: the files and directory of the project.
pub(super) fn add_contents_and_labels(
    project: &Project,
    service: &Service,
    container: &mut Container,
) -> Result<(), Error> {
    contents::write(&project.name, container)?;
    let labels = &mut std::sync::Arc::make_mut(&mut container.spec.task).container.labels;
    labels.extend(hooks::digest(&service.hooks).map(|digest| (HOOKS_LABEL.to_owned(), digest)));
    // The origin and the exposed ports are no settings, so the hash is taken without them.
    let hash = own_hash(&container.spec);
    project.add_origin(service, container);
    // Docker's clients also list each published port as exposed, and reverse proxies rely on that.
    let spec = &mut container.spec;
    let ranges = spec.port_ranges.iter().map(|range| &range.port);
    for port in spec.ports.iter().chain(ranges) {
        let text = format!("{}/{}", port.target_port, port.protocol);
        if !spec.exposed_ports.contains(&text) {
            spec.exposed_ports.push(text);
        }
    }
    let task = std::sync::Arc::make_mut(&mut container.spec.task);
    for label in [DOCKER_HASH_LABEL, OWN_HASH_LABEL] {
        task.container.labels.insert(label.to_owned(), hash.clone());
    }
    Ok(())
}

/// Adds the labels that Docker Compose compares before it keeps a container, and the network alias
/// that it would set. The spec must already refer to other containers by ID.
pub(super) fn add_for_docker(
    project: &Project,
    service: &Service,
    container: &mut Container,
    image_id: &str,
) {
    let spec = &mut container.spec;
    let hash = docker_hash(project, service, spec);
    let labels = &mut std::sync::Arc::make_mut(&mut spec.task).container.labels;
    labels.extend(hash.map(|hash| (DOCKER_HASH_LABEL.to_owned(), hash)));
    labels.insert(IMAGE_LABEL.to_owned(), image_id.to_owned());
    for endpoint in &mut spec.networks {
        // An endpoint without aliases comes from `network_mode`, and must not get any.
        if !endpoint.aliases.is_empty() && !endpoint.aliases.contains(&container.name) {
            endpoint.aliases.insert(0, container.name.clone());
        }
    }
}

/// Whether `swarmctl` or Docker Compose has created `old` from the `wanted` spec, which must refer
/// to other containers by ID.
pub(super) async fn has_settings(
    application: &Application,
    service: &Service,
    old: &local::Container,
    wanted: &LocalSpec,
) -> Result<bool, Error> {
    let container = &wanted.task.container;
    let wanted_hash = container.labels.get(OWN_HASH_LABEL);
    if let Some(own_label) = old.labels.get(OWN_HASH_LABEL) {
        return Ok(Some(own_label) == wanted_hash);
    }
    // Containers stored before `OWN_HASH_LABEL` existed have our hash in Docker Compose's label.
    let docker_label = old.labels.get(DOCKER_HASH_LABEL);
    if docker_label == wanted_hash {
        return Ok(true);
    }
    let wanted_docker_hash = docker_hash(&application.project, service, wanted);
    if docker_label.is_none() || docker_label != wanted_docker_hash.as_ref() {
        return Ok(false);
    }
    // Docker Compose's hash covers the keys of networks, volumes and secrets, but not their
    // definitions, so the actual mounts and networks are compared too.
    let mounts = object::described(&application.connection.container(&old.id)?).await?.mounts;
    let is_mounted = |mount: &Mount| {
        let mut at_target = mounts
            .iter()
            .filter(|actual| plain_path(&actual.destination) == plain_path(&mount.target));
        // A mount without a source, such as an anonymous volume, has nothing to compare.
        mount.source.is_empty()
            || at_target.any(|actual| actual.name == mount.source || actual.source == mount.source)
    };
    Ok(container.mounts.iter().all(is_mounted)
        && wanted.networks.iter().all(|endpoint| old.networks.contains(&endpoint.network)))
}

fn docker_hash(project: &Project, service: &Service, spec: &LocalSpec) -> Option<String> {
    let json = project.docker_form(service, spec)?;
    Some(oci::Digest::of(json.as_bytes()).hex())
}

/// If this hash changes between releases, the next `up` replaces every container.
fn own_hash(spec: &LocalSpec) -> String {
    oci::Digest::of(&local::ContainerSpec::from(spec).encode_to_vec()).hex()
}

#[cfg(test)]
mod tests {
    use compose::{Input, Target};

    use super::super::files::Machine;
    use super::*;

    const FILE: &str = "name: shop
services:
  db:
    image: box:1
    command: sleep 999
    environment: {A: b}
    ports: ['8080:80', '127.0.0.1:81:81/udp']
    volumes: ['data:/data:ro', /cache, '/tmp:/host']
    healthcheck: {test: 'true', interval: 1s}
    extra_hosts: {x: 10.0.0.1}
    restart: always
    mem_limit: 64m
  app: {image: 'box:1', network_mode: 'service:db', volumes_from: [db]}
volumes: {data: }
";

    #[test]
    fn hashes_are_those_of_the_last_release() {
        let directory = tempfile::tempdir().unwrap();
        std::fs::write(directory.path().join("compose.yaml"), FILE).unwrap();
        let input = Input {
            files: vec!["compose.yaml".to_owned()],
            directory: directory.path().to_owned(),
            target: Target::Containers,
            ..Input::default()
        };
        let project = Machine::default().load(&input).unwrap();
        let services = project.services.iter();
        let hashes = services.map(|service| own_hash(&project.container(service, 1).spec));
        assert_eq!(
            hashes.collect::<Vec<_>>(),
            [
                "08dc474b5c1ed43f1858d7893603cf262d5432466f570b2d2908762ce2f57874",
                "c9a7a0295aaa314170bce11124d222ebde9b9dd24f353370b501d7e00e3f3644"
            ]
        );
    }
}
