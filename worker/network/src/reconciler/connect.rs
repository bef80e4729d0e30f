//! Attaches containers to networks, and changes their networks. First the fast path `add_ports`, or
//! else `advance`, which applies the whole desired state, creates the veth pairs; a "port" is the
//! node's end of one. Then `connect` configures the namespace of the container.

use std::sync::Arc;

use types::TaskId;

use super::{Reconciler, Reply, respond};
use crate::command::AttachmentChange;
use crate::machine::FailedChange;
use crate::mtu::MTU_DEFAULT;
use crate::plan::Change;
use crate::records::Record;
use crate::request::NetworkRequest;
use crate::return_path::ReplyRoute;
use crate::sandbox::{Interface, InterfaceKind, Sandbox};
use crate::state::LinkName;
use crate::{Error, container_side, namespace};

/// A request to attach the container whose init process is `pid`.
pub(super) struct AttachRequest {
    pub(super) task: TaskId,
    pub(super) pid: u32,
    pub(super) reply: Reply<()>,
}

impl Reconciler {
    pub(super) fn attach(&mut self, requests: Vec<AttachRequest>) {
        if requests.is_empty() {
            return;
        }
        let mut waiting = Vec::new();
        for AttachRequest { task, pid, reply } in requests {
            match self.reservations.note_process(task, pid) {
                Ok(record) => waiting.push((Arc::new(record), reply)),
                Err(error) => respond(reply, Err(error)),
            }
        }
        let records: Vec<_> = waiting.iter().map(|(record, _)| Arc::clone(record)).collect();
        let rejections = self.add_ports(&records).unwrap_or_else(|| self.advance());
        for (record, reply) in waiting {
            let result = self.try_connect(&record, &rejections);
            // The notifications about the new links are awaited and discarded: they need no repair.
            self.links.await_carriers(&record.sandbox);
            self.ignore_notifications();
            respond(reply, result);
        }
    }

    /// Changes the networks of a task. After a failure, the previous networks are restored.
    pub(super) fn adjust(
        &mut self,
        task: TaskId,
        request: &NetworkRequest,
    ) -> Result<AttachmentChange, Error> {
        self.apply_new_inputs();
        let Some(stored) = self.reservations.records.all().get(&task) else {
            return Ok(AttachmentChange::Unknown);
        };
        let previous = Record::clone(stored);
        self.check_all_bridges(request)?;
        let inputs = self.inputs.as_deref();
        let sandbox = self.reservations.reallocate(&previous.sandbox, request, inputs)?;
        if sandbox == previous.sandbox {
            return Ok(AttachmentChange::Same);
        }
        let record = Record { sandbox, ..previous.clone() };
        self.reservations.records.put(record.clone())?;
        let rejections = self.advance();
        let connected = self.try_connect(&record, &rejections);
        match connected.and_then(|()| remove_stale_interfaces(&previous, &record)) {
            Ok(()) => Ok(AttachmentChange::Changed(record.sandbox)),
            Err(error) => {
                self.reservations.records.put(previous)?;
                self.advance(); // If the kernel rejects this too, a pass repairs it.
                Err(error)
            }
        }
    }

    /// Configures the namespace of a container, unless the creation of its links has failed.
    fn try_connect(&mut self, record: &Record, failed: &[FailedChange]) -> Result<(), Error> {
        // The kernel drops the frames for a port while it adds the hook for the shortcut, so this
        // must happen before the container can use the port.
        self.update_shortcut();
        interface_error(&record.sandbox, failed).map_or_else(|| self.connect(record), Err)
    }

    /// Configures the namespace of a container. Idempotent.
    pub(super) fn connect(&mut self, record: &Record) -> Result<(), Error> {
        let task = record.sandbox.task;
        let process = record.process.ok_or(Error::Gone(task))?;
        let namespace = namespace::of_process(process.pid).map_err(|_| Error::Gone(task))?;
        // This check follows the opening, because the PID may have been reused.
        if !process.is_alive() {
            return Err(Error::Gone(task));
        }
        if record.sandbox.blocked.is_any() && !self.filter.host.is_current {
            return Err(Error::NoFirewall);
        }
        for interface in &record.sandbox.interfaces {
            if let InterfaceKind::Device { parent, kind, mode } = &interface.base {
                let network = interface.network.map(|id| self.network_name(id)).unwrap_or_default();
                let mtu = self.mtu(interface);
                let device = (parent, *kind, mode.as_str());
                self.links.add_macvlan_or_ipvlan(interface, &namespace, mtu, &network, device)?;
            }
        }
        let reply_route = match &self.inputs {
            Some(inputs) => self.filter.balancing.attach(inputs, record, &namespace)?,
            None => ReplyRoute::default(),
        };
        let mtus = self.mtus(&record.sandbox);
        container_side::set_up(&namespace, &record.sandbox, &mtus, reply_route)
            .map_err(Error::kernel("set up a container's interfaces"))
    }

    fn mtu(&self, interface: &Interface) -> u32 {
        let Some(inputs) = &self.inputs else { return MTU_DEFAULT };
        let no_sandboxes = &[];
        self.context(inputs, no_sandboxes).mtu(interface.network, interface.requested_mtu)
    }

    pub(super) fn mtus(&self, sandbox: &Sandbox) -> Vec<u32> {
        sandbox.interfaces.iter().map(|interface| self.mtu(interface)).collect()
    }

    fn network_name(&self, id: types::NetworkId) -> String {
        let network = self.inputs.as_ref().and_then(|inputs| inputs.network(id));
        network.map_or_else(|| id.to_string(), |network| network.spec.name.clone())
    }
}

/// Removes the macvlan and ipvlan interfaces that a container no longer has.
fn remove_stale_interfaces(previous: &Record, current: &Record) -> Result<(), Error> {
    let remains =
        |old: &Interface| current.sandbox.interfaces.iter().any(|new| new.name == old.name);
    let is_stale =
        |old: &&Interface| matches!(old.base, InterfaceKind::Device { .. }) && !remains(old);
    let removed: Vec<&Interface> = previous.sandbox.interfaces.iter().filter(is_stale).collect();
    if removed.is_empty() {
        return Ok(());
    }
    let Some(process) = current.process else { return Ok(()) };
    let namespace =
        namespace::of_process(process.pid).map_err(|_| Error::Gone(current.sandbox.task))?;
    container_side::remove(&namespace, &removed)
        .map_err(Error::kernel("remove a container's interfaces"))
}

/// Returns the error of an interface that could not be created.
fn interface_error(sandbox: &Sandbox, rejections: &[FailedChange]) -> Option<Error> {
    let is_own = |name: &LinkName| {
        sandbox.interfaces.iter().any(|interface| match &interface.base {
            InterfaceKind::Bridge { bridge, port, .. } => name == port || name == bridge,
            InterfaceKind::Device { .. } => false,
        })
    };
    let rejection = rejections.iter().find(|rejection| match &rejection.change {
        Change::AddLink(name, _) | Change::SetLink(name, _) => is_own(name),
        _ => false,
    })?;
    Some(Error::Change { change: rejection.change.to_string(), source: rejection.errno.into() })
}
