//! The managers' steps in a rollback that [also returns data](types::deployment::data).

mod copy;
mod history;
mod moves;

use std::sync::Arc;

use scheduler::moves_of_return;
use store::{Action, Kind, Propose, State};
use types::Cluster;
use types::backup::PathRefusal;
use types::change_plan::{ChangePlan, ObjectEffect, ObjectPlan};
use types::container_spec::clean_path;
use types::deployment::ReturnOrder;
use types::deployment::data::{DataProgress, DataRollback};
use types::deployment::{DataReturn, ReturnedVolume};
use types::volume::is_valid_volume_name;
use types::volume_move::{MovePhase, VolumeMove};
use volumes::Volumes;

use self::history::{goal, present_deployment, recorded, suitable_deployments};
use super::draft::Draft;
use super::restore;
use super::stopped::is_stopped;
use super::target::{RollbackGoal, select};
use super::write::Recording;
use crate::service::stack_services;
use crate::{ControlApi, Error, Invalid};

/// Maximum number of copies of one deployment, which the history keeps.
const COPIES_MAX: usize = 500;

/// Maximum length of the ID of an entry or a snapshot, and of the name of a service.
const ID_BYTES_MAX: usize = 128;

/// A request for a rollback with data.
#[derive(Clone, Debug, Default)]
pub struct ReturnData {
    pub stack: String,
    pub to: Option<u64>,
    pub dry_run: bool,
    /// A random number. A repeated request gets the progress of its return, or its error.
    pub attempt: u64,
    /// The number of the deployment for which the user has seen the plan. A dry run ignores it.
    pub present: u64,
    pub volumes: Vec<ReturnedVolume>,
    /// The stack whose data is copied instead. The `volumes` then have its names.
    pub source: Option<String>,
}

impl ControlApi {
    /// Stores the moves of a return, which the leader completes. If the stack has begun or made this
    /// return already, the result has its progress.
    pub async fn return_data(&self, request: ReturnData) -> Result<DataRollback, Error> {
        let ReturnData { stack: name, to, dry_run, attempt, .. } = &request;
        self.check_own_stack(name)?;
        if self.deployer.is_some() && request.volumes.iter().any(ReturnedVolume::is_from_backup) {
            let problem = "only an operator can return a volume from a backup";
            return Err(Error::Precondition(problem.to_owned()));
        }
        if let Some(source) = &request.source {
            return Box::pin(self.copy_data(source, &request)).await;
        }
        if let Some(rollback) = begun(&self.store.state(), &request)? {
            return Ok(rollback);
        }
        check_request(&request)?;
        let mut preview = Draft::new(self, name);
        let state = preview.before.clone();
        self.check_open_stack(&state, name)?;
        let goal = goal(&state, name, *to);
        let target = select(&state, name, goal)?.ok_or_else(|| restore::no_target(&preview))?;
        self.check_earlier_images(&self.state(), &target.objects).await?;
        let present = present_deployment(&state, name).number;
        let target = target.number.unwrap_or(present);
        let order = ReturnOrder { target, ..self.order(&request, present) };
        let fill_draft = |draft: &mut Draft<'_>| stop_with_earlier_specs(draft, &order);
        fill_draft(&mut preview)?;
        let (plan, _) = self.change_stack(name, true, Recording::WithServices, fill_draft).await?;
        let model = Volumes::new(&preview.state);
        let written = model.written_by_stack(name);
        // The snapshots of a set's members are from different moments, and contradict each other.
        let single =
            stack_services(&preview.state, name).filter(|own| preview.state.set_of(own).is_empty());
        let views = single.flat_map(|service| model.views_of(service));
        let volumes = views.filter(|view| written.iter().any(|data| data.name == view.name));
        let rollback = DataRollback {
            plan,
            progress: if *dry_run { DataProgress::Planned } else { DataProgress::Copying },
            attempt: *attempt,
            present,
            data: data_of(&order),
            recorded: recorded(&state, name, order.target),
            suitable: suitable_deployments(&state, name, order.target),
            volumes: volumes.collect(),
            written,
        };
        self.check_paths(&order, &rollback)?;
        moves::plan(&preview, &order)?;
        if !dry_run {
            self.store_moves(&order).await?;
        }
        Ok(rollback)
    }

