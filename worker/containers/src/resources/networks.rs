//! The networks of a container: its sandbox (interfaces and published ports), `/etc/hosts` and DNS.

use std::collections::BTreeSet;
use std::sync::Arc;

use background::blocking;
use executor::Error;
use network::Sandbox;
use network_services::{host_resolv_conf, reachable_resolv_conf};
use runtime::Container;
use trace::Span;
use types::{Event, EventKind, NetworkId, Task, TaskId, Timestamp};

use super::{Preparation, Resource};
use crate::container_event::container_id;
use crate::names;
use crate::shared::Shared;

pub(super) struct Networks;

impl Shared {
    /// Attaches a running container to the current networks of its task, and updates its
    /// `resolv.conf` to match.
    pub(crate) async fn adjust_networks(
        &self,
        task: &Task,
        container: &Container,
    ) -> Result<(), Error> {
        // The first call notes the present networks, so that only later changes cause events.
        let initial = networks_of(self.networks.sandbox(task.id).as_ref());
        self.reported_networks.lock().entry(task.id).or_insert(initial);
        self.networks.adjust(task, container.pid()).await?;
        self.report_changes(task.id);
        let sandbox = self.networks.sandbox(task.id);
        let task = task.clone();
        let path = container.etc_dir().join("resolv.conf");
        let updated = blocking(move || names::update_resolver(&path, &task, sandbox.as_ref()));
        updated.await.map_err(|error| Error::temporary(&error))
    }

    /// Reports the networks that were connected or disconnected since the last report. Each change
    /// is reported once, even if a user and the controller adjust a container at the same time.
    fn report_changes(&self, task: TaskId) {
        if let Some(reported) = self.reported_networks.lock().get_mut(&task) {
            let current = networks_of(self.networks.sandbox(task).as_ref());
            report(self, task, &(&*reported - &current), "disconnect");
            report(self, task, &(&current - &*reported), "connect");
            *reported = current;
        }
    }
}

#[boxed::future]
impl Resource for Networks {
    async fn acquire(&self, preparation: &mut Preparation) -> Result<(), Error> {
        preparation.sandbox = preparation.shared.networks.reserve(&preparation.task).await?;
        let (node_dns, reachable_dns) =
            blocking(|| (host_resolv_conf(), reachable_resolv_conf())).await;
        let task = &preparation.task;
        let sandbox = preparation.sandbox.as_ref();
        let spec = &mut preparation.plan.spec;
        let own_addresses =
            sandbox.map(|sandbox| preparation.shared.networks.hostname_addresses(sandbox));
        spec.extra_hosts =
            names::hosts(task, &spec.hostname, own_addresses.unwrap_or_default(), sandbox);
        if let Some(local) = &preparation.local {
            spec.extra_hosts.extend_from_slice(&local.links.hosts);
        }
        spec.dns = names::resolver(task, sandbox, &node_dns, &reachable_dns);
        preparation.record.dns = task.spec.container.dns.clone();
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
        let attached =
            networks.attach(sandbox, container.pid(), &preparation.task.spec.container.dns);
        Span::child("attach networks").run(attached).await?;
        report(&preparation.shared, sandbox.task, &networks_of(Some(sandbox)), "connect");
        Ok(())
    }

    async fn disconnect(&self, shared: &Arc<Shared>, task: TaskId) -> Result<(), Error> {
        let networks = networks_of(shared.networks.sandbox(task).as_ref());
        shared.reported_networks.lock().remove(&task);
        shared.networks.release(task).await?;
        report(shared, task, &networks, "disconnect");
        Ok(())
    }
}

fn networks_of(sandbox: Option<&Sandbox>) -> BTreeSet<NetworkId> {
    let interfaces = sandbox.into_iter().flat_map(|sandbox| &sandbox.interfaces);
    interfaces.filter_map(|interface| interface.network).collect()
}

/// Reports that a container was connected to networks, or disconnected.
fn report(shared: &Shared, task: TaskId, networks: &BTreeSet<NetworkId>, action: &str) {
    for &network in networks {
        let event = Event::local(Timestamp::now(), EventKind::Network, action, network)
            .with("container", container_id(task))
            .with("type", shared.networks.driver(network))
            .with("name", shared.networks.name(network).unwrap_or_default());
        shared.events.report(event);
    }
}
