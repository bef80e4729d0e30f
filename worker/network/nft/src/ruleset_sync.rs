//! Synchronizes the tables of one component in one namespace with the kernel.
//!
//! The desired state is a base of fixed rules, and services. It is remembered, so that a change
//! needs no reading and sends only the difference, in one transaction. Afterwards the connections
//! that have lost their backend are deleted.
//!
//! ```text
//! first replace                  reads the tables, perhaps of an earlier process, and adapts them
//! a service gains a backend      sends only the changes of that service
//! a user has flushed the rules   the kernel rejects the next change: reads and repairs all tables
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::os::fd::BorrowedFd;

use crate::backend_chain::BackendChain;
use crate::change::{
    Operation, TableChange, change_chain, change_elements, difference, encode, order,
};
use crate::compile::{Compiled, MAPS, compile};
use crate::conntrack::{self, Flow, Search, Survivor};
use crate::dump;
use crate::error::{Error, Result};
use crate::service::{Frontend, Service, Services};
use crate::socket::Socket;
use crate::table::{Chain, Elements, Family, Map, Ruleset, TableName};

/// Result of applying a change.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Applied {
    /// Number of changes, each of which can contain many elements; zero if the kernel was up to
    /// date.
    pub changes: usize,
    /// Size of the transaction in bytes.
    pub bytes: usize,
    /// Number of deleted connections whose other end is gone.
    pub flows_forgotten: usize,
    /// Whether the kernel state was read first, because this was the first call or the state
    /// differed from the last applied one.
    pub was_compared: bool,
}

/// Differences between the kernel and the desired state, as changes that would repair them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Difference(pub Vec<String>);

impl Difference {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// Number of objects in the kernel.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Size {
    pub tables: usize,
    pub chains: usize,
    pub rules: usize,
    /// Elements of maps and sets.
    pub elements: usize,
}

/// Maximum number of attempts to read a consistent state.
const READS_MAX: u32 = 20;

#[derive(Debug)]
pub(crate) struct RulesetSync {
    socket: Socket,
    /// Names of all tables of this component.
    owned: Vec<&'static str>,
    /// Table of the services.
    table: &'static str,
    seed: u64,
    base: Ruleset,
    services: Services,
    shared: ChainUsers,
    /// Whether the kernel is known to contain `base` and `services`.
    is_installed: bool,
    /// Changed services with their previous state. An entry stays until the connections that lost
    /// their backend in that change are deleted.
    unchecked: Vec<(Frontend, Option<Service>)>,
    /// Addresses whose connections must be deleted after the next change.
    ended: BTreeSet<IpAddr>,
}

