//! Configures DNS in containers through the datapath process, which runs their DNS server.
//! A *sandbox* is the network namespace of a container with its interfaces.

use std::collections::{BTreeMap, BTreeSet};
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use background::TaskGroup;
use datapath_client::resolv_conf::ResolvConf;
use datapath_client::{Datapath, NetworkRecords, RecordSet, SandboxView, TaskRecord};
use network::{NAMES_PORT, Sandbox};
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot, watch};
use types::container_spec::DnsConfig;
use types::endpoint_table::{EndpointTable, ServiceEndpoint, TaskEndpoint};
use types::id::short_id;
use types::network::EndpointMode;
use types::{Network, NetworkId, TaskId};

use crate::local_records::LocalRecords;
use crate::resolv_conf::{host_resolv_conf, user_resolv_conf};

mod check;
mod trials;

use check::Checked;

/// How long the start of a container waits for the datapath process. After a timeout, the
/// configuration is still sent as soon as the process responds.
const TIMEOUT: Duration = Duration::from_secs(2);

const REQUESTS_MAX: usize = 16;

/// Requests to [`run_sync`].
enum Request {
    /// Compare the process with the desired configuration.
    Check {
        /// Containers with DNS.
        sandboxes: BTreeSet<TaskId>,
        reply: oneshot::Sender<Checked>,
    },
    /// Respond after all records have been sent.
    Flush { reply: oneshot::Sender<()> },
}

/// DNS records of services and tasks, and the containers with DNS.
pub(crate) struct Discovery {
    datapath: Datapath,
    endpoints: watch::Sender<Arc<EndpointTable>>,
    requests: mpsc::Sender<Request>,
    /// Number of differences that checks have found.
    repairs: AtomicU64,
    /// Containers for which DNS was configured.
    configured: Mutex<BTreeSet<TaskId>>,
}

impl Discovery {
    /// Starts configuring the process. Requires an async runtime.
    pub(crate) fn start(datapath: Datapath, local: LocalRecords, tasks: &TaskGroup) -> Self {
        let (endpoints, endpoints_rx) = watch::channel(Arc::default());
        let (requests, requests_rx) = mpsc::channel(REQUESTS_MAX);
        let sync = run_sync(datapath.clone(), endpoints_rx, local, requests_rx);
        tasks.spawn_endless("DNS configuration", sync);
        Self {
            datapath,
            endpoints,
            requests,
            repairs: AtomicU64::new(0),
            configured: Mutex::default(),
        }
    }

    /// Sets the endpoint table, from which the records are derived.
    pub(crate) fn set_endpoints(&self, endpoints: Arc<EndpointTable>) {
        self.endpoints.send_replace(endpoints);
    }

    /// Enables DNS in a container, with upstream servers from `dns`. Errors are only logged, so
    /// that the container still starts.
    pub(crate) async fn add(&self, sandbox: &Sandbox, pid: i32, dns: &DnsConfig) {
        if !sandbox.has_dns() {
            return;
        }
        let has_gateway = sandbox.interfaces.iter().any(|interface| !interface.gateways.is_empty());
        let view = SandboxView {
            networks: sandbox.named_networks(),
            forwarding: ResolvConf::forwarding(
                &host_resolv_conf(),
                &user_resolv_conf(dns),
                has_gateway,
            ),
            dns_port: NAMES_PORT,
        };
        let namespace = std::fs::File::open(format!("/proc/{pid}/ns/net")).map(OwnedFd::from);
        let (Ok(id), Ok(namespace)) = (sandbox.task.as_str().parse(), namespace) else { return };
        self.configured.lock().insert(sandbox.task);
        let added = self.datapath.set_sandbox(id, Arc::new(namespace), view);
        match tokio::time::timeout(TIMEOUT, added).await {
            Ok(Ok(_)) => {}
            Ok(Err(error)) => {
                tracing::warn!(task = %sandbox.task, %error, "failed to start DNS in container");
            }
            Err(_) => {
                tracing::warn!(task = %sandbox.task, "DNS not ready in container, retrying");
            }
        }
    }

