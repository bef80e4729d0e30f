//! The managers' steps in a rollback that [also returns data](types::deployment::data).

use std::collections::BTreeSet;

use store::{Action, Earlier, Kind, ObjectId, State};
use types::change_plan::{ChangePlan, ObjectEffect, ObjectPlan};
use types::deployment::data::{DataProgress, DataRollback};
use types::deployment::{DataReturn, Deployment, Outcome, ReturnedVolume};
use types::node::NodeState;
use types::service::labels::BACKUP;
use types::stack::STACK_LABEL;
use types::stack::saving::Storage;
use types::volume::is_valid_volume_name;
use types::volume_view::{VolumeState, VolumeView};
use types::{Service, ServiceId, Task, TaskState, Timestamp};
use volumes::{Volumes, hostname};

use super::draft::Draft;
use super::restore;
use super::stopped::is_stopped;
use super::target::{RollbackGoal, select};
use super::write::Recording;
use crate::api::STALE_RETRIES_MAX;
use crate::service::stack_services;
use crate::{ControlApi, Error, Invalid};

/// Maximum number of volumes in one return, which the history keeps.
const VOLUMES_MAX: usize = 500;

/// Maximum length of the ID of an entry or a snapshot, and of the name of a service.
const ID_BYTES_MAX: usize = 128;

/// A request for a rollback with data.
#[derive(Clone, Debug, Default)]
pub struct ReturnData {
    pub stack: String,
    pub to: Option<u64>,
    pub dry_run: bool,
    /// The number of the deployment for which the user has seen the plan. A dry run ignores it.
    pub present: u64,
    pub volumes: Vec<ReturnedVolume>,
}

impl ControlApi {
    /// Stores the earlier deployment with stopped services, and waits for the end of their tasks. If
    /// the present deployment is this return already, the result has its volumes and its progress.
    pub async fn stop_for_data(&self, request: ReturnData) -> Result<DataRollback, Error> {
        let name = &request.stack;
        self.check_own_stack(name)?;
        // An operator who finishes the return restores the recorded snapshots without a question.
        if self.deployer.is_some() && request.volumes.iter().any(ReturnedVolume::is_from_backup) {
            let problem = "only an operator can return a volume from a backup";
            return Err(Error::Precondition(problem.to_owned()));
        }
        let state = self.store.state();
        let (rollback, ids) = match begun(&state, name, request.to) {
            Some(rollback) => (rollback, vec![]),
            None => Box::pin(self.begin_data_return(&request)).await?,
        };
        if !request.dry_run && rollback.progress == DataProgress::Stopped {
            let removed = ids.into_iter().filter_map(|id| match id {
                ObjectId::Service(service) => Some(service),
                _ => None,
            });
            let present = stack_services(&state, name).map(|service| service.id);
            let services: BTreeSet<_> = removed.chain(present).collect();
            // Another client may have finished the return in the meantime.
            let is_over = |state: &State| !is_stopped(state, name) || have_ended(state, &services);
            self.wait_until_found(|state| is_over(state).then_some(())).await;
        }
        Ok(rollback)
    }

