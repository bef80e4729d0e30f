//! Finds the problems of a swarm in its objects, and in the results of checks on its nodes.
//! `swarmctl doctor`, the dashboard and notifications all show these *findings*. No I/O.

mod backups;
pub mod deployers;
mod images;
mod mesh;
pub mod nodes;
pub mod routes;
pub mod services;
mod subject;
pub mod tasks;
mod volumes;

use proto::convert::{NodeView, ServiceView};
use types::backup::BackupList;
use types::host_check::{Check, Finding};
use types::route::RouteList;
use types::volume_view::SwarmVolumes;
use types::{Node, Task, Timestamp};

pub use self::subject::Subject;

/// An object, and a finding (a problem with its remedy) about it.
pub type NamedFinding = (Subject, Finding);

/// The stored objects of a swarm.
pub struct Objects<'a> {
    pub nodes: &'a [NodeView],
    pub services: &'a [ServiceView],
    /// At least those of the services for which [`services::needs_tasks`] is true.
    pub tasks: &'a [Task],
    pub routes: &'a RouteList,
    pub backups: &'a BackupList,
    /// `None` if the managers do not list them.
    pub volumes: Option<&'a SwarmVolumes>,
    /// The reason why the last notification has not arrived; empty if it has.
    pub notify_failure: &'a str,
}

impl Objects<'_> {
    /// All problems that need no check on the nodes.
    #[must_use]
    pub fn findings(&self, now: Timestamp) -> Vec<NamedFinding> {
        [nodes::of_states(self.nodes), nodes::findings(&[], self.nodes), self.of_workloads(now)]
            .concat()
    }

    /// The problems of everything but nodes.
    #[must_use]
    pub fn of_workloads(&self, now: Timestamp) -> Vec<NamedFinding> {
        let nodes: Vec<Node> = self.nodes.iter().map(|view| view.node.clone()).collect();
        let mut found = services::findings(self.services, self.tasks, &nodes);
        if let Some(list) = self.volumes {
            found.extend(volumes::findings(list, self.services, &nodes));
        }
        found.extend(routes::findings(self.routes, now));
        found.extend(backups::findings(self.backups, self.services, &nodes, now));
        if !self.notify_failure.is_empty() {
            let problem = format!("the last message has not arrived: {}", self.notify_failure);
            let remedy = "repair the receiver, or change its URL with `swarmctl secret update`";
            found.push((Subject::Swarm, Finding::warning(Check::Notifications, problem, remedy)));
        }
        found
    }
}
