//! Checks the services that share a network namespace (`network_mode: service:NAME`).

use store::State;
use types::ServiceSpec;
use types::network::NetworkTarget;
use types::one_off::owning_stack;

use crate::Invalid;

/// Checks a service whose networks are resolved.
pub(crate) fn check(state: &State, spec: &ServiceSpec) -> Result<(), Invalid> {
    if let Some(name) = spec.task.sidecar()
        && let Some(problem) = guest_problem(state, spec, name)
    {
        let problem = format!("cannot use the network of service {name}: {problem}");
        return Err(Invalid::new("Compose.NetworkOf", problem));
    }
    match sidecar_problem(spec).filter(|_| spec.task.is_sidecar()) {
        None => Ok(()),
        Some(problem) => {
            let problem = format!("other services use its network, so it has one task: {problem}");
            Err(Invalid::new("Compose.IsSidecar", problem))
        }
    }
}

/// A sidecar that was removed is no problem: the tasks wait for it, and the service can be repaired.
fn guest_problem(state: &State, spec: &ServiceSpec, name: &str) -> Option<&'static str> {
    let sidecar = state.service_by_name(name).map(|sidecar| &sidecar.spec);
    let has_no_network =
        matches!(&spec.task.networks[..], [only] if only.target == NetworkTarget::None);
    if !has_no_network {
        Some("it has no networks of its own: give them to that service, and use `swarmctl deploy`")
    } else if !spec.endpoint.ports.is_empty() {
        Some("it has no ports of its own: publish them in that service")
    } else if spec.mode.is_global() {
        Some("a global service runs on other nodes too: use replicas")
    } else if !spec.settings().update_steps.is_empty() {
        Some("old and new tasks would need the same ports: remove the update steps")
    } else if name == spec.name || spec.task.is_sidecar() {
        Some("other services use its own network: let them name that service")
    } else if sidecar.is_some_and(|other| owning_stack(&other.labels) != owning_stack(&spec.labels))
    {
        Some("it belongs to another stack: use a service of the same one")
    } else {
        None
    }
}

/// The reason why a service can run two tasks at a time, or none for long.
fn sidecar_problem(spec: &ServiceSpec) -> Option<String> {
    let settings = spec.settings();
    match spec.mode.replicas() {
        None => Some(format!("the mode must be replicated, not {}", spec.mode.as_str())),
        Some(replicas @ 2..) => Some(format!("use 1 replica instead of {replicas}")),
        Some(_) if spec.may_start_first() => {
            Some("use the order stop-first for updates and rollbacks".to_owned())
        }
        Some(_) if !settings.update_steps.is_empty() || settings.autoscale.is_some() => {
            Some("remove the update steps and autoscaling".to_owned())
        }
        Some(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use store::{Action, Transaction};
    use types::network::{NetworkAttachmentSpec, PublishedPort};
    use types::service::ServiceMode;
    use types::stack::STACK_LABEL;
    use types::update::UpdateOrder;
    use types::{Timestamp, Version};

    use super::*;

    #[test]
    fn guest_has_no_way_out_of_its_own_and_its_sidecar_has_one_task() {
        let mut vpn = types::testing::service_on(1, &[], &[]);
        Arc::make_mut(&mut vpn.spec.task).compose.get_or_insert_default().is_sidecar = true;
        let sidecar = vpn.spec.clone();
        let mut guest = types::testing::service_on(2, &[], &[]).spec;
        let task = Arc::make_mut(&mut guest.task);
        task.compose.get_or_insert_default().network_of = Some(sidecar.name.clone());
        task.networks = vec![NetworkAttachmentSpec { target: "none".into(), ..Default::default() }];
        let mut state = State::default();
        let actions = vec![Action::Create(vpn.into())];
        state.apply(Version { index: 1 }, &Transaction { now: Timestamp(1), actions }).unwrap();

        type Change = fn(&mut ServiceSpec);
        let table: [(&ServiceSpec, Change, &str); 9] = [
            (&guest, |spec| spec.mode = ServiceMode::Replicated { replicas: 2 }, ""),
            (&guest, |spec| Arc::make_mut(&mut spec.task).networks.clear(), "no networks"),
            (&guest, |spec| spec.endpoint.ports.push(PublishedPort::default()), "no ports"),
            (&guest, |spec| spec.mode = ServiceMode::Global {}, "use replicas"),
            (&guest, |spec| spec.labels = [(STACK_LABEL.into(), "b".into())].into(), "another"),
            (&sidecar, |spec| spec.mode = ServiceMode::Replicated { replicas: 0 }, ""),
            (&sidecar, |spec| spec.mode = ServiceMode::Replicated { replicas: 2 }, "1 replica"),
            (&sidecar, |spec| spec.mode = ServiceMode::Global {}, "not global"),
            (&sidecar, |spec| spec.update_config.order = UpdateOrder::StartFirst, "stop-first"),
        ];
        for (spec, change, expected) in table {
            let mut changed = spec.clone();
            change(&mut changed);
            let problem = check(&state, &changed).err().map(|error| error.to_string());
            assert_eq!(problem.is_none(), expected.is_empty(), "{problem:?}");
            assert!(problem.unwrap_or_default().contains(expected), "{expected}");
        }
    }
}