    /// Disables DNS in a container.
    pub(crate) async fn remove(&self, task: TaskId) {
        let Ok(id) = task.as_str().parse() else { return };
        self.configured.lock().remove(&task);
        let removed = tokio::time::timeout(TIMEOUT, self.datapath.remove_sandbox(id)).await;
        if let Ok(Err(error)) = removed {
            tracing::warn!(%task, %error, "failed to stop DNS in container");
        }
    }

    /// Disables DNS in all containers except `known`.
    pub(crate) async fn retain(&self, known: &BTreeSet<TaskId>) {
        let gone: Vec<TaskId> = self.configured.lock().difference(known).copied().collect();
        for task in gone {
            self.remove(task).await;
        }
    }

    /// Compares the process with the desired configuration, and repairs differences.
    pub(crate) async fn check(&self) -> Checked {
        let sandboxes = self.configured.lock().clone();
        let (reply, response) = oneshot::channel();
        let stopped = || Checked {
            unrepaired: vec!["DNS configuration has stopped".to_owned()],
            ..Checked::default()
        };
        let check = Request::Check { sandboxes, reply };
        if self.requests.send(check).await.is_err() {
            return stopped();
        }
        let checked = response.await.unwrap_or_else(|_| stopped());
        self.repairs.fetch_add(checked.differences.len() as u64, Ordering::Relaxed);
        checked
    }

    /// Waits until the process knows the records of all containers that run now.
    pub(crate) async fn flush(&self) {
        let (reply, response) = oneshot::channel();
        if self.requests.send(Request::Flush { reply }).await.is_ok() {
            // If the process does not respond in time, the records are sent later.
            let _ = tokio::time::timeout(TIMEOUT, response).await;
        }
    }

    /// Number of differences found since the daemon started.
    pub(crate) fn repairs(&self) -> u64 {
        self.repairs.load(Ordering::Relaxed)
    }

    /// Makes the process forget the containers that only a previous daemon had configured.
    pub(crate) async fn remove_stale(&self) {
        let completed = tokio::time::timeout(TIMEOUT, self.datapath.complete()).await;
        if let Ok(Err(error)) = completed {
            tracing::warn!(%error, "failed to remove stale sandboxes from datapath process");
        }
    }
}

/// Sends changed records to the process.
async fn run_sync(
    datapath: Datapath,
    mut endpoints: watch::Receiver<Arc<EndpointTable>>,
    mut local: LocalRecords,
    mut requests: mpsc::Receiver<Request>,
) {
    let mut sent: BTreeMap<NetworkId, NetworkRecords> = BTreeMap::new();
    loop {
        let request = tokio::select! {
            biased;
            changed = endpoints.changed() => match changed {
                Ok(()) => None,
                Err(_) => return,
            },
            changed = local.changed() => match changed {
                Ok(()) => None,
                Err(_) => return,
            },
            Some(request) = requests.recv() => Some(request),
        };
        // A request only needs a reply, whose receiver may be gone. `None` means changed records.
        match request {
            None => {}
            Some(Request::Check { sandboxes, reply }) => {
                let checked = check::check(&datapath, &sent, &sandboxes).await;
                let _ = reply.send(checked);
                continue;
            }
            Some(Request::Flush { reply }) => {
                let _ = reply.send(());
                continue;
            }
        }
        let mut wanted = records(&endpoints.borrow_and_update());
        wanted.extend(local.get());
        for gone in sent.keys().filter(|network| !wanted.contains_key(network)) {
            if let Err(error) = datapath.remove_network(*gone).await {
                tracing::warn!(network = %gone, %error, "failed to remove DNS records of network");
            }
        }
        for (network, records) in &wanted {
            if sent.get(network) == Some(records) {
                continue;
            }
            if let Err(error) = datapath.set_network(records.clone()).await {
                tracing::warn!(%network, %error, "failed to update DNS records of network");
            }
        }
        sent = wanted;
    }
}

/// The records of all networks except ingress.
pub(crate) fn records(endpoints: &EndpointTable) -> BTreeMap<NetworkId, NetworkRecords> {
    let networks = endpoints.networks.values().filter(|network| !network.spec.ingress);
    networks.map(|network| (network.id, records_of(network, endpoints))).collect()
}

