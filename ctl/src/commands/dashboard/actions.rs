//! Plans and applies the actions of the dashboard, with the requests of the equivalent commands.

use ctl_client::connection::connect::Connection;
use ctl_client::error::Error;
use ctl_client::node_spec;
use dashboard::{Action, Verb};
use proto::control::promote_request::Of;
use proto::control::{PromoteRequest, RollbackStackRequest, RunBackupRequest, RunJobRequest};
use types::change_plan::{FieldChange, ObjectEffect, ObjectPlan};
use types::deployment::data::DataProgress;
use types::node::Availability;
use types::secret::ContentSpec;
use types::service::ServiceMode;
use types::{ChangePlan, ConfigId, NodeSpec, SecretId, Service, ServiceSpec, Timestamp};

use super::trash;
use crate::commands::content;
use crate::commands::content::commands::ContentKind;
use crate::commands::registry::ImageFlags;
use crate::commands::service::scale::set_replicas;
use crate::commands::service::update::apply_flags;
use crate::commands::service::update_spec::{self, SpecUpdate};
use crate::commands::stack::DataReturn;

/// Returns the changes that [`apply`] would make.
pub(super) async fn plan(connection: &Connection, action: &Action) -> Result<ChangePlan, Error> {
    let name = &action.name;
    match action.verb {
        Verb::Scale
        | Verb::Restart
        | Verb::RollBack
        | Verb::ChangeImage
        | Verb::SetVariable
        | Verb::RemoveVariable
        | Verb::ChangeLimits => {
            let change = |spec: &mut _| change_service(action, spec);
            let update = spec_update(action, &change);
            Box::pin(update_spec::plan(connection, name, &update, ImageFlags::default())).await
        }
        Verb::RollBackStack => {
            let request = RollbackStackRequest { dry_run: true, ..stack_rollback(action) };
            Ok(connection.control().rollback_stack(request).await?.into_plan()?)
        }
        Verb::RollBackData => Ok(Box::pin(prepare_return(connection, action)).await?.plan()),
        Verb::RestoreVolume | Verb::ReplaceVolume => {
            Box::pin(trash::plan_restore(connection, action)).await
        }
        Verb::Drain | Verb::Activate => {
            node_spec::plan(connection, name, |spec| change_node(action, spec)).await
        }
        Verb::Promote => plan_promotion(&update_spec::read(connection, name).await?),
        Verb::RunJob => {
            let spec = update_spec::read(connection, name).await?.spec;
            let tasks = match spec.mode {
                ServiceMode::ReplicatedJob { max_concurrent, total_completions } => {
                    format!("{total_completions} in total, {max_concurrent} at a time")
                }
                _ => "one on each suitable node".to_owned(),
            };
            Ok(single_field_plan("run of job", name, "Tasks", None, tasks))
        }
        Verb::BackUp => Ok(single_field_plan(
            "backup of service",
            name,
            "Snapshots",
            None,
            "one for each task".to_owned(),
        )),
        Verb::CreateSecret => plan_first_version::<SecretId>(connection, name).await,
        Verb::CreateConfig => plan_first_version::<ConfigId>(connection, name).await,
        Verb::UpdateSecret => plan_next_version::<SecretId>(connection, name).await,
        Verb::UpdateConfig => plan_next_version::<ConfigId>(connection, name).await,
    }
}

/// Executes an action. `data` is the content of a secret or config; other actions ignore it.
pub(super) async fn apply(
    connection: &Connection,
    action: &Action,
    data: Vec<u8>,
) -> Result<(), Error> {
    let control = connection.control();
    let name = &action.name;
    let content_spec = ContentSpec { name: name.clone(), ..ContentSpec::default() };
    match action.verb {
        Verb::Scale
        | Verb::Restart
        | Verb::RollBack
        | Verb::ChangeImage
        | Verb::SetVariable
        | Verb::RemoveVariable
        | Verb::ChangeLimits => {
            let change = |spec: &mut _| change_service(action, spec);
            let update = spec_update(action, &change);
            Box::pin(update_spec::write(connection, name, &update, ImageFlags::default())).await?;
        }
        Verb::RollBackStack => {
            control.rollback_stack(stack_rollback(action)).await?;
        }
        Verb::RollBackData => {
            let data = Box::pin(prepare_return(connection, action)).await?;
            Box::pin(data.begin()).await?;
        }
        Verb::RestoreVolume | Verb::ReplaceVolume => {
            Box::pin(trash::restore(connection, action)).await?;
        }
        Verb::Drain | Verb::Activate => {
            node_spec::change(connection, name, |spec| change_node(action, spec)).await?;
        }
        Verb::Promote => {
            // Without `all`, the trial only advances to its next step.
            let request = PromoteRequest { of: Some(Of::Service(name.clone())), all: false };
            control.promote(request).await?;
        }
        Verb::RunJob => {
            control.run_job(RunJobRequest { key: name.clone() }).await?;
        }
        Verb::BackUp => {
            control.run_backup(RunBackupRequest { key: name.clone(), is_test: false }).await?;
        }
        Verb::CreateSecret => {
            SecretId::create(connection, &content_spec, Some(data)).await?;
        }
        Verb::CreateConfig => {
            ConfigId::create(connection, &content_spec, Some(data)).await?;
        }
        Verb::UpdateSecret => add_version::<SecretId>(connection, name, data).await?,
        Verb::UpdateConfig => add_version::<ConfigId>(connection, name, data).await?,
    }
    Ok(())
}

