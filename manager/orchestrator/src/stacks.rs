//! The stack reaper: a control loop that removes the networks of a stack when no task uses them,
//! and the stored state of stacks that no longer exist.

use std::collections::BTreeSet;

use store::{Action, Change, Object, ObjectId, Plan, PlanContext, Planner, State};
use types::NetworkId;
use types::stack::{STACK_LABEL, Stack};

use crate::slot::has_ended;

#[derive(Debug, Default)]
pub struct StackReaper {
    is_dirty: bool,
    /// Whether a stack can have lost its last object. Only then are all objects searched for empty
    /// stacks.
    may_be_empty: bool,
}

impl Planner for StackReaper {
    fn observe(&mut self, change: &Change) {
        self.is_dirty |= match (&change.old, &change.new) {
            // A service can release its virtual IPs on a network after its tasks have ended.
            (_, Some(Object::Stack(_) | Object::Service(_))) => true,
            (Some(Object::Task(old)), Some(Object::Task(new))) => !has_ended(old) && has_ended(new),
            // The removed object may be the last one of a stack, or the last user of a network.
            (Some(_), None) => true,
            (_, _) => false,
        };
        self.may_be_empty |= match (&change.old, &change.new) {
            (_, Some(Object::Stack(_))) => true,
            (Some(old), new) => stack_of(old) != new.as_ref().and_then(stack_of),
            (None, _) => false,
        };
    }

    fn resync(&mut self, _: &State) {
        self.is_dirty = true;
        self.may_be_empty = true;
    }

    fn plan(&mut self, context: &mut PlanContext<'_>) -> Plan {
        let mut plan = Plan::default();
        if std::mem::take(&mut self.is_dirty) {
            let state = context.state;
            let used = if self.may_be_empty { Some(used_names(state)) } else { None };
            let per_stack = state.stacks().map(|stack| {
                let name = stack.name.as_str();
                let is_empty = used.as_ref().is_some_and(|used| !used.contains(name));
                clean_up(state, stack, is_empty)
            });
            plan.transactions = per_stack.filter(|actions| !actions.is_empty()).collect();
            // A rejected transaction must be planned again.
            self.may_be_empty = !plan.transactions.is_empty();
        }
        plan
    }
}

/// Removes those networks in `stack.leaving`, which the stack no longer wants, that are unused.
/// Also removes the stack once no such network remains, if a user removed it or it has no objects.
fn clean_up(state: &State, stack: &Stack, is_empty: bool) -> Vec<Action> {
    let still_exists = |id: &&NetworkId| state.network(**id).is_some();
    // A network is also in use if a service needs it for a rollback.
    let is_used = |id: &NetworkId| {
        let working_specs = state.services().filter_map(|service| service.fallback());
        let mut networks = working_specs.flat_map(|spec| &spec.task.networks);
        state.check_network_removal(*id).is_err()
            || networks.any(|network| network.target.id() == Some(*id))
    };
    let (leaving, unused): (Vec<NetworkId>, Vec<NetworkId>) =
        stack.leaving.iter().filter(still_exists).partition(|id| is_used(id));
    let remove = |id| Action::Remove { id, version: None };
    let mut actions: Vec<_> = unused.into_iter().map(|id| remove(ObjectId::Network(id))).collect();
    let is_removed = stack.previous.is_none() && stack.deployment.is_none();
    if leaving.is_empty() && (is_removed || is_empty) {
        actions.push(remove(ObjectId::Stack(stack.id)));
    } else if leaving.len() < stack.leaving.len() {
        actions.push(Action::Update(Object::from(Stack { leaving, ..stack.clone() })));
    }
    actions
}

/// The names of the stacks to which any object belongs.
fn used_names(state: &State) -> BTreeSet<&str> {
    let services = state.services().map(|service| &service.spec.labels);
    let networks = state.networks().map(|network| &network.spec.labels);
    let secrets = state.secrets().map(|secret| &secret.spec.labels);
    let configs = state.configs().map(|config| &config.spec.labels);
    let all = services.chain(networks).chain(secrets).chain(configs);
    let names = all.filter_map(|labels| labels.get(STACK_LABEL));
    names.map(String::as_str).collect()
}

fn stack_of(object: &Object) -> Option<&String> {
    let labels = match object {
        Object::Service(service) => &service.spec.labels,
        Object::Network(network) => &network.spec.labels,
        Object::Secret(secret) => &secret.spec.labels,
        Object::Config(config) => &config.spec.labels,
        _ => return None,
    };
    labels.get(STACK_LABEL)
}

#[cfg(test)]
mod tests {
    use types::stack::StackObjects;
    use types::{Meta, Network, NetworkSpec, StackId};

    use super::*;
    use crate::fixture::{Fixture, SERVICE, at, slot};

    const NETWORK: NetworkId = NetworkId::MAX;

    /// A stack that is to lose its network, which the service of the fixture still uses.
    fn fixture(previous: Option<StackObjects>) -> Fixture {
        let mut fixture = Fixture::replicated(1, 1);
        let network = Network {
            id: NETWORK,
            meta: Meta::default(),
            spec: NetworkSpec {
                name: "shop_front".into(),
                labels: [(STACK_LABEL.to_owned(), "shop".to_owned())].into(),
                ..NetworkSpec::default()
            },
            subnets: vec![],
        };
        let stack = Stack {
            id: StackId::from_number(1),
            meta: Meta::default(),
            name: "shop".into(),
            previous,
            leaving: vec![NETWORK],
            deployment: None,
        };
        let objects: [Object; 2] = [network.into(), stack.into()];
        fixture.apply(at(0), objects.map(Action::Create).into());
        fixture.service(|service| {
            let task = std::sync::Arc::make_mut(&mut service.spec.task);
            task.networks = vec![types::network::NetworkAttachmentSpec {
                target: types::network::NetworkTarget::Id(NETWORK),
                ..Default::default()
            }];
        })
    }

    #[test]
    fn networks_are_removed_after_their_last_user() {
        for (previous, needs_one_round) in [
            // Without previous objects and a deployment, the stack counts as removed.
            (None, true),
            // This stack was not removed, so it only goes in a second round, when it is empty.
            (Some(StackObjects::default()), false),
        ] {
            let mut fixture = fixture(previous).task(slot(1));
            assert_eq!(fixture.actions_of(StackReaper::default()), [""; 0], "in use");
            fixture.apply(
                at(1),
                vec![Action::Remove { id: ObjectId::Service(SERVICE), version: None }],
            );
            let mut rounds = 0;
            while fixture.state.stacks().next().is_some() {
                let mut reaper = StackReaper::default();
                reaper.resync(&fixture.state);
                let plan = fixture.plan_with(&mut reaper);
                fixture.apply(at(2), plan.transactions.concat());
                assert!(fixture.state.network(NETWORK).is_none());
                rounds += 1;
            }
            assert_eq!(rounds == 1, needs_one_round);
        }
    }
}
