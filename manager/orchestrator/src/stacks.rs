//! The stack reaper: a control loop that removes the networks of a stack when no task uses them,
//! and the stored state of stacks that no longer exist. It also [opens](store::masking) masked stacks.

use std::collections::BTreeSet;

use store::{Action, Change, Object, ObjectId, Plan, PlanContext, Planner, State};
use types::NetworkId;
use types::stack::{STACK_LABEL, Stack};
use volumes::Volumes;

use crate::slot::has_ended;

#[derive(Debug, Default)]
pub struct StackReaper {
    /// Whether a change may have freed a network or a stack.
    is_dirty: bool,
    /// Whether a stack can have lost its last object. Only then are all objects searched for empty
    /// stacks.
    may_be_empty: bool,
}

impl Planner for StackReaper {
    fn observe(&mut self, change: &Change) {
        self.is_dirty |= match (&change.old, &change.new) {
            // A changed stack can give up networks. A service can release its virtual IPs late.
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
            let populated = self.may_be_empty.then(|| stacks_with_objects(state));
            let volumes = Volumes::new(state);
            let per_stack =
                state.stacks().map(|stack| clean_up(state, &volumes, stack, populated.as_ref()));
            plan.transactions = per_stack.filter(|actions| !actions.is_empty()).collect();
            // A stack that has just lost its networks may be empty, which the next plan must check.
            self.may_be_empty = !plan.transactions.is_empty();
        }
        plan
    }
}

/// Removes the networks that the stack has given up (`leaving`) when they are unused. After the
/// last one, removes the stack if a user has removed it, or if it is missing from `populated`, the
/// names of the stacks with objects (`None` if they were not searched).
fn clean_up(
    state: &State,
    volumes: &Volumes<'_>,
    stack: &Stack,
    populated: Option<&BTreeSet<&str>>,
) -> Vec<Action> {
    let still_exists = |id: &&NetworkId| state.network(**id).is_some();
    // A network is also in use if the spec to which a service may roll back (`fallback`) has it.
    let is_used = |id: &NetworkId| {
        let working_specs = state.services().filter_map(|service| service.fallback());
        let mut networks = working_specs.flat_map(|spec| &spec.task.networks);
        state.check_network_removal(*id).is_err()
            || networks.any(|network| network.target.id() == Some(*id))
    };
    let (still_used, unused): (Vec<NetworkId>, Vec<NetworkId>) =
        stack.leaving.iter().filter(still_exists).partition(|id| is_used(id));
    let remove = |id| Action::Remove { id, version: None };
    let mut actions: Vec<_> = unused.into_iter().map(|id| remove(ObjectId::Network(id))).collect();
    // The removal of a stack clears both of these fields.
    let is_removed = stack.previous.is_none() && stack.deployment.is_none();
    let is_empty = populated.is_some_and(|names| !names.contains(stack.name.as_str()));
    // The data of a stack with Compose's rules needs the record. Looking for it is a search, too.
    let may_have_data = || {
        let mut sources = stack.sources.iter();
        sources.any(|(source, node)| populated.is_none() || volumes.may_have_data(source, *node))
    };
    if still_used.is_empty() && (is_removed || is_empty) && !may_have_data() {
        actions.push(remove(ObjectId::Stack(stack.id)));
    } else if still_used.len() < stack.leaving.len() {
        actions.push(Action::Update(Object::from(Stack { leaving: still_used, ..stack.clone() })));
    } else if stack.environment.unmasked.is_some() && state.has_masked(&stack.name) {
        let mut opened = stack.clone();
        opened.environment.unmasked = None;
        actions.push(Action::Update(opened.into()));
    }
    actions
}

fn stacks_with_objects(state: &State) -> BTreeSet<&str> {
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

    /// A stack with these `previous` objects that gives up a network, which one service still uses.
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
            is_firewalled: true,
            environment: types::stack::Environment::default(),
            sources: [].into(),
            home: types::stack::home::Home::default(),
            builds: vec![],
            notes: types::stack::FileNotes::default(),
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
    fn record_of_a_removed_stack_stays_with_its_data() {
        for (source, is_kept) in [("/srv/db", true), ("shop.dir.pruned", false)] {
            let mut fixture = fixture(None);
            let node = fixture.state.nodes().next().map(|node| node.id);
            let stored = Stack::clone(fixture.state.stacks().next().unwrap());
            let sources = [(source.to_owned(), node)].into();
            let record = Stack { sources, leaving: vec![], ..stored };
            fixture.apply(at(1), vec![Action::Update(record.into())]);
            assert_eq!(fixture.actions_of(StackReaper::default()).is_empty(), is_kept, "{source}");
        }
    }

    #[test]
    fn networks_are_removed_after_their_last_user() {
        for (previous, expected_rounds) in [
            // Without previous objects and a deployment, the stack counts as removed.
            (None, 1),
            // This stack was not removed, so it only goes in a second round, when it is empty.
            (Some(StackObjects::default()), 2),
        ] {
            let mut fixture = fixture(previous).task(slot(1));
            assert!(fixture.actions_of(StackReaper::default()).is_empty(), "in use");
            let removal = Action::Remove { id: ObjectId::Service(SERVICE), version: None };
            fixture.apply(at(1), vec![removal]);
            for _ in 0..expected_rounds {
                assert!(fixture.state.stacks().next().is_some());
                let mut reaper = StackReaper::default();
                reaper.resync(&fixture.state);
                let plan = fixture.plan_with(&mut reaper);
                fixture.apply(at(2), plan.transactions.concat());
                assert!(fixture.state.network(NETWORK).is_none());
            }
            assert!(fixture.state.stacks().next().is_none());
        }
    }
}
