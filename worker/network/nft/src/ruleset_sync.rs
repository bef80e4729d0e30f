//! Synchronizes the tables of one component, such as the balancer, with the kernel of a namespace.
//!
//! The desired state is a *base* of fixed rules, and *services*, each of which leads the *flows*
//! (connections) to its *frontend* address to one of its *backends*. This state is remembered, so
//! that a change needs no reading and sends only the difference, in one transaction. Afterwards the
//! *stale* flows, which have lost their backend, are deleted.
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
    Operation, TableChange, diff_chain, diff_elements, difference, encode, sort_changes,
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

/// Differences between the kernel and the desired state, as descriptions of the repairs.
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

/// Number of services that share each backend chain, which selects a backend for a flow.
type ChainUsers = BTreeMap<(Family, BackendChain), usize>;

#[derive(Debug)]
pub(crate) struct RulesetSync {
    socket: Socket,
    /// Name of the component's tables; each family can have one.
    table: &'static str,
    /// Determines the order of each service's backends.
    seed: u64,
    base: Ruleset,
    services: Services,
    chain_users: ChainUsers,
    /// Whether the kernel is known to contain `base` and `services`.
    is_installed: bool,
    /// The [generation](dump::generation) in which [`Self::repair`] has found no difference.
    intact_in: Option<u32>,
    /// Changed services with their previous state. An entry stays until the connections that lost
    /// their backend in that change are deleted.
    pending_cleanups: Vec<(Frontend, Option<Service>)>,
    /// Addresses of ended tasks, whose connections must be deleted after the next change.
    ended: BTreeSet<IpAddr>,
}

impl RulesetSync {
    /// Like [`Self::open`], for a component that only has fixed rules and thus needs no seed.
    pub(crate) fn for_fixed_rules(
        namespace: Option<BorrowedFd<'_>>,
        table: &'static str,
    ) -> Result<Self> {
        Self::open(namespace, table, 0)
    }

    /// Opens a socket in `namespace`, or in that of the calling thread.
    pub(crate) fn open(
        namespace: Option<BorrowedFd<'_>>,
        table: &'static str,
        seed: u64,
    ) -> Result<Self> {
        let socket = match namespace {
            Some(namespace) => Socket::open_in(namespace)?,
            None => Socket::open()?,
        };
        Ok(Self {
            socket,
            table,
            seed,
            base: Ruleset::default(),
            services: Services::new(),
            chain_users: ChainUsers::new(),
            is_installed: false,
            intact_in: None,
            pending_cleanups: Vec::new(),
            ended: BTreeSet::new(),
        })
    }

    /// Whether deleting the stale connections of an earlier change has failed. The next
    /// [`Self::replace`] tries again.
    pub(crate) fn has_stale_flows(&self) -> bool {
        !self.pending_cleanups.is_empty() || !self.ended.is_empty()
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
        let (service_changes, chain_users) = self.plan_services(&changed);
        changes.extend(service_changes);
        sort_changes(&mut changes);
        self.install(changes, &changed, chain_users, Some(base))
    }

    /// Like [`Self::replace`], without services.
    pub(crate) fn replace_rules(&mut self, base: Ruleset) -> Result<Applied> {
        self.replace(base, Services::new())
    }

