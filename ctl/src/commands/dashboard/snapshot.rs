//! Reads all objects that the dashboard shows. Their states have the same texts as in the lists.

use ctl_client::connection::connect::{Connection, Host};
use ctl_client::error::Error;
use futures::TryFutureExt as _;
use proto::control::{ListNetworksRequest, WatchServiceRequest};
use proto::convert;
use proto::daemon::GetStatusRequest;
use report::{Job, NodeView, RouteView, ServiceView, Snapshot, Subject, quote};
use types::access::ClientRole;
use types::update::UpdateState;
use types::{ConfigId, SecretId, TaskState, Timestamp};

use crate::commands::content::commands::ContentKind as _;
use crate::commands::doctor::objects::{Purpose, StoredObjects};
use crate::commands::{doctor, job};

pub(super) async fn read(
    host: &Host,
    connection: &Connection,
    is_manager: bool,
) -> Result<Snapshot, Error> {
    // The pages show commands to copy, which must select this daemon with `--context` or `-H`.
    let (flag, name) = host.flag();
    let role = host.role()?;
    let mut snapshot = Snapshot {
        name: name.to_owned(),
        program: format!("swarmctl {flag} {}", quote(name)),
        is_reader: matches!(role, Some(ClientRole::Reader | ClientRole::Deployer)),
        is_confined: role == Some(ClientRole::Deployer),
        ..Snapshot::default()
    };
    let read_status = async {
        // A remote client has no local daemon.
        let Ok(daemon) = connection.daemon() else { return Ok(None) };
        Ok::<_, Error>(Some(daemon.get_status(GetStatusRequest {}).await?))
    };
    let read_objects = async {
        if is_manager { Box::pin(add_objects(connection, &mut snapshot)).await } else { Ok(()) }
    };
    if let (Some(status), ()) = tokio::try_join!(read_status, read_objects)? {
        snapshot.own_node = status.node_id.parse().ok();
        let mut findings = doctor::node::check(&status);
        // On a manager, the check of the whole swarm reports the ignored settings.
        if !is_manager {
            findings.extend(doctor::node::ignored_settings(&status));
        }
        let of_daemon = findings.into_iter().map(|finding| (Subject::Daemon, finding));
        snapshot.findings.splice(..0, of_daemon);
    }
    snapshot.prepare();
    Ok(snapshot)
}

async fn add_objects(connection: &Connection, snapshot: &mut Snapshot) -> Result<(), Error> {
    let control = connection.control();
    let stored = if snapshot.is_confined {
        Box::pin(StoredObjects::read(connection, Purpose::DisplayOfStacks)).await?
    } else {
        let (stored, network_list, secrets, configs) = tokio::try_join!(
            StoredObjects::read(connection, Purpose::Display),
            control.list_networks(ListNetworksRequest::default()).err_into(),
            SecretId::list(connection, vec![]),
            ConfigId::list(connection, vec![]),
        )?;
        snapshot.secrets = secrets;
        snapshot.configs = configs;
        for view in network_list.networks.iter().filter(|view| !view.predefined) {
            snapshot.networks.push(view.to_network()?);
        }
        stored
    };
    snapshot.findings.extend(stored.objects().findings(Timestamp::now()));
    let StoredObjects {
        nodes,
        services,
        tasks,
        routes: route_list,
        mut clients,
        backups,
        volumes,
        ..
    } = stored;
    clients.retain(|client| client.is_locked_out);
    snapshot.findings.extend(findings::deployers::findings(&clients, [], Timestamp::now()));
    snapshot.proxies = findings::routes::addresses(&route_list);
    snapshot.tasks = tasks;
    snapshot.volumes = volumes.map(|list| list.volumes);
    snapshot.route_ports = route_list.settings.ports();
    snapshot.backups = backups.backups;
    for view in services {
        snapshot.services.push(Box::pin(service_view(connection, view)).await?);
    }
    let mut names = report::nodes::names(nodes.iter().map(|view| &view.node));
    for convert::NodeView { node, is_leader, .. } in nodes {
        let has_proxy = route_list.proxies.iter().any(|proxy| proxy.addr == node.status.addr);
        let name = names.remove(&node.id).unwrap_or_default();
        snapshot.nodes.insert(node.id, NodeView { node, name, is_leader, has_proxy });
    }
    for status in route_list.routes {
        let certificate = findings::routes::certificate(&status, Timestamp::now());
        snapshot.routes.push(RouteView { status, certificate });
    }
    Ok(())
}

async fn service_view(
    connection: &Connection,
    view: convert::ServiceView,
) -> Result<ServiceView, Error> {
    let service = view.service;
    let is_updating = service.update_status.as_ref().is_some_and(|status| {
        !matches!(status.state, UpdateState::Completed | UpdateState::RollbackCompleted)
    });
    let request = WatchServiceRequest { key: service.id.to_string() };
    let mut updated_tasks = 0;
    // The first message of a watch marks the tasks with the newest spec as `current`. The watch
    // fails if the service has been removed since the list was read.
    if is_updating
        && let Ok(mut watch) = connection.control().watch_service(request).await
        && let Some(progress) = watch.message().await?
    {
        updated_tasks = progress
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
        updated: updated_tasks,
        crashes: view.crashes,
        job,
    })
}
