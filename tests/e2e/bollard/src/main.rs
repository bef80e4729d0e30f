//! Calls a one-node swarm through bollard, which fails if a JSON field has an unexpected type.

use std::time::Duration;

use bollard::Docker;
use bollard::errors::Error;
use bollard::models::{
    NetworkAttachmentConfig, NetworkCreateRequest, SecretSpec, ServiceSpec, TaskSpec,
    TaskSpecContainerSpec, TaskState,
};
use bollard::query_parameters as query;

const IMAGE: &str = "busybox:1";
const TIMEOUT_SECONDS: u64 = 180;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Error> {
    let host = std::env::var("DOCKER_HOST").expect("the test sets it");
    let docker = Docker::connect_with_unix(&host, TIMEOUT_SECONDS, bollard::API_DEFAULT_VERSION)?;
    let docker = docker.negotiate_version().await?;
    assert!(docker.info().await?.swarm.is_some());
    assert!(docker.inspect_swarm().await?.join_tokens.is_some());
    assert_eq!(
        docker
            .list_nodes(None::<query::ListNodesOptions>)
            .await?
            .len(),
        1
    );
    create_and_update_service(&docker).await?;
    docker.inspect_image(IMAGE).await?;
    println!("done");
    Ok(())
}

async fn create_and_update_service(docker: &Docker) -> Result<(), Error> {
    let network = NetworkCreateRequest {
        name: "front".into(),
        driver: Some("overlay".into()),
        ..Default::default()
    };
    docker.create_network(network).await?;
    let secret = SecretSpec {
        name: Some("word".into()),
        data: Some("YQ==".into()), // "a" in Base64
        ..Default::default()
    };
    docker.create_secret(secret).await?;
    docker.inspect_secret("word").await?;
    let spec = ServiceSpec {
        name: Some("web".into()),
        task_template: Some(TaskSpec {
            container_spec: Some(TaskSpecContainerSpec {
                image: Some(IMAGE.into()),
                ..Default::default()
            }),
            networks: Some(vec![NetworkAttachmentConfig {
                target: Some("front".into()),
                ..Default::default()
            }]),
            ..Default::default()
        }),
        ..Default::default()
    };
    docker.create_service(spec, None).await?;
    // Polls ten times per second until the only task runs.
    for attempt in 0.. {
        let mut tasks = docker.list_tasks(None::<query::ListTasksOptions>).await?;
        if tasks.pop().and_then(|task| task.status?.state) == Some(TaskState::RUNNING) {
            break;
        }
        assert!(attempt < TIMEOUT_SECONDS * 10, "the task must start in time");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    let services = docker
        .list_services(None::<query::ListServicesOptions>)
        .await?;
    let spec = services[0].spec.clone();
    let version = services[0].version.clone();
    let options = query::UpdateServiceOptions {
        version: version.and_then(|version| version.index).expect("a version") as i32,
        ..Default::default()
    };
    docker
        .update_service("web", spec.expect("a spec"), options, None)
        .await?;
    // The list has `front` in addition to the predefined `bridge`, `host` and `none`.
    assert!(
        docker
            .list_networks(None::<query::ListNetworksOptions>)
            .await?
            .len()
            > 3
    );
    docker
        .inspect_network("front", None::<query::InspectNetworkOptions>)
        .await?;
    Ok(())
}
