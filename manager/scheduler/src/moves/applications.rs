//! Restores under Compose's rules, where several backups together bring back one application.
//!
//! For example, `web` and `db` have backups, and each mounts a single file, as does `proxy`. After
//! the loss of their node, the restore of `db` also brings back the volume of these files. That of
//! `web` goes to the same node, and leaves that volume alone. `proxy` follows without a backup.

use std::collections::BTreeSet;

use store::State;
use types::backup::{RestoreKind, RestoredVolume, Subject};
use types::constraint::all_match;
use types::{NodeId, Service, ServiceId};
use volumes::{Volumes, hostname};

use crate::backups::is_ready;

/// The surroundings of a restored service.
pub(super) struct Application<'s> {
    state: &'s State,
    model: Volumes<'s>,
    service: &'s Service,
    /// Its group. Empty under Docker's rules and for a copy, so that nothing here has an effect.
    members: Vec<&'s Service>,
}

impl<'s> Application<'s> {
    pub(super) fn new(state: &'s State, service: &'s Service, kind: RestoreKind) -> Self {
        let model = Volumes::new(state);
        let members = if kind == RestoreKind::Copy { vec![] } else { model.companions(service) };
        Self { state, model, service, members }
    }

    /// If some of the volumes are lost, omits those that another backup has already brought back.
    pub(super) fn omit_restored(&self, volumes: &mut Vec<RestoredVolume>) {
        if self.members.is_empty() || volumes.iter().all(|volume| self.is_available(&volume.name)) {
            return;
        }
        let settings = self.model.settings_of_stack(self.service);
        volumes.retain(|RestoredVolume { name, .. }| {
            let is_shared = self.state.services_with_volume(name).nth(1).is_some()
                || settings.iter().any(|mount| mount.source == *name);
            !(is_shared && self.is_available(name))
        });
    }

    /// The node that the restore of these volumes must use, because the rest of the group is there
    /// or is on its way there. Without one, this is the `requested` node.
    pub(super) fn required_node(
        &self,
        names: &BTreeSet<String>,
        source: Option<NodeId>,
        requested: Option<NodeId>,
    ) -> Result<Option<NodeId>, String> {
        let data = self.members.iter().flat_map(|member| self.model.data_of(member));
        let others = data.filter(|(name, _)| !names.contains(name)).map(|(_, node)| node);
        let is_member = |id: ServiceId| self.members.iter().any(|member| member.id == id);
        let arriving = self.state.volume_moves().iter().filter(|moving| {
            let restore = moving.restore.as_ref().filter(|other| other.kind != RestoreKind::Copy);
            !moving.phase.is_decided()
                && restore.and_then(|other| other.subject.service).is_some_and(is_member)
        });
        let constraints = &self.service.spec.task.placement.constraints;
        let mut nodes: BTreeSet<_> = others.chain(arriving.map(|moving| moving.to)).collect();
        nodes.retain(|id| {
            self.state.node(*id).is_some_and(|node| is_ready(node) && all_match(constraints, node))
        });
        let Some(&first) = nodes.first() else { return Ok(requested) };
        // A restore in place splits nothing.
        let is_in_place = |id| {
            source == Some(id)
                && self.state.node(id).is_some_and(|node| is_ready(node))
                && names.iter().all(|name| self.is_available(name))
        };
        match requested.or(source) {
            Some(id) if nodes.contains(&id) || is_in_place(id) => Ok(Some(id)),
            _ if requested.is_none() => Ok(Some(first)),
            _ => Err(format!(
                "the other volumes of its group are on node {}: restore it there, and then use \
                 `swarmctl volume move`",
                hostname(self.state, first)
            )),
        }
    }

    /// The settings of other services that were lost with the source, and that the newest snapshot
    /// has.
    pub(super) fn lost_settings(
        &self,
        subject: Subject,
        source: Option<NodeId>,
        target: NodeId,
    ) -> Vec<RestoredVolume> {
        let record = self.state.backup_record(subject).filter(|_| !self.members.is_empty());
        let Some((record, node)) = record.zip(self.state.node(target)) else { return vec![] };
        let lost = self.model.settings_of_stack(self.service).into_iter().filter(|mount| {
            let name = &mount.source;
            let mut users = self.state.services_with_volume(name);
            let mut moves = self.state.volume_moves().iter();
            record.result.volumes.contains(name)
                && !self.is_available(name)
                && self.model.copies(name).iter().all(|copy| Some(copy.node) == source)
                && !moves.any(|moving| !moving.phase.is_decided() && moving.volumes.contains(name))
                && users.all(|user| all_match(&user.spec.task.placement.constraints, node))
        });
        let volumes = lost.map(|mount| RestoredVolume {
            name: mount.source.clone(),
            labels: mount.volume.labels.clone(),
        });
        volumes.collect()
    }

    pub(super) fn is_available(&self, name: &str) -> bool {
        self.model.copies(name).iter().any(|copy| {
            copy.has_local_data() && self.state.node(copy.node).is_some_and(|node| is_ready(node))
        })
    }
}