/// Fails if the stack has begun or made this return already.
async fn prepare_return<'a>(
    connection: &'a Connection,
    action: &'a Action,
) -> Result<DataReturn<'a>, Error> {
    let data = DataReturn::prepare(connection, &action.name, action.number).await?;
    let advice = match data.progress() {
        DataProgress::Planned => return Ok(data),
        DataProgress::Copying | DataProgress::Stopped => "This page shows when it runs again.",
        DataProgress::Started => "To return again, select a saved copy on the page of the volumes.",
    };
    Err(Error::Failed(format!("{} {advice}", data.headline())))
}

/// A rollback returns to the deployment in `action.number`, or else to the previous spec.
fn spec_update<'a>(
    action: &Action,
    change: &'a dyn Fn(&mut ServiceSpec) -> Result<(), Error>,
) -> SpecUpdate<'a> {
    match action.verb {
        Verb::RollBack => action.number.map_or(SpecUpdate::Previous, SpecUpdate::Deployment),
        _ => SpecUpdate::Change(change),
    }
}

fn change_service(action: &Action, spec: &mut ServiceSpec) -> Result<(), Error> {
    match (action.verb, action.number) {
        (Verb::Scale, Some(replicas)) => set_replicas(spec, replicas)?,
        // A restart changes nothing but this counter, which makes the managers replace all tasks.
        (Verb::Restart, _) => std::sync::Arc::make_mut(&mut spec.task).force_update += 1,
        _ => apply_flags(&action.flags(), spec)?,
    }
    Ok(())
}

/// Never fails, but has the signature that the edits of a node spec need.
fn change_node(action: &Action, spec: &mut NodeSpec) -> Result<(), Error> {
    spec.availability =
        if action.verb == Verb::Drain { Availability::Drain } else { Availability::Active };
    Ok(())
}

fn stack_rollback(action: &Action) -> RollbackStackRequest {
    RollbackStackRequest {
        name: action.name.clone(),
        to: action.number,
        only_backward: true,
        dry_run: false,
    }
}

/// A plan with one changed field, for the requests that managers cannot plan.
fn single_field_plan(
    kind: &str,
    name: &str,
    field: &str,
    old: Option<String>,
    new: String,
) -> ChangePlan {
    let object = ObjectPlan {
        kind: kind.to_owned(),
        name: name.to_owned(),
        effect: if old.is_some() { ObjectEffect::Update } else { ObjectEffect::Create },
        fields: vec![FieldChange { field: field.to_owned(), old, new: Some(new) }],
    };
    ChangePlan { objects: vec![object], ..ChangePlan::default() }
}

/// Plans the next step of a trial, which is a canary or blue-green deployment.
fn plan_promotion(service: &Service) -> Result<ChangePlan, Error> {
    let name = &service.spec.name;
    let steps = service.spec.update_steps();
    let skips_all_steps = false;
    let promoted_trial =
        service.promoted(skips_all_steps, Timestamp::now()).and_then(|promoted| promoted.trial);
    let trial = promoted_trial.ok_or_else(|| {
        Error::Failed(format!("service {name} has not reached a step of a trial"))
    })?;
    let passed = usize::from(trial.passed_steps);
    let position = match steps.get(passed) {
        None => "passed; all other tasks are updated".to_owned(),
        Some(step) => {
            // A step either diverts a percentage of the requests, or copies ("shadows") it.
            let prefix = if step.shadow > 0 { "shadow-" } else { "" };
            let percent = step.share.max(step.shadow);
            format!("step {}/{}: {prefix}{percent}%", passed + 1, steps.len())
        }
    };
    Ok(single_field_plan("service", name, "Trial", service.trial_position(), position))
}

async fn plan_first_version<Id: ContentKind>(
    connection: &Connection,
    name: &str,
) -> Result<ChangePlan, Error> {
    types::secret::check_name(name).map_err(Error::Failed)?;
    // `get` also matches an ID prefix, so the name is compared.
    if Id::get(connection, name).await.is_ok_and(|content| content.spec.name == name) {
        return Err(Error::Failed(format!("{} {name} already exists", Id::COMMAND)));
    }
    Ok(single_field_plan(Id::COMMAND, name, "Version", None, "1".to_owned()))
}

async fn plan_next_version<Id: ContentKind>(
    connection: &Connection,
    name: &str,
) -> Result<ChangePlan, Error> {
    let current = Id::get(connection, name).await?;
    let newest_number = current.newest();
    let old = Some(newest_number.to_string());
    let new = (newest_number + 1).to_string();
    let mut plan = single_field_plan(Id::COMMAND, &current.spec.name, "Version", old, new);
    let service_names = content::restarted_by(connection, current.id.into(), &[]).await?;
    plan.warnings.push(match &service_names[..] {
        [] => "No task restarts.".to_owned(),
        names => format!("This will restart the tasks of: {}.", names.join(", ")),
    });
    // The managers cannot plan a new version, but a restart replaces the same tasks.
    let restart = |spec: &mut ServiceSpec| {
        std::sync::Arc::make_mut(&mut spec.task).force_update += 1;
        Ok(())
    };
    for service in &service_names {
        let update = SpecUpdate::Change(&restart);
        match Box::pin(update_spec::plan(connection, service, &update, ImageFlags::default())).await
        {
            Ok(planned) => plan.risks.extend(planned.risks),
            Err(error) => {
                plan.warnings.push(format!("The risks for {service} are unknown: {error}"))
            }
        }
    }
    Ok(plan)
}

async fn add_version<Id: ContentKind>(
    connection: &Connection,
    name: &str,
    data: Vec<u8>,
) -> Result<(), Error> {
    let current = Id::get(connection, name).await?;
    let all_services = None;
    Id::update(connection, &current, Some(data), all_services).await.map(drop)
}