fn records_of(network: &Network, endpoints: &EndpointTable) -> NetworkRecords {
    let mut sets: BTreeMap<String, RecordSet> = BTreeMap::new();
    // A record for a service that is not on this network would hide its name on another network.
    let is_on_network = |service: &&Arc<ServiceEndpoint>| has_record_on(network.id, service);
    for service in endpoints.services.values().filter(is_on_network) {
        let set = service_set(network.id, service);
        sets.insert(set.owner.clone(), set);
    }
    let resolving_to_candidates = trials::resolving_to_candidates(network.id, endpoints);
    for task in endpoints.tasks.values() {
        let Some(mut record) = task_record(network.id, task) else { continue };
        let owner = task.service.to_string();
        let service = endpoints.services.get(&task.service);
        if service.is_none_or(|service| !has_record_on(network.id, service)) {
            // A user attached the task directly, with its own aliases.
            let attachments =
                task.attachments.iter().filter(|attached| attached.network == network.id);
            for alias in attachments.flat_map(|attached| &attached.aliases) {
                if !record.names.contains(alias) {
                    record.names.push(alias.clone());
                }
            }
        }
        // In a canary or blue-green deployment, the tasks of the new version are the candidates.
        if task.is_candidate
            && let Some(service) = service
        {
            trials::add_candidate(&mut sets, service_set(network.id, service), &record);
        }
        // The names of a service resolve either to its candidates or to its other tasks.
        if task.is_candidate != resolving_to_candidates.contains(&task.service) {
            trials::hide(&mut record, task);
        }
        // A `dnsrr` service has no virtual IP, so it gets its record wherever it has a task.
        if let Some(service) = service.filter(|service| service.mode == EndpointMode::Dnsrr) {
            let set = service_set(network.id, service);
            sets.entry(owner.clone()).or_insert(set);
        }
        let set = sets.entry(owner.clone()).or_insert_with(|| RecordSet {
            owner,
            version: 0,
            names: Vec::new(),
            virtual_ips: Vec::new(),
            tasks: Vec::new(),
        });
        set.tasks.push(record);
    }
    let sets = sets.into_values().filter(|set| !set.names.is_empty() || !set.tasks.is_empty());
    NetworkRecords { network: network.id, name: network.spec.name.clone(), sets: sets.collect() }
}

/// Whether a service has its own record on a network. With `dnsrr` only its tasks have addresses.
fn has_record_on(network: NetworkId, service: &ServiceEndpoint) -> bool {
    let mut addresses = service.virtual_ips.iter();
    let mut aliases = service.aliases.iter();
    addresses.any(|vip| vip.network == network)
        || aliases.any(|(alias_network, _)| *alias_network == network)
}

fn service_set(network: NetworkId, service: &ServiceEndpoint) -> RecordSet {
    let addresses = service.virtual_ips.iter().filter(|vip| vip.network == network);
    let aliases = service.aliases.iter().filter(|(alias_network, _)| *alias_network == network);
    let names = std::iter::once(&service.name).chain(aliases.map(|(_, name)| name));
    RecordSet {
        owner: service.service.to_string(),
        version: 0,
        names: names.cloned().collect(),
        virtual_ips: match service.mode {
            EndpointMode::Vip => addresses.map(|vip| vip.address.addr()).collect(),
            EndpointMode::Dnsrr => Vec::new(),
        },
        tasks: Vec::new(),
    }
}

fn task_record(network: NetworkId, task: &TaskEndpoint) -> Option<TaskRecord> {
    let attachment = task.attachments.iter().find(|attachment| attachment.network == network)?;
    let full_name = format!("{}.{}", task.name, task.task);
    let mut names = vec![full_name, task.name.clone(), short_id(task.task.as_str()).to_owned()];
    names.push(match task.hostname.as_str() {
        // The default hostname is the short form of the container ID in Docker's API.
        "" => oci::Digest::of_task(task.task).short(),
        hostname => hostname.to_owned(),
    });
    Some(TaskRecord {
        names,
        addresses: attachment.addresses.iter().map(|address| address.addr()).collect(),
        node: Some(task.node),
        is_serving: task.serving,
    })
}

#[cfg(test)]
mod tests;
