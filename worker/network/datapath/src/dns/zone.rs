//! DNS records of all networks. They come in *sets*: all records of one *owner*, which is a service
//! or a container without a service.

use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::hash::Hash;
use std::net::IpAddr;
use std::rc::Rc;

use datapath_client::{NetworkRecords, RecordSet, TaskRecord};
use types::{NetworkId, NodeId};

/// Prefix that resolves to the tasks of a service instead of its virtual IP.
const TASKS_PREFIX: &str = "tasks.";

/// DNS records of all networks.
#[derive(Debug, Default)]
pub struct Zone {
    networks: HashMap<NetworkId, NetworkZone>,
    /// Nodes that the failure detection considers down.
    down_nodes: HashSet<NodeId>,
}

/// DNS records of one network, with an index that is updated set by set.
#[derive(Debug, Default)]
struct NetworkZone {
    /// Name of the network, in lower case.
    name: String,
    /// The sets, by the ID of their owner.
    sets: HashMap<Rc<str>, RecordSet>,
    /// Index of the names in `sets`, in lower case.
    by_name: HashMap<Box<str>, Vec<RecordRef>>,
    by_address: HashMap<IpAddr, Vec<RecordRef>>,
}

/// Position of a name or an address in the sets.
#[derive(Clone, Debug, PartialEq, Eq)]
struct RecordRef {
    owner: Rc<str>,
    /// Index of the task or container; `None` for a name or virtual IP of the service itself.
    task: Option<usize>,
}

/// The addresses to which the name of a service resolves.
#[derive(Clone, Copy, PartialEq)]
enum ServiceAnswer {
    /// Its virtual IPs, or the addresses of its tasks if it has none.
    VirtualIps,
    Tasks,
}

/// Result of a lookup.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Found {
    /// The addresses of the name, of both families. Can be empty for an existing name.
    pub addresses: Vec<IpAddr>,
    /// Whether they are virtual IPs, which rarely change and so get a TTL of their own.
    pub is_virtual: bool,
}

impl Zone {
    /// Adds or replaces record sets of a network. Sets of other owners stay, and older versions are
    /// ignored.
    pub fn insert_records(&mut self, records: NetworkRecords) {
        let network = self.networks.entry(records.network).or_default();
        network.name = records.name.to_lowercase();
        for set in records.sets {
            network.insert(set);
        }
    }

    /// Removes the sets of some owners.
    pub fn remove_owners(&mut self, id: NetworkId, owners: &[String]) {
        if let Some(network) = self.networks.get_mut(&id) {
            for owner in owners {
                network.remove(owner);
            }
        }
    }

    /// Removes the sets whose owners are not in `owners`.
    pub fn retain_owners(&mut self, id: NetworkId, owners: &HashSet<String>) {
        if let Some(network) = self.networks.get_mut(&id) {
            let known = network.sets.keys().map(ToString::to_string);
            let gone: Vec<_> = known.filter(|owner| !owners.contains(owner)).collect();
            for owner in gone {
                network.remove(&owner);
            }
        }
    }

    pub fn remove_network(&mut self, network: NetworkId) {
        self.networks.remove(&network);
    }

    /// Removes the networks for which `keep` returns false.
    pub fn retain_networks(&mut self, keep: impl Fn(NetworkId) -> bool) {
        self.networks.retain(|network, _| keep(*network));
    }

    /// Sets the nodes that are down, whose tasks the names of services then omit.
    pub fn set_down(&mut self, down: HashSet<NodeId>) {
        self.down_nodes = down;
    }

    /// Resolves a lower-case name, with or without the suffix `.NETWORK`, for a container on
    /// `networks`. The first network that knows the name answers; `None` if none does.
    pub fn find(&self, networks: &[NetworkId], name: &str) -> Option<Found> {
        let mut known = networks.iter().filter_map(|id| self.networks.get(id));
        known.find_map(|network| {
            let found = network.find(name, &self.down_nodes);
            found.or_else(|| {
                let unqualified = name.strip_suffix(&*network.name)?.strip_suffix('.')?;
                network.find(unqualified, &self.down_nodes)
            })
        })
    }

