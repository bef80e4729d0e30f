//! Desired configuration of the datapath process, and the requests that apply it.
//!
//! The process outlives the daemon, so it can have settings of a previous daemon. A new daemon
//! first declares its networks and sandboxes (network namespaces of containers), and then calls
//! [`Desired::complete`], whose `Retain` request removes all others.

use std::collections::{BTreeMap, HashMap};
use std::os::fd::OwnedFd;
use std::sync::Arc;

use prost::Message;
use types::NetworkId;

use crate::message::{Gossip, Network, Owners, RequestKind, Retain, Sandbox, Set, Tunnel};
use crate::{GossipView, NetworkRecords, RecordSet, SandboxId, SandboxView};

/// Maximum size of the record sets in one message, unless a single set is larger.
const SETS_BYTES_MAX: usize = 1 << 20;

#[derive(Debug, Default)]
pub(crate) struct Desired {
    sandboxes: BTreeMap<SandboxId, DesiredSandbox>,
    networks: BTreeMap<NetworkId, DesiredNetwork>,
    /// `None` until set: the gossip of a previous daemon continues until then, unless cleared.
    gossip: Option<GossipView>,
    is_gossip_cleared: bool,
    /// `None` until set: the tunnels of a previous daemon continue until then.
    tunnel: Option<Arc<tunnel::DesiredTunnels>>,
    /// Whether the daemon has declared everything, so that the process may remove the rest.
    is_complete: bool,
}

#[derive(Debug)]
struct DesiredSandbox {
    namespace: Arc<OwnedFd>,
    view: SandboxView,
}

#[derive(Debug, Default)]
struct DesiredNetwork {
    name: String,
    /// The DNS records of each *owner*: a service, or a container without one.
    sets: HashMap<String, RecordSet>,
}

/// A request that is not sent yet, with the file descriptor that accompanies it.
#[derive(Debug)]
pub(crate) struct PendingRequest {
    pub(crate) subject: Subject,
    pub(crate) kind: RequestKind,
    pub(crate) descriptor: Option<Arc<OwnedFd>>,
}

/// The setting that a request changes. A large change is split into several requests with the same
/// subject, and is applied when the last of them is answered.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Subject {
    Sandbox(SandboxId),
    Network(NetworkId),
    Gossip,
    Tunnel,
    /// The process as a whole.
    Whole,
}

fn pending_request(subject: Subject, kind: RequestKind) -> PendingRequest {
    PendingRequest { subject, kind, descriptor: None }
}

impl Desired {
    pub(crate) fn needs_process(&self) -> bool {
        !self.sandboxes.is_empty()
            || self.gossip.is_some()
            || self.tunnel.as_ref().is_some_and(|tunnel| tunnel.is_needed())
    }

    pub(crate) fn set_sandbox(
        &mut self,
        id: SandboxId,
        namespace: Arc<OwnedFd>,
        view: SandboxView,
    ) -> PendingRequest {
        let request = sandbox_request(&id, &namespace, &view);
        self.sandboxes.insert(id, DesiredSandbox { namespace, view });
        request
    }

    pub(crate) fn remove_sandbox(&mut self, id: &SandboxId) -> PendingRequest {
        self.sandboxes.remove(id);
        pending_request(Subject::Sandbox(id.clone()), RequestKind::RemoveSandbox(id.to_string()))
    }

    /// Sets the records of a network and returns the requests for the differences.
    pub(crate) fn set_network(&mut self, records: NetworkRecords) -> Vec<PendingRequest> {
        let NetworkRecords { network, name, sets } = records;
        let known = self.networks.remove(&network);
        let is_new = known.is_none();
        let mut old = known.unwrap_or_default();
        let mut new_sets = HashMap::with_capacity(sets.len());
        let mut changed = Vec::new();
        for set in sets {
            if old.sets.remove(&set.owner).as_ref() != Some(&set) {
                changed.push(Set::from(&set));
            }
            new_sets.insert(set.owner.clone(), set);
        }
        let removed_owners = old.sets.into_keys().collect();
        // `complete` did not cover a network that is set afterwards, so this request must remove
        // the records that the previous daemon may have left in it.
        let kept_owners = (is_new && self.is_complete).then(|| owners(&new_sets));
        let requests = network_requests(network, &name, changed, removed_owners, kept_owners);
        self.networks.insert(network, DesiredNetwork { name, sets: new_sets });
        requests
    }

    /// Changes records of a network and returns the requests for the differences.
    pub(crate) fn update_network(
        &mut self,
        network: NetworkId,
        sets: Vec<RecordSet>,
        removed_owners: Vec<String>,
    ) -> Vec<PendingRequest> {
        let records = self.networks.entry(network).or_default();
        for owner in &removed_owners {
            records.sets.remove(owner);
        }
        let mut changed = Vec::new();
        for set in sets {
            if records.sets.get(&set.owner) != Some(&set) {
                changed.push(Set::from(&set));
                records.sets.insert(set.owner.clone(), set);
            }
        }
        network_requests(network, &records.name, changed, removed_owners, None)
    }

