//! Reports what a command has changed.

use std::collections::BTreeMap;

use ctl_client::connection::connect::Connection;
use ctl_client::error::Error;
use ctl_client::output::{self, change_plan};
use types::ChangePlan;
use types::change_plan::{ObjectEffect, ObjectPlan};

use super::all_services;

/// Prints the warnings of an applied plan, and one line for each changed object, as Docker does,
/// with its changes below. Without any, prints that the stack is up to date.
pub(super) async fn print_changes(
    connection: &Connection,
    stack: &str,
    plan: &ChangePlan,
) -> Result<(), Error> {
    if let Some(target) = &plan.target {
        output::line(target)?;
    }
    output::warnings(&plan.warnings_and_risks());
    let is_updated_service =
        |object: &ObjectPlan| object.effect == ObjectEffect::Update && object.is_service();
    // Only the line of an updated service has an ID, which the plan does not contain.
    let mut ids = BTreeMap::new();
    if plan.objects.iter().any(is_updated_service) {
        for view in all_services(connection, stack).await? {
            ids.insert(view.service.spec.name, view.service.id);
        }
    }
    let mut visible = plan.clone();
    types::hidden::hide_values(&mut visible);
    for object in &visible.objects {
        let subject = format!("{} {}", object.kind, object.name);
        match (object.effect, ids.get(&object.name)) {
            (ObjectEffect::Create, _) => output::line(format!("Creating {subject}"))?,
            (ObjectEffect::Update, Some(id)) if object.is_service() => {
                output::line(format!("Updating {subject} (id: {id})"))?;
            }
            (ObjectEffect::Update, _) => output::line(format!("Updating {subject}"))?,
            (ObjectEffect::Remove, _) => output::line(format!("Removing {subject}"))?,
            (ObjectEffect::Keep, _) => {}
        }
        output::write(&change_plan::fields_text(object))?;
    }
    plan.placement.iter().chain(&plan.new_sets).try_for_each(output::line)?;
    if !has_changes(plan) && plan.target.is_none() {
        output::line(format!("Stack {stack} is up to date: nothing changed"))?;
    }
    Ok(())
}

pub(super) fn has_changes(plan: &ChangePlan) -> bool {
    plan.objects.iter().any(|object| object.effect != ObjectEffect::Keep)
}
