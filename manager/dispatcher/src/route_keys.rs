//! The certificates and keys of routes, which only nodes with a proxy receive. A *chain* is the
//! certificate chain of a host together with its private key, stored encrypted.

use std::collections::BTreeMap;

use proto::dispatcher as wire;
use seal::{SealKey, StoreKey};
use store::{Change, Object, State};
use types::certificate::key_context;
use types::feature_level::ROUTE_LEVEL;
use types::service::labels::ROUTE;
use types::{NodeId, Version};

/// Maximum number of hosts in a message. With the largest certificate chains, that is 2 MiB.
const HOSTS_PER_MESSAGE: usize = 64;

/// The keys that a session has sent to its node.
#[derive(Debug, Default)]
pub(crate) struct SentRouteKeys {
    /// Thumbprint of the ACME account key, with which the proxy answers challenges; empty if there
    /// is none. `None` before the first message, which replaces the keys of earlier sessions.
    thumbprint: Option<String>,
    /// The version of the chain that was sent for each host, and its associated data (AEAD).
    hosts: BTreeMap<String, (Version, Vec<u8>)>,
}

impl SentRouteKeys {
    /// Returns the changes for a node, encrypted with its agent's `seal_key`. The last message
    /// carries the thumbprint, which is empty without a proxy or an account.
    pub(crate) fn update(
        &mut self,
        state: &State,
        node: NodeId,
        seal_key: Option<&SealKey>,
    ) -> Vec<wire::RouteKeys> {
        // A cluster below this level has no routes, and an agent without a key can decrypt nothing.
        let cluster = state.cluster().filter(|cluster| cluster.feature_level >= ROUTE_LEVEL);
        let (Some(cluster), Some(seal_key)) = (cluster, seal_key) else { return vec![] };
        let has_proxy = state.node(node).is_some_and(|node| cluster.has_proxy(node));
        let chains: BTreeMap<_, _> = if has_proxy {
            let routes = state.routes();
            routes.filter_map(|(route, _)| Some((&route.host, state.chain(route)?))).collect()
        } else {
            BTreeMap::new()
        };
        let removed = self.hosts.extract_if(.., |host, _| !chains.contains_key(host));
        // In the message, an empty certificate removes the host.
        let mut changes: Vec<_> = removed.map(|(host, _)| (host, vec![])).collect();
        for (host, chain) in chains {
            let sent = (chain.version, chain.context.clone());
            if self.hosts.get(host) == Some(&sent) {
                continue;
            }
            // Decrypts the chain with the cluster's key, and encrypts it for the agent.
            let for_agent = StoreKey::try_from(cluster.content_key.bytes())
                .and_then(|store_key| store_key.open(&chain.context, chain.sealed))
                .and_then(|plain| seal_key.seal(&key_context(host), plain));
            match for_agent {
                Ok(sealed) => changes.push((host.clone(), sealed)),
                Err(error) => tracing::error!(host, %node, %error, "failed to send a certificate"),
            }
            // A chain that has failed would fail again, so it is also recorded.
            self.hosts.insert(host.clone(), sent);
        }
        let account = if has_proxy { cluster.acme_account.as_ref() } else { None };
        let thumbprint = account.map(|account| account.thumbprint.clone()).unwrap_or_default();
        if changes.is_empty() && self.thumbprint.as_ref() == Some(&thumbprint) {
            return vec![];
        }
        self.thumbprint = Some(thumbprint.clone());
        let messages = changes.chunks(HOSTS_PER_MESSAGE).map(|chunk| wire::RouteKeys {
            certificates: chunk.iter().cloned().collect(),
            has_more: true,
            ..Default::default()
        });
        messages.chain([wire::RouteKeys { thumbprint, ..Default::default() }]).collect()
    }
}

/// Whether a change can affect the keys of all proxies.
pub(crate) fn may_affect_keys(change: &Change, state: &State) -> bool {
    match change.object() {
        Object::Certificate(_) | Object::Cluster(_) => true,
        Object::Secret(secret) => state.routes_with(secret.id.into()).next().is_some(),
        Object::Service(_) => {
            let label = |object: &Object| object.as_service()?.spec.labels.get(ROUTE).cloned();
            change.old.as_ref().and_then(label) != change.new.as_ref().and_then(label)
        }
        _ => false,
    }
}
