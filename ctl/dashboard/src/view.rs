//! The input of a page, and its feeds: the data that is read in the background while it is open.

use std::collections::{BTreeSet, HashSet};

use proto::control::list_deployments_request::Of;
use types::{Labels, NodeId, Task, Timestamp};

use crate::address::{Page, Tab};
use crate::backend::LogSource;
use crate::feeds::{Feeds, Need};
use crate::snapshot::{ServiceView, Snapshot};
use crate::source::Examination;

/// Maximum number of nodes that a page contacts. Up to four live pages with a stream for each node
/// stay below the limit of 128 concurrent requests on the connection to the daemon.
pub(crate) const NODES_MAX: usize = 25;

/// All data from which a page is rendered.
pub(crate) struct View<'a> {
    pub(crate) page: &'a Page,
    pub(crate) swarm: &'a Snapshot,
    pub(crate) feeds: &'a Feeds,
    /// The last run of the expensive checks of `swarmctl doctor`.
    pub(crate) examination: Option<&'a Examination>,
    /// The warning that the snapshot may be outdated.
    pub(crate) banner: Option<String>,
    pub(crate) now: Timestamp,
}

impl<'a> View<'a> {
    /// Whether the filter text that the user has typed occurs in these texts or labels.
    pub(crate) fn shows(&self, texts: &[&str], labels: &Labels) -> bool {
        self.feeds.matches(texts.iter().copied())
            || labels.iter().any(|(key, value)| self.feeds.matches([&*format!("{key}={value}")]))
    }

    /// The services of the page's service or stack; on other pages, all.
    pub(crate) fn services(&self) -> Vec<&'a ServiceView> {
        let services = self.swarm.services.iter().filter(|service| match self.page {
            Page::Service(name, _) => service.name() == name,
            Page::Stack(name, _) => service.stack() == Some(name),
            _ => true,
        });
        services.collect()
    }

    /// The tasks that belong to the page.
    pub(crate) fn tasks(&self) -> Vec<&'a Task> {
        let services: HashSet<_> =
            self.services().iter().map(|service| service.service.id).collect();
        let tasks = self.swarm.tasks.iter().filter(|task| match self.page {
            Page::Node(id) => task.node_id == Some(*id),
            Page::Containers => !task.status.state.is_terminal(),
            _ => services.contains(&task.service_id),
        });
        tasks.collect()
    }

    /// The container names and service IDs whose load the charts add up; `None` for all.
    pub(crate) fn chart_keys(&self) -> Option<HashSet<String>> {
        match self.page {
            Page::Container(name) => Some([name.clone()].into()),
            Page::Service(..) | Page::Stack(..) => {
                let services =
                    self.services().into_iter().map(|service| service.service.id.to_string());
                Some(self.tasks().into_iter().map(Task::container_name).chain(services).collect())
            }
            _ => None,
        }
    }

    /// The nodes that run tasks of the page, or proxies for its routes. Those with a proxy come
    /// first.
    pub(crate) fn measured_nodes(&self) -> Vec<NodeId> {
        let has_routes = self.services().iter().any(|service| service.service.spec.has_routes());
        let task_nodes: BTreeSet<_> = self
            .tasks()
            .iter()
            .filter(|task| self.swarm.is_running(task))
            .filter_map(|task| task.node_id)
            .collect();
        let ready = self.swarm.nodes.values().filter(|node| node.is_ready());
        let mut nodes: Vec<_> = ready
            .filter(|node| (has_routes && node.has_proxy) || task_nodes.contains(&node.node.id))
            .collect();
        nodes.sort_by_key(|node| !node.has_proxy);
        nodes.iter().map(|node| node.node.id).collect()
    }

    pub(crate) fn has_many_nodes(&self) -> bool {
        self.swarm.nodes.len() > NODES_MAX
    }

    /// The feeds that the page needs. For a large swarm, the overview and lists skip other nodes.
    pub(crate) fn needs(&self) -> Vec<Need> {
        let swarm = self.swarm;
        let ready =
            swarm.nodes.values().filter(|node| node.is_ready()).map(|node| Some(node.node.id));
        // The daemon's own machine is requested as `None`, which needs no further connection.
        let machine = |node| Need::Machine(if node == swarm.own_node { None } else { node });
        let history = |subject| {
            // The sum changes with any of the services, so that the history is read again.
            let version_sum =
                self.services().iter().map(|service| service.service.meta.version.index).sum();
            vec![Need::History(subject, version_sum)]
        };
        // The order matters: the arms behind a guarded wildcard can rely on its negation.
        let mut needs = match self.page {
            Page::Events | Page::Audit => {
                vec![Need::Events { is_audit: *self.page == Page::Audit }]
            }
            Page::Container(name) => vec![
                Need::Machine(None),
                Need::Statistics(None),
                Need::Logs(LogSource::Container(format!("/{name}"))),
            ],
            Page::Overview if !swarm.is_swarm() => {
                vec![Need::Machine(None), Need::Statistics(None)]
            }
            _ if !swarm.is_swarm() => vec![Need::Machine(None)],
            Page::Route(host) if !swarm.is_reader => {
                vec![Need::Logs(LogSource::Route(host.clone()))]
            }
            Page::Overview if !self.has_many_nodes() => {
                ready.map(Need::Statistics).chain([Need::Examination]).collect()
            }
            Page::Containers | Page::Search => ready
                .filter(|node| !self.has_many_nodes() || *node == swarm.own_node)
                .map(machine)
                .collect(),
            Page::Node(id) => ready
                .filter(|node| *node == Some(*id))
                .flat_map(|node| [Need::Statistics(node), machine(node)])
                .collect(),
            _ if self.services().is_empty() => vec![],
            Page::Service(name, Tab::History) => history(Of::Service(name.clone())),
            Page::Stack(name, Tab::History) => history(Of::Stack(name.clone())),
            Page::Service(_, Tab::Logs) | Page::Stack(_, Tab::Logs) => {
                vec![Need::Logs(LogSource::Services(
                    self.services().iter().map(|service| service.service.id.to_string()).collect(),
                ))]
            }
            Page::Service(..) | Page::Stack(..) => self
                .measured_nodes()
                .into_iter()
                .take(NODES_MAX)
                .map(|node| Need::Statistics(Some(node)))
                .collect(),
            _ => vec![],
        };
        // Users with the read-only role may not make these calls, and each refusal is audited.
        if swarm.is_reader {
            needs.retain(|need| {
                !matches!(
                    need,
                    Need::Machine(_) | Need::Examination | Need::Events { is_audit: true }
                )
            });
        }
        needs
    }
}
