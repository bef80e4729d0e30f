//! Reads all objects that the dashboard shows, with the texts of the other commands.

use dashboard::{Job, NodeView, RouteView, ServiceView, Snapshot, quote};
use futures::TryFutureExt as _;
use proto::control::{
    self as wire, ListNetworksRequest, ListNodesRequest, ListServicesRequest, ListTasksRequest,
    WatchServiceRequest,
};
use proto::daemon::GetStatusRequest;
use types::update::UpdateState;
use types::{ConfigId, Node, SecretId, Service, Task, TaskState, Timestamp};

use crate::commands::content::commands::ContentKind as _;
use crate::commands::{doctor, job, route};
use crate::connection::connect::{Connection, Host};
use crate::error::Error;

pub(super) async fn read(
    host: &Host,
    connection: &Connection,
    is_manager: bool,
) -> Result<Snapshot, Error> {
    let (flag, name) = host.flag();
    let mut swarm = Snapshot {
        name: name.to_owned(),
        program: format!("swarmctl {flag} {}", quote(name)),
        is_reader: host.is_reader()?,
        ..Snapshot::default()
    };
    if let Ok(daemon) = connection.daemon() {
        let status = daemon.get_status(GetStatusRequest {}).await?;
        swarm.own_node = status.node_id.parse().ok();
        let mut findings = doctor::node::check(&status);
        // A manager gets them with the check of all machines.
        if !is_manager {
            findings.extend(status.ignored_settings.into_iter().map(Into::into));
        }
        let findings = findings.into_iter().map(|finding| ("swarmd".to_owned(), finding));
        swarm.findings.extend(findings);
    }
    if is_manager {
        Box::pin(add_objects(connection, &mut swarm)).await?;
    }
    Ok(swarm)
}

async fn add_objects(connection: &Connection, swarm: &mut Snapshot) -> Result<(), Error> {
    let [a, b, c, d] = [(); 4].map(|()| connection.control());
    let (nodes, services, tasks, networks, routes, secrets, configs) = tokio::try_join!(
        a.list_nodes(ListNodesRequest::default()).err_into(),
        b.list_services(ListServicesRequest::default()).err_into(),
        c.list_tasks(ListTasksRequest::default()).err_into(),
        d.list_networks(ListNetworksRequest::default()).err_into(),
        route::list(connection, false),
        SecretId::list(connection, vec![]),
        ConfigId::list(connection, vec![]),
    )?;
    swarm.secrets = secrets;
    swarm.configs = configs;
    swarm.proxies = route::addresses(&routes);
    swarm.tasks = tasks.tasks.into_iter().map(Task::try_from).collect::<Result<_, _>>()?;
    for view in networks.networks.into_iter().filter(|network| !network.predefined) {
        swarm.networks.push(view.network.unwrap_or_default().try_into()?);
    }
    for view in services.services {
        swarm.services.push(Box::pin(service(connection, view)).await?);
    }
    let mut reached = vec![];
    for view in nodes.nodes {
        let node = Node::try_from(view.node.unwrap_or_default())?;
        reached.push((node.clone(), view.leader || view.reachable));
        let has_proxy = routes.proxies.iter().any(|proxy| proxy.addr == node.status.addr);
        swarm.nodes.insert(node.id, NodeView { node, is_leader: view.leader, has_proxy });
    }
    swarm
        .findings
        .extend(doctor::cluster::of_store(connection, &reached, &swarm.tasks, &routes).await?);
    let routes = routes.routes.into_iter();
    swarm.routes = routes
        .map(|status| RouteView {
            certificate: route::certificate(&status, Timestamp::now()),
            status,
        })
        .collect();
    Ok(())
}

async fn service(connection: &Connection, view: wire::ServiceView) -> Result<ServiceView, Error> {
    let service = Service::try_from(view.service.unwrap_or_default())?;
    let mut updated = 0;
    // It may just have been removed.
    if service.update_status.as_ref().is_some_and(|status| {
        !matches!(status.state, UpdateState::Completed | UpdateState::RollbackCompleted)
    }) && let Ok(mut watch) = connection
        .control()
        .watch_service(WatchServiceRequest { key: service.id.to_string() })
        .await
        && let Some(progress) = watch.message().await?
    {
        updated = progress
            .tasks
            .iter()
            .filter(|task| task.current && task.state == TaskState::Running as u32)
            .count() as u64;
    }
    let job = view.job.map(|runs| Job {
        schedule: job::ls::schedule(&service),
        status: job::ls::status(&service, &runs, view.completed_tasks),
        runs,
    });
    Ok(ServiceView {
        service,
        running: view.running_tasks,
        desired: view.desired_tasks,
        updated,
        job,
    })
}
