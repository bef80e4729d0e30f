//! Selects the saved copy to which each volume of a stack returns.

use std::collections::{BTreeMap, BTreeSet};

use ctl_client::connection::connect::Connection;
use ctl_client::error::Error;
use ctl_local::volume::trash::{NodeTrash, Trash};
use types::backup::Snapshot;
use types::deployment::ReturnedVolume;
use types::deployment::data::DataRollback;
use types::stack::volumes::Derived;
use types::volume_trash::TrashEntry;
use types::volume_view::VolumeView;
use types::{NodeId, Timestamp};

use crate::commands::service::last_snapshots_of;

/// A volume on one node, and the effect of the rollback on it.
#[derive(Debug)]
pub(super) struct Choice {
    name: String,
    node: Option<NodeId>,
    /// The name, with the hostname if the stack has that name on several nodes.
    pub(super) label: String,
    pub(super) fate: Fate,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Fate {
    Returns(ReturnedVolume),
    NotSaved,
    /// The trash no longer has its recorded copy.
    Gone,
    /// The trash has no copy, and this error has hidden its snapshots.
    Unknown(String),
}

impl Choice {
    pub(super) fn copy(&self) -> Option<&ReturnedVolume> {
        match &self.fate {
            Fate::Returns(copy) => Some(copy),
            Fate::NotSaved | Fate::Gone | Fate::Unknown(_) => None,
        }
    }
}

/// For each volume of a node, the last copy from the first `suitable` deployment that has one.
/// Earlier copies of that deployment are from attempts that have not replaced it. This finds the
/// copies of deployments that were stored without a record.
fn best_entries<'t>(
    node: &'t NodeTrash,
    suitable: &[Timestamp],
) -> BTreeMap<&'t str, &'t TrashEntry> {
    let mut best = BTreeMap::new();
    for time in suitable.iter().rev() {
        let is_of_deployment = |entry: &&TrashEntry| {
            entry.saved.as_ref().is_some_and(|saved| saved.deployed_at == *time)
        };
        let own = node.entries.iter().filter(is_of_deployment);
        best.extend(own.map(|entry| (&*entry.volume, entry)));
    }
    best
}

/// Fails if a node did not list its trash, although it has or may have a copy of this volume.
fn check_listed(trash: &Trash, name: &str, node: Option<NodeId>) -> Result<(), Error> {
    let unlisted = trash.unlisted.iter().find(|other| other.node == node);
    unlisted.map_or(Ok(()), |unlisted| {
        Err(Error::Failed(format!(
            "cannot read the trash of node {}, which has volume {name}: {}",
            unlisted.hostname, unlisted.error
        )))
    })
}

/// The volumes of a stack with their copies in the trash, ordered by name.
pub(super) fn of_trash(
    stack: &str,
    rollback: &DataRollback,
    trash: &Trash,
) -> Result<Vec<Choice>, Error> {
    let copies = match &rollback.recorded {
        Some(saving) => saving.copies.clone(),
        None => Vec::from_iter(trash.nodes.iter().flat_map(|node| {
            let best = best_entries(node, &rollback.suitable).into_values();
            best.map(|entry| ReturnedVolume::of_entry(node.node, entry))
        })),
    };
    let mut fates = BTreeMap::new();
    for data in &rollback.written {
        if rollback.recorded.is_none() {
            check_listed(trash, &data.name, data.node())?;
        }
        fates.insert((data.name.as_str(), data.node()), Fate::NotSaved);
    }
    for copy in &copies {
        let name = copy.name.as_str();
        let holder = copy.holder(&copies, &rollback.written).or(copy.node);
        let trash_of = |id: Option<NodeId>| trash.nodes.iter().find(|node| node.node == id);
        check_listed(trash, name, copy.node)?;
        trash_of(holder).map(|node| check_no_local_user(stack, node, name)).transpose()?;
        let mut entries = trash_of(copy.node).into_iter().flat_map(|node| &node.entries);
        let is_kept = entries.any(|entry| entry.id == copy.source);
        // A volume that is missing can still return from a snapshot.
        if is_kept || !fates.contains_key(&(name, None)) {
            fates.remove(&(name, None));
            fates.insert(
                (name, holder),
                if is_kept { Fate::Returns(copy.clone()) } else { Fate::Gone },
            );
        }
    }
    // Single files of the project belong to the program, so no user expects a copy of them.
    fates.retain(|(name, _), fate| {
        *fate != Fate::NotSaved || !matches!(Derived::of(name), Some((_, Derived::Files)))
    });
    Ok(labeled(fates, trash))
}

