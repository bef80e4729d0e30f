//! The beginning and the end of a loss: a node is removed, and a user gives up its volumes or
//! restores them.

use std::collections::BTreeSet;
use std::path::Path;

use types::backup::RestoreKind;
use types::node::SlotName;
use types::volume_move::VolumeMove;
use types::{Cluster, Node, NodeId};

use crate::{Effect, Event, Volumes};

impl Volumes<'_> {
    /// The volumes and paths of a node for which tasks would wait if it were gone. Tasks of global services
    /// belong to their node, so they never do.
    #[must_use]
    pub fn needed_on(&self, node: &Node) -> BTreeSet<String> {
        let mut names = self.affected(node.id, Event::NodeRemoval, Effect::Lose);
        // The list of a node lacks its newest volumes, and those beyond its limit.
        for (name, tasks) in self.users_on(node) {
            let is_local =
                self.needs(&name, node.id).any(|(_, mount)| mount.volume.driver_config.is_local());
            if is_local && tasks.iter().any(|task| task.status.container_status.is_some()) {
                names.insert(name);
            }
        }
        names.retain(|name| {
            !self.copy(name, node.id).is_shared()
                && self.needs(name, node.id).any(|(service, _)| !service.spec.mode.is_global())
        });
        names.extend(self.paths_needed_on(node));
        names
    }

    /// The volumes of a present or removed node that a user can give up.
    #[must_use]
    pub fn abandonable_on(&self, node: NodeId) -> BTreeSet<String> {
        self.affected(node, Event::Abandon, Effect::Forget)
    }

    /// The node as which the machine of `former` has joined again, with the slots of these volumes
    /// noted on its copies. If it is stored when they are given up, no slot takes a spare copy.
    #[must_use]
    pub fn heir_of(&self, former: NodeId, names: &[String]) -> Option<Node> {
        let mut views = self.views();
        views.retain(|view| names.contains(&view.name));
        let id = views.iter().find(|view| view.former_node == Some(former))?.node?;
        let mut heir = Node::clone(self.state.node(id)?);
        let listed = heir.description.iter_mut().flat_map(|description| &mut description.volumes);
        for volume in listed {
            let awaited =
                views.iter().filter(|view| view.node == Some(former) && view.name == volume.name);
            for owner in awaited.flat_map(|view| &view.owners) {
                let name =
                    |slot: &u64| SlotName { slot: *slot, service: owner.service_name.clone() };
                volume.slots.extend(owner.slots.iter().map(name));
            }
        }
        Some(heir)
    }

    fn affected(&self, node: NodeId, event: Event, effect: Effect) -> BTreeSet<String> {
        let copies = self.copies_on(node).into_iter();
        let affected = copies.filter(|(_, copy)| event.effect(copy.state) == effect);
        affected.map(|(name, _)| name.to_owned()).collect()
    }
}

/// Gives up volumes of a removed node. Tasks then start without them, even if they have a backup.
pub fn abandon_lost(cluster: &mut Cluster, node: NodeId, names: &[String]) {
    cluster.lost_volumes.retain(|lost| lost.node != node || !names.contains(&lost.name));
    let records = cluster.backups.iter_mut().flat_map(|backups| &mut backups.records);
    for record in records.filter(|record| record.result.node == Some(node)) {
        record.result.volumes.retain(|name| !names.contains(name));
    }
}

/// Like [`abandon_lost`], for a node that has returned without the volumes.
pub fn abandon_missing(cluster: &mut Cluster, node: &mut Node, names: &[String]) {
    if let Some(description) = &mut node.description {
        description.missing_volumes.retain(|name| !names.contains(name));
    }
    abandon_lost(cluster, node.id, names);
}

/// Records that a move has switched: its volumes are no longer lost with its source. After a restore,
/// a backup follows.
pub fn note_switch(cluster: &mut Cluster, moving: &VolumeMove) {
    let is_replaced = |name: &String| {
        moving.volumes.contains(name)
            || moving.replaced_paths().any(|path| Path::new(name).starts_with(path))
    };
    cluster.lost_volumes.retain(|lost| lost.node != moving.from || !is_replaced(&lost.name));
    if let Some(restore) =
        moving.restore.as_ref().filter(|restore| restore.kind != RestoreKind::Copy)
        && restore.trash_node().is_none()
        && let Some(record) =
            cluster.backups.as_mut().and_then(|backups| backups.record_mut(restore.subject))
    {
        record.requests += 1;
        record.lease = None;
    }
}
