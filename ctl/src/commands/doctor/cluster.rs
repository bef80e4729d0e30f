//! Reads the objects of a swarm and lets its nodes check themselves, for the crate `findings`.

use ctl_client::connection::connect::Connection;
use ctl_client::error::Error;
use ctl_client::node_checks::run_checks;
use findings::{NamedFinding, Objects};
use proto::control::{
    GetClusterRequest, ListClientsRequest, ListRegistriesRequest, ListServicesRequest,
    ListTasksRequest,
};
use proto::convert::ServiceView;
use types::access::Client;
use types::host_check::Finding;
use types::login::LoginOwner;
use types::{Task, Timestamp};

use crate::commands::{backup, route};

/// Returns the number of nodes and the problems.
pub(super) async fn check(connection: &Connection) -> Result<(usize, Vec<NamedFinding>), Error> {
    let (checks, nodes) = run_checks(connection).await?;
    let services = connection.control().list_services(ListServicesRequest::default()).await?;
    let services = services.into_views()?;
    let objects = Objects {
        nodes: &nodes,
        services: &services,
        tasks: &needed_tasks(connection, &services).await?,
        routes: &route::list_with_dns(connection).await?,
        backups: &backup::ls::list(connection).await?,
        notify_failure: &notify_failure(connection).await?,
    };
    let specs = services.iter().map(|view| &view.service.spec);
    let found = [
        findings::nodes::findings(&checks, &nodes),
        objects.of_workloads(Timestamp::now()),
        findings::deployers::findings(&clients(connection).await?, specs, Timestamp::now()),
        refused_logins(connection).await?,
    ];
    Ok((nodes.len(), found.concat()))
}

async fn clients(connection: &Connection) -> Result<Vec<Client>, Error> {
    let response = connection.control().list_clients(ListClientsRequest {}).await?;
    let clients = response.clients.into_iter().filter_map(|view| view.client);
    Ok(clients.map(Client::try_from).collect::<Result<_, _>>()?)
}

/// The reason why the last notification has not arrived; empty if it has.
async fn notify_failure(connection: &Connection) -> Result<String, Error> {
    let response = connection.control().get_cluster(GetClusterRequest {}).await?;
    Ok(response.cluster.unwrap_or_default().notify_failure)
}

/// The logins of the swarm that their registries refuse.
async fn refused_logins(connection: &Connection) -> Result<Vec<NamedFinding>, Error> {
    let list = connection.control().list_registries(ListRegistriesRequest { check: true }).await?;
    let refused = list.registries.into_iter().filter(|login| !login.refusal.is_empty());
    let findings = refused.map(|login| {
        let problem = format!("the login of the swarm no longer works: {}", login.refusal);
        let remedy = LoginOwner::Swarm.remedy(&login.registry);
        (login.registry, Finding::warning("registry", problem, remedy))
    });
    Ok(findings.collect())
}

async fn needed_tasks(connection: &Connection, views: &[ServiceView]) -> Result<Vec<Task>, Error> {
    let mut tasks = vec![];
    for view in views.iter().filter(|view| findings::services::needs_tasks(view)) {
        let services = vec![view.service.id.to_string()];
        let request = ListTasksRequest { services, ..ListTasksRequest::default() };
        match connection.control().list_tasks(request).await {
            // The service was removed in the meantime.
            Err(status) if status.code() == tonic::Code::NotFound => {}
            list => tasks.extend(list?.into_tasks()?),
        }
    }
    Ok(tasks)
}

/// The problems that the stored objects do not show: those of machines, their connections, and DNS.
pub(crate) async fn of_machines(connection: &Connection) -> Result<Vec<NamedFinding>, Error> {
    let (checks, nodes) = run_checks(connection).await?;
    let mut found = findings::nodes::of_machines(checks, &nodes);
    let route_findings =
        findings::routes::findings(&route::list_with_dns(connection).await?, Timestamp::now());
    found.extend(route_findings.into_iter().filter(|(_, finding)| finding.check == "dns"));
    Ok(found)
}
