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
use network::{NAMES_PORT, Sandbox, changed_networks};
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot, watch};
use types::container_spec::DnsConfig;
use types::endpoint_table::{EndpointTable, ServiceEndpoint, TaskEndpoint};
use types::id::short_id;
use types::network::EndpointMode;
use types::{Network, NetworkId, TaskId};

use crate::local_records::LocalRecordSources;
use crate::resolv_conf::{host_resolv_conf, user_resolv_conf};

mod check;
mod trials;

use check::Checked;

/// How long a caller waits for the datapath process. A timeout is no error: the configuration is
/// still sent as soon as the process responds.
const TIMEOUT: Duration = Duration::from_secs(2);

const QUEUED_REQUESTS_MAX: usize = 16;

enum SyncRequest {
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
    requests: mpsc::Sender<SyncRequest>,
    differences_found: AtomicU64,
    /// Containers for which DNS was configured.
    configured: Mutex<BTreeSet<TaskId>>,
}

impl Discovery {
    /// Starts configuring the process. `local` has the records of containers without a service.
    pub(crate) fn start(datapath: Datapath, local: LocalRecordSources, tasks: &TaskGroup) -> Self {
        let (endpoints, endpoints_rx) = watch::channel(Arc::default());
        let (requests, requests_rx) = mpsc::channel(QUEUED_REQUESTS_MAX);
        let sync = run_sync(datapath.clone(), endpoints_rx, local, requests_rx);
        tasks.spawn_endless("DNS configuration", sync);
        Self {
            datapath,
            endpoints,
            requests,
            differences_found: AtomicU64::new(0),
            configured: Mutex::default(),
        }
    }

    pub(crate) fn set_endpoints(&self, endpoints: Arc<EndpointTable>) {
        self.endpoints.send_replace(endpoints);
    }

    /// Enables DNS in a container, with upstream servers from `dns`. No error is returned, so that
    /// the container still starts.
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
        // The namespace is missing if the container has ended. A task's ID is a valid sandbox ID.
        let Ok(namespace) = std::fs::File::open(format!("/proc/{pid}/ns/net")) else { return };
        let Ok(sandbox_id) = sandbox.task.as_str().parse() else { return };
        self.configured.lock().insert(sandbox.task);
        let added = self.datapath.set_sandbox(sandbox_id, Arc::new(OwnedFd::from(namespace)), view);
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

    pub(crate) async fn remove(&self, task: TaskId) {
        let Ok(sandbox_id) = task.as_str().parse() else { return };
        self.configured.lock().remove(&task);
        let removed = tokio::time::timeout(TIMEOUT, self.datapath.remove_sandbox(sandbox_id)).await;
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
        // If the queue is closed, `reply` is dropped, which ends the wait below.
        let _ = self.requests.send(SyncRequest::Check { sandboxes, reply }).await;
        let checked = response.await.unwrap_or_else(|_| Checked {
            unrepaired: vec!["DNS configuration has stopped".to_owned()],
            ..Checked::default()
        });
        self.differences_found.fetch_add(checked.differences.len() as u64, Ordering::Relaxed);
        checked
    }

    /// Waits until the process knows the records of all containers that run now.
    pub(crate) async fn flush(&self) {
        let (reply, response) = oneshot::channel();
        if self.requests.send(SyncRequest::Flush { reply }).await.is_ok() {
            // If the process does not respond in time, the records are sent later.
            let _ = tokio::time::timeout(TIMEOUT, response).await;
        }
    }

    /// Number of differences found since the daemon started.
    pub(crate) fn differences_found(&self) -> u64 {
        self.differences_found.load(Ordering::Relaxed)
    }

