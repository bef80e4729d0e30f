//! Finds causes in the messages of earlier releases, which have no fields for them.
//!
//! Such messages come from older nodes and daemons, from stored state, and through older managers,
//! which drop the fields. They are parsed when they arrive, and all other code uses the types.
//!
//! A message can end with the output of an application, but never begins with it. Every pattern is
//! therefore anchored at the start: `unhealthy container: No such container: db` is a failed health
//! check. For a new decision, add a field or a [`Reason`] instead of a pattern.

use tonic::{Code, Status};
use types::TaskId;
use types::missing::{Missing, NameKind};
use types::task::TaskCause;
use types::update::{ErrorRates, UpdateCause};

use crate::Reason;

/// The cause in the error of a failed task.
#[must_use]
pub fn task_cause(error: &str) -> Option<TaskCause> {
    if let Some(rest) = error.strip_prefix("task: non-zero exit (") {
        let (code, _) = rest.split_once(')')?;
        return code.parse().ok().map(TaskCause::Exited);
    }
    match error.split_once(": ")? {
        ("unhealthy container", _) => Some(TaskCause::Unhealthy),
        ("the container was lost", _) => Some(TaskCause::Lost),
        ("No such container", id) if id.parse::<TaskId>().is_ok() => Some(TaskCause::Missing),
        _ => None,
    }
}

/// The cause in the message of an update.
pub(crate) fn update_cause(message: &str) -> Option<UpdateCause> {
    let headline = message.split(';').next()?;
    let cause = ["update paused", "update rolled back", "rollback paused", "rollback completed"]
        .into_iter()
        .find_map(|event| headline.strip_prefix(event))?;
    if let Some(task) = cause.strip_prefix(" due to failure or early termination of task ") {
        return task.parse().ok().map(UpdateCause::TaskFailed);
    }
    if let Some(rest) = cause.strip_prefix(", because task ") {
        return rest.split(' ').next()?.parse().ok().map(UpdateCause::TaskAbandoned);
    }
    let (candidate, rest) = cause.strip_prefix(" due to errors in ")?.split_once("% of ")?;
    let (requests, stable) =
        rest.strip_suffix("%)")?.split_once(" requests to new tasks (stable: ")?;
    // The percentages have one decimal.
    let permille = |percent: &str| percent.replace('.', "").parse().ok();
    Some(UpdateCause::Errors(ErrorRates {
        requests: requests.parse().ok()?,
        candidate_permille: permille(candidate)?,
        stable_permille: permille(stable)?,
    }))
}

/// The reason for a refused request.
pub(crate) fn reason(status: &Status) -> Option<Reason> {
    let patterns = [
        (Code::FailedPrecondition, "this node is not a swarm manager", Reason::NotManager),
        (Code::NotFound, "Could not find the file", Reason::NoFile),
        (Code::NotFound, "no such volume: ", Reason::NoVolume),
    ];
    patterns.into_iter().find_map(|(code, start, reason)| {
        (status.code() == code && status.message().starts_with(start)).then_some(reason)
    })
}

/// The object that a request has not found.
pub(crate) fn missing(message: &str) -> Option<Missing> {
    match message.split_once(": ") {
        Some(("No such container", name)) => Some(Missing::new(NameKind::Container, name)),
        Some(("nothing found in stack", name)) => Some(Missing::new(NameKind::Stack, name)),
        Some(("no such volume", name)) => Some(Missing::new(NameKind::Volume, name)),
        Some(_) => None,
        None => {
            let (words, name) = message.strip_suffix(" not found")?.rsplit_once(' ')?;
            let kinds = words.split(" or ").map(NameKind::named).collect::<Option<_>>()?;
            Some(Missing { kinds, name: name.to_owned() })
        }
    }
}

/// The RPC that a daemon has denied because its version does not know it: its whole path for a
/// local user, and otherwise the end of its path.
#[must_use]
pub fn unknown_rpc(status: &Status) -> Option<&str> {
    // Users of the socket may call every known RPC, and remote operators those of the packages
    // below. These denials can therefore only mean that the RPC is unknown.
    const DENIAL_PREFIXES: [&str; 4] = [
        "a local user may not call ",
        "a remote operator may not call /swarm.containers.",
        "a remote operator may not call /swarm.daemon.v1.",
        "a remote operator may not call /swarm.local.v1.",
    ];
    DENIAL_PREFIXES.into_iter().find_map(|prefix| status.message().strip_prefix(prefix))
}

/// Whether a manager lacks an RPC that every kind of user may call in later releases.
#[must_use]
pub fn is_unknown_to_manager(status: &Status) -> bool {
    match status.code() {
        tonic::Code::Unimplemented => true,
        tonic::Code::PermissionDenied => status.message().contains(" may not call /"),
        _ => false,
    }
}

/// Whether a node has denied a request that a manager has forwarded, because it lacks the RPC.
#[must_use]
pub fn is_unknown_to_node(status: &Status) -> bool {
    status.message().starts_with("a manager may not call ")
}
