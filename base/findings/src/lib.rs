//! Finds the problems of a swarm in its objects, and in the results of checks on its nodes.
//! `swarmctl doctor`, the dashboard and notifications all show these *findings*. No I/O.

mod backups;
pub mod crashes;
pub mod deployers;
mod deployments;
mod images;
mod jobs;
pub mod keys;
mod mesh;
pub mod nodes;
mod problems;
mod requests;
pub mod routes;
pub mod services;
mod sets;
mod subject;
pub mod tasks;
mod volumes;

use proto::convert::{NodeView, ServiceView};
use types::access::Client;
use types::backup::BackupList;
use types::finding::{Check, Finding};
use types::route::{FailingRoute, RouteList};
use types::volume_view::SwarmVolumes;
use types::{Node, Task, Timestamp};

pub use self::problems::{Problem, problems};
pub use self::subject::Subject;

/// An object, and a finding (a problem with its remedy) about it.
pub type NamedFinding = (Subject, Finding);

/// The stored objects of a swarm, and what its proxies report.
pub struct Objects<'a> {
    pub nodes: &'a [NodeView],
    pub services: &'a [ServiceView],
    /// At least those of the services for which [`services::needs_tasks`] is true.
    pub tasks: &'a [Task],
    pub routes: &'a RouteList,
    pub failing_routes: &'a [FailingRoute],
    /// The networks of `--route-trusted-proxy`.
    pub trusted_proxies: &'a [String],
    pub clients: &'a [Client],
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
        let mut found = services::findings(self.services, self.tasks, &nodes, now);
        found.extend(requests::findings(self.failing_routes, self.services, now));
        found.extend(requests::of_relays(self.failing_routes, self.services, self.trusted_proxies));
        if let Some(list) = self.volumes {
            found.extend(volumes::findings(list, self.services, (&nodes, &self.backups.backups)));
        }
        found.extend(routes::findings(self.routes, now));
        found.extend(backups::findings(self.backups, self.services, &nodes, now));
        found.extend(keys::findings(self.clients, now));
        if !self.notify_failure.is_empty() {
            let problem = format!("the last message has not arrived: {}", self.notify_failure);
            let remedy = "repair the receiver, or change its URL with `swarmctl secret update`";
            found.push((Subject::Swarm, Finding::warning(Check::Notifications, problem, remedy)));
        }
        found
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A swarm without Prometheus must not miss what its rules find, unless the manual says why.
    #[test]
    fn each_alert_has_a_finding_or_a_reason() {
        let read = |path| {
            std::fs::read_to_string(format!("{}/../../{path}", env!("CARGO_MANIFEST_DIR"))).unwrap()
        };
        let rules = read("deploy/prometheus/alerts.yml");
        let alerts = rules.lines().filter_map(|line| line.trim().strip_prefix("- alert: "));
        let page = read("docs/howto/troubleshooting.md");
        let mut explained = vec![];
        for row in page.lines().filter(|line| line.starts_with("| `Swarm")) {
            let cells: Vec<_> = row.split('|').map(|cell| cell.trim_matches([' ', '`'])).collect();
            let ["", alert, check, remark, ""] = cells[..] else { panic!("{row}") };
            let has_finding = !matches!(Check::from(check.to_owned()), Check::Other(_));
            assert!(has_finding || (check == "none" && !remark.is_empty()), "{row}");
            explained.push(alert);
        }
        assert_eq!(explained, Vec::from_iter(alerts), "the table in docs/howto/troubleshooting.md");
    }
}
