//! Clients that are locked out, stacks of deployers whose containers reach nodes or link-local
//! addresses without a grant, and services that need a grant for their next start.

use std::collections::BTreeMap;

use proto::convert::ServiceView;
use types::access::Client;
use types::blocked::Blocked;
use types::deployer::WORKERS_ONLY;
use types::finding::{Check, Finding};
use types::stack::STACK_LABEL;
use types::{ServiceSpec, Timestamp};

use crate::{NamedFinding, Subject};

/// The findings of clients, and then one for each of their stacks.
pub fn findings<'a>(
    clients: &[Client],
    services: impl IntoIterator<Item = &'a ServiceSpec>,
    now: Timestamp,
) -> Vec<NamedFinding> {
    let mut stacks = BTreeMap::new();
    for spec in services {
        let Some(stack) = spec.labels.get(STACK_LABEL) else { continue };
        // A stack keeps running after its key has expired, so such keys count too.
        let deployers = clients.iter().filter_map(|client| client.confinement.as_ref());
        for deployer in deployers.filter(|deployer| deployer.has_stack(stack)) {
            let open = deployer.blocked().without(Blocked::of(&spec.task.container.labels));
            if open.is_any() {
                stacks.entry(stack.clone()).or_insert_with(|| of_service(&spec.name, open));
            }
        }
    }
    let valid = clients.iter().filter(|client| client.expires_at > now);
    valid
        .filter_map(|client| Some((Subject::Client(client.name.clone()), of_client(client)?)))
        .chain(stacks.into_iter().map(|(stack, finding)| (Subject::Stack(stack), finding)))
        .collect()
}

/// The problem of a client that is locked out.
#[must_use]
pub fn of_client(client: &Client) -> Option<Finding> {
    let name = &client.name;
    client.is_locked_out.then(|| {
        let problem = format!("client {name} is locked out, because the root CA was rotated");
        let remedy = format!("run `swarmctl client renew {name}`, and import its new context");
        Finding::warning(Check::Deployers, problem, remedy)
    })
}

/// A promotion does not stop the task of a deployer, but its successor cannot start on a manager.
pub(crate) fn lacks_managers(view: &ServiceView) -> Option<Finding> {
    let client = view.needs_managers.as_ref()?;
    let problem = "a deployer's tasks only start on workers, so its next start on a manager needs the grant managers";
    let remedy = if client.is_empty() {
        "its deployer was removed: deploy the stack again, with a key that has `--allow managers` or as an operator".to_owned()
    } else {
        format!(
            "run `swarmctl client update --allow managers {client}`, and remove {WORKERS_ONLY} from the Compose file if it is there"
        )
    };
    let is_waiting = view.job.is_none() && view.running_tasks < view.desired_tasks;
    Some(if is_waiting {
        Finding::error(Check::Deployers, problem, remedy)
    } else {
        Finding::warning(Check::Deployers, problem, remedy)
    })
}

fn of_service(name: &str, open: Blocked) -> Finding {
    let problem = format!(
        "service {name} reaches destinations for which a deployer of its stack has no grant ({open})"
    );
    let remedy = "deploy the stack with that deployer, which closes them";
    Finding::warning(Check::Deployers, problem, remedy)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use types::access::ClientRole;
    use types::deployer::Confinement;

    use super::*;

    #[test]
    fn access_without_a_grant_is_named() {
        let now = Timestamp::from_secs(1);
        for (grants, stack, blocked, expected) in [
            ("", "shop", Blocked::default(), "shop"),
            ("", "other", Blocked::default(), ""),
            ("nodes", "shop", Blocked::default(), "shop"),
            ("nodes link-local", "shop", Blocked::default(), ""),
            ("", "shop", Blocked::ALL, ""),
        ] {
            let grants = grants.split_whitespace().map(str::to_owned).collect();
            let stacks = vec!["shop".to_owned()];
            let client = Client {
                name: "ci".to_owned(),
                role: ClientRole::Deployer,
                created_at: now,
                expires_at: Timestamp::from_secs(2),
                confinement: Some(Confinement { stacks, grants }),
                is_locked_out: false,
            };
            let mut spec = ServiceSpec::default();
            spec.labels.insert(STACK_LABEL.to_owned(), stack.to_owned());
            blocked.add_to(&mut Arc::make_mut(&mut spec.task).container.labels);
            let names = findings(&[client], [&spec], now)
                .into_iter()
                .map(|(subject, _)| subject.to_string());
            assert_eq!(Vec::from_iter(names).join(" "), expected);
        }
    }
}
