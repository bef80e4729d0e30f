//! Containers in lists: which ones a user selects, and the texts of their states.

mod filter;

use types::network::PublishedPort;
use types::{Labels, Timestamp};

pub use filter::Selection;

/// The state of a container, as in Docker.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum State {
    #[default]
    Created,
    Running,
    Paused,
    Restarting,
    Exited,
    Removing,
    Dead,
}

impl State {
    /// Whether a container has a process, or will have one again.
    pub fn is_running(self) -> bool {
        matches!(self, Self::Running | Self::Paused | Self::Restarting)
    }

    /// Its name in filters and templates.
    pub fn name(self) -> &'static str {
        match self {
            Self::Created => "created",
            Self::Running => "running",
            Self::Paused => "paused",
            Self::Restarting => "restarting",
            Self::Exited => "exited",
            Self::Removing => "removing",
            Self::Dead => "dead",
        }
    }
}

/// A container in a list. Times are zero if something has not happened.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Container {
    pub id: String,
    pub name: String,
    /// The image name as the user gave it.
    pub image: String,
    pub image_id: String,
    pub command: Vec<String>,
    pub created: Timestamp,
    pub started: Timestamp,
    pub finished: Timestamp,
    pub state: State,
    pub exit_code: i32,
    /// `starting`, `healthy` or `unhealthy`; empty without a health check.
    pub health: String,
    /// The published ports, and the ports that are only exposed, whose published port is 0.
    pub ports: Vec<PublishedPort>,
    pub labels: Labels,
    /// The networks that a list shows. Filters also compare `network_keys`.
    pub networks: Vec<String>,
    /// The sources of its mounts: names of volumes, and paths on the host.
    pub mounts: Vec<String>,
    /// Whether it runs a task of a service, and is not a local container.
    pub is_task: bool,
    /// Size of the writable layer. Zero unless sizes were requested.
    pub size_bytes: u64,
    /// Size of the writable layer and the image. Zero unless sizes were requested.
    pub total_size_bytes: u64,
    pub restart_count: u32,
    /// Names and IDs of its networks. Only filled in if [`Selection::needs_details`].
    pub network_keys: Vec<String>,
    /// Paths of its mounts in the container. Only filled in if [`Selection::needs_details`].
    pub mount_targets: Vec<String>,
    /// IDs and names of the images from which its image descends through `commit`.
    pub ancestors: Vec<String>,
}

impl Container {
    /// The state with its duration, as in Docker.
    pub fn status(&self, now: Timestamp) -> String {
        let age = |time| syntax::duration::rounded(now.since(time));
        let up = format!("Up {}", age(self.started));
        let code = self.exit_code;
        match self.state {
            State::Created => "Created".to_owned(),
            State::Running => match self.health.as_str() {
                "" => up,
                "starting" => format!("{up} (health: starting)"),
                health => format!("{up} ({health})"),
            },
            State::Paused => format!("{up} (Paused)"),
            State::Restarting => format!("Restarting ({code}) {} ago", age(self.finished)),
            State::Exited => format!("Exited ({code}) {} ago", age(self.finished)),
            State::Removing => "Removal In Progress".to_owned(),
            State::Dead => "Dead".to_owned(),
        }
    }
}
