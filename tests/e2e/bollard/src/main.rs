//! Calls a one-node swarm through bollard, which fails if a JSON field has an unexpected type.

use std::time::{Duration, Instant};

use bollard::Docker;
use bollard::errors::Error;
use bollard::models::{
    NetworkAttachmentConfig, NetworkCreateRequest, SecretSpec, ServiceSpec, TaskSpec,
    TaskSpecContainerSpec, TaskState,
};
use bollard::query_parameters as query;

const IMAGE: &str = "busybox:1";
/// The limit for each call, and for the start of the task.
const TIMEOUT: Duration = Duration::from_secs(180);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Error> {
    let host = std::env::var("DOCKER_HOST").expect("the test sets it");
    let docker = Docker::connect_with_unix(&host, TIMEOUT.as_secs(), bollard::API_DEFAULT_VERSION)?
        .negotiate_version()
        .await?;
    assert!(docker.info().await?.swarm.is_some());
    assert!(docker.inspect_swarm().await?.join_tokens.is_some());
    let nodes = docker.list_nodes(None::<query::ListNodesOptions>).await?;
    assert_eq!(nodes.len(), 1);
    create_network_and_secret(&docker).await?;
    create_service(&docker).await?;
    wait_for_running_task(&docker).await?;
    update_service(&docker).await?;
    let networks = docker.list_networks(None::<query::ListNetworksOptions>).await?;
    let predefined = ["bridge", "host", "none"];
    assert!(networks.len() > predefined.len(), "the list must also have `front`");
    docker.inspect_network("front", None::<query::InspectNetworkOptions>).await?;
    docker.inspect_image(IMAGE).await?;
    // The test that runs this program expects this output.
    println!("done");
    Ok(())
}

async fn create_network_and_secret(docker: &Docker) -> Result<(), Error> {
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
    Ok(())
}

async fn create_service(docker: &Docker) -> Result<(), Error> {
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
    let credentials = None;
    docker.create_service(spec, credentials).await?;
    Ok(())
}

async fn wait_for_running_task(docker: &Docker) -> Result<(), Error> {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let mut tasks = docker.list_tasks(None::<query::ListTasksOptions>).await?;
        if tasks.pop().and_then(|task| task.status?.state) == Some(TaskState::RUNNING) {
            return Ok(());
        }
        assert!(Instant::now() < deadline, "the task must start in time");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Sends the spec of the only service back unchanged.
async fn update_service(docker: &Docker) -> Result<(), Error> {
    let service = docker.list_services(None::<query::ListServicesOptions>).await?.remove(0);
    let index = service.version.and_then(|version| version.index).expect("a version");
    let options = query::UpdateServiceOptions { version: index as i32, ..Default::default() };
    let credentials = None;
    docker.update_service("web", service.spec.expect("a spec"), options, credentials).await?;
    Ok(())
}
