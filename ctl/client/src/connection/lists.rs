//! The lists of nodes, services and tasks, which many commands read from a manager.

use proto::control::{ListNodesRequest, ListServicesRequest, ListTasksRequest};
use proto::convert::{NodeView, ServiceView};
use types::Task;

use crate::connection::connect::Connection;
use crate::error::Error;

impl Connection {
    #[boxed::future]
    pub async fn list_nodes(&self) -> Result<Vec<NodeView>, Error> {
        Ok(self.control().list_nodes(ListNodesRequest::default()).await?.into_views()?)
    }

    #[boxed::future]
    pub async fn list_services(&self) -> Result<Vec<ServiceView>, Error> {
        Ok(self.control().list_services(ListServicesRequest::default()).await?.into_views()?)
    }

    /// The tasks of the services with these names or IDs. An empty list selects all tasks.
    #[boxed::future]
    pub async fn list_tasks(&self, services: Vec<String>) -> Result<Vec<Task>, Error> {
        let request = ListTasksRequest { services, ..ListTasksRequest::default() };
        Ok(self.control().list_tasks(request).await?.into_tasks()?)
    }
}
