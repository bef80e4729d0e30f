//! Starts moves of volumes, and reports their progress. The leader and the two nodes do the rest:
//! the files are copied from the source to the target, and then the move "switches", after which
//! the copy on the target is the valid one.

use std::collections::BTreeSet;

use scheduler::{MoveRequest, Stops};
use store::{State, without_delaying_raft};
use types::change_plan::{Objection, ObjectionKind};
use types::node::NodeState;
use types::volume::is_valid_volume_name;
use types::volume_move::{MoveReport, VolumeMove};
use types::{ChangePlan, NodeId};

use crate::plan::moves::simulate_moves;
use crate::{ControlApi, Error, Invalid, Stopping, key, stops};

/// A move with its progress.
#[derive(Clone, Debug)]
pub struct VolumeMoveView {
    pub volume_move: VolumeMove,
    /// Hostname of the source.
    pub from: String,
    /// Hostname of the target.
    pub to: String,
    /// Progress of the target.
    pub report: MoveReport,
    /// Whether the move has switched or is canceled, and all connected nodes have confirmed that.
    pub has_ended: bool,
    /// The objections to the stop of its tasks, while it still copies.
    pub objections: Vec<Objection>,
}

impl ControlApi {
    /// Starts to move a volume, together with the volumes that its tasks need on the same node.
    /// Returns the ID of the new move, or of a running move that does the same. Without `from`, the
    /// source is the only node with the volume. Without `to`, the target is the suitable node with
    /// the fewest tasks.
    ///
    /// # Errors
    /// Fails if a node is not ready, or a task could not follow the volume.
    pub async fn move_volume(
        &self,
        volume: &str,
        from: Option<&str>,
        to: Option<&str>,
        stopping: Stopping,
    ) -> Result<u64, Error> {
        let request = self.move_request(volume, from, to)?;
        let id = self.new_move_id();
        let plan = || self.planned_move(&self.state(), request, id);
        let planned_id = plan()?.id;
        if planned_id != id {
            // A stored move already does what is requested.
            return Ok(planned_id);
        }
        // Concurrent requests conflict in the version of the cluster, and are checked again.
        self.change_cluster(|cluster| {
            let planned = plan()?;
            let move_id = planned.id;
            if !cluster.volume_moves.iter().any(|stored| stored.id == move_id) {
                let mut objections = self.objections_to_move(&self.state(), &planned);
                // The move itself waits for migrations.
                objections.retain(|found| {
                    stopping == Stopping::IfSafe && found.kind != ObjectionKind::Migration
                });
                stops::refuse(&objections, "repair that member first, or add --stop-anyway")?;
                cluster.volume_moves.push(planned);
            }
            Ok(move_id)
        })
        .await
    }

    /// The warning for a move after which some tasks will wait.
    #[must_use]
    pub fn volume_move_warning(&self, id: u64) -> Option<String> {
        let state = self.state();
        former_node_warning(&state, id).or_else(|| scheduler::move_warning(&state, id))
    }

    /// Returns what a move would do.
    ///
    /// # Errors
    /// Fails like [`Self::move_volume`].
    pub fn plan_volume_move(
        &self,
        volume: &str,
        from: Option<&str>,
        to: Option<&str>,
    ) -> Result<ChangePlan, Error> {
        let request = self.move_request(volume, from, to)?;
        let state = self.state();
        let planned = self.planned_move(&state, request, self.new_move_id())?;
        let objections = self.objections_to_move(&state, &planned);
        let risks = self.risks_of_moving(&state, &planned);
        let names = Vec::from_iter(planned.volumes.iter().cloned()).join(", ");
        let [source, target] = [planned.from, planned.to].map(|id| volumes::hostname(&state, id));
        let mut remaining = Some((planned, None));
        let simulate = || simulate_moves(&state, &self.system, &mut |_| Ok(remaining.take()));
        Ok(ChangePlan {
            objections,
            warnings: risks.iter().map(ToString::to_string).collect(),
            placement: vec![format!("Moving {names} from node {source} to node {target}.")],
            ..without_delaying_raft(state.tasks_count(), simulate)?
        })
    }