    async fn begin_data_return(
        &self,
        request: &ReturnData,
    ) -> Result<(DataRollback, Vec<ObjectId>), Error> {
        let ReturnData { stack: name, to, dry_run, .. } = request;
        check_list(request)?;
        let mut preview = Draft::new(self, name);
        let state = preview.before.clone();
        self.check_open_stack(&state, name)?;
        let goal = goal(&state, name, *to);
        let target = select(&state, name, goal)?.ok_or_else(|| restore::no_target(&preview))?;
        self.check_earlier_images(&self.state(), &target.objects).await?;
        let present = present_deployment(&state, name).number;
        let data = DataReturn {
            target: target.number.unwrap_or(present),
            volumes: request.volumes.clone(),
        };
        let fill_draft = |draft: &mut Draft<'_>| {
            check_present(&draft.before, name, if *dry_run { present } else { request.present })?;
            for volume in &data.volumes {
                self.check_unused(&draft.before, name, volume)?;
            }
            draft.data_return = Some(data.clone());
            restore::plan(draft, goal)
        };
        fill_draft(&mut preview)?;
        let volumes = volumes_of(&preview.state, name);
        let way_of_sets = way_of_sets(&preview.state, name);
        if let Some(way) = way_of_sets.as_ref().filter(|_| volumes.is_empty()) {
            return Err(Error::Precondition(format!("nothing was changed, because {way}")));
        }
        // The record has the volumes, so it must not follow the stop in a later transaction.
        let (mut plan, ids) =
            self.change_stack(name, *dry_run, Recording::WithServices, fill_draft).await?;
        plan.warnings.extend(way_of_sets);
        let (progress, present) = if *dry_run {
            (DataProgress::Planned, present)
        } else {
            (DataProgress::Stopped, present + 1)
        };
        let suitable = suitable_deployments(&state, name, data.target);
        Ok((DataRollback { plan, progress, present, data, suitable, volumes }, ids))
    }

    /// Starts the services that the deployment with the number `present` has stopped.
    pub async fn start_after_data(&self, name: &str, present: u64) -> Result<DataRollback, Error> {
        let mut retries = 0;
        loop {
            let state = self.store.state();
            self.check_own_stack(name)?;
            self.check_open_stack(&state, name)?;
            check_present(&state, name, present)?;
            let Some(rollback) = begun(&state, name, None) else {
                return Err(Error::Precondition(format!(
                    "another command has started stack {name}, perhaps before all data had returned"
                )));
            };
            let stopped = stack_services(&state, name).filter(|service| service.is_stopped);
            let actions: Vec<_> = stopped
                .map(|service| Action::Update(Service::clone(service).started().into()))
                .collect();
            if !actions.is_empty() {
                match self.propose(actions).await {
                    Err(Error::Stale { .. }) if retries < STALE_RETRIES_MAX => {
                        retries += 1;
                        continue;
                    }
                    result => result?,
                };
            }
            return Ok(DataRollback { progress: DataProgress::Started, ..rollback });
        }
    }

    /// Fails if the node could not exchange the volume after the stack has stopped.
    fn check_unused(
        &self,
        state: &State,
        stack: &str,
        volume: &ReturnedVolume,
    ) -> Result<(), Error> {
        let ReturnedVolume { name, node: Some(node), .. } = volume else { return Ok(()) };
        let volumes = Volumes::new(state);
        let is_outside = |service: &&Service| {
            service.spec.labels.get(STACK_LABEL).is_none_or(|own| own != stack)
        };
        let runs_there = |service: &&Service| {
            let mut tasks = state.tasks_of_service(service.id);
            tasks.any(|task| task.node_id == Some(*node) && may_run(task))
        };
        let user = volumes.services_of(name, *node).into_iter().filter(is_outside).find(runs_there);
        let obstacle = match (user, volumes.state(name, *node)) {
            (Some(_), _) if self.deployer.is_some() => {
                "a service outside of the stack uses it: an operator must stop that one".to_owned()
            }
            (Some(user), _) => format!("service {} uses it: stop that one first", user.spec.name),
            (None, VolumeState::Moving | VolumeState::Restoring) => {
                "it is being moved or restored: wait for the end of that".to_owned()
            }
            (None, _) => return Ok(()),
        };
        let hostname = hostname(state, *node);
        Err(Error::Precondition(format!(
            "volume {name} on node {hostname} cannot return, because {obstacle}"
        )))
    }
}

fn present_deployment(state: &State, name: &str) -> Deployment {
    state.stack_by_name(name).and_then(|stack| stack.deployment.clone()).unwrap_or_default()
}

fn history<'s>(state: &'s State, name: &str) -> &'s [Earlier] {
    state.stack_by_name(name).map_or(&[], |stack| state.history(ObjectId::Stack(stack.id)))
}

fn check_present(state: &State, name: &str, expected: u64) -> Result<(), Error> {
    if present_deployment(state, name).number == expected {
        return Ok(());
    }
    Err(Error::Precondition(format!(
        "stack {name} has got another deployment in the meantime: see `swarmctl stack history {name}`"
    )))
}

fn check_list(request: &ReturnData) -> Result<(), Error> {
    let count = request.volumes.len();
    if count > VOLUMES_MAX || (count == 0 && !request.dry_run) {
        let problem = format!("there must be 1 to {VOLUMES_MAX} volumes, not {count}");
        return Err(Invalid::new("Volumes", problem).into());
    }
    let is_id =
        |text: &str| text.len() <= ID_BYTES_MAX && text.bytes().all(|byte| byte.is_ascii_graphic());
    let invalid = request.volumes.iter().find(|volume| {
        !is_valid_volume_name(&volume.name) || !is_id(&volume.source) || !is_id(&volume.service)
    });
    invalid.map_or(Ok(()), |volume| {
        let problem = format!(
            "{:.70?} must be the name of a volume, and its source an ID of at most {ID_BYTES_MAX} \
             characters",
            volume.name
        );
        Err(Invalid::new("Volumes", problem).into())
    })
}

