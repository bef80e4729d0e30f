//! Reconciles the kernel state: one thread that owns all networking state.
//!
//! It wakes up for requests of the handles ([`crate::NetworkHandle`]), kernel notifications,
//! periodically, and for new inputs: the networks, nodes and endpoints that the managers send.
//! Requests and inputs are applied as the difference to the last applied state, of only the networks
//! that they [change](crate::changes). A pass reads the kernel state and repairs differences. A
//! sandbox is the network configuration of one container.
//!
//! Both kinds of work take the same steps, in which a rule precedes the links that it protects:
//!
//! 1. `block_plaintext`, `protect_host` and `derive` update the packet filter and the desired state.
//! 2. `plan` compares it with the `assumed` state in `advance`, or with the observed one in `pass`.
//! 3. `apply` changes links, addresses and their entries.
//! 4. `publish` updates tunnels and published ports. The rules in containers follow later.
//!
//! ```text
//! a task starts on another node   new inputs: `advance` adds its FDB and neighbor entries
//! a user deletes a bridge         a notification schedules a pass, which creates it again
//! the kernel rejects a change     the assumed state is wrong, so a pass follows soon
//! ```
//!
//! Two shortcuts avoid `advance`: `more_ports` for a further container on existing bridges, and
//! `idle_bridge` for the end of the last container.

use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Instant;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use tokio::sync::{mpsc, watch};
use types::TaskId;

use crate::changes::Basis;
use crate::command::{Command, Reply, respond};
use crate::counters::Counters;
use crate::desired::{NodeContext, desired};
use crate::encrypted::{desired_tunnels, encrypted_networks};
use crate::firewall::Admission;
use crate::firewall::gate::Gate;
use crate::host_policy::host_policy;
use crate::inputs::NetworkInputs;
use crate::machine::FailedChange;
use crate::plan::{Change, plan};
use crate::published::StateSenders;
use crate::records::Record;
use crate::request::NetworkRequest;
use crate::sandbox::Sandbox;
use crate::shortcut::Shortcut;
use crate::state::KernelState;
use crate::{Error, Options};

mod arp;
mod connect;
mod encryption;
mod filter;
mod host;
mod host_ports;
mod idle_bridge;
mod journal;
mod links;
mod more_ports;
mod networks;
mod new_taps;
mod packet_filter;
mod reservations;
mod reverse_path;
mod schedule;
mod sources;
mod verify;

use connect::AttachRequest;
use filter::LoadBalancing;
use journal::{Journal, log_error};
use links::Links;
use packet_filter::PacketFilter;
use reservations::Reservations;
use schedule::Schedule;

/// Owns the networking state of this node.
///
/// Each part owns its state and changes it in the kernel. The reconciler decides what the parts do,
/// and in which order.
pub(crate) struct Reconciler {
    commands: mpsc::Receiver<Command>,
    input_updates: watch::Receiver<Option<Arc<NetworkInputs>>>,
    /// An eventfd, to which the handle writes after each request and input.
    wake: Arc<OwnedFd>,
    /// Notifications about removed nftables tables of ours, and about changes of the host firewall.
    nft_notifications: nft::Removals,
    /// Adds our interfaces to the firewall of the host, such as ufw.
    firewall_admission: Admission,
    received_inputs: Option<Arc<NetworkInputs>>,
    /// The received inputs without what conflicts with the machine's addresses, and with the node's
    /// own networks.
    inputs: Option<Arc<NetworkInputs>>,
    /// The state that the handle reads.
    published: StateSenders,
    /// Last applied kernel state; `None` before the first pass.
    assumed: Option<KernelState>,
    /// The facts from which `assumed` was derived; `None` if it may differ, as after a pass.
    basis: Option<Basis>,
    /// The interfaces, addresses and ports of containers, and the node's own networks.
    reservations: Reservations,
    links: Links,
    shortcut: Shortcut,
    /// Whether links have been changed or read since the last update of the shortcut.
    is_shortcut_outdated: bool,
    filter: PacketFilter,
    schedule: Schedule,
    /// Logs and counts repairs and failures.
    journal: Journal,
}