    /// Replaces the elements of `outdated` in the base with those of `wanted`. All three must have
    /// the same maps.
    pub(crate) fn change_elements(
        &mut self,
        outdated: &Ruleset,
        wanted: Ruleset,
    ) -> Result<Applied> {
        let mut changes = Vec::new();
        for (table_key, table) in wanted.tables {
            let (family, table_name) = &table_key;
            let maps = &mut self.base.table(*family, table_name).maps;
            for (name, added) in table.maps {
                let removed = &outdated.tables[&table_key].maps[&name].elements;
                diff_elements(&table_key, &name, removed, &added.elements, &mut changes);
                maps.entry(name).and_modify(|map| {
                    for key in removed.keys() {
                        map.elements.remove(key);
                    }
                    map.elements.extend(added.elements);
                });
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
        let (changes, chain_users) = self.plan_services(&changed);
        self.install(changes, &changed, chain_users, None)
    }

    /// Returns the changes for these services, and the new numbers of services in the shared chains
    /// that they affect.
    fn plan_services(
        &self,
        changed: &BTreeMap<Frontend, Option<Service>>,
    ) -> (Vec<TableChange>, ChainUsers) {
        let users_before =
            |chain: (Family, BackendChain)| self.chain_users.get(&chain).copied().unwrap_or(0);
        let mut changes = Vec::new();
        let mut users_after = ChainUsers::new();
        for (frontend, after) in changed {
            let before = self.services.get(frontend).map(|old| compile(frontend, old, self.seed));
            let after = after.as_ref().map(|new| compile(frontend, new, self.seed));
            if let Some(chain) = before.as_ref().and_then(Compiled::shared_chain) {
                *users_after.entry(chain).or_insert(users_before(chain)) -= 1;
            }
            if let Some(chain) = after.as_ref().and_then(Compiled::shared_chain) {
                *users_after.entry(chain).or_insert(users_before(chain)) += 1;
            }
            plan_service(self.table, before.as_ref(), after.as_ref(), &mut changes);
        }
        for (&(family, chain), &users) in &users_after {
            let table = (family, self.table.to_owned());
            plan_backend_chain(&table, chain, (users_before((family, chain)), users), &mut changes);
        }
        sort_changes(&mut changes);
        (changes, users_after)
    }

    /// Sends `changes`, then records `new_services`, `chain_users` and a new `base`. If the kernel
    /// state is unknown or differs from the last applied one, compares and repairs all instead.
    fn install(
        &mut self,
        changes: Vec<TableChange>,
        new_services: &BTreeMap<Frontend, Option<Service>>,
        chain_users: ChainUsers,
        base: Option<Ruleset>,
    ) -> Result<Applied> {
        self.intact_in = None;
        let transaction = encode(&changes);
        let bytes = transaction.len();
        let is_committed = self.is_installed
            && match transaction.commit(&mut self.socket) {
                Ok(()) => true,
                Err(error) if error.is_state_mismatch() => false,
                Err(error) => return Err(error),
            };
        let mut applied = if is_committed {
            if let Some(base) = base {
                self.base = base;
            }
            Applied { changes: changes.len(), bytes, ..Applied::default() }
        } else {
            let mut services = self.services.clone();
            merge(&mut services, new_services);
            let base = base.unwrap_or_else(|| self.base.clone());
            let applied = self.read_and_repair(&base, &services)?;
            self.base = base;
            applied
        };
        // The rules are in force from here on, even if deleting connections fails.
        self.is_installed = true;
        // After a failed cleanup, a repeated change must not make the list grow.
        let earlier_count = self.pending_cleanups.len();
        for (frontend, after) in new_services {
            let before = match after {
                Some(after) => self.services.insert(*frontend, after.clone()),
                None => self.services.remove(frontend),
            };
            let entry = (*frontend, before);
            if !self.pending_cleanups[..earlier_count].contains(&entry) {
                self.pending_cleanups.push(entry);
            }
        }
        self.chain_users.extend(chain_users);
        self.chain_users.retain(|_, services| *services > 0);
        applied.flows_forgotten = self.delete_stale_flows()?;
        Ok(applied)
    }

    /// Installs a state without relying on the remembered one: `install` reads the kernel first.
    fn compare_and_install(&mut self, base: Ruleset, services: Services) -> Result<Applied> {
        let changed = changed_services(&self.services, &services);
        let (_, chain_users) = self.plan_services(&changed);
        self.is_installed = false;
        self.install(Vec::new(), &changed, chain_users, Some(base))
    }

    /// Reads the kernel state and applies the desired one.
    fn read_and_repair(&mut self, base: &Ruleset, services: &Services) -> Result<Applied> {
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
        let mut earlier = None;
        for _ in 0..READS_MAX {
            let found = dump::read(&mut self.socket, &[self.table])?;
            let changes = difference(&found, &desired);
            // If no table exists, there is no map whose elements the dump could have missed.
            if changes.is_empty() || found.tables.is_empty() || earlier.as_ref() == Some(&changes) {
                return Ok(changes);
            }
            earlier = Some(changes);
        }
        Err(Error::Unstable { what: "reading rules", tries: READS_MAX })
    }

    /// Deletes the connections that have lost their other end. After an error, the next change
    /// repeats it.
    fn delete_stale_flows(&mut self) -> Result<usize> {
        let services = &self.services;
        let ended = &self.ended;
        let suspects: Vec<_> = self
            .pending_cleanups
            .iter()
            .map(|(frontend, before)| (frontend, before.as_ref(), services.get(frontend)))
            .filter(|(frontend, before, after)| {
                conntrack::can_become_stale(frontend, *before, *after)
            })
            .collect();
        let mut deleted_count = 0;
        if !suspects.is_empty() || !ended.is_empty() {
            // Established TCP connections keep their backend, unless a task has ended.
            let has_udp = suspects.iter().any(|(frontend, ..)| frontend.carries_udp());
            let search =
                if has_udp || !ended.is_empty() { Search::All } else { Search::Unanswered };
            deleted_count = conntrack::delete_flows(&mut self.socket, search, |flow| {
                // The survivor is the end of the connection that is notified.
                flow.survivor_of_ended(ended).or_else(|| {
                    suspects.iter().find_map(|(frontend, before, after)| {
                        flow.survivor_of_change(frontend, *before, *after)
                    })
                })
            })?;
        }
        self.pending_cleanups.clear();
        self.ended.clear();
        Ok(deleted_count)
    }

    /// Deletes the connections for which `is_stale` returns true, and notifies their clients.
    pub(crate) fn delete_flows(&mut self, is_stale: impl Fn(&Flow) -> bool) -> Result<usize> {
        let survivor = |flow: &Flow| is_stale(flow).then_some(Survivor::Client);
        conntrack::delete_flows(&mut self.socket, Search::All, survivor)
    }

    /// Compares the kernel with the last applied state.
    pub(crate) fn verify(&mut self) -> Result<Difference> {
        let changes = self.compare(&self.base.clone(), &self.services.clone())?;
        Ok(Difference(changes.iter().map(TableChange::to_string).collect()))
    }

    /// Restores the last applied state. Returns the differences. Reading the tables takes
    /// milliseconds, so it is skipped if no program has changed any rules since the last call.
    pub(crate) fn repair(&mut self) -> Result<Difference> {
        let generation = Some(dump::generation(&mut self.socket)?);
        if self.intact_in == generation {
            return Ok(Difference::default());
        }
        let changes = self.compare(&self.base.clone(), &self.services.clone())?;
        self.intact_in = generation.filter(|_| changes.is_empty());
        encode(&changes).commit(&mut self.socket)?;
        self.is_installed = true;
        Ok(Difference(changes.iter().map(TableChange::to_string).collect()))
    }

    /// Counts the objects in the kernel.
    pub(crate) fn size(&mut self) -> Result<Size> {
        let found = dump::read(&mut self.socket, &[self.table])?;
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
        .any(|change| matches!(change.operation, Operation::RemoveTable | Operation::AddTable))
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

/// Appends the changes for a backend chain whose number of services changes.
fn plan_backend_chain(
    table: &TableName,
    backend_chain: BackendChain,
    (users_before, users_after): (usize, usize),
    changes: &mut Vec<TableChange>,
) {
    let (family, _) = *table;
    let name = backend_chain.to_string();
    let chain_for = |users: usize| (users > 0).then(|| backend_chain.chain(family, users));
    let before = chain_for(users_before);
    let after = chain_for(users_after);
    let operation = match (&before, &after) {
        (None, Some(_)) => Some(Operation::AddMap(name.clone(), backend_chain.shape(family))),
        (Some(_), None) => Some(Operation::RemoveMap(name.clone())),
        (Some(_), Some(_)) | (None, None) => None,
    };
    changes.extend(operation.map(|operation| TableChange { table: table.clone(), operation }));
    plan_chain(table, &name, before.as_ref(), after.as_ref(), changes);
}

fn plan_chain(
    table: &TableName,
    chain: &str,
    before: Option<&Chain>,
    after: Option<&Chain>,
    changes: &mut Vec<TableChange>,
) {
    if let Some(after) = after {
        diff_chain(table, chain, before, after, changes);
    } else if before.is_some() {
        let chain = chain.to_owned();
        for operation in [Operation::FlushChain(chain.clone()), Operation::RemoveChain(chain)] {
            changes.push(TableChange { table: table.clone(), operation });
        }
    }
}

/// Appends the changes for one service: its backends, its map entry, and its guard: the chain
/// that checks the incoming interface.
fn plan_service(
    table: &str,
    before: Option<&Compiled>,
    after: Option<&Compiled>,
    changes: &mut Vec<TableChange>,
) {
    let Some(any_version) = after.or(before) else { return };
    let table_key = (any_version.family, table.to_owned());
    let versions = [before, after].into_iter().flatten();
    let mut backend_chains: Vec<_> = versions.filter_map(|version| version.backend_chain).collect();
    backend_chains.dedup();
    for backend_chain in backend_chains {
        let backends_of = |version: Option<&Compiled>| {
            let in_chain = version.filter(|version| version.backend_chain == Some(backend_chain));
            in_chain.map_or_else(Elements::new, |version| version.backends.clone())
        };
        let map = backend_chain.to_string();
        diff_elements(&table_key, &map, &backends_of(before), &backends_of(after), changes);
    }
    for (map, _) in MAPS {
        let entry_of = |version: Option<&Compiled>| {
            let in_map = version.filter(|version| version.entry_map == map);
            in_map.map_or_else(Elements::new, |version| version.entry.clone())
        };
        diff_elements(&table_key, map, &entry_of(before), &entry_of(after), changes);
    }
    let old_guard = before.and_then(|compiled| compiled.guard.as_ref());
    let new_guard = after.and_then(|compiled| compiled.guard.as_ref());
    if let Some((guard_name, _)) = new_guard.or(old_guard) {
        let old_chain = old_guard.map(|(_, chain)| chain);
        let new_chain = new_guard.map(|(_, chain)| chain);
        plan_chain(&table_key, guard_name, old_chain, new_chain, changes);
    }
}

/// Returns the complete desired state.
fn desired(base: &Ruleset, services: &Services, table_name: &str, seed: u64) -> Ruleset {
    let mut desired = base.clone();
    let mut chain_users = ChainUsers::new();
    for (frontend, service) in services {
        let compiled = compile(frontend, service, seed);
        if let Some(chain) = compiled.shared_chain() {
            *chain_users.entry(chain).or_default() += 1;
        }
        let table = desired.table(compiled.family, table_name);
        if let Some(map) = table.maps.get_mut(compiled.entry_map) {
            map.elements.extend(compiled.entry);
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
    for ((family, backend_chain), users) in chain_users {
        let chain = backend_chain.chain(family, users);
        desired.table(family, table_name).chains.insert(backend_chain.to_string(), chain);
    }
    desired
}
