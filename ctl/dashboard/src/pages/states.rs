//! Names, roles and states of tasks, nodes and services. Most states are rendered as badges.

use maud::{Html, html};
use report::{NodeView, ServiceView, Snapshot};
use types::finding::Check;
use types::node::{Availability, NodeState};
use types::{Task, TaskState};

use crate::parts::{Tone, badge};

/// The color and the text of a task's state, for a badge or a tile.
pub(super) fn task(swarm: &Snapshot, task: &Task) -> (Tone, String) {
    if swarm.is_lost(task) {
        return (Tone::Bad, "lost".to_owned());
    }
    if task.status.state == TaskState::Running && task.desired_state >= TaskState::Shutdown {
        return (Tone::Quiet, "stopping".to_owned());
    }
    if task.status.is_unhealthy() {
        return (Tone::Bad, "unhealthy".to_owned());
    }
    if swarm.restarting.contains(&task.id) {
        return (Tone::Warning, "restarting".to_owned());
    }
    let tone = match task.status.state {
        TaskState::Running => Tone::Good,
        TaskState::Failed | TaskState::Rejected => Tone::Bad,
        state if state.is_terminal() => Tone::Quiet,
        // The task has not started yet. An error at this stage explains why it waits.
        _ if task.status.err.is_empty() => Tone::Busy,
        _ => Tone::Warning,
    };
    (tone, task.status.state.to_string())
}

/// Like [`task`], for a tile. If all tiles of a failing service were green, it would look fine.
pub(super) fn tile(swarm: &Snapshot, shown: &Task) -> (Tone, String) {
    let is_complete = |view: &ServiceView| view.running >= view.desired;
    let (tone, state) = task(swarm, shown);
    match trouble(swarm, &shown.service_name) {
        Some((Tone::Bad, word))
            if tone == Tone::Good
                && swarm.service(&shown.service_name).is_some_and(is_complete) =>
        {
            (Tone::Bad, word.to_owned())
        }
        Some(_) | None => (tone, state),
    }
}

/// The name of a task. A task of a global service (slot 0) is named only after its service.
pub(super) fn task_name(swarm: &Snapshot, task: &Task) -> String {
    if task.slot == 0 {
        return task.service_name.clone();
    }
    report::tasks::name(swarm.service(&task.service_name).map(|view| &view.service), task)
}

pub(super) fn node(view: &NodeView) -> Html {
    let state = view.node.status.state;
    let availability = view.node.spec.availability;
    let tone = match state {
        NodeState::Ready if view.node.status.is_isolated() => Tone::Bad,
        NodeState::Ready => Tone::Good,
        NodeState::Down => Tone::Bad,
        NodeState::Unknown | NodeState::Disconnected => Tone::Warning,
    };
    html! {
        (badge(tone, &view.node.status.summary()))
        @if availability != Availability::Active {
            " " (badge(Tone::Quiet, &availability.to_string()))
        }
    }
}

/// The worst failure of a service, whatever the number of its running tasks is.
fn trouble(swarm: &Snapshot, service: &str) -> Option<(Tone, &'static str)> {
    let own = swarm.findings.iter().filter(|(subject, _)| subject.is_service(service));
    let troubles = own.filter_map(|(_, finding)| {
        let word = match finding.check {
            Check::Requests => "requests fail",
            Check::Tasks | Check::Job => "failing",
            Check::Deployment if finding.is_error => "failing",
            Check::Deployment => "rolled back",
            _ => return None,
        };
        Some((finding.is_error, word))
    });
    let (is_error, word) = troubles.max()?;
    Some((if is_error { Tone::Bad } else { Tone::Warning }, word))
}

/// A badge that only looks fine if none of these services has trouble.
fn badge_of<'a>(
    swarm: &Snapshot,
    services: impl IntoIterator<Item = &'a str>,
    tone: Tone,
    text: &str,
) -> Html {
    let troubles = services.into_iter().filter_map(|service| trouble(swarm, service));
    match troubles.max_by_key(|(tone, _)| matches!(tone, Tone::Bad)) {
        Some((worse, word)) if !matches!(tone, Tone::Bad | Tone::Warning) => {
            badge(worse, &format!("{text}, {word}"))
        }
        Some(_) | None => badge(tone, text),
    }
}

/// The running and desired tasks of one or more services.
pub(super) fn replicas<'a>(
    swarm: &Snapshot,
    services: impl IntoIterator<Item = &'a str>,
    running: u64,
    desired: u64,
) -> Html {
    let tone = match (running, desired) {
        (_, 0) => Tone::Quiet,
        (0, _) => Tone::Bad,
        _ if running < desired => Tone::Warning,
        _ => Tone::Good,
    };
    badge_of(swarm, services, tone, &format!("{running} of {desired}"))
}

pub(super) fn stopped() -> Html {
    badge(Tone::Quiet, report::services::STOPPED)
}

pub(super) fn service(swarm: &Snapshot, view: &ServiceView) -> Html {
    let own_badge = |tone, text: &str| badge_of(swarm, [view.name()], tone, text);
    if view.service.is_turned_off {
        return stopped();
    }
    let stable = [view.running, view.desired];
    if let Some(counts) = report::services::trial_counts(&view.service, stable, &swarm.tasks) {
        return own_badge(
            if view.running < view.desired { Tone::Warning } else { Tone::Good },
            &counts,
        );
    }
    match &view.job {
        Some(job) if job.runs.active_runs > 0 => own_badge(Tone::Busy, &job.status),
        Some(job) if job.runs.has_failed => badge(Tone::Bad, &job.status),
        Some(job) if view.service.awaits_first_run() => badge(Tone::Quiet, &job.status),
        Some(job) => badge(Tone::Good, &job.status),
        None => replicas(swarm, [view.name()], view.running, view.desired),
    }
}

/// The state of an unfinished update; `None` if there is no update, or if it has completed.
pub(super) fn update(view: &ServiceView) -> Option<Html> {
    let tone = if view.service.is_paused() { Tone::Bad } else { Tone::Busy };
    Some(badge(tone, &report::services::release(&view.service)?))
}

#[cfg(test)]
mod tests {
    use report::Subject;
    use types::finding::Finding;
    use types::testing;

    use super::*;

    #[test]
    fn failing_service_is_not_green_although_its_tasks_run() {
        let view = ServiceView {
            service: testing::service(1),
            running: 1,
            desired: 1,
            updated: 0,
            crashes: 0,
            job: None,
        };
        let mut swarm = Snapshot { services: vec![view], ..Snapshot::default() };
        let mut running = testing::task(1);
        running.status.state = TaskState::Running;
        for (finding, tone, text, is_tile_green) in [
            (Finding::warning(Check::Backup, "", ""), Tone::Good, "1 of 1", true),
            (
                Finding::warning(Check::Deployment, "", ""),
                Tone::Warning,
                "1 of 1, rolled back",
                true,
            ),
            (Finding::error(Check::Tasks, "", ""), Tone::Bad, "1 of 1, failing", false),
            (Finding::error(Check::Requests, "", ""), Tone::Bad, "1 of 1, requests fail", false),
        ] {
            swarm.findings = vec![(Subject::Service("web".to_owned()), finding)];
            assert_eq!(
                service(&swarm, &swarm.services[0]).into_string(),
                badge(tone, text).into_string()
            );
            assert_eq!(tile(&swarm, &running).0 == Tone::Good, is_tile_green, "{text}");
        }
    }
}
