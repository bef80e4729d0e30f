//! Notifications: the leader posts the findings of `swarmctl doctor` to the URL in a secret. It also
//! sends the heartbeat, by whose absence an outside monitor notices that no message can come.

mod delivery;
mod observations;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use findings::NamedFinding;
use notifier::{Message, Schedule};
use proto::convert::NodeView;
use store::Propose;
use types::{Cluster, Node, Timestamp};

use crate::{ControlApi, Error};

const HEARTBEAT_PERIOD: Duration = Duration::from_mins(1);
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
    last_beat_at: Timestamp,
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
            last_beat_at: Timestamp::default(),
        }
    }

    /// Sends the heartbeat and a message, if they are due.
    pub async fn step(&mut self, now: Timestamp) -> Result<(), Error> {
        let cluster = self.api.stored_cluster()?;
        let beaten = self.beat(&cluster, now).await;
        self.announce(&cluster, now).await.and(beaten)
    }

    /// The heartbeat promises that a problem would be announced. So it stops if the receiver fails,
    /// and if this manager has lost the quorum without having noticed yet.
    async fn beat(&mut self, cluster: &Cluster, now: Timestamp) -> Result<(), Error> {
        let Some(secret) = cluster.spec.beats_through() else { return Ok(()) };
        let is_due = now < self.last_beat_at || now.since(self.last_beat_at) >= HEARTBEAT_PERIOD;
        if !is_due
            || !cluster.notifications.failure.is_empty()
            || self.api.proposer.read_barrier().await.is_err()
        {
            return Ok(());
        }
        // After a failure, the next step tries again.
        self.api.send_heartbeat(secret).await?;
        self.last_beat_at = now;
        Ok(())
    }

    fn forget_findings(&mut self) {
        let fresh = Self::new(&self.api, self.api.proposer.clone());
        *self = Self { last_beat_at: self.last_beat_at, ..fresh };
    }

    async fn announce(&mut self, cluster: &Cluster, now: Timestamp) -> Result<(), Error> {
        let Some(secret) = cluster.spec.notifies_through() else {
            self.forget_findings();
            return Ok(());
        };
        if self.next_check_at.is_ahead_of(now.plus(MACHINE_CHECK_PERIOD)) {
            // The clock was set back, so all remembered times would delay messages.
            self.forget_findings();
        }
        let nodes = self.api.node_views()?;
        if self.next_check_at <= now {
            self.next_check_at = now.plus(MACHINE_CHECK_PERIOD);
            let found = self.api.machine_findings(&nodes).await?;
            let known = titles(self.machine_findings.iter().flatten());
            if !titles(found.iter()).is_subset(&known) {
                self.next_check_at = now.plus(CONFIRMATION_DELAY);
            }
            self.machine_findings = Some(found);
        }
        let schedule = self.schedule.get_or_insert_with(|| Schedule::new(now));
        if self.machine_findings.is_some() {
            schedule.note_machine_check(now);
        }
        let present = self.api.present_findings(&nodes, now).await?;
        let of_machines = self.machine_findings.as_deref().unwrap_or_default();
        schedule.observe(&present.observations(of_machines, &nodes), now);
        let message =
            schedule.next(&self.api.heading(cluster.spec.name())?, &cluster.notifications, now);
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
    fn node_views(&self) -> Result<Vec<NodeView>, Error> {
        let views = self.list_nodes(&[])?.nodes.into_iter().map(|view| NodeView {
            node: Node::clone(&view.node),
            is_leader: view.leader,
            is_reachable: view.reachable,
        });
        Ok(views.collect())
    }
}

#[cfg(test)]
mod tests;
