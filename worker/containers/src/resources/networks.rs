//! The networks of a container: its sandbox (interfaces and published ports), `/etc/hosts` and DNS.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use background::blocking;
use executor::Error;
use network::Sandbox;
use network_services::{forwarding_dns, host_resolv_conf, reachable_resolv_conf};
use runtime::Container;
use tokio::sync::watch;
use trace::Span;
use types::{Event, EventKind, NetworkId, Task, TaskId, Timestamp};

use super::{Preparation, Resource};
use crate::container_event::container_id;
use crate::names;
use crate::shared::Shared;

/// Reserves the addresses and ports of a container, and attaches it to its networks.
pub(super) struct Networks;

/// After this time, the creation of a container reports that it waits for an address.
const ADDRESS_REPORTED_AFTER: Duration = Duration::from_secs(30);

impl Shared {
    /// Waits for a while until the previous task of the slot has given up its addresses.
    pub(crate) async fn wait_for_addresses(&self, mut task: watch::Receiver<Arc<Task>>) {
        let has_addresses = |task: &Arc<Task>| {
            let endpoints = self.networks.endpoints();
            let empty = task.attachments.iter().filter(|own| own.addresses.is_empty());
            let mut networks = empty.filter_map(|own| endpoints.networks.get(&own.network));
            !networks.any(|network| network.spec.driver.is_global())
        };
        let _ = tokio::time::timeout(ADDRESS_REPORTED_AFTER, task.wait_for(has_addresses)).await;
    }

    /// Attaches a running container to the current networks of its task, and updates its
    /// `resolv.conf` to match.
    pub(crate) async fn adjust_networks(
        &self,
        task: &Task,
        container: &Container,
    ) -> Result<(), Error> {
        // The controller calls this just after the start. Without the lock, it could read the networks
        // before a `network connect`, apply them afterward, and so remove the new interface.
        let lock = Arc::clone(self.network_locks.lock().entry(task.id).or_default());
        let _turn = lock.lock().await;
        // The first call notes the present networks, so that only later changes cause events.
        let current = networks_of(self.networks.sandbox(task.id).as_ref());
        self.reported_networks.lock().entry(task.id).or_insert(current);
        self.networks.adjust(task, container.pid()).await?;
        self.report_changes(task.id);
        let sandbox = self.networks.sandbox(task.id);
        let task = task.clone();
        let path = container.etc_dir().join("resolv.conf");
        blocking(move || names::update_resolv_conf(&path, &task, sandbox.as_ref()))
            .await
            .map_err(|error| Error::temporary(&error))
    }

    /// Reports the networks that were connected or disconnected since the last report. The lock is
    /// held meanwhile, so a change is reported once even if a user and the controller both call.
    fn report_changes(&self, task: TaskId) {
        if let Some(reported) = self.reported_networks.lock().get_mut(&task) {
            let current = networks_of(self.networks.sandbox(task).as_ref());
            let disconnected = &*reported - &current;
            let connected = &current - &*reported;
            report_events(self, task, &disconnected, "disconnect");
            report_events(self, task, &connected, "connect");
            *reported = current;
        }
    }
}

#[boxed::future]
impl Resource for Networks {
    async fn acquire(&self, preparation: &mut Preparation) -> Result<(), Error> {
        preparation.sandbox = preparation.shared.networks.reserve(&preparation.task).await?;
        let (node_conf, conf_without_loopback) =
            blocking(|| (host_resolv_conf(), reachable_resolv_conf())).await;
        let task = &preparation.task;
        let sandbox = preparation.sandbox.as_ref();
        let spec = &mut preparation.plan.spec;
        let networks = &preparation.shared.networks;
        let own_addresses =
            sandbox.map(|sandbox| networks.hostname_addresses(sandbox)).unwrap_or_default();
        spec.extra_hosts = names::hosts(task, &spec.hostname, own_addresses, sandbox);
        if let Some(local) = &preparation.local {
            spec.extra_hosts.extend_from_slice(&local.links.hosts);
        }
        spec.dns = names::dns_settings(task, sandbox, &node_conf, &conf_without_loopback);
        // A restarted daemon configures the embedded DNS server again from the record.
        preparation.record.dns = forwarding_dns(&task.spec);
        Ok(())
    }

    async fn connect(
        &self,
        preparation: &mut Preparation,
        container: &Container,
    ) -> Result<(), Error> {
        let networks = &preparation.shared.networks;
        if preparation.sandbox.is_none() {
            // If an earlier daemon has created the container, this returns its reservation.
            preparation.sandbox = networks.reserve(&preparation.task).await?;
        }
        let Some(sandbox) = &preparation.sandbox else { return Ok(()) };
        let dns = forwarding_dns(&preparation.task.spec);
        let attaching = networks.attach(sandbox, container.pid(), &dns);
        Span::child("attach networks").run(attaching).await?;
        report_events(&preparation.shared, sandbox.task, &networks_of(Some(sandbox)), "connect");
        Ok(())
    }

    async fn disconnect(&self, shared: &Arc<Shared>, task: TaskId) -> Result<(), Error> {
        let network_ids = networks_of(shared.networks.sandbox(task).as_ref());
        shared.reported_networks.lock().remove(&task);
        shared.network_locks.lock().remove(&task);
        shared.networks.release(task).await?;
        report_events(shared, task, &network_ids, "disconnect");
        Ok(())
    }
}

fn networks_of(sandbox: Option<&Sandbox>) -> BTreeSet<NetworkId> {
    let interfaces = sandbox.into_iter().flat_map(|sandbox| &sandbox.interfaces);
    interfaces.filter_map(|interface| interface.network).collect()
}

/// Reports that a container was connected to networks, or disconnected. The event has an empty name
/// if this node no longer knows the network.
fn report_events(shared: &Shared, task: TaskId, network_ids: &BTreeSet<NetworkId>, action: &str) {
    for &network in network_ids {
        let event = Event::local(Timestamp::now(), EventKind::Network, action, network)
            .with("container", container_id(task))
            .with("type", shared.networks.driver(network))
            .with("name", shared.networks.name(network).unwrap_or_default());
        shared.events.report(event);
    }
}