    pub(crate) fn remove_network(&mut self, network: NetworkId) -> PendingRequest {
        self.networks.remove(&network);
        pending_request(Subject::Network(network), RequestKind::RemoveNetwork(network.to_string()))
    }

    pub(crate) fn set_gossip(&mut self, view: GossipView) -> PendingRequest {
        let request = pending_request(Subject::Gossip, RequestKind::SetGossip(Gossip::from(&view)));
        self.gossip = Some(view);
        self.is_gossip_cleared = false;
        request
    }

    /// Clears gossip. The `Retain` request that stops it also removes undeclared sandboxes and
    /// networks, so it is returned only once the configuration is complete.
    pub(crate) fn clear_gossip(&mut self) -> Option<PendingRequest> {
        self.gossip = None;
        self.is_gossip_cleared = true;
        self.is_complete.then(|| self.retain_request())
    }

    pub(crate) fn set_tunnel(&mut self, desired: Arc<tunnel::DesiredTunnels>) -> PendingRequest {
        let request = tunnel_request(&desired);
        self.tunnel = Some(desired);
        request
    }

    /// Marks the configuration as complete, and returns the requests that remove whatever only the
    /// previous daemon has configured.
    pub(crate) fn complete(&mut self) -> Vec<PendingRequest> {
        self.is_complete = true;
        let mut requests = Vec::new();
        for (network, records) in &self.networks {
            let kept_owners = Some(owners(&records.sets));
            requests.extend(network_requests(*network, &records.name, vec![], vec![], kept_owners));
        }
        requests.push(self.retain_request());
        requests
    }

    /// All requests, for a process with unknown state. DNS records precede the sandboxes that use
    /// them.
    pub(crate) fn all_requests(&self) -> Vec<PendingRequest> {
        // The tunnel comes first: packets wait for it, while DNS clients have other servers.
        let mut all: Vec<PendingRequest> = self.tunnel.iter().map(tunnel_request).collect();
        for (network, records) in &self.networks {
            let sets = records.sets.values().map(Set::from).collect();
            let kept_owners = Some(owners(&records.sets));
            all.extend(network_requests(*network, &records.name, sets, Vec::new(), kept_owners));
        }
        for (id, DesiredSandbox { namespace, view }) in &self.sandboxes {
            all.push(sandbox_request(id, namespace, view));
        }
        if let Some(view) = &self.gossip {
            all.push(pending_request(Subject::Gossip, RequestKind::SetGossip(Gossip::from(view))));
        }
        if self.is_complete {
            all.push(self.retain_request());
        }
        all
    }

    fn retain_request(&self) -> PendingRequest {
        let retain = Retain {
            sandboxes: self.sandboxes.keys().map(ToString::to_string).collect(),
            networks: self.networks.keys().map(ToString::to_string).collect(),
            // A restarted daemon learns the gossip peers only from the managers. Stopping gossip
            // until then would make the other nodes consider this node dead.
            gossip: !self.is_gossip_cleared,
        };
        pending_request(Subject::Whole, RequestKind::Retain(retain))
    }
}

fn owners(sets: &HashMap<String, RecordSet>) -> Owners {
    let owners = sets.keys().cloned().collect();
    Owners { owners }
}

fn tunnel_request(desired: &Arc<tunnel::DesiredTunnels>) -> PendingRequest {
    pending_request(Subject::Tunnel, RequestKind::SetTunnel(Tunnel::from(&**desired)))
}

fn sandbox_request(id: &SandboxId, namespace: &Arc<OwnedFd>, view: &SandboxView) -> PendingRequest {
    PendingRequest {
        subject: Subject::Sandbox(id.clone()),
        kind: RequestKind::SetSandbox(Sandbox::new(id, view)),
        descriptor: Some(Arc::clone(namespace)),
    }
}

