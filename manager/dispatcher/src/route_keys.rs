//! The files of routes, which only nodes with a proxy receive: the certificate chain of each host
//! together with its private key, the secrets with passwords, and the configs with error pages.

use std::collections::BTreeMap;

use proto::dispatcher as wire;
use seal::{Plain, SealKey, StoreKey};
use store::{Change, Object, State};
use types::certificate::key_context;
use types::route::{PAGE_BYTES_MAX, Route, page_key, passwords_key};
use types::secret::ContentKey;
use types::service::labels::ROUTE;
use types::{Cluster, NodeId, Version, text_file};

/// A message gets no further file once it has this size.
const MESSAGE_BYTES: usize = 1 << 20;

/// A file of a route, as the store has it.
struct File<'s> {
    data: &'s [u8],
    /// The associated data (AEAD) with which `data` is encrypted; `None` for a config.
    context: Option<Vec<u8>>,
    /// The version of the object that contains it.
    version: Version,
}

/// The keys that a session has sent to its node.
#[derive(Debug, Default)]
pub(crate) struct SentRouteKeys {
    /// Thumbprint of the ACME account key, with which the proxy answers challenges; empty if there
    /// is none. `None` before the first message, which replaces the keys of earlier sessions.
    thumbprint: Option<String>,
    /// The version and the context of the file that was sent under each name.
    files: BTreeMap<String, (Version, Option<Vec<u8>>)>,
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
        // An agent without a key can decrypt nothing.
        let (Some(cluster), Some(seal_key)) = (state.cluster(), seal_key) else { return vec![] };
        let has_proxy = state.node(node).is_some_and(|node| cluster.has_proxy(node));
        let files: BTreeMap<_, _> = if has_proxy {
            state.routes().flat_map(|(route, _)| files_of(state, route)).collect()
        } else {
            BTreeMap::new()
        };
        let removed = self.files.extract_if(.., |name, _| !files.contains_key(name));
        // In the message, empty content removes the file.
        let mut changes: Vec<_> = removed.map(|(name, _)| (name, vec![])).collect();
        for (name, file) in files {
            let sent = (file.version, file.context.clone());
            if self.files.get(&name) == Some(&sent) {
                continue;
            }
            match file.open(cluster).and_then(|plain| seal_key.seal(&key_context(&name), plain)) {
                Ok(sealed) => changes.push((name.clone(), sealed)),
                Err(error) => tracing::error!(name, %node, %error, "failed to send a route's file"),
            }
            // A file that has failed would fail again, so it is also recorded.
            self.files.insert(name, sent);
        }
        let account = if has_proxy { cluster.acme_account.as_ref() } else { None };
        let thumbprint = account.map(|account| account.thumbprint.clone()).unwrap_or_default();
        if changes.is_empty() && self.thumbprint.as_ref() == Some(&thumbprint) {
            return vec![];
        }
        self.thumbprint = Some(thumbprint.clone());
        let mut messages = to_messages(changes);
        messages.push(wire::RouteKeys { thumbprint, ..Default::default() });
        messages
    }
}

impl File<'_> {
    /// Its content. Text that was saved as UTF-16 becomes UTF-8, which is all that proxies read.
    fn open(&self, cluster: &Cluster) -> Result<Plain, seal::Error> {
        let plain = match &self.context {
            Some(context) => {
                StoreKey::try_from(cluster.content_key.bytes())?.open(context, self.data)?
            }
            None => Plain::new(self.data.to_vec()),
        };
        Ok(Plain::new(text_file::decode(&plain).into_owned().into_bytes()))
    }
}

/// The files that a route needs, under the names by which proxies know them.
fn files_of<'s>(
    state: &'s State,
    route: &Route,
) -> impl Iterator<Item = (String, File<'s>)> + use<'s> {
    let chain = state.chain(route).map(|chain| {
        let file =
            File { data: chain.sealed, context: Some(chain.context), version: chain.version };
        (route.host.clone(), file)
    });
    let passwords = route.auth.as_ref().and_then(|name| {
        let secret = state.secret_by_name(name)?;
        let newest = secret.versions.last()?;
        let key = ContentKey { id: secret.id.into(), version: newest.number, task: None };
        let context = Some(key.context());
        let version = secret.meta.version;
        Some((passwords_key(name), File { data: newest.data.bytes(), context, version }))
    });
    let page = route.error_page.as_ref().and_then(|name| {
        let config = state.config_by_name(name)?;
        let data = config.versions.last()?.data.bytes();
        let file = File { data, context: None, version: config.meta.version };
        // A rollback can return to a route whose config has been replaced by any other.
        (data.len() <= PAGE_BYTES_MAX).then(|| (page_key(name), file))
    });
    [chain, passwords, page].into_iter().flatten()
}

fn to_messages(changes: Vec<(String, Vec<u8>)>) -> Vec<wire::RouteKeys> {
    let mut messages: Vec<wire::RouteKeys> = vec![];
    let mut bytes = MESSAGE_BYTES;
    for (name, sealed) in changes {
        if bytes >= MESSAGE_BYTES {
            bytes = 0;
            messages.push(wire::RouteKeys { has_more: true, ..Default::default() });
        }
        bytes += name.len() + sealed.len();
        messages.last_mut().expect("the first file adds one").certificates.insert(name, sealed);
    }
    messages
}

/// Whether a change can affect the keys of all proxies.
pub(crate) fn may_affect_keys(change: &Change, state: &State) -> bool {
    match change.object() {
        Object::Certificate(_) | Object::Cluster(_) => true,
        Object::Secret(secret) => state.routes_with(secret.id.into()).next().is_some(),
        Object::Config(config) => state.routes_with(config.id.into()).next().is_some(),
        Object::Service(_) => {
            let label = |object: &Object| object.as_service()?.spec.labels.get(ROUTE).cloned();
            change.old.as_ref().and_then(label) != change.new.as_ref().and_then(label)
        }
        _ => false,
    }
}
