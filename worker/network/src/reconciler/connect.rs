//! Attaches containers: their interfaces and the configuration in their namespace.

use std::sync::Arc;

use types::TaskId;

use super::{Reconciler, Reply, respond};
use crate::machine::FailedChange;
use crate::mtu::MTU_DEFAULT;
use crate::network::AttachmentChange;
use crate::plan::Change;
use crate::records::Record;
use crate::request::NetworkRequest;
use crate::return_path::ReplyRoute;
use crate::sandbox::{Interface, InterfaceKind, Sandbox};
use crate::state::LinkName;
use crate::{Error, container_side, namespace};

impl Reconciler {
    /// Attaches a batch of containers. Each has its task, the PID of its init process and a reply.
    pub(super) fn attach(&mut self, attached: Vec<(TaskId, u32, Reply<()>)>) {
        if attached.is_empty() {
            return;
        }
        let mut waiting = Vec::new();
        for (task, pid, reply) in attached {
            match self.reservations.note_process(task, pid) {
                Ok(record) => waiting.push((Arc::new(record), reply)),
                Err(error) => respond(reply, Err(error)),
            }
        }
        let records: Vec<_> = waiting.iter().map(|(record, _)| Arc::clone(record)).collect();
        let refusals = self.add_ports(&records).unwrap_or_else(|| self.advance());
        for (record, reply) in waiting {
            let result = match refused_port(&record.sandbox, &refusals) {
                Some(error) => Err(error),
                None => self.connect(&record),
            };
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
        self.take_view();
        let Some(previous) =
            self.reservations.records.all().get(&task).map(|record| Record::clone(record))
        else {
            return Ok(AttachmentChange::Unknown);
        };
        self.check_bridge_names(request)?;
        let view = self.view.as_deref();
        let sandbox = self.reservations.adjusted(&previous.sandbox, request, view)?;
        if sandbox == previous.sandbox {
            return Ok(AttachmentChange::Same);
        }
        let record = Record { sandbox, ..previous.clone() };
        self.reservations.records.put(record.clone())?;
        let refusals = self.advance();
        let connected = match refused_port(&record.sandbox, &refusals) {
            Some(error) => Err(error),
            None => self.connect(&record),
        };
        match connected.and_then(|()| remove_devices(&previous, &record)) {
            Ok(()) => Ok(AttachmentChange::Changed(record.sandbox)),
            Err(error) => {
                self.reservations.records.put(previous)?;
                self.advance();
                Err(error)
            }
        }
    }

    /// Configures the namespace of a container. Idempotent.
    pub(super) fn connect(&mut self, record: &Record) -> Result<(), Error> {
        let task = record.sandbox.task;
        let process = record.process.ok_or(Error::Gone(task))?;
        let namespace = namespace::of_process(process.pid).map_err(|_| Error::Gone(task))?;
        if !process.is_alive() {
            return Err(Error::Gone(task));
        }
        for interface in &record.sandbox.interfaces {
            if let InterfaceKind::Device { parent, kind, mode } = &interface.base {
                let network = interface.network.map(|id| self.network_name(id)).unwrap_or_default();
                let mtu = self.mtu(interface);
                self.links.add_on_device(
                    interface,
                    &namespace,
                    mtu,
                    &network,
                    (parent, *kind, mode),
                )?;
            }
        }
        let route = match &self.view {
            Some(view) => self.filter.balancing.attach(view, record, &namespace)?,
            None => ReplyRoute::default(),
        };
        let mtus = self.mtus(&record.sandbox);
        container_side::set_up(&namespace, &record.sandbox, &mtus, route)
            .map_err(Error::kernel("set up a container's interfaces"))
    }

    fn mtu(&self, interface: &Interface) -> u32 {
        match &self.view {
            Some(view) => self.inputs(view, &[]).mtu(interface.network, interface.requested_mtu),
            None => MTU_DEFAULT,
        }
    }

    /// The MTU of each interface.
    pub(super) fn mtus(&self, sandbox: &Sandbox) -> Vec<u32> {
        sandbox.interfaces.iter().map(|interface| self.mtu(interface)).collect()
    }

    fn network_name(&self, id: types::NetworkId) -> String {
        let view = self.view.as_ref();
        let network = view.and_then(|view| view.network(id));
        network.map_or_else(|| id.to_string(), |network| network.spec.name.clone())
    }
}

/// Removes the macvlan and ipvlan interfaces that a container no longer has.
fn remove_devices(previous: &Record, current: &Record) -> Result<(), Error> {
    let remains =
        |old: &Interface| current.sandbox.interfaces.iter().any(|new| new.name == old.name);
    let interfaces = previous.sandbox.interfaces.iter();
    let removed: Vec<&Interface> =
        interfaces.filter(|interface| interface.port().is_none() && !remains(interface)).collect();
    let Some(process) = current.process.filter(|_| !removed.is_empty()) else {
        return Ok(());
    };
    let namespace =
        namespace::of_process(process.pid).map_err(|_| Error::Gone(current.sandbox.task))?;
    let removed = container_side::remove(&namespace, &removed);
    removed.map_err(Error::kernel("remove a container's interfaces"))
}

/// Returns the error of an interface that could not be created.
fn refused_port(sandbox: &Sandbox, refusals: &[FailedChange]) -> Option<Error> {
    let is_own = |name: &LinkName| {
        sandbox.interfaces.iter().any(|interface| match &interface.base {
            InterfaceKind::Bridge { bridge, port, .. } => name == port || name == bridge,
            InterfaceKind::Device { .. } => false,
        })
    };
    let refusal = refusals.iter().find(|refusal| match &refusal.change {
        Change::AddLink(name, _) | Change::SetLink(name, _) => is_own(name),
        _ => false,
    })?;
    Some(Error::Change { change: refusal.change.to_string(), source: refusal.errno.into() })
}