/// The present deployment, if it is the return that the request asks for. A repeated command thus
/// never goes further back, because its user cannot know how far the first one has come.
fn begun(state: &State, name: &str, to: Option<u64>) -> Option<DataRollback> {
    let present = present_deployment(state, name);
    let data = present.data.filter(|data| to.is_none_or(|number| number == data.target))?;
    let objects = stack_services(state, name).map(|service| ObjectPlan {
        kind: Kind::Service.to_string(),
        name: service.spec.name.clone(),
        effect: ObjectEffect::Keep,
        fields: vec![],
    });
    Some(DataRollback {
        plan: ChangePlan { objects: objects.collect(), ..ChangePlan::default() },
        progress: if is_stopped(state, name) {
            DataProgress::Stopped
        } else {
            DataProgress::Started
        },
        present: present.number,
        data,
        ..DataRollback::default()
    })
}

/// The goal of a plain rollback, except after one: then the data follows the program.
fn goal(state: &State, name: &str, to: Option<u64>) -> RollbackGoal {
    let restored = present_deployment(state, name).restores.and_then(|origin| {
        let same = || history(state, name).iter().filter(|old| old.deployment.origin() == origin);
        // The data was last right in the original deployment, or after a return of data to it.
        let has_own_data =
            |old: &&Earlier| old.deployment.restores.is_none() || old.deployment.data.is_some();
        let was_left_by_release = |old: &&Earlier| {
            let mut entries = history(state, name).iter().map(|next| &next.deployment);
            old.outcome == Outcome::Succeeded
                && entries
                    .any(|next| next.number == old.deployment.number + 1 && next.restores.is_none())
        };
        same().rfind(|old| has_own_data(old) || was_left_by_release(old))
    });
    let number = to.or(restored.map(|old| old.deployment.number));
    number.map_or(RollbackGoal::Earlier, RollbackGoal::Number)
}

/// The creation times of the deployments during which a copy for `target` can have been saved. A
/// change of settings saves nothing, so the following ones count until another image may have run.
fn suitable_deployments(state: &State, name: &str, target: u64) -> Vec<Timestamp> {
    let images = |entry: &Earlier| {
        let services = entry.objects()?.services.into_iter();
        Some(services.map(|spec| spec.task.container.image.to_string()).collect::<BTreeSet<_>>())
    };
    let mut entries = history(state, name).iter().skip_while(|old| old.deployment.number != target);
    let Some(first) = entries.next() else {
        return vec![present_deployment(state, name).created_at];
    };
    let own_images = images(first);
    let following = entries.take_while(|later| {
        later.outcome == Outcome::Succeeded
            && later.deployment.restores.is_none()
            && images(later) == own_images
    });
    std::iter::once(first).chain(following).map(|entry| entry.deployment.created_at).collect()
}

/// The existing volumes to which a stack writes, once for each of their services. Those of sets are
/// left out, because members that return to different moments would contradict each other.
fn volumes_of(state: &State, name: &str) -> Vec<VolumeView> {
    let volumes = Volumes::new(state);
    let mut written = volumes.written_by_stack(name);
    written.retain(|data| data.storage != Storage::Member);
    let views = stack_services(state, name).flat_map(|service| volumes.views_of(service));
    views.filter(|view| written.iter().any(|data| data.name == view.name)).collect()
}

/// How to return the data of the stack's sets, if it has any.
fn way_of_sets(state: &State, name: &str) -> Option<String> {
    let mut members = Vec::from_iter(stack_services(state, name));
    members.retain(|service| !state.set_of(service).is_empty());
    members.sort_unstable_by_key(|service| &service.spec.name);
    let way = match members.iter().find(|service| service.spec.labels.contains_key(BACKUP)) {
        Some(member) => format!(
            "select a snapshot with `swarmctl backup ls {0}`, restore it beside the set with \
             `swarmctl service restore --copy --snapshot ID {0}`, and load the data from that copy",
            member.spec.name
        ),
        None => format!(
            "no member has the label {BACKUP}, so restore a backup that the program has made"
        ),
    };
    let names = Vec::from_iter(members.iter().map(|service| service.spec.name.as_str())).join(", ");
    (!members.is_empty()).then(|| format!("the data of a set does not return ({names}): {way}"))
}

fn may_run(task: &Task) -> bool {
    task.status.state >= TaskState::Assigned && !task.status.state.is_terminal()
}

/// A node that is down never reports the end of its tasks. It cannot return a volume either.
fn have_ended(state: &State, services: &BTreeSet<ServiceId>) -> bool {
    let is_awaited = |task: &Task| {
        let node = task.node_id.and_then(|id| state.node(id));
        may_run(task) && node.is_some_and(|node| node.status.state != NodeState::Down)
    };
    !services.iter().flat_map(|id| state.tasks_of_service(*id)).any(|task| is_awaited(task))
}