    fn objections_to_move(&self, state: &State, moving: &VolumeMove) -> Vec<Objection> {
        let others = scheduler::moving_tasks(state, Some(moving.id));
        let stops = Stops::new(state, self.system.now()).after(&others);
        let tasks = scheduler::tasks_to_stop(state, moving);
        let of_tasks = tasks.iter().flat_map(|task| stops.objections(task, None));
        of_tasks.chain(stops.lost_majorities(&tasks)).collect()
    }

    fn move_request<'v>(
        &self,
        volume: &'v str,
        from: Option<&str>,
        to: Option<&str>,
    ) -> Result<MoveRequest<'v>, Error> {
        if !is_valid_volume_name(volume) {
            let problem = format!(
                "{volume:?} is not a valid volume name: only [a-zA-Z0-9][a-zA-Z0-9_.-]* is allowed"
            );
            return Err(Invalid::new("Volume", problem).into());
        }
        Ok(MoveRequest { volume, from: self.optional_node(from)?, to: self.optional_node(to)? })
    }

    fn planned_move(
        &self,
        state: &State,
        request: MoveRequest<'_>,
        id: u64,
    ) -> Result<VolumeMove, Error> {
        scheduler::plan_move(state, request, id, self.system.now()).map_err(|problem| {
            let hint = waiting_move_hint(state, request).unwrap_or_default();
            Error::Precondition(format!("{problem}{hint}"))
        })
    }

    /// Cancels the move of a volume unless it has switched to the target, and returns its ID.
    /// `from` names the source, and can be empty if only one volume with this name is moving.
    ///
    /// # Errors
    /// Fails if there is no such move.
    pub async fn cancel_volume_move(&self, volume: &str, from: &str) -> Result<u64, Error> {
        let from = self.optional_node(Some(from).filter(|key| !key.is_empty()))?;
        let request = MoveRequest { volume, from, to: None };
        // The switch to the target also writes the cluster, so only one of the two succeeds.
        self.change_cluster(|cluster| {
            let is_moving = cluster.volume_moves.iter().any(|moving| {
                moving.volumes.iter().chain(moving.replaced_paths()).any(|name| name == volume)
            });
            if !is_moving {
                return Err(Error::Precondition(format!("volume {volume} is not moving")));
            }
            scheduler::cancel_move(&mut cluster.volume_moves, request, self.system.now())
                .map_err(Error::Precondition)
        })
        .await
    }

    /// Returns a move until some minutes after its end.
    pub fn get_volume_move(&self, id: u64) -> Result<VolumeMoveView, Error> {
        let state = self.state();
        let found = state.volume_moves().iter().find(|moving| moving.id == id);
        let moving =
            found.ok_or_else(|| Error::Unknown { what: "move", key: format!("{id:016x}") })?;
        let hostname =
            |id: NodeId| state.node(id).map_or_else(|| id.to_string(), |node| node.hostname());
        let description = state.node(moving.to).and_then(|node| node.description.as_ref());
        let mut reports = description.into_iter().flat_map(|description| &description.volume_moves);
        Ok(VolumeMoveView {
            volume_move: moving.clone(),
            objections: self.objections_to_move(&state, moving),
            from: hostname(moving.from),
            to: hostname(moving.to),
            report: reports.find(|report| report.id == id).cloned().unwrap_or_default(),
            has_ended: scheduler::has_ended(&state, moving),
        })
    }

    /// The volumes that must leave a node so that their services can run without it.
    pub fn needed_volumes(&self, key: &str) -> Result<BTreeSet<String>, Error> {
        let state = self.state();
        let node = key::node(&state, key, self.membership.self_id())?;
        Ok(scheduler::movable_volumes(&state, node))
    }

    /// The ID of a new move has 64 random bits.
    pub(crate) fn new_move_id(&self) -> u64 {
        (u64::from(self.system.random_u32()) << 32) | u64::from(self.system.random_u32())
    }

    pub(crate) fn optional_node(&self, key: Option<&str>) -> Result<Option<NodeId>, Error> {
        let Some(key) = key else { return Ok(None) };
        Ok(Some(key::node(&self.state(), key, self.membership.self_id())?.id))
    }
}