impl Reconciler {
    pub(crate) fn open(
        options: &Options,
        commands: mpsc::Receiver<Command>,
        input_updates: watch::Receiver<Option<Arc<NetworkInputs>>>,
        wake: Arc<OwnedFd>,
        counters: Arc<Counters>,
        published: StateSenders,
    ) -> Result<Self, Error> {
        let mut links = Links::open().map_err(Error::kernel("open a routing socket"))?;
        let reservations = Reservations::open(&options.state_dir)?;
        let networks = reservations.networks.all();
        let observed = links.observe()?;
        let machine = observed.machine.with_node_only_bridges(networks);
        published.machine.send_replace(machine);
        published.networks.send_replace(networks.clone().into());
        let gate = Gate::new(options.port_access, published.gate.clone());
        let balancing = LoadBalancing::new(&reservations.records, options.uses_egress_hook, gate);
        let tunnels = published.tunnels.clone();
        // Subscribes before the admission starts, so that no change of the firewall is missed.
        let nft_notifications = nft::Removals::open_here().map_err(Error::filter)?;
        let firewall_admission =
            Admission::start(options.firewall, observed.state.named_bridges().collect())
                .map_err(Error::kernel("start the firewall's thread"))?;
        Ok(Self {
            reservations,
            links,
            nft_notifications,
            firewall_admission,
            commands,
            input_updates,
            wake,
            received_inputs: None,
            inputs: None,
            published,
            assumed: None,
            basis: None,
            shortcut: Shortcut::default(),
            is_shortcut_outdated: false,
            filter: PacketFilter::new(options.wireguard, tunnels, balancing),
            schedule: Schedule::new(options),
            journal: Journal::new(counters),
        })
    }

    /// Runs until the last handle is dropped.
    pub(crate) fn run(mut self) {
        loop {
            self.wait();
            // Waiting commands form a batch, which one change of the kernel serves. Their replies
            // are only sent after that change.
            let mut attaching = Vec::new();
            let mut releasing = Vec::new();
            let mut retaining = Vec::new();
            let mut verifying = Vec::new();
            let mut flushing = Vec::new();
            loop {
                match self.commands.try_recv() {
                    Ok(Command::Reserve { task, request, reply }) => {
                        respond(reply, self.reserve(task, request))
                    }
                    Ok(Command::Adjust { task, request, reply }) => {
                        respond(reply, self.adjust(task, &request))
                    }
                    Ok(Command::CreateNetwork { network, reply }) => {
                        respond(reply, self.create_network(network));
                    }
                    Ok(Command::RemoveNetwork { id, reply }) => {
                        respond(reply, self.remove_network(id));
                    }
                    Ok(Command::Attach { task, pid, reply }) => {
                        attaching.push(AttachRequest { task, pid, reply });
                    }
                    Ok(Command::Release { task, reply }) => {
                        let removed = self.reservations.records.remove(task);
                        releasing.push((reply, removed.map(drop)));
                    }
                    Ok(Command::Retain { known, reply }) => {
                        let retained = self.reservations.retain(&known);
                        retaining.push((reply, retained));
                    }
                    Ok(Command::Verify { reply }) => verifying.push(reply),
                    Ok(Command::Flush { reply }) => flushing.push(reply),
                    Ok(Command::ReconcileNow { reply }) => {
                        self.attach_tunnel_devices();
                        respond(reply, Ok(()));
                    }
                    Err(mpsc::error::TryRecvError::Empty) => break,
                    Err(mpsc::error::TryRecvError::Disconnected) => return self.shut_down(),
                }
            }
            self.apply_new_inputs();
            self.attach(attaching);
            // `advance` is skipped if removing the bridge ports of released tasks is enough.
            let needs_advance =
                !retaining.is_empty() || (!releasing.is_empty() && !self.try_remove_idle_ports());
            if needs_advance {
                self.advance();
            }
            for (reply, result) in retaining {
                respond(reply, result.map(|()| self.reservations.processes()));
            }
            for (reply, result) in releasing {
                respond(reply, result);
            }
            self.flush(flushing);
            self.links.watch_paths();
            let is_pass_due = self.inputs.is_some() && self.schedule.is_pass_due();
            if !verifying.is_empty() || is_pass_due {
                self.verify(verifying); // Runs a pass, even if no caller waits for its result.
            }
            self.update_shortcut();
            if self.filter.balancing.update_at().is_some_and(|due| due <= Instant::now()) {
                self.repeat_publishing();
                self.update_containers();
            }
        }
    }

