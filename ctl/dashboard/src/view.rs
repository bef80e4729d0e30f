//! The input of a page, and its feeds: the data that is read in the background while it is open.

use std::collections::{BTreeSet, HashSet};

use proto::control::list_deployments_request::Of;
use report::{ServiceView, Snapshot};
use types::{Labels, NodeId, Task, Timestamp};

use crate::address::{Page, Tab};
use crate::backend::LogSource;
use crate::feeds::{Feeds, Need};
use crate::meter::Meter;
use crate::past::Past;
use crate::sampler::NODES_MAX;
use crate::source::Examination;

/// All data from which a page is rendered.
pub(crate) struct View<'a> {
    pub(crate) page: &'a Page,
    pub(crate) swarm: &'a Snapshot,
    pub(crate) feeds: &'a Feeds,
    pub(crate) meter: &'a Meter,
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

    /// The task whose output explains why the service of the page does not work.
    pub(crate) fn failed_task(&self) -> Option<&'a Task> {
        let Page::Service(name, Tab::Tasks) = self.page else { return None };
        let view = self.swarm.service(name)?;
        let tasks = self.tasks();
        let has_failed =
            view.job.as_ref().map_or(view.running < view.desired, |job| job.runs.has_failed)
                || view.service.is_paused()
                || view.service.present_deployment().is_automatic
                || tasks.iter().any(|task| self.swarm.restarting.contains(&task.id));
        report::tasks::last_failed(tasks).filter(|_| has_failed)
    }

    /// The nodes whose measurements the page shows. For a service or stack, those with a proxy for
    /// its routes come first, and then those that run its tasks.
    pub(crate) fn measured_nodes(&self) -> Vec<Option<NodeId>> {
        match self.page {
            Page::Service(..) | Page::Stack(..) => {}
            Page::Node(id) => return vec![Some(*id)],
            Page::Container(_) => return vec![self.swarm.own_node],
            _ => return vec![],
        }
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
        nodes.iter().map(|node| Some(node.node.id)).collect()
    }

    /// The recorded samples, if the charts of the page show the past.
    pub(crate) fn past(&self) -> Option<&'a Past> {
        let has_charts = match self.page {
            Page::Service(_, tab) | Page::Stack(_, tab) => {
                *tab == Tab::Tasks && !self.services().is_empty()
            }
            Page::Node(_) => true,
            Page::Overview => !self.swarm.is_swarm(),
            _ => false,
        };
        self.feeds.past.as_ref().filter(|_| has_charts && !self.swarm.is_confined)
    }

    /// The nodes whose recorded samples the page reads. Any node can have run a service yesterday,
    /// but a large swarm has too many to ask them all.
    pub(crate) fn recording_nodes(&self) -> Vec<Option<NodeId>> {
        let candidates = match self.page {
            _ if self.past().is_none() => return vec![],
            Page::Overview => return vec![None],
            Page::Service(..) | Page::Stack(..) if !self.has_many_nodes() => {
                self.swarm.nodes.keys().copied().map(Some).collect()
            }
            _ => self.measured_nodes(),
        };
        let records = |id: &Option<NodeId>| {
            let node = id.and_then(|id| self.swarm.nodes.get(&id));
            node.is_some_and(|view| view.is_ready())
        };
        candidates.into_iter().filter(records).take(NODES_MAX).collect()
    }

    fn usage_needs(&self) -> impl Iterator<Item = Need> {
        let services = match self.page {
            Page::Service(..) | Page::Stack(..) => {
                self.services().iter().map(|view| view.service.id).collect()
            }
            _ => vec![],
        };
        self.recording_nodes().into_iter().map(move |node| Need::Usage(node, services.clone()))
    }

    fn sizes_need(&self, machine: Option<NodeId>) -> Need {
        let volumes = self.swarm.volumes.iter().flatten();
        let own = volumes.filter(|volume| volume.node == machine.or(self.swarm.own_node));
        Need::VolumeSizes(machine, own.map(|volume| volume.name.clone()).collect())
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
        let machine = |node| if node == swarm.own_node { None } else { node };
        let near = ready
            .clone()
            .filter(|node| !self.has_many_nodes() || *node == swarm.own_node)
            .map(machine);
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
            Page::Container(name) => {
                vec![Need::Machine(None), Need::Logs(LogSource::Container(format!("/{name}")))]
            }
            Page::Images | Page::Image(_) if !swarm.is_swarm() => vec![Need::Images(None)],
            Page::Volumes | Page::Search if !swarm.is_swarm() => {
                vec![Need::Machine(None), Need::Trash]
            }
            _ if !swarm.is_swarm() => vec![Need::Machine(None)],
            Page::Route(host) => vec![Need::Logs(LogSource::Route(host.clone()))],
            Page::Overview if !self.has_many_nodes() => vec![Need::Examination],
            Page::Containers => near.map(Need::Machine).collect(),
            Page::Search => near.map(Need::Machine).chain([Need::Trash]).collect(),
            Page::Images | Page::Image(_) => near.map(Need::Images).collect(),
            Page::Volumes => near.map(|node| self.sizes_need(node)).chain([Need::Trash]).collect(),
            Page::Node(id) => {
                ready.filter(|node| *node == Some(*id)).map(machine).map(Need::Machine).collect()
            }
            _ if self.services().is_empty() => vec![],
            Page::Service(name, Tab::History) => history(Of::Service(name.clone())),
            Page::Stack(name, Tab::History) => history(Of::Stack(name.clone())),
            Page::Stack(name, Tab::Events) => vec![Need::Logs(LogSource::Stack(name.clone()))],
            Page::Service(_, Tab::Logs) | Page::Stack(_, Tab::Logs) => {
                vec![Need::Logs(LogSource::Services(
                    self.services().iter().map(|service| service.service.id.to_string()).collect(),
                ))]
            }
            _ => {
                Vec::from_iter(self.failed_task().map(|task| Need::Logs(LogSource::Task(task.id))))
            }
        };
        needs.extend(self.usage_needs());
        // Users with the read-only role may not make these calls, and each refusal is audited.
        if swarm.is_reader {
            needs.retain(|need| {
                !matches!(
                    need,
                    Need::Machine(_)
                        | Need::Images(_)
                        | Need::VolumeSizes(..)
                        | Need::Trash
                        | Need::Examination
                        | Need::Events { is_audit: true }
                )
            });
        }
        needs
    }
}
