//! Virtual IPs of services, translated in the network namespace of the client's task.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::os::fd::BorrowedFd;

use crate::compile::{Layout, NamespaceKind};
use crate::error::{Error, Result};
use crate::expression::Expressions;
use crate::ruleset_sync::{Applied, Difference, RulesetSync, Size};
use crate::service::{Frontend, Service, Services};
use crate::table::{Hook, Ruleset, Table};

/// Name of the tables in the families `ip` and `ip6`.
const TABLE: &str = "swarm-balancer";

/// The priority at which iptables translates destinations (`NF_IP_PRI_NAT_DST`).
pub(crate) const PRIORITY_TRANSLATE: i32 = -100;

/// Rejects connections to services without backends: before NAT, and after connection tracking.
pub(crate) const PRIORITY_REFUSE: i32 = PRIORITY_TRANSLATE - 1;

/// Balances connections from a network namespace to virtual IPs.
///
/// A service without backends rejects connections. If its address is that of an ended task, all TCP
/// connections from and to that task are reset too, as by [`Self::replace_and_reset`].
///
/// Calls block while the kernel applies the change. Each call is one transaction, and connections
/// use either the old or the new backends.
#[derive(Debug)]
pub struct Balancer {
    sync: RulesetSync,
}

impl Balancer {
    /// Creates a balancer for a network namespace. Nothing changes before the first
    /// [`Self::replace`], which adopts the rules of an earlier process.
    ///
    /// `seed` determines the first backend of each service. It should be constant per namespace and
    /// differ between namespaces, so that they do not all start with the same backend.
    pub fn open(namespace: BorrowedFd<'_>, seed: u64) -> Result<Self> {
        Self::open_at(Some(namespace), seed)
    }

    /// Creates a balancer for the calling thread's namespace.
    pub fn open_here(seed: u64) -> Result<Self> {
        Self::open_at(None, seed)
    }

    fn open_at(namespace: Option<BorrowedFd<'_>>, seed: u64) -> Result<Self> {
        let sync = RulesetSync::open(namespace, TABLE, seed)?;
        Ok(Self { sync })
    }

    /// Replaces all services. Only differences are sent to the kernel.
    pub fn replace(&mut self, services: Services) -> Result<Applied> {
        check_virtual(services.iter().map(|(frontend, service)| (frontend, Some(service))))?;
        self.sync.replace(base_ruleset(), services)
    }

    /// Like [`Self::replace`]. Then resets all TCP connections with the addresses `ended`, in both
    /// directions.
    ///
    /// # Errors
    /// If the rules were not replaced, or not all connections were reset. The next change resets
    /// the remaining ones.
    pub fn replace_and_reset(
        &mut self,
        services: Services,
        ended: BTreeSet<IpAddr>,
    ) -> Result<Applied> {
        self.sync.set_ended(ended);
        self.replace(services)
    }

    /// Changes these services; `None` removes one. Other services are not affected.
    pub fn change(&mut self, changed: BTreeMap<Frontend, Option<Service>>) -> Result<Applied> {
        check_virtual(changed.iter().map(|(frontend, service)| (frontend, service.as_ref())))?;
        self.sync.change_services(base_ruleset, changed)
    }

    /// The services as last applied.
    pub fn services(&self) -> &Services {
        self.sync.services()
    }

    /// Compares the kernel with the last applied state.
    pub fn verify(&mut self) -> Result<Difference> {
        self.sync.verify()
    }

    /// Restores the last applied state. Returns the differences.
    pub fn repair(&mut self) -> Result<Difference> {
        self.sync.repair()
    }

    /// Counts the objects in the kernel.
    pub fn size(&mut self) -> Result<Size> {
        self.sync.size()
    }

    /// Removes all services and tables.
    pub fn clear(&mut self) -> Result<Applied> {
        self.sync.clear()
    }
}

/// Rejects the unspecified address and lists of interfaces, which only published ports can have.
fn check_virtual<'a>(
    services: impl Iterator<Item = (&'a Frontend, Option<&'a Service>)>,
) -> Result<()> {
    for (frontend, service) in services {
        if frontend.address.is_unspecified() {
            return Err(Error::Invalid {
                field: "address of a frontend",
                value: frontend.address.to_string(),
                allowed: "a virtual address; ports of the node itself are the mesh's",
            });
        }
        if let Some(name) = service.and_then(|service| service.interfaces.first()) {
            return Err(Error::Invalid {
                field: "interface of a service",
                value: name.clone(),
                allowed: "none: a virtual address is called from within",
            });
        }
    }
    Ok(())
}

/// Tables without services: empty maps, and the chains that look up outgoing packets in them.
fn base_ruleset() -> Ruleset {
    let mut ruleset = Ruleset::default();
    for layout in [Layout::V4, Layout::V6] {
        let table = ruleset.table(layout.family, TABLE);
        layout.add_skeleton(table, NamespaceKind::Task);
        let hook = Hook::new("filter", Hook::OUTPUT, PRIORITY_REFUSE);
        table.add_chain("refuse-output", Some(hook), layout.jumps_to_refusal(NamespaceKind::Task));
        let jumps = layout.jumps_to_backends(NamespaceKind::Task);
        add_translation(table, "output", Hook::OUTPUT, jumps);
    }
    ruleset
}

/// Adds the rules that translate destinations to a hook, in two equal chains.
///
/// A packet keeps the version of the rules with which it entered a hook's chain, but always sees
/// the current elements of maps. A transaction in between can remove the elements that the old
/// rules need. The kernel then evaluates the second chain for that packet, with the new rules.
pub(crate) fn add_translation(table: &mut Table, name: &str, hook: u32, rules: Vec<Expressions>) {
    let hook_at = |priority| Some(Hook::new("nat", hook, priority));
    table.add_chain(name, hook_at(PRIORITY_TRANSLATE), rules.clone());
    table.add_chain(&format!("{name}-again"), hook_at(PRIORITY_TRANSLATE + 1), rules);
}
