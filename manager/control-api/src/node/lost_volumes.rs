//! Volumes that were lost with a node or with its disk: tasks wait for them until a user abandons
//! them ("gives them up" in messages), and then start without their data.

use std::collections::BTreeSet;

use store::{Action, Kind, State};
use types::cluster::LostVolume;
use types::{Cluster, Node, NodeId};
use volumes::{Volumes, abandon_lost, abandon_missing};

use crate::{ControlApi, Error, Invalid, key};

/// Maximum number of lost volumes. They are in the cluster object, which each change rewrites.
const LOST_VOLUMES_MAX: usize = 2_000;

impl ControlApi {
    /// The volumes of a removed node that were not abandoned.
    pub fn lost_volumes(&self, node_id: NodeId) -> Vec<LostVolume> {
        let state = self.state();
        Volumes::new(&state).lost_on(node_id).cloned().collect()
    }

    /// The volumes that services have used on a node, and for which no task waits after its removal.
    #[must_use]
    pub fn volumes_forgotten_with(&self, key: &str) -> Vec<String> {
        let state = self.state();
        // The removal itself refuses a key that selects no node, or several.
        let Ok(node) = key::node(&state, key, self.membership.self_id()) else { return vec![] };
        let volumes = Volumes::new(&state);
        let needed = volumes.needed_on(node);
        let mut copies = volumes.copies_on(node.id);
        copies.retain(|name, copy| {
            copy.has_local_data() && !copy.last_slots().is_empty() && !needed.contains(*name)
        });
        copies.into_keys().map(str::to_owned).collect()
    }

    /// Abandons volumes of a removed node, or volumes that an existing node reports as missing, so
    /// that the tasks which wait for them start. `key` is the ID or hostname of the node.
    ///
    /// # Errors
    /// Fails if one of the volumes is not lost. None is abandoned then.
    pub async fn abandon_volumes(&self, key: &str, names: &[String]) -> Result<(), Error> {
        if names.is_empty() {
            return Err(Invalid::new("Volumes", "name at least one volume").into());
        }
        let state = self.state();
        if let Ok(node) = key::node(&state, key, self.membership.self_id())
            && let missing = self.abandonable_on(node.id)
            && !missing.is_empty()
        {
            check_all_lost(key, names, &missing)?;
            let stored = self.stored_cluster()?;
            let mut cluster = Cluster::clone(&stored);
            let mut changed = Node::clone(node);
            abandon_missing(&mut cluster, &mut changed, names);
            let mut actions = vec![Action::Update(changed.into())];
            if cluster != *stored {
                actions.push(Action::Update(cluster.into()));
            }
            return self.propose(actions).await.map(drop);
        }
        // The key selects no existing node with missing volumes, but it may select a removed one.
        self.propose_with_retries(|| {
            let cluster = self.stored_cluster()?;
            let id = removed_node(&cluster, key)?.ok_or_else(|| self.no_lost_volumes_error(key))?;
            check_all_lost(key, names, &self.abandonable_on(id))?;
            Ok((self.abandonment(&cluster, id, names), ()))
        })
        .await
    }

    /// The transaction that abandons volumes of a removed node.
    fn abandonment(&self, stored: &Cluster, node: NodeId, names: &[String]) -> Vec<Action> {
        let mut cluster = stored.clone();
        abandon_lost(&mut cluster, node, names);
        let mut actions = vec![Action::Update(cluster.into())];
        actions.extend(inheritance(&self.state(), node, names));
        actions
    }

    fn abandonable_on(&self, node: NodeId) -> Vec<String> {
        Vec::from_iter(Volumes::new(&self.state()).abandonable_on(node))
    }

    fn no_lost_volumes_error(&self, key: &str) -> Error {
        Error::Precondition(if self.get_node(key).is_ok() {
            format!(
                "node {key} is part of the swarm and has lost no volume: if the machine is gone \
                 for good, remove it first with `swarmctl node rm {key}`"
            )
        } else {
            format!(
                "no task waits for a volume of node {key}: `swarmctl service ps --no-trunc \
                 SERVICE` shows for what a task waits"
            )
        })
    }
}

/// Leads the slots of abandoned volumes to the copies that their machine has brought back.
fn inheritance(state: &State, node: NodeId, names: &[String]) -> Option<Action> {
    Volumes::new(state).heir_of(node, names).map(|heir| Action::Update(heir.into()))
}

/// Fails if one of `names` is not in `lost_names`. `node_key` is only for the message.
fn check_all_lost(node_key: &str, names: &[String], lost_names: &[String]) -> Result<(), Error> {
    match names.iter().find(|name| !lost_names.contains(name)) {
        None => Ok(()),
        Some(name) => Err(Error::Precondition(format!(
            "no task waits for volume {name} of node {node_key}: select one of {}",
            lost_names.join(", ")
        ))),
    }
}

/// Records the volumes for which tasks will wait after the removal of a node. Fails at the limit.
pub(super) fn record_lost_volumes(
    cluster: &mut Cluster,
    state: &State,
    node: &Node,
) -> Result<(), Error> {
    let names = Volumes::new(state).needed_on(node);
    cluster.lost_volumes.extend(names.into_iter().map(|name| LostVolume {
        name,
        node: node.id,
        hostname: node.hostname(),
    }));
    if cluster.lost_volumes.len() > LOST_VOLUMES_MAX {
        return Err(Error::Precondition(format!(
            "tasks would wait for more than {LOST_VOLUMES_MAX} volumes of removed nodes: give up \
             some of them with `swarmctl node abandon`"
        )));
    }
    Ok(())
}

/// Finds a removed node with lost volumes by its ID or hostname.
fn removed_node(cluster: &Cluster, key: &str) -> Result<Option<NodeId>, Error> {
    let is_match =
        |lost: &&LostVolume| lost.node.as_str() == key || lost.hostname.eq_ignore_ascii_case(key);
    let matches = cluster.lost_volumes.iter().filter(is_match);
    let nodes: BTreeSet<_> = matches.map(|lost| lost.node).collect();
    key::single_match(nodes.into_iter(), Kind::Node, key)
}
