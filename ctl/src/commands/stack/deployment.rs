//! The client's one path through a deployment, which `deploy`, `stack deploy`, `stack plan` and
//! `stack outdated --update` share. [`Deployment::run`] has its steps:
//!
//! 1. Read the Compose files with the rules of their stack, and build the images that have changed.
//! 2. Plan. A dry run finds the problems and risks, the data to save, and the nodes of the mounted
//!    paths. These nodes tell which files differ.
//! 3. Ask the user about the risks.
//! 4. Send the files, which wait beside their volumes.
//! 5. Save the stack's data, if the deployment is a release.
//! 6. Let the managers store the deployment with its copies. Only this step changes the stack. They
//!    refuse it if a risk has arisen since step 2. After another deployment or a move, the copies no
//!    longer count, and the command continues with step 2.
//! 7. Wait for the verdict of the managers.

use ctl_client::connection::consent;
use ctl_client::error::Error;
use ctl_client::objections::StopAnyway;
use ctl_client::output;
use ctl_client::output::change_plan::PlanFlags;
use ctl_local::build::deployment::Goal;
use proto::control::{AcceptedRisks, DeployStackRequest};
use types::ChangePlan;
use types::change_plan::{FieldChange, ObjectEffect};
use types::risk::{RiskKind, RiskKinds};
use types::stack::saving::SavedData;

use super::draft::{Draft, Plan, Source};
use super::ending::{Achieved, Waiting, print_result};
use super::progress::WaitFlags;
use super::question::{Question, confirm_files};
use super::saving::{self, Report, SaveData, Tense};
use super::transfer::FileRisk;
use super::{plan, report};
use crate::commands::service::Operation;
use crate::commands::{backup, route};

/// How often a deployment plans and saves, while others change its stack.
const ATTEMPTS_MAX: usize = 5;

/// The options that a command has for its deployment.
pub(super) struct Deployment<'a> {
    pub(super) question: Question,
    pub(super) saving: SaveData,
    pub(super) objections: StopAnyway,
    pub(super) ending: Ending<'a>,
}

/// How a deployment ends.
#[derive(Clone, Copy)]
pub(super) enum Ending<'a> {
    /// It prints its plan, and builds, sends and changes nothing.
    Plan(&'a PlanFlags),
    /// It waits by default, and prints the result with the addresses of the stack.
    Result(&'a Waiting),
    /// It only waits on request, as `docker stack deploy` does.
    Docker(WaitFlags),
}

impl Deployment<'_> {
    #[boxed::local_future]
    pub(super) async fn run(&self, source: Source<'_>) -> Result<(), Error> {
        let mut draft = self.read(source).await?;
        let mut plan = draft.plan().await?;
        let saving = if draft.request.overwrites_data && matches!(self.ending, Ending::Docker(_)) {
            SaveData::Usual
        } else {
            self.saving
        };
        if let Ending::Plan(flags) = self.ending {
            return plan::print(&draft, plan, saving, flags).await;
        }
        for _ in 0..ATTEMPTS_MAX {
            self.obtain_consent(&draft, &plan).await?;
            plan.transfer.send(&draft.connection).await?;
            let needed = plan.changes.saving.as_ref();
            let saved = saving.save(&draft.connection, &draft.stack, needed, Tense::Done).await;
            if saved.has_failure {
                // A volume can have moved meanwhile.
                let next = draft.plan_again().await?;
                let both = next.changes.saving.as_ref().zip(needed);
                if !both.is_some_and(|(new, old)| new.is_met_by(old)) {
                    plan = next;
                    continue;
                }
            }
            saved.line(Tense::Done).map(output::line).transpose()?;
            if saved.has_failure {
                saving::confirm_unsaved(&draft.connection).await?;
            }
            let report = (saving != SaveData::None).then_some(&saved);
            if let Some(changes) = store(&draft, &plan, report).await? {
                let result = self.wait(&draft, &plan, &changes).await;
                saving::warn_of_lost(&draft.connection, &saved.copies).await;
                return result;
            }
            output::note(format!("Stack {} has changed meanwhile: planning again.", draft.stack));
            plan = draft.plan_again().await?;
        }
        let problem = "nothing was deployed, because the stack or an image keeps changing: repeat \
                       the command";
        Err(Error::Failed(problem.to_owned()))
    }

    async fn read(&self, source: Source<'_>) -> Result<Draft, Error> {
        let goal = match self.ending {
            Ending::Plan(_) => Goal::Plan,
            Ending::Result(_) | Ending::Docker(_) => Goal::Deploy,
        };
        Draft::read(source, goal).await
    }

    /// Prints the warnings and risks, and fails unless the user accepts the risks.
    async fn obtain_consent(&self, draft: &Draft, plan: &Plan) -> Result<(), Error> {
        let file_risks = plan.transfer.risks();
        output::warnings(&plan.changes.warnings_and_risks());
        output::warnings(&file_risks);
        let is_leak = |risk: &FileRisk| matches!(risk, FileRisk::Leak(_));
        let mut kinds = RiskKinds::unaccepted(&plan.changes.risks);
        kinds.0.extend(file_risks.iter().any(is_leak).then_some(RiskKind::PrivateFile));
        consent::require(&draft.connection, &kinds, "nothing was deployed").await?;
        if !self.question.yes && !file_risks.iter().all(is_leak) {
            confirm_files().await?;
        }
        Ok(())
    }

    async fn wait(&self, draft: &Draft, plan: &Plan, changes: &ChangePlan) -> Result<(), Error> {
        let Draft { connection, stack, .. } = draft;
        self.objections.apply(connection, changes.services()).await?;
        match self.ending {
            Ending::Plan(_) => Ok(()),
            Ending::Docker(flags) => {
                if let Some(checkout) = &draft.checkout {
                    route::print_states(connection, &checkout.spec.services).await;
                }
                wait_until_usable(draft, plan, flags, changes).await
            }
            Ending::Result(waiting) => {
                let Some(flags) = waiting.flags(stack) else { return Ok(()) };
                if let Err(error) = wait_until_usable(draft, plan, flags, changes).await {
                    return Err(saving::with_way_back(error, connection, stack).await);
                }
                let achieved = report::has_changes(changes).then_some(Achieved::Deployment);
                print_result(connection, stack, achieved, &draft.leftovers()).await
            }
        }
    }
}

