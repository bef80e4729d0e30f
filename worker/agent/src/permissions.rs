//! Permissions of the leader for requests that managers send to containers of this node.
//!
//! The requesting manager's certificate is not enough: it stays valid after a demotion to worker.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use proto::dispatcher as wire;
use tokio::sync::Notify;
use tokio::time::Instant;
use types::{ContainerRequest, NodeId};

/// How long a request waits for its permission, which the leader sends at the same time.
const WAIT_MAX: Duration = Duration::from_secs(5);
/// Time after which an unused permission expires.
const LIFE_MAX: Duration = Duration::from_secs(30);
/// Maximum number of unused permissions.
const PERMISSIONS_MAX: usize = 1000;

/// Unused permissions, by their ID. Clones share all of them.
#[derive(Clone, Default)]
pub struct ContainerPermissions {
    unused: Arc<Mutex<BTreeMap<String, Permission>>>,
    changed: Arc<Notify>,
}

struct Permission {
    manager: NodeId,
    request: ContainerRequest,
    received_at: Instant,
}

impl ContainerPermissions {
    /// Adds a permission of the leader.
    pub(crate) fn add(&self, message: wire::ContainerPermission) {
        let request = message.request.map(ContainerRequest::try_from);
        let (Ok(manager), Some(Ok(request))) = (message.manager_id.parse(), request) else {
            tracing::warn!("received an invalid permission for a request to a container");
            return;
        };
        let received_at = Instant::now();
        self.with_unused(|unused| {
            unused.retain(|_, permission| permission.received_at.elapsed() < LIFE_MAX);
            if unused.len() < PERMISSIONS_MAX {
                let permission = Permission { manager, request, received_at };
                unused.insert(message.id, permission);
            }
        });
        self.changed.notify_waiters();
    }

    /// Consumes the permission `id`, and returns the request that it permits. Waits up to five
    /// seconds, because it can arrive after the request. `None` if it does not arrive, has expired,
    /// or is for another manager or RPC method.
    pub async fn take(&self, id: &str, manager: NodeId, method: &str) -> Option<ContainerRequest> {
        let arrived = async {
            loop {
                let changed = self.changed.notified();
                tokio::pin!(changed);
                changed.as_mut().enable();
                if let Some(permission) = self.with_unused(|unused| unused.remove(id)) {
                    return permission;
                }
                changed.await;
            }
        };
        let permission = tokio::time::timeout(WAIT_MAX, arrived).await.ok()?;
        let is_valid = permission.received_at.elapsed() < LIFE_MAX
            && permission.manager == manager
            && permission.request.method == method;
        is_valid.then_some(permission.request)
    }

    fn with_unused<T>(&self, act: impl FnOnce(&mut BTreeMap<String, Permission>) -> T) -> T {
        act(&mut self.unused.lock())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn permission(id: &str) -> wire::ContainerPermission {
        let request = ContainerRequest { method: "Exec".to_owned(), ..ContainerRequest::default() };
        wire::ContainerPermission {
            id: id.to_owned(),
            manager_id: NodeId::from_number(1).to_string(),
            request: Some((&request).into()),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn permissions_are_valid_once_for_one_manager_and_method() {
        let permissions = ContainerPermissions::default();
        let [manager, other] = [1, 2].map(NodeId::from_number);
        for (taken_by, method, age, is_permitted) in [
            (manager, "Exec", Duration::ZERO, true),
            (other, "Exec", Duration::ZERO, false),
            (manager, "Attach", Duration::ZERO, false),
            (manager, "Exec", LIFE_MAX, false),
        ] {
            permissions.add(permission("a"));
            tokio::time::advance(age).await;
            let taken = permissions.take("a", taken_by, method).await;
            assert_eq!(taken.is_some(), is_permitted, "{taken_by} {method} {age:?}");
            let again = permissions.take("a", manager, "Exec").await;
            assert_eq!(again, None, "any attempt consumes the permission");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn requests_wait_for_their_permission() {
        let permissions = ContainerPermissions::default();
        let arrive = async {
            permissions.add(permission("for another request"));
            tokio::time::sleep(WAIT_MAX / 2).await;
            permissions.add(permission("a"));
        };
        let taken = permissions.take("a", NodeId::from_number(1), "Exec");
        let (taken, ()) = tokio::join!(taken, arrive);
        assert!(taken.is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn number_of_permissions_is_limited() {
        let permissions = ContainerPermissions::default();
        for number in 0..2 * PERMISSIONS_MAX {
            permissions.add(permission(&number.to_string()));
        }
        assert_eq!(permissions.with_unused(|unused| unused.len()), PERMISSIONS_MAX);
        tokio::time::advance(LIFE_MAX).await;
        permissions.add(permission("a"));
        assert_eq!(permissions.with_unused(|unused| unused.len()), 1, "expired ones are removed");
    }
}