    /// The addresses of the task with the ID `task`, if `name` is a name of its service.
    pub fn own_addresses(&self, networks: &[NetworkId], name: &str, task: &str) -> Vec<IpAddr> {
        // The first name of a task is `SERVICE.SLOT.ID`.
        let is_own = |record: &&TaskRecord| {
            record.names.first().is_some_and(|first| first.rsplit('.').next() == Some(task))
        };
        let mut known = networks.iter().filter_map(|id| self.networks.get(id));
        let own = known.find_map(|network| {
            let unqualified = || name.strip_suffix(&*network.name)?.strip_suffix('.');
            let refs = network.by_name.get(name).or_else(|| network.by_name.get(unqualified()?))?;
            refs.iter().flat_map(|record_ref| &network.sets[&record_ref.owner].tasks).find(is_own)
        });
        own.map_or_else(Vec::new, |record| record.addresses.clone())
    }

    /// The names of an address in the first of `networks` that knows it; `None` if none does.
    pub fn names_of(&self, networks: &[NetworkId], address: IpAddr) -> Option<Vec<String>> {
        let mut known = networks.iter().filter_map(|id| self.networks.get(id));
        known.find_map(|network| network.names_of(address))
    }

    /// For each network, a hash of each owner's set. The daemon compares them with its own records.
    pub fn fingerprints(&self) -> BTreeMap<NetworkId, BTreeMap<String, u64>> {
        let fingerprints_of = |network: &NetworkZone| -> BTreeMap<String, u64> {
            network.sets.iter().map(|(owner, set)| (owner.to_string(), set.fingerprint())).collect()
        };
        self.networks.iter().map(|(id, network)| (*id, fingerprints_of(network))).collect()
    }

    /// All records, for the handover to a successor process.
    pub fn records(&self) -> Vec<NetworkRecords> {
        let records_of = |(id, network): (&NetworkId, &NetworkZone)| NetworkRecords {
            network: *id,
            name: network.name.clone(),
            sets: network.sets.values().cloned().collect(),
        };
        self.networks.iter().map(records_of).collect()
    }
}

impl NetworkZone {
    fn insert(&mut self, set: RecordSet) {
        let known = self.sets.get(&*set.owner);
        if known.is_some_and(|known| known.version > set.version || *known == set) {
            return;
        }
        self.remove(&set.owner);
        let owner: Rc<str> = set.owner.as_str().into();
        for (name, record_ref) in names(&owner, &set) {
            let refs = self.by_name.entry(name.into()).or_default();
            // A name can occur twice, for example as the name of a container and as its hostname.
            if !refs.contains(&record_ref) {
                refs.push(record_ref);
            }
        }
        for (address, record_ref) in addresses(&owner, &set) {
            self.by_address.entry(address).or_default().push(record_ref);
        }
        self.sets.insert(owner, set);
    }

    fn remove(&mut self, owner: &str) {
        let Some((owner, set)) = self.sets.remove_entry(owner) else { return };
        for (name, _) in names(&owner, &set) {
            remove_from_index(&mut self.by_name, name.into_boxed_str(), &owner);
        }
        for (address, _) in addresses(&owner, &set) {
            remove_from_index(&mut self.by_address, address, &owner);
        }
    }

    fn find(&self, name: &str, down: &HashSet<NodeId>) -> Option<Found> {
        if let Some(refs) = self.by_name.get(name) {
            return Some(self.collect_addresses(refs, ServiceAnswer::VirtualIps, down));
        }
        let service = name.strip_prefix(TASKS_PREFIX)?;
        let is_service = |record_ref: &&RecordRef| record_ref.task.is_none();
        let refs: Vec<_> = self.by_name.get(service)?.iter().filter(is_service).cloned().collect();
        (!refs.is_empty()).then(|| self.collect_addresses(&refs, ServiceAnswer::Tasks, down))
    }