/// Prints and returns the changes; `None` if the data must be saved again. Even if no object changes,
/// the managers may have to store other notes, or another node for a volume.
#[boxed::local_future]
async fn store(
    draft: &Draft,
    plan: &Plan,
    saved: Option<&Report>,
) -> Result<Option<ChangePlan>, Error> {
    let planned = &plan.changes;
    let accepted = AcceptedRisks { risks: planned.risks.iter().map(Into::into).collect() };
    let record = saved.map_or_else(SavedData::default, |report| SavedData {
        plan: planned.saving.clone(),
        copies: report.copies.clone(),
    });
    // previous release: its nodes do not name their copies, which a return then finds without a record.
    let is_complete = saved.is_none_or(|report| report.copies.len() == report.saved().len());
    let request = DeployStackRequest {
        accepted_risks: Some(accepted),
        stops_for_saving: saved.is_some() && planned.saving.is_none(),
        saved: is_complete.then(|| (&record).into()),
        kept_images: kept_images(planned),
        ..draft.request.clone()
    };
    let mut changes = draft.submit(request).await?;
    if changes.saving.is_some() {
        return Ok(None);
    }
    // The user has seen the warnings of the plan, which still apply if the managers followed it.
    if outline(&changes) == outline(planned) {
        changes.warnings.clear();
    }
    changes.risks.retain(|risk| !planned.risks.iter().any(|seen| seen.is_same(risk)));
    if report::has_changes(&changes) {
        plan.transfer.summary().into_iter().try_for_each(output::line)?;
    }
    report::print_changes(&draft.connection, &draft.stack, &changes).await?;
    Ok(Some(changes))
}

/// The services whose images the plan has just found unchanged, so that they need no second lookup.
fn kept_images(plan: &ChangePlan) -> Vec<String> {
    let services = plan.objects.iter().filter(|object| object.is_service());
    let unchanged = services.filter(|service| service.effect == ObjectEffect::Keep);
    let with_same_image = plan.saving.iter().flat_map(|saving| &saving.kept_images);
    unchanged.map(|service| &service.name).chain(with_same_image).cloned().collect()
}

/// The name and the effect of each object, and the new image of each updated service.
fn outline(plan: &ChangePlan) -> Vec<(&str, ObjectEffect, Option<&FieldChange>)> {
    let parts = plan.objects.iter().map(|object| {
        let is_image = |change: &&FieldChange| change.field == ::report::changes::IMAGE_FIELD;
        // Only a dry run has the fields of a new object.
        let image =
            object.fields.iter().find(is_image).filter(|_| object.effect == ObjectEffect::Update);
        (object.name.as_str(), object.effect, image)
    });
    parts.collect()
}

#[boxed::local_future]
async fn wait_until_usable(
    draft: &Draft,
    plan: &Plan,
    flags: WaitFlags,
    changes: &ChangePlan,
) -> Result<(), Error> {
    let Draft { connection, stack, checkout, .. } = draft;
    flags.wait(connection, stack, changes, Operation::Update).await?;
    // New images alone add no saved path and no route.
    let Some(checkout) = checkout else { return Ok(()) };
    if !flags.is_detached() {
        plan.transfer.check_applied(connection).await?;
        backup::paths::print_new(connection, &checkout.spec.services, &checkout.deployed).await;
    }
    // A route is only usable once it has a certificate.
    let certificates = route::wait_for_certificates(connection, &checkout.spec.services);
    let progress_command = "route ls";
    flags.unless_detached(certificates, progress_command).await
}
