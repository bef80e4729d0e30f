//! Notifications: the leader posts the findings of `swarmctl doctor` to the URL in a secret.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use findings::{NamedFinding, Objects, Subject};
use notifier::{Message, Schedule, Source, Webhook};
use proto::convert::{NodeView, ServiceView};
use store::{Kind, Propose};
use types::cluster::Notifications;
use types::host_check::Check;
use types::secret::ContentKey;
use types::stack::STACK_LABEL;
use types::{Node, Service, Task, Timestamp};

use crate::{ControlApi, Error, key, route_list};

/// The checks of machines cause load on all nodes.
const MACHINE_CHECK_PERIOD: Duration = Duration::from_mins(15);
/// A new finding of a machine is checked again before it is announced. Otherwise, an outage of a few
/// seconds during a check would seem to last until the next regular one.
const CONFIRMATION_DELAY: Duration = Duration::from_secs(90);
/// The delay after a failure, which doubles with each further one.
const RETRY_PAUSE_MIN: Duration = Duration::from_mins(1);
const RETRY_PAUSE_MAX: Duration = Duration::from_hours(1);

/// The state of notifications during one term of a leader.
pub struct Notifier {
    api: ControlApi,
    /// `None` while notifications are disabled.
    schedule: Option<Schedule>,
    /// The result of the last check of the machines that has succeeded.
    machine_findings: Option<Vec<NamedFinding>>,
    next_check_at: Timestamp,
    /// After a failure, the last delay and the time of the next attempt.
    retry: Option<(Duration, Timestamp)>,
}

impl Notifier {
    /// The interval at which the leader calls [`Self::step`].
    pub const PERIOD: Duration = Duration::from_secs(15);

    /// `proposer` fails after the end of the term.
    #[must_use]
    pub fn new(api: &ControlApi, proposer: Arc<dyn Propose>) -> Self {
        Self {
            api: ControlApi { proposer, ..api.clone() },
            schedule: None,
            machine_findings: None,
            next_check_at: Timestamp::default(),
            retry: None,
        }
    }

    /// Looks for findings, and sends a message if one is due.
    pub async fn step(&mut self, now: Timestamp) -> Result<(), Error> {
        let cluster = self.api.stored_cluster()?;
        let Some(secret) = cluster.spec.notifies_through() else {
            *self = Self::new(&self.api, self.api.proposer.clone());
            return Ok(());
        };
        if self.next_check_at.is_ahead_of(now.plus(MACHINE_CHECK_PERIOD)) {
            // The clock was set back, so all remembered times would delay messages.
            *self = Self::new(&self.api, self.api.proposer.clone());
        }
        let nodes = self.api.node_views()?;
        if self.next_check_at <= now {
            self.next_check_at = now.plus(MACHINE_CHECK_PERIOD);
            let with_hosts = true;
            let checks = self.api.leader.check_networks(with_hosts).await?;
            let found = findings::nodes::of_machines(checks, &nodes);
            let known = titles(self.machine_findings.iter().flatten());
            if !titles(found.iter()).is_subset(&known) {
                self.next_check_at = now.plus(CONFIRMATION_DELAY);
            }
            self.machine_findings = Some(found);
        }
        let schedule = self.schedule.get_or_insert_with(|| Schedule::new(now));
        let (problems, releases) = self.api.stored_findings(&nodes, now)?;
        schedule.observe(Source::Store, &problems, now);
        schedule.observe(Source::Release, &releases, now);
        if let Some(found) = &self.machine_findings {
            schedule.observe(Source::Machine, found, now);
        }
        let message = schedule.next(&self.api.heading()?, &cluster.notifications, now);
        match message {
            Some(message) if self.retry.is_none_or(|(_, at)| at <= now) => {
                self.deliver(secret, message, now).await
            }
            Some(_) | None => Ok(()),
        }
    }

    async fn deliver(
        &mut self,
        secret: &str,
        message: Message,
        now: Timestamp,
    ) -> Result<(), Error> {
        // The delay also applies if the receiver accepts the message, but the store does not.
        let pause = self.retry.map_or(RETRY_PAUSE_MIN, |(pause, _)| RETRY_PAUSE_MAX.min(pause * 2));
        self.retry = Some((pause, now.plus(pause)));
        let sent = match message.text.as_str() {
            "" => Ok(()),
            text => self.api.send_notification(secret, text).await,
        };
        let storing = self.api.change_cluster(|cluster| {
            match &sent {
                // A user has selected another receiver in the meantime.
                _ if cluster.spec.notifies_through() != Some(secret) => {}
                Ok(()) => cluster.notifications.clone_from(&message.state),
                Err(error) => cluster.notifications.failure = error.to_string(),
            }
            Ok(())
        });
        storing.await.and(sent)?;
        self.retry = None;
        Ok(())
    }
}