    fn update_shortcut(&mut self) {
        if let Some(state) = &self.assumed
            && std::mem::take(&mut self.is_shortcut_outdated)
        {
            self.shortcut.update(state, |name| self.links.kernel.known_index(name));
        }
    }

    fn reserve(&mut self, task: TaskId, request: NetworkRequest) -> Result<Sandbox, Error> {
        self.apply_new_inputs();
        self.check_all_bridges(&request)?;
        let reserved_ports = &self.filter.balancing.reserved;
        self.reservations.reserve(task, request, self.inputs.as_deref(), reserved_ports)
    }

    fn wait(&mut self) {
        // Without inputs, there is nothing to compare with the kernel state.
        let pass_at = self.inputs.as_ref().map(|_| self.schedule.pass_at());
        let balancing_at = self.filter.balancing.update_at();
        let due = pass_at.into_iter().chain(balancing_at).chain(self.links.watch_at()).min();
        let remaining = due.map(|due| due.saturating_duration_since(Instant::now()));
        let timeout = remaining.and_then(|duration| Timespec::try_from(duration).ok());
        let mut polled = vec![
            PollFd::new(&self.wake, PollFlags::IN),
            PollFd::new(&self.links.notifications, PollFlags::IN),
            PollFd::new(&self.nft_notifications, PollFlags::IN),
        ];
        let first_icmp_socket = polled.len();
        let icmp_sockets = self.links.path_mtu.icmp_sockets.iter();
        polled.extend(icmp_sockets.map(|socket| PollFd::new(socket, PollFlags::IN)));
        // An interrupted wait counts as an event.
        let _ = poll(&mut polled, timeout.as_ref());
        // An ICMP answer of a router means that the MTU of a path has changed.
        let has_answers = polled[first_icmp_socket..].iter().any(|fd| !fd.revents().is_empty());
        if has_answers && self.links.path_mtu.drain() {
            self.schedule.pass_soon();
        }
        // Resets the eventfd. That fails with `EAGAIN` if another event has ended the wait.
        let _ = rustix::io::read(&self.wake, &mut [0; size_of::<u64>()]);
        if self.links.drain_notifications(self.assumed.as_ref()) {
            if self.filter.encryption.missing_devices().is_empty() {
                self.schedule.pass_soon();
            } else {
                // They are probably about a new tunnel device, whose creator will announce it.
                self.schedule.pass_to_confirm();
            }
        }
        let notified = self.nft_notifications.drain();
        if notified.is_firewall_changed {
            self.firewall_admission.check();
            let has_started_or_stopped = self.filter.firewalld.refresh();
            if has_started_or_stopped || self.filter.balancing.gate.has_failed() {
                self.schedule.pass_soon();
            }
        }
        if notified.is_table_removed {
            // The node is unprotected until a full pass, which covers its rules, restores them.
            self.schedule.pass_now();
            self.schedule.make_next_pass_full();
        }
    }

    /// Applies new inputs, if there are any. A closed channel has none: the thread is about to end.
    fn apply_new_inputs(&mut self) {
        if !self.input_updates.has_changed().unwrap_or(false) {
            return;
        }
        let inputs = self.input_updates.borrow_and_update().clone();
        if inputs.is_some() {
            let earlier = std::mem::replace(&mut self.received_inputs, inputs);
            self.derive_inputs();
            self.advance();
            if let Some(earlier) = earlier {
                self.adapt_to_encryption(&earlier);
            }
        }
    }

