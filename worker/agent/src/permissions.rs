//! Permissions of the leader for requests that managers send to containers of this node.
//!
//! A manager's certificate is not enough: it stays valid after a demotion to worker. So the manager
//! requests a permission, which the leader sends to the node through its session. The manager
//! presents the ID of that permission with its request, which consumes it.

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
const LIFETIME: Duration = Duration::from_secs(30);
/// Maximum number of unused permissions. Further ones are dropped, so their requests are refused.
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

impl Permission {
    fn has_expired(&self) -> bool {
        self.received_at.elapsed() >= LIFETIME
    }
}

impl ContainerPermissions {
    pub(crate) fn add(&self, message: wire::ContainerPermission) {
        let request = message.request.map(ContainerRequest::try_from);
        let (Ok(manager), Some(Ok(request))) = (message.manager_id.parse(), request) else {
            tracing::warn!("received an invalid permission for a request to a container");
            return;
        };
        let mut unused = self.unused.lock();
        unused.retain(|_, permission| !permission.has_expired());
        if unused.len() < PERMISSIONS_MAX {
            unused.insert(message.id, Permission { manager, request, received_at: Instant::now() });
        }
        drop(unused);
        self.changed.notify_waiters();
    }

    /// Consumes the permission `id`, and returns the request that it permits. Waits up to
    /// `WAIT_MAX`, because it can arrive after the request. `None` if it does not arrive, has
    /// expired, or is for another manager or RPC method.
    pub async fn take(&self, id: &str, manager: NodeId, method: &str) -> Option<ContainerRequest> {
        let arrived = async {
            loop {
                let changed = self.changed.notified();
                tokio::pin!(changed);
                // This precedes the lookup, so that a permission that arrives in between wakes it.
                changed.as_mut().enable();
                if let Some(permission) = self.unused.lock().remove(id) {
                    return permission;
                }
                changed.await;
            }
        };
        let permission = tokio::time::timeout(WAIT_MAX, arrived).await.ok()?;
        let is_valid = !permission.has_expired()
            && permission.manager == manager
            && permission.request.method == method;
        is_valid.then_some(permission.request)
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
            (manager, "Exec", LIFETIME, false),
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
        let taking = permissions.take("a", NodeId::from_number(1), "Exec");
        let (taken, ()) = tokio::join!(taking, arrive);
        assert!(taken.is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn number_of_permissions_is_limited() {
        let permissions = ContainerPermissions::default();
        for number in 0..2 * PERMISSIONS_MAX {
            permissions.add(permission(&number.to_string()));
        }
        assert_eq!(permissions.unused.lock().len(), PERMISSIONS_MAX);
        tokio::time::advance(LIFETIME).await;
        permissions.add(permission("a"));
        assert_eq!(permissions.unused.lock().len(), 1, "expired ones are removed");
    }
}
