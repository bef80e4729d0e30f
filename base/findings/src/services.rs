//! Problems of services.

use std::collections::BTreeMap;

pub use proto::control::JobView;
use proto::convert::ServiceView;
use syntax::natural;
use types::container_spec::MountKind;
use types::deployment::Stage;
use types::finding::{Check, Finding};
use types::node::NodeState;
use types::reboot::PendingReboot;
use types::service::labels::ROUTE;
use types::stack::STACK_LABEL;
use types::trial::TrialState;
use types::update::UpdateState;
use types::volume::can_name;
use types::{Node, NodeId, Service, Task, TaskState, TaskStatus, Timestamp};

use crate::tasks::{failure, memory_limit, remedy, repeated_ending, restarting};
use crate::{NamedFinding, Subject, crashes, deployers, deployments, images, jobs};

const UPDATE_PAUSED: &str = "the update is paused: ";

/// Whether the findings of a service depend on its tasks.
#[must_use]
pub fn needs_tasks(view: &ServiceView) -> bool {
    lacks_tasks(view)
        || view.service.is_paused()
        || view.service.update_status.as_ref().is_some_and(|status| status.cause.is_some())
        || view.crashes >= crashes::COUNT_MIN
        || view.job.is_some_and(|job| job.has_failed || job.active_runs > 0)
}

fn lacks_tasks(view: &ServiceView) -> bool {
    view.job.is_none() && view.running_tasks < view.desired_tasks
}

/// Returns the problems of services, sorted by name.
pub(crate) fn findings(
    views: &[ServiceView],
    tasks: &[Task],
    nodes: &[Node],
    now: Timestamp,
) -> Vec<NamedFinding> {
    let mut tasks_by_service: BTreeMap<_, Vec<Task>> = views
        .iter()
        .filter(|view| needs_tasks(view))
        .map(|view| (view.service.id, vec![]))
        .collect();
    for task in tasks {
        tasks_by_service.entry(task.service_id).and_modify(|tasks| tasks.push(task.clone()));
    }
    let is_absent = |node: &&Node| {
        node.status.state != NodeState::Ready || PendingReboot::is_marked(&node.spec)
    };
    let absent_nodes: Vec<&Node> = nodes.iter().filter(is_absent).collect();
    let mut findings = vec![];
    for view in views.iter().filter(|view| !view.service.is_turned_off) {
        let service = &view.service;
        if let Some(finding) = stopped(service).or_else(|| closed(view)) {
            findings.push((Subject::of_service(service), finding));
            continue;
        }
        let tasks = tasks_by_service.remove(&service.id).unwrap_or_default();
        let missing = lacks_tasks(view).then(|| {
            let causes = [awaited_nodes(&tasks, &absent_nodes), lost_nodes(&tasks, &absent_nodes)];
            missing_tasks(service, view.running_tasks, view.desired_tasks, &tasks)
                .caused_by(causes.concat())
        });
        // A service that keeps crashing has one finding, whether its tasks run at the moment or not.
        let of_tasks = match missing {
            Some(finding) if finding.is_error => Some(finding),
            _ => crashes::finding(service, &tasks, now).or(missing),
        };
        let service_findings = of_tasks
            .into_iter()
            .chain(deployers::lacks_managers(view))
            .chain(view.job.and_then(|job| jobs::finding(service, &job, &tasks, now)))
            .chain(paused_update(service, &tasks, views))
            .chain(deployments::rolled_back(service, &tasks, now))
            .chain(misplaced_route(service))
            .chain(scaling_problem(service));
        findings.extend(service_findings.map(|finding| (Subject::of_service(service), finding)));
    }
    let services: Vec<Service> = views.iter().map(|view| view.service.clone()).collect();
    findings.extend(images::check(&services, nodes));
    findings.sort_by(|(left, _), (right, _)| natural::order(left.name(), right.name()));
    findings
}

