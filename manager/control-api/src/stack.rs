//! Deploys, rolls back and removes stacks: all objects of an application, completely or not at all.
//!
//! A [`Draft`] applies each change to a copy of the state, where the next ones see its result. So
//! the methods for single objects also validate those of a stack, which can refer to each other.
//! The actions are then written against the versions that were read. After a concurrent change, a
//! new draft starts.
//!
//! All objects are written in one transaction. If that is too large, networks, secrets and configs
//! are written earlier and removals later, which is safe because they start nothing.

mod ancestry;
mod builds;
mod contents;
mod data;
mod defaults;
mod deploy;
mod draft;
mod expiry;
mod history;
mod home;
mod images;
mod inputs;
mod moves;
mod outdated;
mod previous;
mod promotion;
mod restore;
mod rules;
mod saving;
mod sequence;
mod sets;
mod sources;
mod stopped;
mod switch;
mod target;
mod unnamed;
mod write;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use store::{Action, ObjectId, State};
use types::change_plan::{ChangePlan, ObjectEffect, ObjectPlan};
use types::deployment::Commit;
use types::deployment::release::UpdateDefaults;
use types::node::NodeState;
use types::risk::Risk;
use types::stack::FileNotes;
use types::stack::builds::BuildRecord;
use types::stack::home::Survey;
use types::{NodeId, StackSpec};

use crate::api::STALE_RETRIES_MAX;
use crate::content::Vault;
use crate::risks::{Ending, consent};
use crate::{ControlApi, Error, Invalid};

pub use data::{ReturnData, StackStopper};
use draft::{Changes, Draft};
use inputs::Inputs;
pub use moves::StackMovePlan;
pub use outdated::OutdatedImage;
pub use rules::StackRules;
pub use saving::SavingRequest;
pub use target::RollbackGoal;
use write::{Recording, Transactions};

/// A deployment of a stack.
#[derive(Clone, Debug, Default)]
pub struct DeployStack {
    /// The content of each secret is sealed with [`ControlApi::seal_key`] for the secret's name.
    pub spec: StackSpec,
    /// Whether to remove objects of the stack that the spec does not contain.
    pub prune: bool,
    /// Only determine what would change.
    pub dry_run: bool,
    pub images: ResolveImages,
    /// Credentials by registry, as JSON that is sealed with [`ControlApi::seal_key`].
    pub credentials: BTreeMap<String, Vec<u8>>,
    /// Store the credentials with the services, so that their nodes can use them.
    pub store_credentials: bool,
    /// Convert the stack if the services of the spec have other rules than it has.
    pub changes_rules: bool,
    /// The nodes to which the client has sent files, as a dry run has selected them.
    pub volume_nodes: BTreeMap<String, NodeId>,
    /// The risks that the user has seen in a dry run. They count as accepted.
    pub accepted_risks: Vec<Risk>,
    /// The builds of the images in the spec, including those that the client has not repeated.
    pub builds: Vec<BuildRecord>,
    pub commit: Option<Commit>,
    /// Stored for the next deployment, even if nothing else changes.
    pub notes: FileNotes,
    pub saving: SavingRequest,
    /// The services that are deployed as with [`ResolveImages::Changed`].
    pub kept_images: BTreeSet<String>,
    /// By the name of the service. A service without an entry has exactly the settings of its spec.
    pub update_defaults: BTreeMap<String, UpdateDefaults>,
    /// The services whose images must come from their registries, if their tags are looked up.
    pub pulled_images: BTreeSet<String>,
    /// The key of the node for a new stack with Compose's rules.
    pub node: Option<String>,
    /// Ignored for a deployer, which cannot ask the nodes.
    pub survey: Survey,
    /// The stack whose images the services get. A service whose image the files build has none.
    pub images_from: Option<String>,
    /// Replaces the time for which the stack stays after each deployment. Zero means forever.
    pub lifetime: Option<Duration>,
}

/// Which images are pinned to the digest that their tag has now.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ResolveImages {
    #[default]
    Always,
    /// Only images whose name in the compose files has changed since the last deployment.
    Changed,
    Never,
}

