//! Writes the changes of a stack, completely or not at all. The exception are removals that need
//! several transactions: an interruption can leave some of them undone.

use std::collections::BTreeSet;

use store::codec::encode_transaction;
use store::{
    Action, Object, ObjectId, State, TRANSACTION_ACTIONS_MAX, TRANSACTION_BYTES_MAX, Transaction,
};
use types::{Service, Timestamp};

use crate::{ControlApi, Error};

/// The transactions of a change, in their order.
#[derive(Default)]
pub(super) struct Transactions {
    /// Networks, secrets and configs. They start nothing, and are removed again if `main` is
    /// rejected.
    first: Vec<Action>,
    /// The services that start or change, all at once.
    main: Vec<Action>,
    /// Removals. If they are interrupted, the same command completes them.
    last: Vec<Action>,
}

/// When a change that needs several transactions writes the stack's own record, which holds the
/// objects that a rollback restores.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Recording {
    /// With the services, so that a rollback is possible from then on.
    AtOnce,
    /// After the removals, so that a repeated rollback has the same target.
    Last,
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
        let mut parts = Self { main: actions, ..Self::default() };
        if !fits(&parts.main) {
            (parts.first, parts.main) = parts.main.into_iter().partition(starts_nothing);
        }
        if !fits(&parts.main) {
            let ports = published_ports(&parts.main);
            let mut changed = parts.main.iter().filter_map(changed_service);
            let takes_routes = changed.any(|service| service.spec.has_routes());
            // Removals can follow the main transaction, unless it needs their ports or routes.
            let can_be_postponed = |action: &Action| match action {
                Action::Remove { id: ObjectId::Service(id), .. } => {
                    !state.service(*id).is_some_and(|service| {
                        holds_any(service, &ports) || takes_routes && service.spec.has_routes()
                    })
                }
                Action::Remove { id: ObjectId::Stack(_), .. }
                | Action::Create(Object::Stack(_))
                | Action::Update(Object::Stack(_)) => recording == Recording::Last,
                action => matches!(action, Action::Remove { .. }),
            };
            (parts.last, parts.main) = parts.main.into_iter().partition(can_be_postponed);
        }
        if fits(&parts.main) && parts.last.chunks(1).all(fits) {
            return Ok(parts);
        }
        Err(Error::Precondition(format!(
            "the change is too large: deploy it in parts, each with less than {TRANSACTION_ACTIONS_MAX} \
             services and {} KiB",
            TRANSACTION_BYTES_MAX / 1024
        )))
    }
}

impl ControlApi {
    pub(super) async fn write_stack(&self, transactions: Transactions) -> Result<(), Error> {
        let Transactions { first, main, last } = transactions;
        let created: Vec<ObjectId> = first
            .iter()
            .filter_map(|action| match action {
                Action::Create(object) => Some(object.id()),
                _ => None,
            })
            .collect();
        let mut before_removals = batches(first);
        if !main.is_empty() {
            before_removals.push(main);
        }
        if let Err(error) = self.propose_all(before_removals).await {
            self.remove_created(created).await;
            return Err(error);
        }
        self.propose_all(batches(last)).await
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
        let state = self.state();
        let left = created.into_iter().filter(|id| state.object(*id).is_some());
        let remove = left.map(|id| Action::Remove { id, version: None });
        for batch in batches(remove.collect()) {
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

fn holds_any(service: &Service, ports: &BTreeSet<u16>) -> bool {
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
pub(super) fn fits(actions: &[Action]) -> bool {
    actions.len() <= TRANSACTION_ACTIONS_MAX && bytes(actions) <= TRANSACTION_BYTES_MAX
}

fn bytes(actions: &[Action]) -> usize {
    encode_transaction(&Transaction { now: Timestamp::default(), actions: actions.to_vec() }).len()
}

/// Divides actions into transactions, in the same order.
fn batches(actions: Vec<Action>) -> Vec<Vec<Action>> {
    let mut batches: Vec<Vec<Action>> = vec![];
    let mut batch_bytes = 0;
    for action in actions {
        let size = bytes(std::slice::from_ref(&action));
        let is_full = |batch: &Vec<Action>| batch.len() == TRANSACTION_ACTIONS_MAX;
        match batches.last_mut() {
            Some(batch) if batch_bytes + size <= TRANSACTION_BYTES_MAX && !is_full(batch) => {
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