/// The news of a release that needs a person: it waits for a promotion, is paused, or has failed and
/// was rolled back. The name of the check contains the deployment and its step, so that the next
/// release is news again.
#[must_use]
pub fn release(service: &Service, tasks: &[Task], views: &[ServiceView]) -> Option<Finding> {
    let deployment = service.present_deployment();
    let check = |state: &str| Check::Other(format!("deployment {} {state}", deployment.number));
    if service.is_turned_off {
        None
    } else if let Some(paused) = paused_update(service, tasks, views) {
        let problem = paused.problem.trim_start_matches(UPDATE_PAUSED).to_owned();
        Some(Finding { check: check("is paused"), problem, ..paused })
    } else if service.open_trial().is_some_and(|trial| trial.state == TrialState::Waiting) {
        let position = service.trial_position().unwrap_or_default();
        let remedy = format!("run `swarmctl service promote {}`", service.spec.name);
        Some(Finding::warning(check(&format!("at {position}")), "it waits for a promotion", remedy))
    } else {
        let finding = deployments::automatic_rollback(service, tasks)?;
        Some(Finding { check: check("is an automatic rollback"), ..finding })
    }
}

fn stopped(service: &Service) -> Option<Finding> {
    let stack = service.spec.labels.get(STACK_LABEL).filter(|_| service.is_stopped)?;
    let problem = format!("stack {stack} is stopped for a return of its data");
    let remedy = format!(
        "it starts when its tasks have ended; `swarmctl rollback --data {stack}` waits for that"
    );
    Some(Finding::error(Check::Volumes, problem, remedy))
}

fn closed(view: &ServiceView) -> Option<Finding> {
    let stack = view.service.spec.labels.get(STACK_LABEL).filter(|_| view.awaits_masking)?;
    let problem = format!("stack {stack} is closed, because it has a copy that is not masked yet");
    let remedy = "wait for the job of x-swarm.after-copy; if it fails, correct it and deploy again";
    Some(Finding::warning(Check::Volumes, problem, remedy))
}

/// Explains why too few tasks run. Without a task error this is only a warning, because tasks are
/// also missing during every deployment.
fn missing_tasks(service: &Service, running: u64, desired: u64, tasks: &[Task]) -> Finding {
    let name = &service.spec.name;
    let summary = format!("{running} of {desired} tasks run");
    let ps_remedy = format!("see `swarmctl service ps {name}`");
    if let Some(task) = tasks.iter().find(|task| task.is_runnable() && task.status.is_unhealthy()) {
        let problem = format!(
            "{running} of {desired} tasks are healthy: {} gets no requests, and keeps running as the member of a set: {}",
            task.name(),
            task.status.err
        );
        let remedy =
            format!("see `swarmctl service logs --tail 20 {name}`, and check the other members");
        return Finding::error(Check::Tasks, problem, remedy);
    }
    let slots = slots_without_running_task(tasks);
    // While a task waits for its restart, the error is in its predecessor, so the last two tasks of
    // a slot count. The errors of older tasks, or of another version, may have been solved long ago.
    let mut recent = slots.iter().flat_map(|slot| {
        let is_of_newest = |task: &&&Task| slot.last().is_some_and(|last| last.spec == task.spec);
        slot.iter().rev().take(2).filter(is_of_newest)
    });
    if let Some(task) = recent.find(|task| !task.status.err.is_empty()) {
        let error = &task.status.err;
        if task.status.state != TaskState::Failed {
            let problem = format!("{summary}: {}: {error}", task.name());
            return Finding::error(Check::Tasks, problem, ps_remedy);
        }
        let is_repeated =
            tasks.iter().any(|other| other.id != task.id && other.status.err == *error);
        let problem = if is_repeated {
            let ending = repeated_ending(task.status.cause, error);
            format!("{summary}: {name} {ending}{}", memory_limit(task))
        } else {
            format!("{summary}: {} {}", task.name(), failure(task))
        };
        return Finding::error(Check::Tasks, problem, remedy(service, task));
    }
    let newest_tasks = slots.iter().filter_map(|slot| slot.last());
    // A task that is still meant to run is preferred to one that has been shut down.
    let problem = match newest_tasks.max_by_key(|task| task.is_runnable()) {
        Some(task) if task.status.state == TaskState::Complete => {
            let problem = format!(
                "{summary}: {} exited with code 0, and its restart policy does not start it again",
                task.name()
            );
            let remedy = format!(
                "run `swarmctl service update --restart-condition any {name}` if it must keep running"
            );
            return Finding::warning(Check::Tasks, problem, remedy);
        }
        Some(task) => {
            let TaskStatus { state, message, .. } = &task.status;
            let detail = if message == state.as_str() { "" } else { message };
            format!("{summary}: {} is {state}: {detail}", task.name())
        }
        None => summary,
    };
    // The message of the status can be empty.
    Finding::warning(Check::Tasks, problem.trim_end_matches(": "), ps_remedy)
}

