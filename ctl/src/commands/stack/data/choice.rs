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
    /// Its copy is on a node that it has left.
    Moved,
    /// The trash has no copy, and this error has hidden its snapshots.
    Unknown(String),
}

impl Choice {
    pub(super) fn copy(&self) -> Option<&ReturnedVolume> {
        match &self.fate {
            Fate::Returns(copy) => Some(copy),
            Fate::NotSaved | Fate::Moved | Fate::Unknown(_) => None,
        }
    }
}

/// The entries of a node, oldest first, and then those that are restored but not mounted yet.
fn entries(node: &NodeTrash) -> impl Iterator<Item = &TrashEntry> {
    let restored = node
        .volumes
        .iter()
        .filter_map(|volume| volume.restored.as_ref().filter(|entry| entry.volume == volume.name));
    node.entries.iter().chain(restored)
}

/// For each volume of a node, the last copy from the first `suitable` deployment that has one.
/// Earlier copies of that deployment are from attempts that have not replaced it.
fn best_entries<'t>(
    node: &'t NodeTrash,
    suitable: &[Timestamp],
) -> BTreeMap<&'t str, &'t TrashEntry> {
    let mut best = BTreeMap::new();
    for time in suitable.iter().rev() {
        let is_of_deployment = |entry: &&TrashEntry| {
            entry.saved.as_ref().is_some_and(|saved| saved.deployed_at == *time)
        };
        best.extend(entries(node).filter(is_of_deployment).map(|entry| (&*entry.volume, entry)));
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
    let views = &rollback.volumes;
    let mut fates = BTreeMap::new();
    for view in views {
        check_listed(trash, &view.name, view.node)?;
        fates.insert((view.name.as_str(), view.node), Fate::NotSaved);
    }
    for node in &trash.nodes {
        for (name, entry) in best_entries(node, &rollback.suitable) {
            let used = || views.iter().filter(|view| view.name == name && view.node.is_some());
            if used().any(|view| view.node == node.node) || used().next().is_none() {
                check_no_local_user(stack, node, name)?;
                fates.remove(&(name, None));
                fates.insert((name, node.node), Fate::Returns(returned(node, entry)));
                continue;
            }
            for view in used() {
                if let Some(fate @ Fate::NotSaved) = fates.get_mut(&(name, view.node)) {
                    *fate = Fate::Moved;
                }
            }
        }
    }
    // Single files of the project belong to the program, so no user expects a copy of them.
    fates.retain(|(name, _), fate| {
        *fate != Fate::NotSaved || !matches!(Derived::of(name), Some((_, Derived::Files)))
    });
    Ok(labeled(fates, trash))
}

fn returned(node: &NodeTrash, entry: &TrashEntry) -> ReturnedVolume {
    ReturnedVolume {
        name: entry.volume.clone(),
        node: node.node,
        saved_at: entry.created_at,
        source: entry.id.clone(),
        service: String::new(),
        slot: 0,
    }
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

/// The copies that an interrupted command has selected. Fails if one of them is no longer there.
pub(super) fn recorded(volumes: &[ReturnedVolume], trash: &Trash) -> Result<Vec<Choice>, Error> {
    for volume in volumes.iter().filter(|volume| !volume.is_from_backup()) {
        check_listed(trash, &volume.name, volume.node)?;
        let holders = trash.nodes.iter().filter(|node| node.node == volume.node);
        if !holders.flat_map(entries).any(|entry| entry.id == volume.source) {
            return Err(Error::Failed(format!(
                "the copy {} of volume {} is no longer in the trash: it was deleted, or it has \
                 returned and a container has mounted it since",
                volume.source, volume.name
            )));
        }
    }
    let fates =
        volumes.iter().map(|volume| ((&*volume.name, volume.node), Fate::Returns(volume.clone())));
    Ok(labeled(fates.collect(), trash))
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

fn from_backup(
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
    })
}

#[cfg(test)]
mod tests {
    use types::volume_trash::{PresentVolume, SavedCopy};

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
        let restored = |name: &str| PresentVolume {
            name: name.to_owned(),
            restored: Some(copy("restored", 5)),
            ..PresentVolume::default()
        };
        // The clock was set back between the two suitable deployments.
        let suitable = [Timestamp(5), Timestamp(2)];
        for (entries, volumes, expected) in [
            (vec![copy("other", 1), copy("migrated", 7)], vec![], None),
            (vec![copy("abandoned", 5), copy("last", 5), copy("later", 2)], vec![], Some("last")),
            (vec![copy("later", 2), copy("migrated", 7)], vec![], Some("later")),
            (vec![copy("later", 2)], vec![restored("db")], Some("restored")),
            (vec![], vec![restored("under_another_name")], None),
        ] {
            let node = NodeTrash { node: None, hostname: String::new(), entries, volumes };
            let best = best_entries(&node, &suitable);
            assert_eq!(best.get("db").map(|entry| &*entry.id), expected);
        }
    }
}
