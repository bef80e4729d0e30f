//! Settings of a service that Docker has no field for. They are labels, which every client keeps.
//!
//! The control API rejects invalid values. But one may have been stored before its label had a
//! meaning. Such a value has no effect: it is read like a missing label.

use std::time::Duration;

use super::ServiceSpec;
use crate::autoscale::Autoscale;
use crate::backup::BackupSettings;
use crate::bandwidth::{RECEIVE_LABEL, SEND_LABEL};
use crate::blocked::BLOCKED_LABEL;
use crate::network::PublishMode;
use crate::risk::RiskKinds;
use crate::route::{self, Route};
use crate::trial::{self, Match, Step};
use crate::volume::WRITERS_LABEL;

/// Prefix of the keys of the labels that belong to a deployment, and are rolled back with it.
pub const UPDATE_PREFIX: &str = "swarm.update-";
pub const UPDATE_LISTEN_TIMEOUT: &str = "swarm.update-listen-timeout";
pub const UPDATE_STEPS: &str = "swarm.update-steps";
pub const UPDATE_MATCH: &str = "swarm.update-match";
pub const UPDATE_MAX_ERROR_RATE: &str = "swarm.update-max-error-rate";
pub const ROUTE: &str = "swarm.route";
pub const AUTOSCALE: &str = "swarm.autoscale";
pub const REBALANCE: &str = "swarm.rebalance";
pub const BACKUP: &str = "swarm.backup";
/// A shell command that runs in the task before each backup. Every value is valid.
pub const BACKUP_COMMAND: &str = "swarm.backup-command";
/// The absolute paths that a service had when its schedule began. Only the managers set it.
pub const BACKUP_PATHS: &str = "swarm.backup-paths";
/// The kinds of risks that the write which sets this label may add. Nodes can have it too.
pub const ACCEPT: &str = "swarm.accept";
/// Lets the change of a node that carries it stop tasks against all objections. It is not stored.
pub const STOP_ANYWAY: &str = "swarm.stop-anyway";
/// The paths in the container whose files may be lost, with commas between them.
pub const DISPOSABLE: &str = "swarm.disposable";
/// The paths in the container whose mounts need no copy before a release, and no backup.
pub const UNSAVED: &str = "swarm.unsaved";
/// Marks the job that only runs after `stack copy` has replaced the data of its stack.
pub const AFTER_COPY: &str = "swarm.after-copy";

const LISTEN_TIMEOUT_DEFAULT: Duration = Duration::from_mins(5);

/// In the request of a deployment, the value of [`BACKUP`] for the case that the service gets an
/// unnamed volume. Only the managers know the volumes of its image. They do not store this label.
pub const BACKUP_IF_UNNAMED: &str = "swarm.backup-if-unnamed";

/// The keys of all labels that are settings.
pub const ALL: [&str; 14] = [
    ROUTE,
    UPDATE_LISTEN_TIMEOUT,
    UPDATE_STEPS,
    UPDATE_MATCH,
    UPDATE_MAX_ERROR_RATE,
    AUTOSCALE,
    REBALANCE,
    BACKUP,
    BACKUP_COMMAND,
    ACCEPT,
    DISPOSABLE,
    UNSAVED,
    WRITERS_LABEL,
    AFTER_COPY,
];

/// The keys of the settings in the labels of a container.
pub const OF_CONTAINERS: [&str; 3] = [RECEIVE_LABEL, SEND_LABEL, BLOCKED_LABEL];

/// The words after `swarm.` in the labels that the swarm itself sets.
const GENERATED: [&str; 6] =
    ["backup-paths", "compose", "confined", "disposable-paths", "files", "run"];

/// The words after `swarm.` in the labels of other programs that resemble a setting.
const OF_OTHER_PROGRAMS: [&str; 2] = ["autoscaler", "cronjob"];

/// The setting of which an unknown label is probably a misspelling.
#[must_use]
pub fn misspelled_setting(key: &str) -> Option<&'static str> {
    let lowercase = key.to_lowercase();
    let word = lowercase.strip_prefix("swarm.")?.split('.').next()?;
    let extended = || settings().rfind(|known| lowercase.starts_with(*known));
    let nearest = crate::similar::similar(key, settings()).or_else(extended);
    nearest.filter(|_| !OF_OTHER_PROGRAMS.contains(&word))
}