    /// Gives running containers the smaller MTU of networks that were not encrypted `earlier`.
    fn adapt_to_encryption(&mut self, earlier: &NetworkInputs) {
        let Some(inputs) = &self.inputs else { return };
        let was_plain = |id| earlier.network(id).is_some_and(|network| !network.spec.encrypted);
        let networks = inputs.endpoints.networks.values();
        let is_changed =
            networks.filter(|network| network.spec.encrypted).any(|network| was_plain(network.id));
        if !is_changed {
            return;
        }
        for record in self.reservations.records.running() {
            if let Err(error) = self.connect(&record) {
                log_error(&error);
            }
        }
        // Only a pass adapts the route to the ingress network.
        self.schedule.pass_soon();
    }

    /// Uses the received inputs as far as they do not conflict with the machine's addresses, and
    /// adds the node's own networks.
    fn derive_inputs(&mut self) {
        let Some(received) = &self.received_inputs else { return };
        let inputs = received.without_conflict(&self.published.machine.borrow().addresses);
        let has_conflict = !Arc::ptr_eq(&inputs, received);
        if has_conflict {
            let subnets = received.ingress().into_iter().flat_map(|ingress| &ingress.subnets);
            self.journal.log_once(
                subnets.map(|subnet| subnet.subnet.to_string()).collect::<Vec<_>>().join(", "),
                "the ingress network has addresses of this machine, so published ports are not \
                 available here until one of them has changed: see `swarmctl doctor`",
            );
        }
        self.inputs = Some(inputs.with_networks(self.reservations.networks.all()));
    }