/// The absent nodes that have a volume of a task that waits for a node.
fn awaited_nodes(tasks: &[Task], absent_nodes: &[&Node]) -> Vec<NodeId> {
    let waits = |task: &&Task| task.is_runnable() && task.status.state == TaskState::Pending;
    let Some(task) = tasks.iter().find(waits) else { return vec![] };
    let is_mounted = |name: &str| {
        let mut mounts = task.spec.container.mounts.iter();
        mounts.any(|mount| mount.kind == MountKind::Volume && can_name(&mount.source, name))
    };
    let has_data = |node: &Node| {
        let mut volumes = node.description.iter().flat_map(|description| &description.volumes);
        volumes.any(|volume| !volume.is_shared && is_mounted(&volume.name))
    };
    absent_nodes.iter().filter(|node| has_data(node)).map(|node| node.id).collect()
}

/// The nodes that are down with a task of the service, unless its tasks also fail elsewhere.
fn lost_nodes(tasks: &[Task], absent_nodes: &[&Node]) -> Vec<NodeId> {
    if !restarting(tasks).is_empty() {
        return vec![];
    }
    let has_task = |node: &Node| {
        tasks.iter().any(|task| task.node_id == Some(node.id) && !task.status.state.is_terminal())
    };
    let down = absent_nodes.iter().filter(|node| node.status.state == NodeState::Down);
    down.filter(|node| has_task(node)).map(|node| node.id).collect()
}

/// The tasks of each slot in which none runs, from the oldest to the newest.
fn slots_without_running_task(tasks: &[Task]) -> Vec<Vec<&Task>> {
    let mut tasks_by_slot: BTreeMap<_, Vec<&Task>> = BTreeMap::new();
    for task in tasks.iter().filter(|task| task.desired_state < TaskState::Remove) {
        // All tasks of a global service have slot 0, so their nodes distinguish them.
        let node = if task.slot == 0 { task.node_id } else { None };
        tasks_by_slot.entry((task.slot, node)).or_default().push(task);
    }
    let mut slots: Vec<Vec<&Task>> = tasks_by_slot.into_values().collect();
    slots.retain(|slot| !slot.iter().any(|task| task.is_runnable() && task.is_healthy()));
    for slot in &mut slots {
        slot.sort_by_key(|task| task.meta.creation());
    }
    slots
}

fn paused_update(service: &Service, tasks: &[Task], views: &[ServiceView]) -> Option<Finding> {
    let name = &service.spec.name;
    let status = service.update_status.as_ref()?;
    let (summary, rollback) = match status.state {
        UpdateState::Paused => (UPDATE_PAUSED, "rollback"),
        UpdateState::RollbackPaused => ("the rollback is paused: ", "rollback --to NUMBER"),
        UpdateState::Updating
        | UpdateState::Completed
        | UpdateState::RollbackStarted
        | UpdateState::RollbackCompleted => return None,
    };
    let stack = service.spec.application();
    let retry = match (stack, service.trial) {
        (Some(stack), Some(_)) => format!("run `swarmctl stack promote {stack}`"),
        (Some(_), None) => "deploy again".to_owned(),
        (None, Some(_)) => format!("run `swarmctl service promote {name}`"),
        (None, None) => format!("run `swarmctl service update --force {name}`"),
    };
    let back = match stack {
        Some(stack) => format!("{rollback} {stack}"),
        None => format!("service {rollback} {name}"),
    };
    let remedy = blocked_remedy(service).unwrap_or_else(|| {
        format!(
            "repair the cause and {retry}, or return to earlier settings with `swarmctl {back}`"
        )
    });
    let problem = format!("{summary}{}", deployments::cause(status, tasks, views));
    Some(Finding::error(Check::Update, problem, remedy))
}

