//! Moves a stack to another node. [`scheduler::StackMove`] decides what follows.

use std::collections::BTreeSet;
use std::sync::Arc;

use scheduler::StackMove;
use store::{Action, State, without_delaying_raft};
use types::stack::home::NodePath;
use types::{ChangePlan, NodeId};
use volumes::hostname;

use super::home::separations;
use crate::plan::moves::simulate_moves;
use crate::{ControlApi, Error, key};

/// The parts of a stack that have yet to reach the target.
#[derive(Clone, Debug)]
pub struct StackMovePlan {
    pub to: NodeId,
    /// Each of these nodes needs one call of [`ControlApi::move_stack`].
    pub sources: BTreeSet<NodeId>,
    /// The paths and devices that the target must have, with their present nodes.
    pub paths: BTreeSet<(NodePath, NodeId)>,
    pub warnings: Vec<String>,
}

impl ControlApi {
    /// # Errors
    /// Fails if a part of the stack could not follow.
    pub fn plan_stack_move(&self, name: &str, to: &str) -> Result<StackMovePlan, Error> {
        let state = self.state();
        let to = key::node(&state, to, self.membership.self_id())?.id;
        let planned = stack_move(&state, name, to)?;
        let sources = planned.sources();
        // A move that has begun is awaited first, and the others are checked after it.
        let record = state.stack_by_name(name).and_then(|record| record.home.move_id);
        let mut open = state.volume_moves().iter().filter(|moving| !moving.phase.is_decided());
        let begun = open.find(|moving| Some(moving.id) == record).map(|moving| moving.from);
        let sources = begun.map_or(sources, |from| [from].into());
        for from in &sources {
            planned.plan(*from, 0, self.system.now()).map_err(|problem| refusal(name, &problem))?;
        }
        let target = hostname(&state, to);
        let excluded = planned.excluded.iter().map(|service| {
            let service = &service.spec.name;
            format!("service {service} stays, because its constraints exclude node {target}")
        });
        let spread = Vec::from_iter(planned.spread.iter().map(|member| member.spec.name.as_str()));
        let sets = (!spread.is_empty())
            .then(|| format!("the members of sets stay on their nodes: {}", spread.join(", ")));
        let is_member = |id| planned.members().iter().any(|member| member.id == id);
        let neighbors = scheduler::neighbors(&state, name);
        let separated = separations(&state, &neighbors, |own| is_member(own.id).then_some(to));
        let warnings = excluded.chain(sets).chain(separated).collect();
        Ok(StackMovePlan { to, sources, paths: planned.paths(), warnings })
    }

    /// Returns what the moves of a plan would do.
    ///
    /// # Errors
    /// Fails like [`Self::plan_stack_move`].
    pub fn effects_of_stack_move(
        &self,
        name: &str,
        plan: &StackMovePlan,
    ) -> Result<ChangePlan, Error> {
        let state = self.state();
        let mut sources = plan.sources.iter();
        let mut next = |present: &State| {
            let Some(from) = sources.next() else { return Ok(None) };
            let stack = stack_move(present, name, plan.to)?;
            let planned = stack.plan(*from, self.new_move_id(), self.system.now());
            let (moving, record) = planned.map_err(|problem| refusal(name, &problem))?;
            Ok(Some((moving, Some(record))))
        };
        let simulate = || simulate_moves(&state, &self.system, &mut next);
        let effects = without_delaying_raft(state.tasks_count(), simulate)?;
        Ok(ChangePlan { warnings: plan.warnings.clone(), ..effects })
    }

    /// Starts to move what a stack has on one node. Returns the ID of the move.
    ///
    /// # Errors
    /// Fails like [`Self::plan_stack_move`].
    pub async fn move_stack(&self, name: &str, from: NodeId, to: &str) -> Result<u64, Error> {
        let to = self.plan_stack_move(name, to)?.to;
        let id = self.new_move_id();
        self.propose_with_retries(|| {
            let state = self.state();
            let planned = stack_move(&state, name, to)?.plan(from, id, self.system.now());
            let (moving, record) = planned.map_err(|problem| refusal(name, &problem))?;
            let mut cluster = Arc::unwrap_or_clone(state.cluster().ok_or(Error::NotReady)?.clone());
            let move_id = moving.id;
            if move_id == id {
                cluster.volume_moves.push(moving);
            }
            Ok((vec![Action::Update(record.into()), Action::Update(cluster.into())], move_id))
        })
        .await
    }
}

fn stack_move<'s>(state: &'s State, name: &str, to: NodeId) -> Result<StackMove<'s>, Error> {
    let rules = state.services_of_stack(name).map(|service| service.spec.task.rules()).max();
    let Some(rules) = rules else {
        return Err(Error::Unknown { what: "stack", key: name.to_owned() });
    };
    let record = state.stack_by_name(name).filter(|_| rules.prefers_one_node());
    let Some(record) = record else {
        let problem = "it has Docker's rules, and thus no node: use `swarmctl volume move`";
        return Err(refusal(name, problem));
    };
    super::stopped::check_not_stopped(state, name)?;
    let target = state.node(to).ok_or_else(|| refusal(name, "the node was removed"))?;
    let planned = StackMove::new(state, record, target);
    if planned.members().is_empty() {
        let problem = format!(
            "each of its services is spread over the nodes, or has constraints that exclude node {}",
            target.hostname()
        );
        return Err(refusal(name, &problem));
    }
    Ok(planned)
}

fn refusal(stack: &str, problem: &str) -> Error {
    Error::Precondition(format!("cannot move stack {stack}: {problem}"))
}