    fn context<'a>(
        &'a self,
        inputs: &'a NetworkInputs,
        sandboxes: &'a [&'a Sandbox],
    ) -> NodeContext<'a> {
        NodeContext {
            inputs,
            sandboxes,
            local_subnets: &self.reservations.records.subnets,
            underlay: self.links.underlay,
            encryption: &self.filter.encryption.state,
            guarded_vnis: &self.filter.host.guarded_vnis,
        }
    }

    /// Makes the packet filter drop unencrypted packets of encrypted networks.
    fn block_plaintext(&mut self, inputs: &NetworkInputs, running: &[Arc<Record>]) {
        let sandboxes: Vec<&Sandbox> = running.iter().map(|record| &record.sandbox).collect();
        let networks = encrypted_networks(self.context(inputs, &sandboxes));
        let encryption = &mut self.filter.encryption;
        encryption.block_plaintext(networks, &mut self.journal);
    }

    /// Updates the host firewall, and rereads the kernel's settings. `existing` has the links that
    /// may still exist.
    fn protect_host(
        &mut self,
        inputs: &NetworkInputs,
        running: &[Arc<Record>],
        existing: &KernelState,
    ) {
        let sandboxes: Vec<&Sandbox> = running.iter().map(|record| &record.sandbox).collect();
        let protected = if inputs.ingress().is_none() && running.is_empty() {
            self.filter.host.clear(&mut self.journal)
        } else {
            let policy = host_policy(self.context(inputs, &sandboxes), &self.filter.host.facts);
            self.filter.host.protect(policy, existing)
        };
        if let Err(error) = protected {
            let error = failure::chain(&error);
            self.journal.filter_failed(format!("host firewall: {error}"));
        }
        self.links.settings = crate::host::kernel_settings();
    }

    /// Returns the desired kernel state that replaces `outdated`, while `kept` stays as it is. The
    /// caller applies it. Updates the rules against forged source addresses for it first.
    fn derive(
        &mut self,
        inputs: &NetworkInputs,
        running: &[Arc<Record>],
        outdated: &KernelState,
        kept: &KernelState,
    ) -> KernelState {
        let sandboxes: Vec<&Sandbox> = running.iter().map(|record| &record.sandbox).collect();
        let mut state = desired(self.context(inputs, &sandboxes), kept);
        state.keep_bridge_macs(outdated);
        state.adapt_to_kernel(self.links.settings);
        self.filter.arp.hide_addresses(&state);
        let mesh_device = inputs.endpoints.is_mesh().then(|| tunnel::MESH_DEVICE.to_owned());
        self.firewall_admission
            .set_named_interfaces(state.named_bridges().chain(mesh_device).collect());
        if let Err(error) = self.filter.sources.set_policy(std::mem::take(&mut state.policy), kept)
        {
            self.schedule.pass_soon();
            let error = failure::chain(&error);
            self.journal.filter_failed(format!("source addresses of containers: {error}"));
        }
        state
    }

    /// Publishes tunnels, services and ports after the links have changed.
    fn publish(&mut self, inputs: &Arc<NetworkInputs>, running: &[Arc<Record>]) {
        let sandboxes: Vec<&Sandbox> = running.iter().map(|record| &record.sandbox).collect();
        self.published.set_sandboxes(&sandboxes);
        let tunnels = desired_tunnels(self.context(inputs, &sandboxes));
        self.filter.encryption.publish(tunnels);
        let overlays = inputs.overlays(&sandboxes);
        let firewalld = &mut self.filter.firewalld;
        firewalld.update(&overlays, &mut self.links, &mut self.journal);
        let balancing = &mut self.filter.balancing;
        let journal = &mut self.journal;
        let subnets = &self.reservations.records.subnets;
        balancing.update_node(inputs, running, subnets, &self.filter.host.facts, journal);
    }

    /// Repeats the last update of the node's published ports, if it is unfinished.
    fn repeat_publishing(&mut self) {
        if let Some(inputs) = self.inputs.clone()
            && self.filter.balancing.is_node_unfinished()
        {
            let running = self.reservations.records.running();
            self.publish(&inputs, &running);
        }
    }

    fn update_containers(&mut self) {
        let balancing = &mut self.filter.balancing;
        let records = &self.reservations.records;
        balancing.update_containers(records, &mut self.journal);
    }

    /// Updates the rules in containers without the usual pause between two updates, because the
    /// stop of a task waits for these replies.
    fn flush(&mut self, replies: Vec<Reply<()>>) {
        if !replies.is_empty() {
            self.update_containers();
        }
        for reply in replies {
            respond(reply, Ok(()));
        }
    }

    /// Applies the difference between the desired and the assumed state, without reading the kernel
    /// state. Returns rejected changes.
    fn advance(&mut self) -> Vec<FailedChange> {
        let Some(inputs) = self.inputs.clone() else { return Vec::new() };
        let Some(mut assumed) = self.assumed.take() else {
            // The first pass must read the kernel state.
            return self.pass().inspect_err(log_error).unwrap_or_default().rejections;
        };
        let running = self.reservations.records.running();
        self.block_plaintext(&inputs, &running);
        self.protect_host(&inputs, &running, &assumed);
        let basis = Basis::new(self.context(&inputs, &[]), &inputs, &running, self.links.settings);
        let unchanged = self.basis.take().map(|earlier| basis.unchanged_bridges(&earlier));
        let outdated = assumed.take_all_but(&unchanged.unwrap_or_default());
        let desired = self.derive(&inputs, &running, &outdated, &assumed);
        let changes = plan(&desired, &outdated);
        // After an error, the next regular pass corrects the assumed state.
        let rejections = self.apply(&changes, &running).inspect_err(log_error).unwrap_or_default();
        if !rejections.is_empty() {
            // The kernel state differs from the assumption: a pass repairs it.
            self.schedule.pass_soon();
        }
        assumed.merge(desired);
        self.assumed = Some(assumed);
        self.basis = Some(basis);
        self.publish(&inputs, &running);
        rejections
    }

    /// Applies changes of links. Returns rejected changes.
    fn apply(
        &mut self,
        changes: &[Change],
        running: &[Arc<Record>],
    ) -> Result<Vec<FailedChange>, Error> {
        if changes.is_empty() {
            return Ok(Vec::new());
        }
        self.is_shortcut_outdated = true;
        let mut rejections = self.links.apply(changes, running)?;
        // A TAP device can end with its process at any time. The next plan is made without it.
        rejections.retain(|FailedChange { change, errno }| {
            *errno != rustix::io::Errno::NODEV || change.link().encrypted_vni().is_none()
        });
        self.ignore_notifications();
        for rejection in &rejections {
            self.journal.change_failed(rejection);
        }
        Ok(rejections)
    }

    /// Discards the notifications about our own changes. Changes of other programs can be among
    /// them, so a later pass confirms the state.
    fn ignore_notifications(&mut self) {
        if self.links.drain_notifications(None) {
            self.schedule.pass_to_confirm();
        }
    }
}
