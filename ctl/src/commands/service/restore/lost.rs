//! The slots that `service restore --lost` selects.

use ctl_client::connection::connect::Connection;
use ctl_client::error::Error;
use ctl_client::output;
use types::ServiceSpec;
use types::backup::BackupView;
use types::stack::STACK_LABEL;
use types::stack::sets::set_of;

use crate::commands::backup::ls;

/// The services and slots with a backup whose data is on no ready node.
pub(super) async fn slots(connection: &Connection) -> Result<Vec<(String, u64)>, Error> {
    let lost = ls::list(connection).await?.backups.into_iter().filter(|view| view.is_lost);
    ctl_client::connection::stale::check_confirmed()?;
    Ok(lost.map(|view| (view.service, view.record.subject.slot)).collect())
}

/// Omits the members whose set has newer data than their snapshots, with a warning for each.
pub(super) async fn without_members(
    connection: &Connection,
    mut slots: Vec<(String, u64)>,
) -> Result<Vec<(String, u64)>, Error> {
    let backups = ls::list(connection).await?.backups;
    let views = connection.list_services().await?;
    let specs = Vec::from_iter(views.into_iter().map(|view| view.service.spec));
    let members = slots.extract_if(.., |(name, _)| is_kept_by_its_set(name, &specs, &backups));
    output::warnings(&Vec::from_iter(members.map(|(name, slot)| {
        format!(
            "{name}.{slot} is not restored, because other members of its set still run. If it can \
             copy their data, give up its volumes with `swarmctl node abandon`. Otherwise run \
             `swarmctl service restore --slot {slot} {name}`"
        )
    })));
    Ok(slots)
}

/// A member with a schedule of its own is restored, because its owner has asked for that backup.
fn is_kept_by_its_set(name: &str, specs: &[ServiceSpec], backups: &[BackupView]) -> bool {
    let Some(spec) = specs.iter().find(|spec| spec.name == name) else { return false };
    let Some(stack) = spec.labels.get(STACK_LABEL) else { return false };
    let neighbors = specs.iter().filter(|other| other.labels.get(STACK_LABEL) == Some(stack));
    let runs = |member: &&ServiceSpec| {
        backups.iter().any(|view| view.service == member.name && view.is_running)
    };
    spec.backup().is_none() && set_of(spec, neighbors).iter().any(runs)
}