/// The remedy for a service whose dependency has failed, so that no update of its own can help.
#[must_use]
pub fn blocked_remedy(service: &Service) -> Option<String> {
    let stack =
        service.spec.labels.get(STACK_LABEL).filter(|_| service.stage() == Stage::Blocked)?;
    let retry = "repair the dependency and deploy the stack again";
    Some(match service.fallback() {
        Some(_) => format!("{retry}, or go back with `swarmctl rollback {stack}`"),
        None => retry.to_owned(),
    })
}

/// In a Compose file, one level of indentation decides whether a site has a route.
fn misplaced_route(service: &Service) -> Option<Finding> {
    let spec = &service.spec;
    (spec.task.container.labels.contains_key(ROUTE) && spec.routes().is_empty()).then(|| {
        let problem = format!("it has no route, because {ROUTE} is a label of its containers");
        let remedy = "move the label to `deploy.labels` of the Compose file, or use `--route-add`";
        Finding::warning(Check::Routes, problem, remedy)
    })
}

fn scaling_problem(service: &Service) -> Option<Finding> {
    let scaling = service.scaling.as_ref().filter(|scaling| !scaling.problem.is_empty())?;
    let remedy = format!(
        "see `swarmctl node ls`, or change the limits with `swarmctl service update --autoscale OPTIONS {}`",
        service.spec.name
    );
    Some(Finding::warning(Check::Autoscaling, &scaling.problem, remedy))
}

#[cfg(test)]
mod tests {
    use types::testing::{service, task};
    use types::update::UpdateStatus;

    use super::*;

    #[test]
    fn missing_tasks_are_explained_by_the_latest_error_of_an_empty_slot() {
        use TaskState::{Complete, Failed, Pending, Preparing, Ready, Running, Shutdown};
        // Each task is its slot, state and error, from the oldest to the newest.
        for (task_rows, is_error, expected) in [
            (vec![(1, Pending, "no suitable node")], true, "web.1: no suitable node"),
            (
                vec![(1, Complete, "")],
                false,
                "web.1 exited with code 0, and its restart policy does not start it again",
            ),
            (vec![(1, Failed, "exit 3"), (1, Ready, "")], true, "web.1 failed: exit 3"),
            (
                vec![(1, Failed, "x"), (1, Failed, "x"), (1, Ready, "")],
                true,
                "web keeps failing: x",
            ),
            (
                vec![(1, Failed, "old"), (1, Running, ""), (2, Preparing, "")],
                false,
                "web.2 is preparing",
            ),
            (
                vec![(1, Failed, "old"), (1, Shutdown, ""), (1, Preparing, "")],
                false,
                "web.1 is preparing",
            ),
        ] {
            let mut tasks = vec![];
            for (number, (slot, state, err)) in (1_u64..).zip(task_rows) {
                let mut task = task(number.into());
                task.slot = slot;
                task.meta.created_at = Timestamp(number);
                task.status.state = state;
                task.status.err = err.to_owned();
                tasks.push(task);
            }
            let found = missing_tasks(&service(1), 1, 2, &tasks);
            assert_eq!(found.problem, format!("1 of 2 tasks run: {expected}"));
            assert_eq!(found.is_error, is_error, "{expected}");
        }
    }