/// The subjects and checks of findings, which stay the same while their texts change.
fn titles<'a>(found: impl Iterator<Item = &'a NamedFinding>) -> BTreeSet<String> {
    found.map(|(subject, finding)| format!("{subject}: {}", finding.check)).collect()
}

impl ControlApi {
    /// Sends the first message to a new receiver, so that a wrong URL fails the user's request.
    pub(crate) async fn greet_receiver(&self, secret: &str) -> Result<Notifications, Error> {
        let text = format!("{} Problems and releases are announced here.", self.heading()?);
        self.send_notification(secret, &text).await?;
        Ok(Notifications { sent_at: vec![self.system.now()], ..Notifications::default() })
    }

    /// Several swarms can share a receiver.
    fn heading(&self) -> Result<String, Error> {
        Ok(format!("Swarm {}:", types::id::short_id(self.stored_cluster()?.id.as_str())))
    }

    async fn send_notification(&self, name: &str, text: &str) -> Result<(), Error> {
        let refused = |problem: &str| {
            Error::Precondition(format!("cannot notify through secret {name}: {problem}"))
        };
        let state = self.store.state();
        let secret =
            state.secret_by_name(name).ok_or_else(|| key::not_found(Kind::Secret, name))?;
        // Otherwise, a deployer could let the managers send requests to any address.
        if secret.spec.labels.contains_key(STACK_LABEL) {
            return Err(refused("it belongs to a stack: use `swarmctl secret create`"));
        }
        let newest = secret.versions.last().ok_or_else(|| refused("it has a driver"))?;
        let key = ContentKey { id: secret.id.into(), version: newest.number, task: None };
        let url = self.store_key().await?.open(&key.context(), newest.data.bytes());
        let webhook = Webhook::parse(&url.map_err(Error::Seal)?).map_err(refused)?;
        webhook.send(&*self.internet, text).await.map_err(|problem| refused(&problem))
    }

    fn node_views(&self) -> Result<Vec<NodeView>, Error> {
        let views = self.list_nodes(&[])?.nodes.into_iter().map(|view| NodeView {
            node: Node::clone(&view.node),
            is_leader: view.leader,
            is_reachable: view.reachable,
        });
        Ok(views.collect())
    }

    /// The problems that the store shows, and the news of releases.
    fn stored_findings(
        &self,
        nodes: &[NodeView],
        now: Timestamp,
    ) -> Result<(Vec<NamedFinding>, Vec<NamedFinding>), Error> {
        let state = self.state();
        let views = self.list_services(&[])?.into_iter().map(|view| ServiceView {
            service: Service::clone(&view.service),
            running_tasks: view.running_tasks,
            desired_tasks: view.desired_tasks,
            completed_tasks: view.completed_tasks,
            job: view.job.map(|job| findings::services::JobView {
                has_failed: job.has_failed,
                ..Default::default()
            }),
        });
        let services: Vec<_> = views.collect();
        let examined = services.iter().filter(|view| findings::services::needs_tasks(view));
        let tasks = examined.flat_map(|view| state.tasks_of_service(view.service.id));
        let volumes = self.list_volumes();
        let objects = Objects {
            nodes,
            services: &services,
            tasks: &Vec::from_iter(tasks.map(|task| Task::clone(task))),
            routes: &route_list(&state),
            backups: &self.list_backups(),
            volumes: Some(&volumes),
            // The receiver cannot be informed that it is unreachable.
            notify_failure: "",
        };
        let mut problems = objects.findings(now);
        // A paused update is announced as a release.
        let is_paused =
            |name: &str| state.service_by_name(name).is_some_and(|found| found.is_paused());
        problems.retain(|(subject, finding)| {
            finding.check != Check::Update || !is_paused(subject.name())
        });
        let releases = services.iter().filter_map(|view| {
            Some((Subject::of_service(&view.service), findings::services::release(&view.service)?))
        });
        Ok((problems, releases.collect()))
    }
}

#[cfg(test)]
mod tests;
