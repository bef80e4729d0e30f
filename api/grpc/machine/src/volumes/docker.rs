//! The data that dockerd has on this node.

use proto::daemon as wire;
use proto::daemon::docker_mount::Kind;
use worker_api::volumes::{DockerContainer, DockerData, DockerMount, Volumes};

use crate::service::Reply;
use crate::status;

pub(super) async fn find_docker_project(
    api: &Volumes,
    request: wire::FindDockerProjectRequest,
) -> Reply<wire::FindDockerProjectResponse> {
    let wire::FindDockerProjectRequest { project, directory, volumes, bind_targets } = request;
    let found = api.find_in_docker(project, directory, volumes, bind_targets.into_iter().collect());
    let found = found.await.map_err(status::of)?;
    let is_known = !found.containers.is_empty() || !found.volumes.is_empty();
    let own = if is_known { api.describe().await } else { vec![] };
    Ok(wire::FindDockerProjectResponse {
        containers: found.containers.into_iter().map(container_message).collect(),
        volumes: found.volumes,
        podman_volumes: found.podman_volumes,
        own_volumes: own.into_iter().map(|volume| (volume.name, volume.imported_at.0)).collect(),
    })
}

pub(super) async fn import_from_docker(
    api: &Volumes,
    request: wire::ImportFromDockerRequest,
) -> Reply<wire::ImportVolumeResponse> {
    let wire::ImportFromDockerRequest { name, replace, source } = request;
    let replaced = api.import_from_docker(name, replace, source).await.map_err(status::of)?;
    Ok(wire::ImportVolumeResponse { replaced: Some(replaced.into()) })
}

fn container_message(container: DockerContainer) -> wire::DockerContainer {
    wire::DockerContainer {
        name: container.name,
        project: container.project,
        service: container.service.unwrap_or_default(),
        number: container.number,
        is_running: container.is_running,
        restarts_always: container.restarts_always,
        started_at: container.started_at.0,
        mounts: container.mounts.into_iter().map(mount_message).collect(),
    }
}

fn mount_message(mount: DockerMount) -> wire::DockerMount {
    let DockerMount { data, source, target, is_writable } = mount;
    let (kind, fingerprint) = match data {
        DockerData::NamedVolume => (Kind::NamedVolume, None),
        DockerData::UnnamedVolume => (Kind::UnnamedVolume, None),
        DockerData::Directory { fingerprint } => (Kind::Directory, fingerprint),
        DockerData::File => (Kind::File, None),
    };
    wire::DockerMount { kind: kind.into(), source, target, is_writable, fingerprint }
}