    /// Collects the addresses of all `refs`. There are several if services share an alias.
    fn collect_addresses(
        &self,
        refs: &[RecordRef],
        answer: ServiceAnswer,
        down: &HashSet<NodeId>,
    ) -> Found {
        let mut found = Found { addresses: Vec::new(), is_virtual: true };
        for record_ref in refs {
            let set = &self.sets[&record_ref.owner];
            match record_ref.task {
                Some(index) => {
                    found.is_virtual = false;
                    found.addresses.extend(&set.tasks[index].addresses);
                }
                None if answer == ServiceAnswer::Tasks || set.virtual_ips.is_empty() => {
                    found.is_virtual = false;
                    found.addresses.extend(serving_addresses(set, down));
                }
                None => found.addresses.extend(&set.virtual_ips),
            }
        }
        // The hostname of a task can also be a name of its service that leads to the same address.
        if refs.len() > 1 {
            let mut seen = HashSet::new();
            found.addresses.retain(|address| seen.insert(*address));
        }
        found
    }

    fn names_of(&self, address: IpAddr) -> Option<Vec<String>> {
        let refs = self.by_address.get(&address)?;
        // The first name of a task or service is its canonical one.
        let canonical_name = |record_ref: &RecordRef| {
            let set = &self.sets[&record_ref.owner];
            let all_names = match record_ref.task {
                Some(index) => &set.tasks[index].names,
                None => &set.names,
            };
            Some(format!("{}.{}", all_names.first()?, self.name))
        };
        Some(refs.iter().filter_map(canonical_name).collect())
    }
}

/// Removes the references to `owner` under `key`, and the key if no others remain.
fn remove_from_index<K: Eq + Hash>(index: &mut HashMap<K, Vec<RecordRef>>, key: K, owner: &str) {
    if let Entry::Occupied(mut entry) = index.entry(key) {
        entry.get_mut().retain(|record_ref| *record_ref.owner != *owner);
        if entry.get().is_empty() {
            entry.remove();
        }
    }
}

/// Addresses of the tasks behind a service name. Tasks on nodes that are down are left out, unless
/// that leaves none: then this node is more likely the partitioned one.
fn serving_addresses(set: &RecordSet, down: &HashSet<NodeId>) -> Vec<IpAddr> {
    let is_up = |task: &&TaskRecord| task.node.is_none_or(|node| !down.contains(&node));
    let serving = || set.tasks.iter().filter(|task| task.is_serving);
    let mut addresses: Vec<_> =
        serving().filter(is_up).flat_map(|task| &task.addresses).copied().collect();
    if addresses.is_empty() {
        addresses.extend(serving().flat_map(|task| &task.addresses));
    }
    addresses
}

/// All names in a set, in lower case, each with its position.
fn names<'s>(
    owner: &'s Rc<str>,
    set: &'s RecordSet,
) -> impl Iterator<Item = (String, RecordRef)> + use<'s> {
    let record_ref = |task| RecordRef { owner: Rc::clone(owner), task };
    let service = set.names.iter().map(move |name| (name, record_ref(None)));
    let tasks = set.tasks.iter().enumerate().flat_map(move |(index, task)| {
        task.names.iter().map(move |name| (name, record_ref(Some(index))))
    });
    service.chain(tasks).map(|(name, record_ref)| (name.to_lowercase(), record_ref))
}

/// All addresses in a set, each with its position.
fn addresses<'s>(
    owner: &'s Rc<str>,
    set: &'s RecordSet,
) -> impl Iterator<Item = (IpAddr, RecordRef)> + use<'s> {
    let record_ref = |task| RecordRef { owner: Rc::clone(owner), task };
    let service = set.virtual_ips.iter().map(move |address| (*address, record_ref(None)));
    let tasks = set.tasks.iter().enumerate().flat_map(move |(index, task)| {
        task.addresses.iter().map(move |address| (*address, record_ref(Some(index))))
    });
    service.chain(tasks)
}

#[cfg(test)]
mod tests;
