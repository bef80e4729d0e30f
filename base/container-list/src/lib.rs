//! Lists of containers as in Docker: which ones a user selects, and the texts of their states.

mod selection;

use proto::local::{Container, State};
use types::Timestamp;

pub use selection::{InvalidSelection, Selection};

/// Whether a container has a process, or will have one again.
pub fn is_running(container: &Container) -> bool {
    matches!(
        container.state(),
        State::Running | State::Paused | State::Restarting
    )
}

/// The name of a state in filters and templates.
pub fn state(state: State) -> &'static str {
    match state {
        State::Created => "created",
        State::Running => "running",
        State::Paused => "paused",
        State::Restarting => "restarting",
        State::Exited => "exited",
        State::Removing => "removing",
        State::Dead => "dead",
    }
}

/// The state with its duration, as in Docker.
pub fn status(container: &Container, now: Timestamp) -> String {
    let since = |at| syntax::duration::rounded(now.since(Timestamp(at)));
    let up = format!("Up {}", since(container.started));
    let code = container.exit_code;
    match container.state() {
        State::Created => "Created".to_owned(),
        State::Running => match container.health.as_str() {
            "" => up,
            "starting" => format!("{up} (health: starting)"),
            health => format!("{up} ({health})"),
        },
        State::Paused => format!("{up} (Paused)"),
        State::Restarting => format!("Restarting ({code}) {} ago", since(container.finished)),
        State::Exited => format!("Exited ({code}) {} ago", since(container.finished)),
        State::Removing => "Removal In Progress".to_owned(),
        State::Dead => "Dead".to_owned(),
    }
}
