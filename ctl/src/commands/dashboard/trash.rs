//! Lists the trash for the dashboard, and restores its entries.

use ctl_client::connection::connect::Connection;
use ctl_client::error::Error;
use ctl_local::volume::trash::{self, NodeTrash};
use dashboard::{Action, Trash, TrashedVolume, Verb};
use types::ChangePlan;
use types::change_plan::{FieldChange, ObjectEffect, ObjectPlan};
use types::volume_trash::{RestoreMode, TrashEntry};

pub(super) async fn list(connection: &Connection) -> Result<Trash, Error> {
    let listed = trash::list(connection).await?;
    let mut entries = vec![];
    for NodeTrash { node, entries: own, volumes, .. } in listed.nodes {
        entries.extend(own.into_iter().map(|entry| TrashedVolume {
            has_successor: volumes.iter().any(|volume| volume.name == entry.volume),
            node,
            entry,
        }));
    }
    entries.sort_by_key(|trashed| std::cmp::Reverse(trashed.entry.created_at));
    Ok(Trash { entries, unlisted: listed.unlisted.into_iter().map(|node| node.hostname).collect() })
}

/// The entry with this ID, and the trash of its node, if that can restore it alone.
async fn find(connection: &Connection, id: &str) -> Result<(TrashEntry, NodeTrash), Error> {
    let listed = trash::list(connection).await?;
    ctl_local::volume::restore::check_no_successor(&listed, id)?;
    let found = listed
        .nodes
        .into_iter()
        .find_map(|node| Some((node.entries.iter().find(|entry| entry.id == id)?.clone(), node)));
    found.ok_or_else(|| Error::Failed(format!("no node that answers has the entry {id:.70?}")))
}

pub(super) async fn plan_restore(
    connection: &Connection,
    action: &Action,
) -> Result<ChangePlan, Error> {
    let (entry, node) = find(connection, &action.name).await?;
    let present = node.volumes.iter().find(|volume| volume.name == entry.volume);
    if present.is_some_and(|volume| volume.is_in_use) {
        return Err(Error::Failed(format!(
            "volume {} is in use: stop its containers, or scale their services to 0",
            entry.volume
        )));
    }
    let change = FieldChange {
        field: "Data".to_owned(),
        old: present.map(|_| "the present data, which goes to the trash".to_owned()),
        new: Some(format!("entry {} on {} ({})", entry.id, node.hostname, entry.describe_reason())),
    };
    let object = ObjectPlan {
        kind: "volume".to_owned(),
        name: entry.volume.clone(),
        effect: if present.is_some() { ObjectEffect::Update } else { ObjectEffect::Create },
        fields: vec![change],
    };
    Ok(ChangePlan { objects: vec![object], ..ChangePlan::default() })
}

pub(super) async fn restore(connection: &Connection, action: &Action) -> Result<(), Error> {
    let (entry, node) = find(connection, &action.name).await?;
    let mode =
        if action.verb == Verb::ReplaceVolume { RestoreMode::Replace } else { RestoreMode::Fail };
    trash::restore(connection, node.node, &entry.id, mode, None).await.map(drop)
}