    #[test]
    fn error_of_a_withdrawn_version_does_not_explain_a_starting_task() {
        let mut crashed = task(1);
        crashed.status.state = TaskState::Failed;
        crashed.status.err = "exit 1".to_owned();
        std::sync::Arc::make_mut(&mut crashed.spec).container.image = "web:broken".into();
        let mut starting = task(2);
        starting.slot = crashed.slot;
        starting.meta.created_at = crashed.meta.created_at.plus(std::time::Duration::from_secs(1));
        starting.status.state = TaskState::Preparing;
        let found = missing_tasks(&service(1), 0, 1, &[crashed, starting]);
        assert!(!found.is_error && found.problem.ends_with("is preparing"), "{found:?}");
    }

    #[test]
    fn route_among_the_labels_of_containers_is_reported() {
        let mut web = service(1);
        assert_eq!(misplaced_route(&web), None);
        let container = &mut std::sync::Arc::make_mut(&mut web.spec.task).container;
        container.labels.insert(ROUTE.to_owned(), "web.test".to_owned());
        assert!(misplaced_route(&web).is_some());
        web.spec.set_routes(&["web.test".parse().unwrap()]);
        assert_eq!(misplaced_route(&web), None);
    }

    #[test]
    fn pending_task_awaits_only_the_node_with_its_volume() {
        let node = |number, name: &str| {
            let mut node = Node::new(NodeId::from_number(number));
            let volume = types::node::NodeVolume { name: name.to_owned(), ..Default::default() };
            node.description.get_or_insert_default().volumes.push(volume);
            node
        };
        let nodes = [&node(1, "other"), &node(2, "data")];
        for (state, expected) in
            [(TaskState::Pending, vec![nodes[1].id]), (TaskState::Failed, vec![])]
        {
            let mut task = task(1);
            task.status.state = state;
            let mount = types::container_spec::Mount {
                kind: MountKind::Volume,
                source: "data".to_owned(),
                ..Default::default()
            };
            std::sync::Arc::make_mut(&mut task.spec).container.mounts.push(mount);
            assert_eq!(awaited_nodes(&[task], &nodes), expected);
        }
    }

    #[test]
    fn paused_update_of_an_application_leads_to_its_rollback() {
        let mut web = service(1);
        web.spec.labels.insert(STACK_LABEL.to_owned(), "shop".to_owned());
        std::sync::Arc::make_mut(&mut web.spec.task).compose.get_or_insert_default();
        web.update_status = Some(UpdateStatus::begin(UpdateState::Paused, Timestamp(1)));
        let remedy = paused_update(&web, &[], &[]).unwrap().remedy;
        assert!(remedy.contains("deploy again") && remedy.ends_with("`swarmctl rollback shop`"));
    }

    #[test]
    fn only_paused_updates_are_reported() {
        for (state, expected) in [
            (UpdateState::Paused, Some("`swarmctl service rollback web`")),
            (UpdateState::RollbackPaused, Some("`swarmctl service rollback --to NUMBER web`")),
            (UpdateState::Updating, None),
            (UpdateState::RollbackCompleted, None),
        ] {
            let mut web = service(1);
            web.update_status = Some(UpdateStatus { state, ..UpdateStatus::default() });
            match (paused_update(&web, &[], &[]), expected) {
                (Some(found), Some(command)) => {
                    assert!(found.remedy.ends_with(command), "{found:?}");
                }
                (None, None) => {}
                (found, _) => panic!("{state:?}: {found:?}"),
            }
        }
    }

    #[test]
    fn lost_node_only_explains_missing_tasks_that_do_not_fail() {
        let mut node = types::testing::node(1);
        node.status.state = NodeState::Down;
        let mut tasks = [1, 2, 3].map(task);
        tasks[0] = Task { slot: 2, node_id: Some(node.id), ..task(1) };
        assert_eq!(lost_nodes(&tasks, &[&node]), [node.id]);
        tasks[1].status.state = TaskState::Failed;
        tasks[2].meta.created_at = Timestamp(1);
        assert_eq!(lost_nodes(&tasks, &[&node]), []);
    }
}
