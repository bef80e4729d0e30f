//! Reports what a command has changed.

use std::collections::BTreeMap;

use types::ChangePlan;
use types::change_plan::ObjectEffect;

use super::{all_services, is_service};
use crate::connection::connect::Connection;
use crate::error::Error;
use crate::output;

/// Prints one line for each object that has changed, as Docker does.
pub(super) async fn changes(
    connection: &Connection,
    stack: &str,
    plan: &ChangePlan,
) -> Result<(), Error> {
    for warning in &plan.warnings {
        output::note(format!("warning: {warning}"));
    }
    // Only the line of an updated service has an ID, which the plan does not contain.
    let mut ids = BTreeMap::new();
    if plan.objects.iter().any(|object| object.effect == ObjectEffect::Update && is_service(object))
    {
        for view in all_services(connection, stack).await? {
            ids.insert(view.service.spec.name, view.service.id);
        }
    }
    for object in &plan.objects {
        let name = format!("{} {}", object.kind, object.name);
        match (object.effect, ids.get(&object.name)) {
            (ObjectEffect::Create, _) => output::line(format!("Creating {name}"))?,
            (ObjectEffect::Update, Some(id)) if is_service(object) => {
                output::line(format!("Updating {name} (id: {id})"))?;
            }
            (ObjectEffect::Update, _) => output::line(format!("Updating {name}"))?,
            (ObjectEffect::Remove, _) => output::line(format!("Removing {name}"))?,
            (ObjectEffect::Keep, _) => {}
        }
    }
    if plan.objects.iter().all(|object| object.effect == ObjectEffect::Keep) {
        output::line(format!("Stack {stack} is up to date: nothing changed"))?;
    }
    Ok(())
}