impl ControlApi {
    /// Creates and updates the objects of a stack. Returns them in the order of the compose files,
    /// with the fields of the updated ones. A dry run adds those of new ones, and the effects on tasks.
    ///
    /// # Errors
    /// [`Error::Objects`] lists everything that is invalid. Nothing changed then.
    pub async fn deploy_stack(&self, mut request: DeployStack) -> Result<ChangePlan, Error> {
        let commit = request.commit.take();
        if let Some(invalid) = commit.as_ref().filter(|commit| !commit.is_valid()) {
            let problem = format!("{:.70?} must have 40 or 64 hexadecimal digits", invalid.hash);
            return Err(Invalid::new("Commit", problem).into());
        }
        write::check_size(&self.state(), &request.spec.services)?;
        let source = request.images_from.clone();
        let promotion = self.promote_images(&mut request, commit).await?;
        let builds = request.builds.clone();
        let lifetime = expiry::prepare(&self.store.state(), &mut request)?;
        let takeover = self.confine_request(&mut request.spec)?;
        let name = request.spec.name.clone();
        let dry_run = request.dry_run;
        let saving = std::mem::take(&mut request.saving);
        let accepted_risks = std::mem::take(&mut request.accepted_risks);
        let mut notes = std::mem::take(&mut request.notes);
        notes.truncate();
        let cluster_has_key = !self.stored_cluster()?.content_key.is_empty();
        let mut inputs = Inputs::read(self, request, &promotion.images).await?;
        // The vault, which encrypts for the store, only has a key if the stack needs one.
        let needs_key = inputs.vault.key().is_ok();
        if !dry_run && !cluster_has_key && needs_key {
            // That key is a temporary one, because the cluster has none yet. Validate with it
            // first, so that an invalid stack does not even create the real one.
            let mut draft = Draft::new(self, &name);
            deploy::plan(&mut draft, &inputs)?;
            draft.finish()?;
            inputs.vault = Vault::new(Some(self.store_key().await?));
        }
        let fill_draft = |draft: &mut Draft<'_>| {
            draft.accepted_risks.clone_from(&accepted_risks);
            draft.notes.clone_from(&notes);
            draft.new_builds.clone_from(&builds);
            draft.changes.risks = takeover.risks.iter().chain(&promotion.risk).cloned().collect();
            expiry::plan(draft, lifetime);
            deploy::plan(draft, &inputs)?;
            saving.apply(draft, dry_run)
        };
        let api = Self { commit: promotion.commit.clone(), source, ..self.clone() };
        let (plan, _ids) =
            api.change_stack(&name, dry_run, Recording::WithServices, fill_draft).await?;
        let warnings =
            [inputs.warnings, promotion.warnings, takeover.warnings, plan.warnings].concat();
        Ok(ChangePlan { warnings, ..plan })
    }

    /// Restores the objects of an earlier deployment.
    pub async fn roll_back_stack(
        &self,
        name: &str,
        goal: impl Into<RollbackGoal>,
        dry_run: bool,
    ) -> Result<ChangePlan, Error> {
        self.check_own_stack(name)?;
        let state = self.state();
        let goal: RollbackGoal = goal.into();
        // If the stack has no earlier deployment, `restore::plan` reports that below.
        if let Some(target) = target::select(&state, name, goal)? {
            self.check_earlier_images(&state, &target.objects).await?;
        }
        let fill_draft = |draft: &mut Draft<'_>| restore::plan(draft, goal);
        let (plan, _ids) =
            self.change_stack(name, dry_run, Recording::AfterRemovals, fill_draft).await?;
        Ok(plan)
    }

    /// Removes all objects of a stack. Its networks are removed later, when no task uses them. With
    /// `waits`, returns only after its tasks and networks are gone, or only wait for nodes that are down.
    pub async fn remove_stack(&self, name: &str, waits: bool) -> Result<ChangePlan, Error> {
        let dry_run = false;
        let fill_draft = |draft: &mut Draft<'_>| {
            let ids = draft.before.services_of_stack(name).map(|service| service.id).collect();
            draft.changes.risks = self.risks_of_ending(&draft.before, &ids, Ending::Plain);
            let removed = Vec::from_iter(draft.before.services_of_stack(name).map(AsRef::as_ref));
            draft.changes.risks.extend(self.accept_removal(&removed)?);
            draft.remove_whole_stack();
            sequence::warn_of_interruptions(draft);
            Ok(())
        };
        let (mut plan, ids) =
            self.change_stack(name, dry_run, Recording::WithServices, fill_draft).await?;
        if waits {
            for node in self.wait_until_found(|state| nodes_left_to_clean(state, &ids)).await {
                plan.warnings.push(format!(
                    "node {node} is down: the stack's tasks on it, and their networks, are only \
                     removed when it returns or is removed"
                ));
            }
        }
        Ok(plan)
    }

    /// Fills a draft and writes it, again after a concurrent change. Returns the changes and,
    /// except in a dry run, the IDs of the objects. If the change needs several transactions,
    /// `recording` decides which of them records the deployment.
    async fn change_stack(
        &self,
        name: &str,
        dry_run: bool,
        recording: Recording,
        fill_draft: impl Fn(&mut Draft<'_>) -> Result<(), Error>,
    ) -> Result<(ChangePlan, Vec<ObjectId>), Error> {
        let mut retries = 0;
        // The last rejected attempt. Its earlier transactions may have completed some removals.
        let mut attempted = Changes::default();
        loop {
            let mut draft = Draft::new(self, name);
            self.check_open_stack(&draft.before, name)?;
            fill_draft(&mut draft)?;
            if draft.problems.is_empty() && draft.keeps_rollback_data {
                self.check_planned_stack(&draft.state, name, draft.stage)?;
                draft.add_risks();
                // A return of data has its own question, and must not stop halfway.
                if !dry_run && draft.data_return.is_none() {
                    consent::check(&draft.changes.risks)?;
                }
            }
            let before = draft.before.clone();
            let (mut changes, actions) = draft.finish()?;
            changes.add_completed_removals(attempted, &before);
            // A dry run also fails if the change is too large to write.
            let transactions = Transactions::new(&before, actions.clone(), recording)?;
            if dry_run {
                match self.with_effects(changes, actions).await {
                    Err(Error::Stale { .. }) if retries < STALE_RETRIES_MAX => {
                        retries += 1;
                        attempted = Changes::default();
                        continue;
                    }
                    result => return Ok((result?, vec![])),
                }
            }
            if actions.is_empty() || changes.saving.is_some() {
                return Ok(changes.into_plan());
            }
            match self.write_stack(transactions).await {
                Ok(()) => return Ok(changes.into_plan()),
                // The draft was valid, so a refusal means that the state has changed since. After
                // `Error::Propose`, the result may be unknown, so the change is not repeated.
                Err(error)
                    if retries < STALE_RETRIES_MAX && !matches!(error, Error::Propose(_)) =>
                {
                    retries += 1;
                    attempted = changes;
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Adds changed fields, and the effects on tasks.
    async fn with_effects(
        &self,
        changes: Changes,
        actions: Vec<Action>,
    ) -> Result<ChangePlan, Error> {
        let (mut plan, _) = changes.into_plan();
        let simulated = self.plan(actions).await?;
        for object in plan.objects.iter_mut().filter(|object| object.effect != ObjectEffect::Remove)
        {
            let is_same =
                |other: &&ObjectPlan| other.kind == object.kind && other.name == object.name;
            if let Some(same) = simulated.objects.iter().find(is_same) {
                object.fields.clone_from(&same.fields);
            }
        }
        let ChangePlan { tasks, kept_tasks, objections, .. } = simulated;
        Ok(ChangePlan { tasks, kept_tasks, objections, ..plan })
    }
}

/// The hostnames of the nodes that are down, and whose tasks keep these removed objects from being
/// gone. `None` while anything else keeps them.
fn nodes_left_to_clean(state: &State, ids: &[ObjectId]) -> Option<BTreeSet<String>> {
    let mut tasks = vec![];
    for id in ids {
        match *id {
            ObjectId::Service(service) => tasks.extend(state.tasks_of_service(service)),
            _ if state.object(*id).is_none() => {}
            ObjectId::Network(network) => {
                let mut users = state.allocations().tasks_on(network).peekable();
                users.peek()?;
                tasks.extend(users.filter_map(|task| state.task(task)));
            }
            _ => return None,
        }
    }
    let nodes = tasks.iter().map(|task| {
        let node = state.node(task.node_id?)?;
        (node.status.state == NodeState::Down).then(|| node.hostname())
    });
    nodes.collect()
}

#[cfg(test)]
mod tests;