/// The warning for a move from a machine that has joined again, while a slot waits for its former node.
fn former_node_warning(state: &State, id: u64) -> Option<String> {
    let moving = state.volume_moves().iter().find(|moving| moving.id == id)?;
    let model = volumes::Volumes::new(state);
    let hostname = volumes::hostname(state, moving.from);
    let owners = moving.volumes.iter().flat_map(|name| model.services_of(name, moving.from));
    let mut awaited = owners.flat_map(|service| model.views_of(service));
    let view = awaited.find(|view| {
        let node = view.node.and_then(|id| state.node(id));
        moving.volumes.contains(&view.name)
            && view.node.is_some()
            && node.is_none_or(|node| {
                node.status.state == NodeState::Down && node.hostname() == hostname
            })
    })?;
    let former = view.node?;
    let name = &view.name;
    let mut commands = format!("`{}`", types::cluster::abandon_command(former, &[name]));
    if state.node(former).is_some() {
        commands = format!("`swarmctl node rm {former}` and {commands}");
    }
    Some(format!(
        "a task waits for volume {name} of node {former}, and does not follow this move: if the \
         moved copy has its data, run {commands} afterward"
    ))
}

/// A clause for an error message, if the last move of the volume still awaits the confirmation of
/// the node with the valid copy, and that node is not ready.
fn waiting_move_hint(state: &State, request: MoveRequest<'_>) -> Option<String> {
    state.volume_moves().iter().find_map(|moving| {
        let node = state.node(moving.holder())?;
        let waits = moving.volumes.contains(request.volume)
            && request.from.is_none_or(|from| from == node.id)
            && moving.pending.contains(&node.id)
            && node.status.state != NodeState::Ready;
        waits.then(|| {
            let name = node.hostname();
            let status = node.status.state;
            format!("; its last move waits for node {name}, which is {status}")
        })
    })
}

#[cfg(test)]
mod tests {
    use store::Action;
    use types::cluster::LostVolume;
    use types::container_spec::{Mount, MountKind};
    use types::volume_move::MovePhase;
    use types::{Cluster, Timestamp};

    use super::*;
    use crate::testing::{Fixture, service_named};

    fn move_from(source: NodeId, phase: MovePhase) -> VolumeMove {
        VolumeMove {
            id: 7,
            volumes: ["db".to_owned()].into(),
            from: source,
            to: NodeId::from_number(3),
            phase,
            pending: [source].into(),
            tasks: BTreeSet::new(),
            error: String::new(),
            changed_at: Timestamp::default(),
            restore: None,
        }
    }

    #[tokio::test]
    async fn move_warns_if_the_task_waits_for_a_removed_node() {
        let fixture = Fixture::manager_with_workers(2).await;
        let mut spec = service_named("db");
        let mount = Mount {
            kind: MountKind::Volume,
            source: "db".into(),
            target: "/db".into(),
            ..Mount::default()
        };
        std::sync::Arc::make_mut(&mut spec.task).container.mounts.push(mount);
        fixture.api.create_service(spec).await.unwrap();
        let lost =
            LostVolume { name: "db".into(), node: NodeId::from_number(9), hostname: "n2".into() };
        for (lost_volumes, warns) in [(vec![], false), (vec![lost], true)] {
            let mut cluster = Cluster::clone(fixture.store.state().cluster().unwrap());
            cluster.volume_moves = vec![move_from(NodeId::from_number(2), MovePhase::Copying)];
            cluster.lost_volumes = lost_volumes;
            fixture.commit(Action::Update(cluster.into())).await;
            let warning = fixture.api.volume_move_warning(7);
            assert_eq!(warning.is_some_and(|text| text.contains("node abandon")), warns);
        }
    }

    #[tokio::test]
    async fn refusal_names_the_node_for_which_the_last_move_waits() {
        let fixture = Fixture::manager_with_workers(2).await;
        let source = NodeId::from_number(2);
        let mut cluster = Cluster::clone(fixture.store.state().cluster().unwrap());
        cluster.volume_moves.push(move_from(source, MovePhase::Canceled));
        fixture.commit(Action::Update(cluster.into())).await;
        fixture.set_node_state("n2", NodeState::Down).await;
        let error =
            fixture.api.move_volume("db", None, Some("n3"), Stopping::IfSafe).await.unwrap_err();
        let expected = "waits for node n2, which is down";
        assert!(error.to_string().ends_with(expected), "{error}");
    }

    #[tokio::test]
    async fn volume_without_a_move_cannot_be_canceled() {
        let fixture = Fixture::single_manager().await;
        let any_source = "";
        let error = fixture.api.cancel_volume_move("db", any_source).await.unwrap_err();
        assert_eq!(error.to_string(), "volume db is not moving");
    }
}