impl RulesetSync {
    pub(crate) fn open(
        namespace: Option<BorrowedFd<'_>>,
        owned: &[&'static str],
        table: &'static str,
        seed: u64,
    ) -> Result<Self> {
        let socket = match namespace {
            Some(namespace) => Socket::open_in(namespace)?,
            None => Socket::open()?,
        };
        Ok(Self {
            socket,
            owned: owned.to_vec(),
            table,
            seed,
            base: Ruleset::default(),
            services: Services::new(),
            shared: ChainUsers::new(),
            is_installed: false,
            unchecked: Vec::new(),
            ended: BTreeSet::new(),
        })
    }

    /// Whether deleting the stale connections of an earlier change has failed. The next
    /// [`Self::replace`] tries again.
    pub(crate) fn is_unfinished(&self) -> bool {
        !self.unchecked.is_empty() || !self.ended.is_empty()
    }

    /// Sets the addresses whose connections the next change deletes.
    pub(crate) fn set_ended(&mut self, ended: BTreeSet<IpAddr>) {
        self.ended = ended;
    }

    pub(crate) fn services(&self) -> &Services {
        &self.services
    }

    /// Applies this base and these services, whatever the current state. Only differences are sent.
    pub(crate) fn replace(&mut self, base: Ruleset, services: Services) -> Result<Applied> {
        for (frontend, service) in &services {
            service.check(frontend)?;
        }
        if !self.is_installed {
            return self.compare_and_install(base, services);
        }
        let changed = changed_services(&self.services, &services);
        let mut changes = difference(&self.base, &base);
        if is_rebuilding(&changes) {
            return self.compare_and_install(base, services);
        }
        let (service_changes, shared) = self.plan_services(&changed);
        changes.extend(service_changes);
        order(&mut changes);
        self.install(changes, &changed, shared, Some(base))
    }

    /// Adds the elements of `more` to the maps of the base that have the same names.
    pub(crate) fn add_elements(&mut self, more: Ruleset) -> Result<Applied> {
        let mut changes = Vec::new();
        for (name, table) in more.tables {
            let (family, table_name) = &name;
            let maps = &mut self.base.table(*family, table_name).maps;
            for (map, added) in table.maps {
                change_elements(&name, &map, &Elements::new(), &added.elements, &mut changes);
                maps.entry(map).and_modify(|entry| entry.elements.extend(added.elements));
            }
        }
        self.install(changes, &BTreeMap::new(), ChainUsers::new(), None)
    }

    /// Changes these services; `None` removes one. `base` is only called for a first installation.
    pub(crate) fn change_services(
        &mut self,
        base: impl FnOnce() -> Ruleset,
        changed: BTreeMap<Frontend, Option<Service>>,
    ) -> Result<Applied> {
        for (frontend, service) in &changed {
            if let Some(service) = service {
                service.check(frontend)?;
            }
        }
        if !self.is_installed {
            let mut services = self.services.clone();
            merge(&mut services, &changed);
            return self.compare_and_install(base(), services);
        }
        let (changes, shared) = self.plan_services(&changed);
        self.install(changes, &changed, shared, None)
    }

    /// Returns the changes for these services, and the new numbers of services in the shared chains
    /// that they affect.
    fn plan_services(
        &self,
        changed: &BTreeMap<Frontend, Option<Service>>,
    ) -> (Vec<TableChange>, ChainUsers) {
        let changed: Vec<_> = changed
            .iter()
            .map(|(frontend, after)| (frontend, self.services.get(frontend), after.as_ref()))
            .collect();
        plan(self.table, self.seed, &changed, &self.shared)
    }

    /// Applies changes. If the kernel state differs from the last applied one, compares and repairs
    /// everything.
    fn install(
        &mut self,
        changes: Vec<TableChange>,
        changed: &BTreeMap<Frontend, Option<Service>>,
        shared: ChainUsers,
        base: Option<Ruleset>,
    ) -> Result<Applied> {
        let transaction = encode(&changes);
        let bytes = transaction.len();
        // With an unknown kernel state nothing is sent, and the error leads to the comparison
        // below.
        let result = if self.is_installed {
            transaction.commit(&mut self.socket)
        } else {
            Err(Error::Unanswered)
        };
        let mut applied = match result {
            Ok(()) => {
                self.base = base.unwrap_or_else(|| std::mem::take(&mut self.base));
                Applied { changes: changes.len(), bytes, ..Applied::default() }
            }
            Err(error) if self.is_installed && !error.is_state_mismatch() => {
                return Err(error);
            }
            Err(_) => {
                let mut services = self.services.clone();
                merge(&mut services, changed);
                let base = base.unwrap_or_else(|| self.base.clone());
                let applied = self.apply_differences(&base, &services)?;
                self.base = base;
                applied
            }
        };
        // The rules are in force from here on, even if deleting connections fails.
        self.is_installed = true;
        let earlier_count = self.unchecked.len();
        for (frontend, after) in changed {
            let before = match after {
                Some(after) => self.services.insert(*frontend, after.clone()),
                None => self.services.remove(frontend),
            };
            let before = (*frontend, before);
            if !self.unchecked[..earlier_count].contains(&before) {
                self.unchecked.push(before);
            }
        }
        self.shared.extend(shared);
        self.shared.retain(|_, services| *services > 0);
        applied.flows_forgotten = self.forget_stale()?;
        Ok(applied)
    }

    fn compare_and_install(&mut self, base: Ruleset, services: Services) -> Result<Applied> {
        let changed = changed_services(&self.services, &services);
        let (_, shared) = self.plan_services(&changed);
        self.is_installed = false;
        self.install(Vec::new(), &changed, shared, Some(base))
    }

    /// Reads the kernel state and applies the desired one.
    fn apply_differences(&mut self, base: &Ruleset, services: &Services) -> Result<Applied> {
        let changes = self.compare(base, services)?;
        let transaction = encode(&changes);
        let bytes = transaction.len();
        transaction.commit(&mut self.socket)?;
        Ok(Applied { changes: changes.len(), bytes, flows_forgotten: 0, was_compared: true })
    }

    /// Returns the differences from the desired state. While the kernel resizes a map after many
    /// insertions, a dump can miss elements, so a difference only counts if it was seen twice.
    fn compare(&mut self, base: &Ruleset, services: &Services) -> Result<Vec<TableChange>> {
        let desired = desired(base, services, self.table, self.seed);
        let mut last = None;
        for _ in 0..READS_MAX {
            let found = dump::read(&mut self.socket, &self.owned)?;
            let changes = difference(&found, &desired);
            if changes.is_empty() || found.tables.is_empty() || last.as_ref() == Some(&changes) {
                return Ok(changes);
            }
            last = Some(changes);
        }
        Err(Error::Unstable { what: "reading rules", tries: READS_MAX })
    }

    /// Deletes the connections that have lost their other end. After an error, the next change
    /// repeats it.
    fn forget_stale(&mut self) -> Result<usize> {
        let services = &self.services;
        let ended = &self.ended;
        let suspects: Vec<_> = self
            .unchecked
            .iter()
            .map(|(frontend, before)| (frontend, before.as_ref(), services.get(frontend)))
            .filter(|(frontend, before, after)| {
                conntrack::can_become_stale(frontend, *before, *after)
            })
            .collect();
        let mut forgotten = 0;
        if !suspects.is_empty() || !ended.is_empty() {
            let has_udp = suspects.iter().any(|(frontend, ..)| frontend.carries_udp());
            let search =
                if has_udp || !ended.is_empty() { Search::All } else { Search::Unanswered };
            forgotten = conntrack::forget(&mut self.socket, search, |flow| {
                let mut suspects = suspects.iter();
                flow.survivor_of(ended).or_else(|| {
                    suspects.find_map(|(frontend, before, after)| {
                        flow.survivor(frontend, *before, *after)
                    })
                })
            })?;
        }
        self.unchecked.clear();
        self.ended.clear();
        Ok(forgotten)
    }

    /// Deletes the connections for which `is_over` returns true, and notifies their clients.
    pub(crate) fn forget(&mut self, is_over: impl Fn(&Flow) -> bool) -> Result<usize> {
        let survivor = |flow: &Flow| is_over(flow).then_some(Survivor::Client);
        conntrack::forget(&mut self.socket, Search::All, survivor)
    }

    /// Compares the kernel with the last applied state.
    pub(crate) fn verify(&mut self) -> Result<Difference> {
        let base = self.base.clone();
        let services = self.services.clone();
        let changes = self.compare(&base, &services)?;
        Ok(Difference(changes.iter().map(TableChange::to_string).collect()))
    }

    /// Restores the last applied state. Returns the differences.
    pub(crate) fn repair(&mut self) -> Result<Difference> {
        let base = self.base.clone();
        let services = self.services.clone();
        let changes = self.compare(&base, &services)?;
        encode(&changes).commit(&mut self.socket)?;
        self.is_installed = true;
        Ok(Difference(changes.iter().map(TableChange::to_string).collect()))
    }

    /// Counts the objects in the kernel.
    pub(crate) fn size(&mut self) -> Result<Size> {
        let found = dump::read(&mut self.socket, &self.owned)?;
        let mut size = Size::default();
        for table in found.tables.values() {
            size.tables += 1;
            size.chains += table.chains.len();
            size.rules += table.chains.values().map(|chain| chain.rules.len()).sum::<usize>();
            size.elements += table.maps.values().map(|map| map.elements.len()).sum::<usize>();
        }
        Ok(size)
    }

    /// Removes all tables, including those of an earlier process.
    pub(crate) fn clear(&mut self) -> Result<Applied> {
        self.compare_and_install(Ruleset::default(), Services::new())
    }
}

/// Whether the changes create or remove a table, which then has none of its services.
fn is_rebuilding(changes: &[TableChange]) -> bool {
    changes
        .iter()
        .any(|change| matches!(change.operation, Operation::DropTable | Operation::AddTable))
}

fn changed_services(before: &Services, after: &Services) -> BTreeMap<Frontend, Option<Service>> {
    let frontends: BTreeSet<&Frontend> = before.keys().chain(after.keys()).collect();
    frontends
        .into_iter()
        .filter(|frontend| before.get(frontend) != after.get(frontend))
        .map(|frontend| (*frontend, after.get(frontend).cloned()))
        .collect()
}

fn merge(services: &mut Services, changed: &BTreeMap<Frontend, Option<Service>>) {
    for (frontend, service) in changed {
        match service {
            Some(service) => services.insert(*frontend, service.clone()),
            None => services.remove(frontend),
        };
    }
}

/// Returns the changes for some services, each given as frontend, old state and new state. Also
/// returns the new number of services in each backend chain that they join or leave.
fn plan(
    table: &str,
    seed: u64,
    changed: &[(&Frontend, Option<&Service>, Option<&Service>)],
    shared: &ChainUsers,
) -> (Vec<TableChange>, ChainUsers) {
    let mut changes = Vec::new();
    let mut shared_after = ChainUsers::new();
    for (frontend, before, after) in changed {
        let before = before.map(|service| compile(frontend, service, seed));
        let after = after.map(|service| compile(frontend, service, seed));
        for (compiled, difference) in [(&before, -1), (&after, 1)] {
            let Some((family, chain)) = compiled.as_ref().and_then(Compiled::shared_chain) else {
                continue;
            };
            let count = shared.get(&(family, chain)).copied().unwrap_or(0);
            *shared_after.entry((family, chain)).or_insert(count) += difference;
        }
        plan_one(table, before.as_ref(), after.as_ref(), &mut changes);
    }
    for ((family, chain), services) in &shared_after {
        let name = (*family, table.to_owned());
        let before = shared.get(&(*family, *chain)).copied().unwrap_or(0);
        plan_backend_chain(&name, *chain, (before, *services), &mut changes);
    }
    order(&mut changes);
    (changes, shared_after)
}

/// Number of services per backend chain.
type ChainUsers = BTreeMap<(Family, BackendChain), isize>;

fn plan_backend_chain(
    table: &TableName,
    backend_chain: BackendChain,
    (before, after): (isize, isize),
    changes: &mut Vec<TableChange>,
) {
    let (family, _) = *table;
    let name = backend_chain.to_string();
    let chain = |services: isize| {
        let services = usize::try_from(services).unwrap_or(0);
        (services > 0).then(|| backend_chain.chain(family, services))
    };
    let operation = match (before > 0, after > 0) {
        (false, true) => Some(Operation::AddMap(name.clone(), backend_chain.shape(family))),
        (true, false) => Some(Operation::RemoveMap(name.clone())),
        (true, true) | (false, false) => None,
    };
    changes.extend(operation.map(|operation| TableChange { table: table.clone(), operation }));
    plan_chain(table, &name, chain(before).as_ref(), chain(after).as_ref(), changes);
}

fn plan_chain(
    table: &TableName,
    chain: &str,
    before: Option<&Chain>,
    after: Option<&Chain>,
    changes: &mut Vec<TableChange>,
) {
    if let Some(after) = after {
        change_chain(table, chain, before, after, changes);
    } else if before.is_some() {
        let chain = chain.to_owned();
        for operation in [Operation::FlushChain(chain.clone()), Operation::RemoveChain(chain)] {
            let table = table.clone();
            changes.push(TableChange { table, operation });
        }
    }
}

/// Appends the changes for one service: its backends, its map entry and its interface chain.
fn plan_one(
    table: &str,
    before: Option<&Compiled>,
    after: Option<&Compiled>,
    changes: &mut Vec<TableChange>,
) {
    let Some(any_version) = after.or(before) else {
        return;
    };
    let name = (any_version.family, table.to_owned());
    for compiled in [before, after].into_iter().flatten() {
        let Some(backend_chain) = compiled.backend_chain else {
            continue;
        };
        let backends_of = |other: Option<&Compiled>| {
            other
                .filter(|other| other.backend_chain == Some(backend_chain))
                .map_or_else(Elements::new, |other| other.backends.clone())
        };
        let map = backend_chain.to_string();
        change_elements(&name, &map, &backends_of(before), &backends_of(after), changes);
        // If both versions use the same chain, a second round would repeat these changes.
        if before.map(|old| old.backend_chain) == after.map(|new| new.backend_chain) {
            break;
        }
    }
    for (map, _) in MAPS {
        let entry = |compiled: Option<&Compiled>| {
            let entry = compiled.map(|compiled| compiled.entry.clone());
            entry
                .filter(|(entry_map, ..)| *entry_map == map)
                .map_or_else(Elements::new, |(_, key, value)| Elements::from([(key, value)]))
        };
        change_elements(&name, map, &entry(before), &entry(after), changes);
    }
    let guard = |compiled: Option<&Compiled>| compiled.and_then(|compiled| compiled.guard.clone());
    let before = guard(before);
    let after = guard(after);
    if let Some((chain, _)) = after.as_ref().or(before.as_ref()) {
        let rules =
            |guard: &Option<(String, Chain)>| guard.as_ref().map(|(_, chain)| chain.clone());
        let before = rules(&before);
        let after = rules(&after);
        plan_chain(&name, chain, before.as_ref(), after.as_ref(), changes);
    }
}

/// Returns the complete desired state.
fn desired(base: &Ruleset, services: &Services, name: &str, seed: u64) -> Ruleset {
    let mut desired = base.clone();
    let mut shared = ChainUsers::new();
    for (frontend, service) in services {
        let compiled = compile(frontend, service, seed);
        if let Some(chain) = compiled.shared_chain() {
            *shared.entry(chain).or_default() += 1;
        }
        let table = desired.table(compiled.family, name);
        let (map, key, value) = compiled.entry;
        if let Some(map) = table.maps.get_mut(map) {
            map.elements.insert(key, value);
        }
        if let Some(backend_chain) = compiled.backend_chain {
            let map = table.maps.entry(backend_chain.to_string()).or_insert_with(|| Map {
                shape: backend_chain.shape(compiled.family),
                elements: Elements::new(),
            });
            map.elements.extend(compiled.backends);
        }
        table.chains.extend(compiled.guard);
    }
    for ((family, backend_chain), services) in shared {
        let chain = backend_chain.chain(family, services.unsigned_abs());
        let table = desired.table(family, name);
        table.chains.insert(backend_chain.to_string(), chain);
    }
    desired
}
