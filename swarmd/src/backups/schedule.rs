//! Decides when the leader saves the swarm and cares for its repository, and requests `--ping`.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Weak;
use std::time::Duration;

use manager::control_api::ControlApi;
use manager::store::State;
use tokio::time::Instant;
use types::Timestamp;
use types::backup::{BackupRecord, BackupSettings, Subject};
use worker::backup::care::{Next, Occasion};

use super::swarm::SwarmBackup;
use crate::environment::Environment;

/// The periods in which a manager looks at the schedule: as the leader of a swarm with backups, and
/// otherwise.
const ACTIVE_PERIOD: Duration = Duration::from_secs(1);
const IDLE_PERIOD: Duration = Duration::from_secs(10);
/// The shortest time between two backups because of changes.
const CHANGE_DELAY: Duration = Duration::from_mins(4);
const RETRY_PAUSE: Duration = Duration::from_mins(1);
const PING_PERIOD: Duration = Duration::from_mins(5);
const PING_TIMEOUT: Duration = Duration::from_secs(20);

/// Saves the swarm while this manager is the leader, and requests the URL of `--ping`.
#[boxed::future]
pub(crate) async fn keep_schedule(environment: Weak<Environment>, api: ControlApi) {
    tokio::join!(save_when_due(&environment, &api), ping_while_punctual(&environment, &api));
}

async fn save_when_due(environment: &Weak<Environment>, api: &ControlApi) {
    let mut schedule = Schedule::default();
    loop {
        let state = api.state_to_back_up();
        if let (Some(state), Some(environment)) = (&state, environment.upgrade()) {
            Box::pin(schedule.step(&environment, api, state)).await;
        }
        let period = if state.is_some() { ACTIVE_PERIOD } else { IDLE_PERIOD };
        drop(state);
        tokio::time::sleep(period).await;
    }
}

#[derive(Default)]
struct Schedule {
    /// The [`fingerprint`] of the last backup. A new leader does not know it.
    saved_objects: Option<u64>,
    /// The delay after the last failure, and the time of a backup outside of the schedule.
    retry: Option<(Duration, Instant)>,
}

impl Schedule {
    fn is_due(&self, state: &State, record: &BackupRecord, now: Timestamp) -> bool {
        let saved_at = record.result.saved_at;
        // The last backup is in the future after the clock was set back.
        let age = now.since(saved_at).max(saved_at.since(now));
        match self.retry {
            Some((_delay, at)) => at <= Instant::now(),
            None => {
                age >= BackupSettings::HOURLY.every
                    || (age >= CHANGE_DELAY && self.saved_objects != Some(fingerprint(state)))
            }
        }
    }

    /// Makes the backup, or takes the step of care, that is due.
    async fn step(&mut self, environment: &Environment, api: &ControlApi, state: &State) {
        let Some((backups, record)) = state.backups().zip(state.backup_record(Subject::SWARM))
        else {
            return;
        };
        let now = Timestamp::now();
        let mut result = record.result.clone();
        result.health.suspect(backups.unreadable_at(Subject::SWARM));
        let is_requested = result.served_requests < record.requests;
        let is_due = is_requested || self.is_due(state, record, now);
        if !is_due && !result.health.time_until_care(now).is_zero() {
            return;
        }
        let Some(destination) = state.backup_destination() else { return };
        result.served_requests = record.requests;
        let backup = SwarmBackup::begin(environment).await;
        let occasion = match &backup {
            Ok(backup) if is_due => backup.run(api, &destination, &mut result).await,
            Ok(_) => Some(Occasion::Schedule),
            Err(error) => {
                result.error.clone_from(error);
                None
            }
        };
        let is_stored = api.report_swarm_backup(backups.set_up_at, &result).await.is_ok();
        if is_stored && occasion == Some(Occasion::Saved) {
            self.saved_objects = Some(fingerprint(state));
            if self.retry.take().is_some() || is_requested {
                result.health.retry();
                // The next step reads the health from the store, which only takes a later revision.
                result.health.revision += 1;
            }
        } else if is_due {
            let error = if is_stored { &result.error } else { "its result could not be stored" };
            tracing::warn!(error, "backup of the swarm failed");
            let delay = self
                .retry
                .map_or(RETRY_PAUSE, |(delay, _)| delay * 2)
                .min(BackupSettings::HOURLY.every);
            self.retry = Some((delay, Instant::now() + delay));
        }
        let (Ok(backup), Some(occasion), true) = (backup, occasion, is_stored) else { return };
        if backup.care(&destination, &mut result, occasion).await == Next::Save {
            self.retry = Some((RETRY_PAUSE, Instant::now()));
        }
        if let Err(error) = api.report_swarm_backup(backups.set_up_at, &result).await {
            tracing::warn!(%error, "failed to store the health of the swarm's repository");
        }
    }
}

/// Changes with the objects whose loss would hurt, but not with the state of tasks and nodes.
fn fingerprint(state: &State) -> u64 {
    let mut hasher = DefaultHasher::new();
    state.services().for_each(|service| (service.id, service.spec_version.index).hash(&mut hasher));
    state.secrets().for_each(|secret| (secret.id, secret.meta.version.index).hash(&mut hasher));
    state.configs().for_each(|config| (config.id, config.meta.version.index).hash(&mut hasher));
    state.networks().for_each(|network| network.id.hash(&mut hasher));
    state.certificates().for_each(|certificate| certificate.meta.version.index.hash(&mut hasher));
    for node in state.nodes() {
        (node.id, node.spec.role, &node.spec.labels).hash(&mut hasher);
        let volumes = node.description.iter().flat_map(|description| &description.volumes);
        volumes.for_each(|volume| volume.name.hash(&mut hasher));
    }
    hasher.finish()
}

/// An outside monitor that misses these requests notices both a late backup and a dead swarm.
async fn ping_while_punctual(environment: &Weak<Environment>, api: &ControlApi) {
    loop {
        let state = api.state_to_back_up().filter(|state| {
            state
                .present_backup_records()
                .all(|record| !record.is_late && !record.is_unrestorable())
        });
        let url = state
            .and_then(|state| state.backup_destination())
            .map(|destination| destination.ping_url);
        let client =
            environment.upgrade().and_then(|environment| environment.image_registry.clone());
        let (Some(url), Some(client)) = (url.filter(|url| !url.is_empty()), client) else {
            tokio::time::sleep(IDLE_PERIOD).await;
            continue;
        };
        let url = String::from_utf8_lossy(url.bytes());
        let allows_local_addresses = true;
        let response =
            tokio::time::timeout(PING_TIMEOUT, client.file(&url, None, allows_local_addresses))
                .await;
        // The error would contain the URL, which is the only protection of most monitors.
        if !response.is_ok_and(|file| file.is_ok()) {
            tracing::warn!("failed to request the URL of `backup setup --ping`");
        }
        tokio::time::sleep(PING_PERIOD).await;
    }
}