/// Whether a setting only has an effect among the labels of a service.
#[must_use]
pub fn is_of_services(key: &str) -> bool {
    ALL.contains(&key) || crate::schedule::LABELS.contains(&key)
}

fn settings() -> impl DoubleEndedIterator<Item = &'static str> {
    ALL.into_iter().chain(crate::schedule::LABELS).chain(OF_CONTAINERS)
}

/// The advice for a label that starts with `swarm.` and means nothing, with the nearest key.
#[must_use]
pub fn advice_if_unknown(key: &str) -> Option<String> {
    let lowercase = key.to_lowercase();
    let word = lowercase.strip_prefix("swarm.")?.split('.').next()?;
    if GENERATED.contains(&word) || settings().any(|known| known == key) {
        return None;
    }
    Some(match misspelled_setting(key) {
        Some(nearest) => format!("did you mean {nearest}?"),
        None => "remove it, unless another program reads it".to_owned(),
    })
}

/// Checks the value of a label. An empty one is valid, as is any value of a label not in [`ALL`].
pub fn check(key: &str, value: &str) -> Result<(), String> {
    match key {
        _ if value.trim().is_empty() => Ok(()),
        UPDATE_LISTEN_TIMEOUT => parse_duration(value).map(drop),
        UPDATE_STEPS => trial::steps(value).map(drop),
        UPDATE_MATCH => trial::parse_matches(value).map(drop),
        UPDATE_MAX_ERROR_RATE => trial::parse_error_margin(value).map(drop),
        ROUTE => route::list(value).map(drop),
        AUTOSCALE => Autoscale::parse(value).map(drop),
        REBALANCE | AFTER_COPY => parse_boolean(value).map(drop),
        BACKUP => BackupSettings::check(value),
        ACCEPT => value.parse::<RiskKinds>().map(drop),
        DISPOSABLE | UNSAVED if !value.split(',').all(|path| path.trim().starts_with('/')) => {
            Err("it must have absolute paths of the container, with commas between them".to_owned())
        }
        WRITERS_LABEL if value != "many" => Err("it must be many".to_owned()),
        _ => Ok(()),
    }
}

fn parse_duration(text: &str) -> Result<Duration, String> {
    crate::duration::parse(text.trim())
}

fn parse_boolean(text: &str) -> Result<bool, String> {
    let parsed = text.trim().to_ascii_lowercase().parse();
    parsed.map_err(|_| "it must be true or false".to_owned())
}

/// All settings in the labels of a service. The methods of [`ServiceSpec`] with the same names
/// describe them, and parse only their own label.
#[derive(Clone, Debug)]
pub struct Settings {
    pub routes: Vec<Route>,
    pub listen_timeout: Duration,
    pub update_steps: Vec<Step>,
    pub update_matches: Vec<Match>,
    pub max_error_rate: Option<f64>,
    pub autoscale: Option<Autoscale>,
    pub rebalances: bool,
    pub backup: Option<BackupSettings>,
}

impl ServiceSpec {
    /// Parses all settings at once, for a plan or a validation that needs several of them.
    #[must_use]
    pub fn settings(&self) -> Settings {
        Settings {
            routes: self.routes(),
            listen_timeout: self.listen_timeout(),
            update_steps: self.update_steps(),
            update_matches: self.update_matches(),
            max_error_rate: self.max_error_rate(),
            autoscale: self.autoscale(),
            rebalances: self.rebalances(),
            backup: self.backup(),
        }
    }

    /// The schedule in the service's label. Without the label, the swarm has a default.
    #[must_use]
    pub fn backup(&self) -> Option<BackupSettings> {
        self.setting(BACKUP, BackupSettings::parse)
    }

    /// Gives the target of a rollback the backups of the `present` spec, if it has data but no
    /// backups of its own. In any case, a schedule keeps its noted paths.
    pub fn keep_backup_of(&mut self, present: &Self) {
        if present.backup().is_none() {
            return;
        }
        if self.has_data_to_save() && self.backup().is_none() {
            for key in [BACKUP, BACKUP_COMMAND] {
                self.labels
                    .extend(present.labels.get(key).map(|value| (key.to_owned(), value.clone())));
            }
        }
        self.keep_backup_paths_of(present);
    }

