//! Reads the objects in which `doctor`, `overview` and the dashboard find problems.

use ctl_client::connection::connect::Connection;
use ctl_client::error::Error;
use findings::Objects;
use futures::{FutureExt as _, TryFutureExt as _};
use proto::control::{ClusterView, GetClusterRequest, ListClientsRequest};
use proto::convert::{NodeView, ServiceView};
use types::Task;
use types::access::Client;
use types::backup::BackupList;
use types::route::{FailingRoute, RouteList};
use types::volume_view::SwarmVolumes;

use crate::commands::{backup, route};

#[derive(Clone, Copy)]
pub(crate) enum Purpose {
    /// One examination: with the DNS records of routes, and only the tasks that findings need.
    Diagnosis,
    /// A view that is read repeatedly: with all tasks, and without the slow lookups in DNS.
    Display,
    /// The same for a deployer. It may not list clients and volumes, and each refusal is audited.
    DisplayOfStacks,
}

pub(crate) struct StoredObjects {
    pub(crate) cluster: ClusterView,
    pub(crate) nodes: Vec<NodeView>,
    pub(crate) services: Vec<ServiceView>,
    pub(crate) tasks: Vec<Task>,
    pub(crate) routes: RouteList,
    pub(crate) failing_routes: Vec<FailingRoute>,
    pub(crate) clients: Vec<Client>,
    pub(crate) backups: BackupList,
    pub(crate) volumes: Option<SwarmVolumes>,
}

impl StoredObjects {
    pub(crate) async fn read(connection: &Connection, purpose: Purpose) -> Result<Self, Error> {
        let control = connection.control();
        let services_and_tasks = async {
            let listing = connection.list_services();
            match purpose {
                Purpose::Diagnosis => {
                    let services = listing.await?;
                    let tasks = needed_tasks(connection, &services).await?;
                    Ok::<_, Error>((services, tasks))
                }
                Purpose::Display | Purpose::DisplayOfStacks => {
                    tokio::try_join!(listing, connection.list_tasks(vec![]))
                }
            }
        };
        let route_list = async {
            match purpose {
                Purpose::Diagnosis => route::list_with_dns(connection).await,
                Purpose::Display | Purpose::DisplayOfStacks => route::list(connection).await,
            }
        };
        let clients_and_volumes = async {
            if matches!(purpose, Purpose::DisplayOfStacks) {
                return Ok((vec![], None));
            }
            let volumes = ctl_local::volume::all_nodes::of_managers(connection);
            tokio::try_join!(clients(connection), volumes)
        };
        let (cluster, nodes, (services, tasks), routes, (clients, volumes), backups, failing) = tokio::try_join!(
            control.get_cluster(GetClusterRequest {}).err_into(),
            connection.list_nodes(),
            Box::pin(services_and_tasks),
            route_list,
            Box::pin(clients_and_volumes),
            backup::ls::list(connection),
            route::failing(connection).map(Ok),
        )?;
        Ok(Self {
            cluster: cluster.cluster.unwrap_or_default(),
            nodes,
            services,
            tasks,
            routes,
            failing_routes: failing,
            clients,
            backups,
            volumes,
        })
    }

    pub(crate) fn objects(&self) -> Objects<'_> {
        let proxy =
            self.cluster.spec.as_ref().and_then(|spec| spec.routes.as_ref()?.proxy.as_ref());
        Objects {
            nodes: &self.nodes,
            services: &self.services,
            tasks: &self.tasks,
            routes: &self.routes,
            failing_routes: &self.failing_routes,
            trusted_proxies: proxy.map_or(&[], |settings| &settings.trusted_proxies),
            clients: &self.clients,
            backups: &self.backups,
            volumes: self.volumes.as_ref(),
            notify_failure: &self.cluster.notify_failure,
        }
    }
}

async fn clients(connection: &Connection) -> Result<Vec<Client>, Error> {
    let response = connection.control().list_clients(ListClientsRequest {}).await?;
    let clients = response.clients.into_iter().filter_map(|view| view.client);
    Ok(clients.map(Client::try_from).collect::<Result<_, _>>()?)
}

async fn needed_tasks(connection: &Connection, views: &[ServiceView]) -> Result<Vec<Task>, Error> {
    let mut tasks = vec![];
    for view in views.iter().filter(|view| findings::services::needs_tasks(view)) {
        match connection.list_tasks(vec![view.service.id.to_string()]).await {
            // The service was removed in the meantime.
            Err(error) if error.is_missing() => {}
            list => tasks.extend(list?),
        }
    }
    Ok(tasks)
}
