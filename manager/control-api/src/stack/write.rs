//! Writes the changes of a stack, completely or not at all. A large change has three phases: the
//! prerequisites, the main transaction and the removals. Only the last can remain incomplete.

use std::collections::BTreeSet;

use store::codec::encode_transaction;
use store::{
    Action, Object, ObjectId, State, TRANSACTION_ACTIONS_MAX, TRANSACTION_BYTES_MAX, Transaction,
};
use types::{Service, ServiceSpec, Timestamp};

use crate::{ControlApi, Error};

/// The actions of the three phases. The first and the last can take several transactions each.
pub(super) struct Transactions {
    /// Networks, secrets and configs. They start nothing, and are removed if `main` is rejected.
    prerequisites: Vec<Action>,
    /// The services that start or change, all at once.
    main: Vec<Action>,
    /// Removals, and for a rollback the stack's record. The same command completes them if needed.
    removals: Vec<Action>,
}

/// The phase that writes the stack's own record, which holds the objects that a rollback restores.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Recording {
    /// For deployments and removals. A rollback is possible as soon as the services have changed.
    WithServices,
    /// For rollbacks. The repetition of an interrupted one then has the same target.
    AfterRemovals,
}

impl Transactions {
    /// Uses one transaction if possible, and otherwise keeps as much as possible in the main one.
    ///
    /// # Errors
    /// Fails if the services that start or change do not fit into one transaction.
    pub(super) fn new(
        state: &State,
        actions: Vec<Action>,
        recording: Recording,
    ) -> Result<Self, Error> {
        let (prerequisites, rest) = split_off_if_too_large(actions, starts_nothing);
        let ports = published_ports(&rest);
        let takes_routes =
            rest.iter().filter_map(changed_service).any(|service| service.spec.has_routes());
        // Removals can follow the main transaction, unless it needs their ports or routes.
        let blocks_main = |service: &Service| {
            holds_any_port(service, &ports) || (takes_routes && service.spec.has_routes())
        };
        let (removals, main) = split_off_if_too_large(rest, |action| match action {
            Action::Remove { id: ObjectId::Service(id), .. } => {
                state.service(*id).is_none_or(|service| !blocks_main(service))
            }
            Action::Remove { id: ObjectId::Stack(_), .. }
            | Action::Create(Object::Stack(_))
            | Action::Update(Object::Stack(_)) => recording == Recording::AfterRemovals,
            action => matches!(action, Action::Remove { .. }),
        });
        let fits_alone = |action: &Action| fits_in_transaction(std::slice::from_ref(action));
        if fits_in_transaction(&main) && removals.iter().all(fits_alone) {
            return Ok(Self { prerequisites, main, removals });
        }
        Err(too_large())
    }
}

/// Refuses a request before it is planned, if its new services alone exceed a transaction.
pub(super) fn check_size(state: &State, services: &[ServiceSpec]) -> Result<(), Error> {
    let new = services.iter().filter(|spec| state.service_by_name(&spec.name).is_none());
    if new.count() > TRANSACTION_ACTIONS_MAX { Err(too_large()) } else { Ok(()) }
}

fn too_large() -> Error {
    Error::Precondition(format!(
        "the change is too large: deploy it in parts, each with less than {TRANSACTION_ACTIONS_MAX} \
         services and {} KiB",
        TRANSACTION_BYTES_MAX / 1024
    ))
}

/// The actions that can move to another phase, and the rest. None move if all fit together.
fn split_off_if_too_large(
    actions: Vec<Action>,
    can_move: impl Fn(&Action) -> bool,
) -> (Vec<Action>, Vec<Action>) {
    if fits_in_transaction(&actions) {
        return (vec![], actions);
    }
    actions.into_iter().partition(can_move)
}

impl ControlApi {
    /// Writes the phases in their order.
    pub(super) async fn write_stack(&self, transactions: Transactions) -> Result<(), Error> {
        let Transactions { prerequisites, main, removals } = transactions;
        let created_id = |action: &Action| match action {
            Action::Create(object) => Some(object.id()),
            _ => None,
        };
        let created: Vec<ObjectId> = prerequisites.iter().filter_map(created_id).collect();
        let mut before_removals = batches(prerequisites);
        if !main.is_empty() {
            before_removals.push(main);
        }
        if let Err(error) = self.propose_all(before_removals).await {
            self.remove_created(created).await;
            return Err(error);
        }
        self.propose_all(batches(removals)).await
    }

    async fn propose_all(&self, batches: Vec<Vec<Action>>) -> Result<(), Error> {
        for batch in batches {
            self.propose(batch).await?;
        }
        Ok(())
    }

    /// Removes the objects that a failed deployment has created. If that fails too, the next
    /// deployment finds and uses them.
    async fn remove_created(&self, created: Vec<ObjectId>) {
        let state = self.store.state();
        let existing = created.into_iter().filter(|id| state.object(*id).is_some());
        let removals = existing.map(|id| Action::Remove { id, version: None });
        for batch in batches(removals.collect()) {
            if let Err(error) = self.propose(batch).await {
                tracing::warn!(%error, "failed to remove the objects of a rejected stack");
            }
        }
    }
}

fn changed_service(action: &Action) -> Option<&Service> {
    match action {
        Action::Create(object) | Action::Update(object) => object.as_service(),
        _ => None,
    }
}

/// The ports that the services in these actions request, except 0, which requests any free port.
fn published_ports(actions: &[Action]) -> BTreeSet<u16> {
    let services = actions.iter().filter_map(changed_service);
    let ports = services.flat_map(|service| &service.spec.endpoint.ports);
    ports.map(|port| port.published_port).filter(|port| *port != 0).collect()
}

/// Whether the service requests one of these ports, or was allocated one as a free port.
fn holds_any_port(service: &Service, ports: &BTreeSet<u16>) -> bool {
    let mut held = service.spec.endpoint.ports.iter().chain(&service.endpoint.ports);
    held.any(|port| ports.contains(&port.published_port))
}

fn starts_nothing(action: &Action) -> bool {
    matches!(
        action,
        Action::Create(Object::Network(_) | Object::Secret(_) | Object::Config(_))
            | Action::Update(Object::Network(_) | Object::Secret(_) | Object::Config(_))
    )
}

/// Whether the store accepts the actions as one transaction.
pub(super) fn fits_in_transaction(actions: &[Action]) -> bool {
    actions.len() <= TRANSACTION_ACTIONS_MAX && encoded_size(actions) <= TRANSACTION_BYTES_MAX
}

fn encoded_size(actions: &[Action]) -> usize {
    encode_transaction(&Transaction { now: Timestamp::default(), actions: actions.to_vec() }).len()
}

/// Divides actions into transactions, in the same order.
fn batches(actions: Vec<Action>) -> Vec<Vec<Action>> {
    let mut batches: Vec<Vec<Action>> = vec![];
    let mut batch_bytes = 0;
    for action in actions {
        let size = encoded_size(std::slice::from_ref(&action));
        let has_free_bytes = batch_bytes + size <= TRANSACTION_BYTES_MAX;
        match batches.last_mut() {
            Some(batch) if has_free_bytes && batch.len() < TRANSACTION_ACTIONS_MAX => {
                batch.push(action);
                batch_bytes += size;
            }
            _ => {
                batches.push(vec![action]);
                batch_bytes = size;
            }
        }
    }
    batches
}