/// Splits changes into requests. There is at least one, so that the caller has a response to wait
/// for and the process learns the network's name. Only the last request removes records, so their
/// replacements arrive first.
fn network_requests(
    network: NetworkId,
    name: &str,
    sets: Vec<Set>,
    removed_owners: Vec<String>,
    kept_owners: Option<Owners>,
) -> Vec<PendingRequest> {
    let new_message = |sets| Network {
        id: network.to_string(),
        name: name.to_owned(),
        sets,
        removed: Vec::new(),
        retain: None,
    };
    let mut messages = Vec::new();
    let mut batch = Vec::new();
    let mut bytes = 0;
    for set in sets {
        let length = set.encoded_len();
        if bytes + length > SETS_BYTES_MAX && !batch.is_empty() {
            messages.push(new_message(std::mem::take(&mut batch)));
            bytes = 0;
        }
        bytes += length;
        batch.push(set);
    }
    messages.push(Network { removed: removed_owners, retain: kept_owners, ..new_message(batch) });
    messages
        .into_iter()
        .map(|message| pending_request(Subject::Network(network), RequestKind::SetNetwork(message)))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(owner: &str, version: u64, name: &str) -> RecordSet {
        RecordSet {
            owner: owner.to_owned(),
            version,
            names: vec![name.to_owned()],
            virtual_ips: Vec::new(),
            tasks: Vec::new(),
        }
    }

    fn records(sets: Vec<RecordSet>) -> NetworkRecords {
        NetworkRecords { network: NetworkId::from_number(1), name: String::from("front"), sets }
    }

    /// The messages of requests that must all be `SetNetwork`.
    fn networks(requests: &[PendingRequest]) -> Vec<&Network> {
        requests
            .iter()
            .map(|request| match &request.kind {
                RequestKind::SetNetwork(network) => network,
                other => panic!("{other:?}"),
            })
            .collect()
    }

    fn first_message(requests: &[PendingRequest]) -> &Network {
        networks(requests)[0]
    }

    #[test]
    fn only_differences_are_sent() {
        let mut desired = Desired::default();
        let a = set("a", 1, "web");
        let b = set("b", 1, "db");
        let requests = desired.set_network(records(vec![a.clone(), b.clone()]));
        assert_eq!(first_message(&requests).sets.len(), 2);
        let requests = desired.set_network(records(vec![a.clone(), set("b", 2, "db2")]));
        assert_eq!(first_message(&requests).sets.len(), 1);
        assert_eq!(first_message(&requests).sets[0].owner, "b");
        let requests = desired.set_network(records(vec![a.clone()]));
        assert_eq!(first_message(&requests).sets, []);
        assert_eq!(first_message(&requests).removed, ["b"]);
        let network = NetworkId::from_number(1);
        let requests = desired.update_network(network, vec![a, b], Vec::new());
        assert_eq!(first_message(&requests).sets[0].owner, "b");
        let all = desired.all_requests();
        assert_eq!(first_message(&all).sets.len(), 2);
        assert_eq!(first_message(&all).retain.as_ref().unwrap().owners.len(), 2);
    }

    #[test]
    fn many_records_are_split_into_messages() {
        let mut desired = Desired::default();
        let long = "x".repeat(200);
        let long_set = |index| set(&format!("owner{index}"), 1, &format!("{long}{index}"));
        let requests = desired.set_network(records((0..10_000).map(long_set).collect()));
        let parts = networks(&requests);
        assert!(parts.len() > 1);
        for part in &parts {
            assert!(part.encoded_len() < fd_socket::MESSAGE_BYTES_MAX);
        }
        let count: usize = parts.iter().map(|part| part.sets.len()).sum();
        assert_eq!(count, 10_000);
    }

    #[test]
    fn gossip_of_previous_daemon_continues_until_cleared() {
        let mut desired = Desired::default();
        let continues = |request: PendingRequest| match request.kind {
            RequestKind::Retain(retain) => retain.gossip,
            other => panic!("{other:?}"),
        };
        assert!(continues(desired.complete().pop().unwrap()));
        assert!(!continues(desired.clear_gossip().unwrap()));
        assert!(!continues(desired.all_requests().pop().unwrap()));
        // Before `complete`, clearing yields no request.
        assert!(Desired::default().clear_gossip().is_none());
    }

    #[test]
    fn records_of_the_previous_daemon_are_removed() {
        let mut desired = Desired::default();
        let retained = |requests: &[PendingRequest]| {
            let retain = first_message(requests).retain.clone();
            retain.map(|retain| retain.owners)
        };
        let records_of = |owner| records(vec![set(owner, 1, "web")]);
        // Until the configuration is complete, older records may still be valid.
        assert_eq!(retained(&desired.set_network(records_of("a"))), None);
        let mut requests = desired.complete();
        // The last request is `Retain`, which concerns no single network.
        requests.pop();
        assert_eq!(retained(&requests), Some(vec!["a".to_owned()]));
        // A network that is new after `complete` removes older records with its first request only.
        desired.remove_network(NetworkId::from_number(1));
        let requests = desired.set_network(records_of("b"));
        assert_eq!(retained(&requests), Some(vec!["b".to_owned()]));
        assert_eq!(retained(&desired.set_network(records_of("b"))), None);
    }

    #[test]
    fn all_requests_end_with_retain_once_complete() {
        let mut desired = Desired::default();
        desired.set_network(records(vec![set("a", 1, "web")]));
        let is_retain = |request: &PendingRequest| matches!(request.kind, RequestKind::Retain(_));
        assert!(!desired.all_requests().iter().any(is_retain));
        desired.complete();
        assert!(desired.all_requests().last().is_some_and(is_retain));
    }
}