fn check_no_local_user(stack: &str, node: &NodeTrash, name: &str) -> Result<(), Error> {
    if !node.volumes.iter().any(|volume| volume.name == name && volume.has_local_user) {
        return Ok(());
    }
    Err(Error::Failed(format!(
        "volume {name} on node {} cannot return, because a container outside of stack {stack} uses \
         it: stop that one first",
        node.hostname
    )))
}

fn labeled(fates: BTreeMap<(&str, Option<NodeId>), Fate>, trash: &Trash) -> Vec<Choice> {
    let names = Vec::from_iter(fates.keys().map(|(name, _)| *name));
    let choices = fates.into_iter().map(|((name, node), fate)| {
        let is_ambiguous = names.iter().filter(|other| **other == name).count() > 1;
        let label = match trash.nodes.iter().find(|listed| is_ambiguous && listed.node == node) {
            Some(listed) => format!("{name} on {}", listed.hostname),
            None => name.to_owned(),
        };
        Choice { name: name.to_owned(), node, label, fate }
    });
    choices.collect()
}

/// The copies of a return that is under way.
pub(super) fn begun(volumes: &[ReturnedVolume]) -> Vec<Choice> {
    let fates =
        volumes.iter().map(|volume| ((&*volume.name, volume.node), Fate::Returns(volume.clone())));
    labeled(fates.collect(), &Trash::default())
}

/// Gives the volumes that the trash lacks the last snapshot of the first suitable deployment.
pub(super) async fn add_snapshots(
    connection: &Connection,
    rollback: &DataRollback,
    choices: &mut [Choice],
) {
    let mut snapshots = BTreeMap::new();
    for view in rollback.volumes.iter().filter(|view| view.saved_at.is_some()) {
        let is_open = |choice: &&mut Choice| {
            choice.name == view.name && choice.node == view.node && choice.copy().is_none()
        };
        let (Some(choice), Some(owner)) = (choices.iter_mut().find(is_open), view.owners.first())
        else {
            continue;
        };
        let service = &owner.service_name;
        if !snapshots.contains_key(service) {
            snapshots.insert(service, of_service(connection, service, &rollback.suitable).await);
        }
        match &snapshots[service] {
            Ok(found) => {
                if let Some(copy) = from_backup(view, service, &owner.slots, found) {
                    choice.fate = Fate::Returns(copy);
                }
            }
            Err(_) if choice.fate == Fate::Gone => {}
            Err(error) => choice.fate = Fate::Unknown(error.to_string()),
        }
    }
}

async fn of_service(
    connection: &Connection,
    service: &str,
    suitable: &[Timestamp],
) -> Result<Vec<Snapshot>, Error> {
    // The data suits the target until the end of the last of these deployments.
    for deployed_at in suitable.iter().rev() {
        let snapshots = Box::pin(last_snapshots_of(connection, service, *deployed_at)).await?;
        if !snapshots.is_empty() {
            return Ok(snapshots);
        }
    }
    Ok(vec![])
}

pub(in crate::commands::stack) fn from_backup(
    view: &VolumeView,
    service: &str,
    slots: &BTreeSet<u64>,
    snapshots: &[Snapshot],
) -> Option<ReturnedVolume> {
    let mut own = snapshots.iter().filter(|snapshot| slots.contains(&snapshot.slot));
    let snapshot = own.find(|snapshot| snapshot.volumes.contains(&view.name))?;
    Some(ReturnedVolume {
        name: view.name.clone(),
        node: view.node,
        saved_at: snapshot.time,
        source: snapshot.id.clone(),
        service: service.to_owned(),
        slot: snapshot.slot,
        original: None,
    })
}

#[cfg(test)]
mod tests {
    use types::volume_trash::SavedCopy;

    use super::*;

    /// A copy of the volume `db`, from the deployment that was created at this time.
    fn copy(id: &str, deployed_at: u64) -> TrashEntry {
        TrashEntry {
            id: id.to_owned(),
            volume: "db".to_owned(),
            saved: Some(SavedCopy { deployed_at: Timestamp(deployed_at), ..SavedCopy::default() }),
            ..TrashEntry::default()
        }
    }

    #[test]
    fn last_copy_of_the_first_suitable_deployment_returns() {
        // The clock was set back between the two suitable deployments.
        let suitable = [Timestamp(5), Timestamp(2)];
        for (entries, expected) in [
            (vec![copy("other", 1), copy("migrated", 7)], None),
            (vec![copy("abandoned", 5), copy("last", 5), copy("later", 2)], Some("last")),
            (vec![copy("later", 2), copy("migrated", 7)], Some("later")),
        ] {
            let node = NodeTrash { entries, ..NodeTrash::default() };
            let best = best_entries(&node, &suitable);
            assert_eq!(best.get("db").map(|entry| &*entry.id), expected);
        }
    }
}
