//! An index of the nodes by the volumes that they report.

use std::collections::BTreeSet;

use imbl::OrdSet;
use types::node::NodeVolume;
use types::volume_layout::UsedPath;
use types::{Node, NodeId};

use crate::Object;

/// A property by which the nodes with a volume can be found.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum VolumeKey {
    /// The node lists a volume with this name, or misses it.
    Name(String),
    /// A service with this name has last used a volume of the node.
    LastUser(String),
    /// See [`Self::endings`].
    Endings(String),
    /// A service has written to this path of the node.
    Path(String),
    /// A service with this name has written to a path of the node.
    PathUser(String),
}

impl VolumeKey {
    /// A key for a volume and its last service that does not depend on the name of their stack.
    #[must_use]
    pub fn endings(service: &str, volume: &str) -> Self {
        let ends =
            [service, volume].map(|name| name.rsplit_once(['_', '.']).map_or(name, |(_, end)| end));
        Self::Endings(ends.join("_"))
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct VolumeIndex {
    entries: OrdSet<(VolumeKey, NodeId)>,
}

impl VolumeIndex {
    pub(crate) fn nodes(&self, key: VolumeKey) -> impl Iterator<Item = NodeId> {
        let range = (key.clone(), NodeId::MIN)..=(key, NodeId::MAX);
        self.entries.range(range).map(|(_, id)| *id)
    }

    pub(crate) fn track_change(&mut self, old: Option<&Object>, new: Option<&Object>) {
        let Some(Object::Node(node)) = old.or(new) else { return };
        let [before, after] = [old, new].map(|object| match object {
            Some(Object::Node(described)) => Lists::of(described),
            Some(_) | None => Lists::default(),
        });
        if before == after {
            return;
        }
        let [old_keys, new_keys] = [before, after].map(|lists| lists.keys());
        for key in old_keys.difference(&new_keys) {
            self.entries.remove(&(key.clone(), node.id));
        }
        for key in new_keys.difference(&old_keys) {
            self.entries.insert((key.clone(), node.id));
        }
    }
}

#[derive(Default, PartialEq)]
struct Lists<'n> {
    paths: &'n [UsedPath],
    listed: &'n [NodeVolume],
    missing: &'n [String],
}

impl<'n> Lists<'n> {
    fn of(node: &'n Node) -> Self {
        node.description.as_ref().map_or_else(Self::default, |description| Self {
            paths: &description.used_paths,
            listed: &description.volumes,
            missing: &description.missing_volumes,
        })
    }

    fn keys(&self) -> BTreeSet<VolumeKey> {
        let mut keys: BTreeSet<_> = self.missing.iter().cloned().map(VolumeKey::Name).collect();
        for volume in self.listed {
            keys.insert(VolumeKey::Name(volume.name.clone()));
            for slot in &volume.slots {
                keys.insert(VolumeKey::LastUser(slot.service.clone()));
                keys.insert(VolumeKey::endings(&slot.service, &volume.name));
            }
        }
        for path in self.paths {
            keys.insert(VolumeKey::Path(path.source.clone()));
            keys.insert(VolumeKey::PathUser(path.layout.service.clone()));
        }
        keys
    }
}

#[cfg(test)]
mod tests {
    use types::node::SlotName;

    use super::*;
    use crate::{ObjectId, State};

    #[test]
    fn index_follows_the_reports_and_forgets_a_removed_node() {
        let mut state = State::default();
        let mut node = types::testing::node(1);
        let keys = [
            VolumeKey::Name("shop_data".into()),
            VolumeKey::LastUser("shop_db".into()),
            VolumeKey::endings("my_store_db", "my_store_data"),
        ];
        let slots = vec![SlotName { service: "shop_db".into(), slot: 1 }];
        let volume = NodeVolume { name: "shop_data".into(), slots, ..NodeVolume::default() };
        for (listed, missing, expected) in
            [(vec![volume], vec![], [1, 1, 1]), (vec![], vec!["shop_data".to_owned()], [1, 0, 0])]
        {
            let description = node.description.as_mut().unwrap();
            description.volumes = listed;
            description.missing_volumes = missing;
            state.put(node.clone().into());
            assert_eq!(keys.clone().map(|key| state.nodes_with_volume(key).count()), expected);
        }
        state.take(ObjectId::Node(node.id));
        assert!(state.volume_index.entries.is_empty());
    }
}