    /// The steps of the service's trials; empty if its updates have no trial.
    #[must_use]
    pub fn update_steps(&self) -> Vec<Step> {
        self.setting(UPDATE_STEPS, trial::steps).unwrap_or_default()
    }

    /// Time within which the tasks of a new version must listen on the ports of the service's
    /// routes. As in the label, zero means unlimited.
    #[must_use]
    pub fn listen_timeout(&self) -> Duration {
        self.setting(UPDATE_LISTEN_TIMEOUT, parse_duration).unwrap_or(LISTEN_TIMEOUT_DEFAULT)
    }

    /// The limits and targets with which the autoscaler sets the number of replicas.
    #[must_use]
    pub fn autoscale(&self) -> Option<Autoscale> {
        self.setting(AUTOSCALE, Autoscale::parse)
    }

    /// Whether the rebalancer moves the service's tasks without a request of a user.
    #[must_use]
    pub fn rebalances(&self) -> bool {
        self.setting(REBALANCE, parse_boolean) == Some(true)
    }

    /// Whether it is the job with the label [`AFTER_COPY`].
    #[must_use]
    pub fn masks_copies(&self) -> bool {
        self.setting(AFTER_COPY, parse_boolean) == Some(true)
            && self.mode.is_job()
            && self.schedule.is_none()
    }

    /// The cookies and headers with which a request always reaches the new tasks of a trial.
    #[must_use]
    pub fn update_matches(&self) -> Vec<Match> {
        self.setting(UPDATE_MATCH, trial::parse_matches).unwrap_or_default()
    }

    /// The percentage points by which the error rate of new tasks may exceed that of stable ones.
    #[must_use]
    pub fn max_error_rate(&self) -> Option<f64> {
        self.setting(UPDATE_MAX_ERROR_RATE, trial::parse_error_margin)
    }

    /// The host names and paths that lead to the service.
    #[must_use]
    pub fn routes(&self) -> Vec<Route> {
        self.setting(ROUTE, route::list).unwrap_or_default()
    }

    /// The routes that reach tasks, as these record them. The other options only concern proxies.
    #[must_use]
    pub fn task_routes(&self) -> Vec<Route> {
        self.routes().iter().filter(|route| route.redirect.is_none()).map(Route::basic).collect()
    }

    pub fn set_routes(&mut self, routes: &[Route]) {
        let texts: Vec<String> = routes.iter().map(ToString::to_string).collect();
        if texts.is_empty() {
            self.labels.remove(ROUTE);
        } else {
            self.labels.insert(ROUTE.to_owned(), texts.join(" "));
        }
    }

    /// Whether the service has a route. All routes must be parsed for this, because a single
    /// invalid one makes the whole label ineffective.
    #[must_use]
    pub fn has_routes(&self) -> bool {
        !self.routes().is_empty()
    }

    /// The stack of the service, if `swarmctl deploy` and `swarmctl rollback` manage it.
    #[must_use]
    pub fn application(&self) -> Option<&str> {
        let stack = self.labels.get(crate::stack::STACK_LABEL)?;
        self.task.rules().is_managed_by_deploy().then_some(stack)
    }

    /// The command with which a remedy undoes the last change of the service.
    #[must_use]
    pub fn rollback_command(&self) -> String {
        match self.application() {
            Some(stack) => format!("swarmctl rollback {stack}"),
            None => format!("swarmctl service rollback {}", self.name),
        }
    }

    /// Whether the service's tasks need the ingress network, for published ports or for routes.
    #[must_use]
    pub fn needs_ingress(&self) -> bool {
        self.endpoint.ports.iter().any(|port| port.mode == PublishMode::Ingress)
            || self.has_routes()
            || self.task.is_sidecar()
    }

    fn setting<T>(&self, key: &str, parse: fn(&str) -> Result<T, String>) -> Option<T> {
        parse(self.labels.get(key)?).ok()
    }
}