    /// The order of a request, for a stack that keeps its `present` deployment.
    fn order(&self, request: &ReturnData, present: u64) -> ReturnOrder {
        ReturnOrder {
            stack: request.stack.clone(),
            attempt: request.attempt,
            present: if request.dry_run { present } else { request.present },
            target: present,
            author: self.author.as_deref().cloned(),
            deployer: self.deployer.as_deref().cloned(),
            copies: request.volumes.clone(),
            source: request.source.clone(),
        }
    }

    /// A deployer must not replace paths of a machine that its stack does not write.
    fn check_paths(&self, order: &ReturnOrder, rollback: &DataRollback) -> Result<(), Error> {
        let saved = rollback.recorded.iter().flat_map(|saving| &saving.copies);
        let is_foreign = |copy: &&ReturnedVolume| {
            copy.name.starts_with('/') && !saved.clone().any(|own| own == *copy)
        };
        match order.copies.iter().find(is_foreign).filter(|_| self.deployer.is_some()) {
            Some(copy) => {
                let problem = format!("the stack has not saved {:.70?}", copy.name);
                Err(Invalid::new("Volumes", problem).into())
            }
            None => Ok(()),
        }
    }

    async fn store_moves(&self, order: &ReturnOrder) -> Result<(), Error> {
        self.propose_with_retries(|| {
            let mut draft = Draft::new(self, &order.stack);
            if under_way(&draft.before, &order.stack).is_some() {
                let problem = "another return of the stack has just begun: repeat the command";
                return Err(Error::Precondition(problem.to_owned()));
            }
            stop_with_earlier_specs(&mut draft, order)?;
            let mut cluster = Cluster::clone(draft.before.cluster().ok_or(Error::NotReady)?);
            cluster.volume_moves.extend(moves::plan(&draft, order)?);
            Ok((vec![Action::Update(cluster.into())], ()))
        })
        .await
    }
}

/// The leader's step that stops a stack once the nodes have the duplicates for its return.
pub struct StackStopper(ControlApi);

impl StackStopper {
    #[must_use]
    pub fn new(api: &ControlApi, proposer: Arc<dyn Propose>) -> Self {
        Self(ControlApi { proposer, ..api.clone() })
    }

    /// Stops one stack, or cancels its return if the earlier specs are no longer valid.
    ///
    /// # Errors
    /// If the store has taken neither change, so that the step is still due.
    #[boxed::future]
    pub async fn step(&self) -> Result<(), Error> {
        let state = self.0.store.state();
        let Some(part) = scheduler::prepared_return(&state) else { return Ok(()) };
        let order = whole_order(&state, part);
        let api = ControlApi {
            author: order.author.clone().map(Arc::new),
            deployer: order.deployer.clone().map(Arc::new),
            source: order.source.clone(),
            ..self.0.clone()
        };
        let fill_draft = |draft: &mut Draft<'_>| {
            let mut cluster = Cluster::clone(draft.before.cluster().ok_or(Error::NotReady)?);
            let is_own = |moving: &&mut VolumeMove| {
                moving.return_order().is_some_and(|own| own.attempt == order.attempt)
            };
            for moving in cluster.volume_moves.iter_mut().filter(is_own) {
                if moving.phase != MovePhase::Copying {
                    return Err(Error::Precondition("the return was canceled".to_owned()));
                }
                moving.phase = MovePhase::Stopping;
                moving.changed_at = draft.now;
            }
            stop_with_earlier_specs(draft, &order)?;
            draft.apply(Action::Update(cluster.into()))
        };
        // The record has the volumes, so it must not follow the stop in a later transaction.
        match api.change_stack(&order.stack, false, Recording::WithServices, fill_draft).await {
            Ok(_) => Ok(()),
            Err(error @ (Error::Propose(_) | Error::Stale { .. } | Error::NotReady)) => Err(error),
            Err(error) => {
                let now = self.0.system.now();
                let text = error.to_string();
                let cancel = |cluster: &mut Cluster| {
                    scheduler::cancel_return(&mut cluster.volume_moves, order.attempt, &text, now);
                    Ok(())
                };
                self.0.change_cluster(cancel).await
            }
        }
    }
}

fn stop_with_earlier_specs(draft: &mut Draft<'_>, order: &ReturnOrder) -> Result<(), Error> {
    let name = &order.stack;
    if present_deployment(&draft.before, name).number != order.present {
        return Err(Error::Precondition(format!(
            "stack {name} has got another deployment in the meantime: see `swarmctl stack history \
             {name}`"
        )));
    }
    draft.data_return = Some(data_of(order));
    if let Some(source) = &order.source {
        copy::stop_and_close(draft, source);
        return Ok(());
    }
    let has_history = order.target > 0;
    restore::plan(
        draft,
        if has_history { RollbackGoal::Number(order.target) } else { RollbackGoal::Earlier },
    )
}