    /// Declares the configuration complete: the process forgets containers of a previous daemon.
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
    mut local: LocalRecordSources,
    mut requests: mpsc::Receiver<SyncRequest>,
) {
    let mut sent: BTreeMap<NetworkId, NetworkRecords> = BTreeMap::new();
    let mut sent_table = Arc::<EndpointTable>::default();
    loop {
        let changed = tokio::select! {
            biased; // Changes come first, so that a flush is answered only after they are sent.
            changed = endpoints.changed() => changed,
            changed = local.changed() => changed,
            Some(request) = requests.recv() => {
                // A requester may have stopped waiting for the reply.
                match request {
                    SyncRequest::Check { sandboxes, reply } => {
                        let _ = reply.send(check::check(&datapath, &sent, &sandboxes).await);
                    }
                    SyncRequest::Flush { reply } => _ = reply.send(()),
                }
                continue;
            }
        };
        if changed.is_err() {
            return;
        }
        let table = Arc::clone(&endpoints.borrow_and_update());
        let outdated = changed_networks(&sent_table, &table);
        let mut wanted = records(&table, |network| outdated.contains(&network));
        wanted.extend(local.current_records());
        let is_kept = |network: &NetworkId| {
            wanted.contains_key(network)
                || (table.networks.contains_key(network) && !outdated.contains(network))
        };
        let gone: Vec<_> = sent.extract_if(.., |network, _| !is_kept(network)).collect();
        for (network, _) in gone {
            if let Err(error) = datapath.remove_network(network).await {
                tracing::warn!(%network, %error, "failed to remove DNS records of network");
            }
        }
        for (network, records) in wanted {
            if sent.get(&network) == Some(&records) {
                continue;
            }
            if let Err(error) = datapath.set_network(records.clone()).await {
                tracing::warn!(%network, %error, "failed to update DNS records of network");
            }
            sent.insert(network, records); // This includes failed updates, which `check` repairs.
        }
        sent_table = table;
    }
}

/// The records of the selected networks, except ingress.
fn records(
    endpoints: &EndpointTable,
    is_selected: impl Fn(NetworkId) -> bool,
) -> BTreeMap<NetworkId, NetworkRecords> {
    let networks = endpoints.networks.values();
    let selected = networks.filter(|network| !network.spec.ingress && is_selected(network.id));
    selected.map(|network| (network.id, records_of(network, endpoints))).collect()
}

fn records_of(network: &Network, endpoints: &EndpointTable) -> NetworkRecords {
    let mut sets: BTreeMap<String, RecordSet> = BTreeMap::new();
    // An empty record here would hide the service from containers that also have its network.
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
            add_direct_aliases(&mut record, network.id, task);
        }
        // In a canary or blue-green deployment, the tasks of the new version are the candidates.
        if task.is_candidate
            && let Some(service) = service
        {
            trials::add_candidate(&mut sets, service_set(network.id, service), &record);
        }
        let is_on_resolved_side =
            task.is_candidate == resolving_to_candidates.contains(&task.service);
        if !is_on_resolved_side {
            trials::hide(&mut record, task);
        }
        // A `dnsrr` service has no virtual IP, so it gets its record wherever it has a task.
        if let Some(service) = service.filter(|service| service.mode == EndpointMode::Dnsrr) {
            sets.entry(owner.clone()).or_insert_with(|| service_set(network.id, service));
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

/// Adds the aliases of a task that a user has attached directly, without its service.
fn add_direct_aliases(record: &mut TaskRecord, network: NetworkId, task: &TaskEndpoint) {
    let attachments = task.attachments.iter().filter(|attachment| attachment.network == network);
    for alias in attachments.flat_map(|attachment| &attachment.aliases) {
        if !record.names.contains(alias) {
            record.names.push(alias.clone());
        }
    }
}

/// Whether a service has a virtual IP on a network, or an alias, as a `dnsrr` service can.
fn has_record_on(network: NetworkId, service: &ServiceEndpoint) -> bool {
    service.virtual_ips.iter().any(|vip| vip.network == network)
        || service.own_addresses.iter().any(|(own_network, _)| *own_network == network)
        || service.aliases.iter().any(|(alias_network, _)| *alias_network == network)
}

fn service_set(network: NetworkId, service: &ServiceEndpoint) -> RecordSet {
    let addresses = service.virtual_ips.iter().filter(|vip| vip.network == network);
    let aliases = service.aliases.iter().filter(|(alias_network, _)| *alias_network == network);
    let names = std::iter::once(&service.name).chain(aliases.map(|(_, name)| name));
    let mut own = service.own_addresses.clone();
    own.retain(|(own_network, _)| *own_network == network);
    RecordSet {
        owner: service.service.to_string(),
        version: 0, // Only one sender exists, so no older set can overtake a newer one.
        names: names.cloned().collect(),
        virtual_ips: match service.mode {
            // Like a virtual IP, the address of the only slot outlasts its tasks.
            _ if !own.is_empty() => own.into_iter().map(|(_, address)| address).collect(),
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
        is_serving: task.serving || task.is_listed_early,
    })
}

#[cfg(test)]
mod tests;