fn data_of(order: &ReturnOrder) -> DataReturn {
    DataReturn { target: order.target, volumes: order.copies.clone() }
}

/// The order of one move, with the copies of all moves of its return.
fn whole_order(state: &State, part: &ReturnOrder) -> ReturnOrder {
    let parts = moves_of_return(state, part.attempt).filter_map(VolumeMove::return_order);
    ReturnOrder { copies: parts.flat_map(|other| other.copies.clone()).collect(), ..part.clone() }
}

fn under_way<'s>(state: &'s State, name: &str) -> Option<&'s VolumeMove> {
    let mut open = state.volume_moves().iter().filter(|moving| !moving.phase.is_decided());
    open.find(|moving| moving.return_order().is_some_and(|order| order.stack == name))
}

fn check_request(request: &ReturnData) -> Result<(), Error> {
    if request.attempt == 0 {
        return Err(Invalid::new("Attempt", "it must be a random number: upgrade swarmctl").into());
    }
    if request.volumes.is_empty() && !request.dry_run {
        return Err(Invalid::new("Volumes", "there must be at least one").into());
    }
    check_copies(&request.volumes)
}

pub(super) fn check_copies(copies: &[ReturnedVolume]) -> Result<(), Error> {
    let count = copies.len();
    if count > COPIES_MAX {
        let problem = format!("there can be at most {COPIES_MAX} copies, not {count}");
        return Err(Invalid::new("Volumes", problem).into());
    }
    let is_id =
        |text: &str| text.len() <= ID_BYTES_MAX && text.bytes().all(|byte| byte.is_ascii_graphic());
    let is_path = |name: &str| {
        name.starts_with('/') && clean_path(name) == name && PathRefusal::of(name).is_none()
    };
    let invalid = copies.iter().find(|copy| {
        let is_name = is_valid_volume_name(&copy.name) || is_path(&copy.name);
        !is_name || !is_id(&copy.source) || !is_id(&copy.service)
    });
    invalid.map_or(Ok(()), |copy| {
        let problem = format!(
            "{:.70?} must be the name of a volume or a path with data, and its source an ID of at \
             most {ID_BYTES_MAX} characters",
            copy.name
        );
        Err(Invalid::new("Volumes", problem).into())
    })
}

/// The return of this attempt, or else one that is under way, or else the present deployment if it
/// is a return and the request names no other. A repeated command thus never goes further back,
/// because its user cannot know how far the first one has come.
fn begun(state: &State, request: &ReturnData) -> Result<Option<DataRollback>, Error> {
    let ReturnData { stack: name, to, attempt, .. } = request;
    let present = present_deployment(state, name);
    let objects = stack_services(state, name).map(|service| ObjectPlan {
        kind: Kind::Service.to_string(),
        name: service.spec.name.clone(),
        effect: ObjectEffect::Keep,
        fields: vec![],
    });
    let finished = DataRollback {
        plan: ChangePlan { objects: objects.collect(), ..ChangePlan::default() },
        progress: DataProgress::Started,
        attempt: *attempt,
        present: present.number,
        ..DataRollback::default()
    };
    let own = moves_of_return(state, *attempt).next();
    let found = own
        .or_else(|| under_way(state, name))
        .and_then(|moving| Some((moving, moving.return_order()?)));
    let Some((moving, part)) = found.filter(|(_, part)| part.stack == *name) else {
        let data = present.data.filter(|_| to.is_none() && !is_stopped(state, name));
        return Ok(data.map(|data| DataRollback { data, ..finished }));
    };
    if own.is_none() && to.is_some_and(|number| number != part.target) {
        let problem =
            format!("stack {name} is returning to deployment {}: wait for that", part.target);
        return Err(Error::Precondition(problem));
    }
    let progress = match moving.phase {
        MovePhase::Copying => DataProgress::Copying,
        MovePhase::Stopping => DataProgress::Stopped,
        MovePhase::Switched => DataProgress::Started,
        MovePhase::Canceled => {
            let problem = format!("the data of stack {name} stays as it is: {}", moving.error);
            return Err(Error::Precondition(problem));
        }
    };
    let data = data_of(&whole_order(state, part));
    Ok(Some(DataRollback { progress, attempt: part.attempt, data, ..finished }))
}
