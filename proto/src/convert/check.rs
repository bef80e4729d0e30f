//! Conversions of the results of network and host checks, and of list filters.

use std::net::SocketAddr;

use types::filter::Filter;
use types::finding::Finding;
use types::host_check::{BlockedPath, CheckedNode, Firewall, HostCheck, HostCheckOrder};
use types::network_check::{NetworkCheck, NetworkDifference, NodeCheck};

use super::ConvertError;
use super::field::Field;
use super::message::{messages, plain_messages};
use crate::{control, dispatcher, objects};

// `Domain = Message { fields }` generates the conversions in both directions; see `message.rs`.
// Decoding fails for an unset field of a `required` type, and uses `Default` for a `default` one.
// After `;` come the fields whose names differ, as `domain_field = message_field`.
messages! {
    default NetworkCheck = objects::NetworkCheck {
        networks, differences, unrepaired, passes, repairs, failed_changes;
        pass_last_us = pass_last
    }
    default NetworkDifference = objects::NetworkDifference {
        kind, description;
        network = network_id
    }
    default HostCheckOrder = dispatcher::HostCheckOrder {
        nodes, data_path_port, planned_wireguard_port,
    }
    required CheckedNode = dispatcher::CheckedNode {
        data_path, other_manager_addrs;
        node = node_id, manager = manager_addr
    }
    default HostCheck = objects::HostCheck {
        findings, blocked, time, firewall, unreached, relayed, wireguard_port,
        is_wireguard_port_taken;
        clock_offset_ms = clock_offset
    }
    required BlockedPath = objects::BlockedPath {
        port, packet_bytes;
        from = from_node_id, to = to_node_id
    }
    required NodeCheck = control::NodeCheck {
        hostname, stale, records, fingerprint, check, host;
        node = node_id, problem = error
    }
}

// A filter has the same field types on both sides, so decoding cannot fail.
plain_messages! {
    Filter = control::Filter { key, value }
}

impl From<&Finding> for objects::Finding {
    fn from(finding: &Finding) -> Self {
        let Finding { is_error, check, problem, remedy, cause: _ } = finding.clone();
        Self { is_error, check: check.into(), problem, remedy }
    }
}

impl From<objects::Finding> for Finding {
    fn from(objects::Finding { is_error, check, problem, remedy }: objects::Finding) -> Self {
        Self { is_error, check: check.into(), problem, remedy, cause: vec![] }
    }
}

impl Field<objects::Finding> for Finding {
    fn encode(&self) -> objects::Finding {
        self.into()
    }

    fn decode(message: objects::Finding) -> Result<Self, ConvertError> {
        Ok(message.into())
    }
}

impl Field<String> for SocketAddr {
    fn encode(&self) -> String {
        self.to_string()
    }

    fn decode(wire: String) -> Result<Self, ConvertError> {
        wire.parse().map_err(ConvertError::unnamed)
    }
}

/// For `CheckedNode::manager`, to which the host check connects. Anything but `IP:PORT` is `None`.
impl Field<String> for Option<SocketAddr> {
    fn encode(&self) -> String {
        self.map(|addr| addr.to_string()).unwrap_or_default()
    }

    fn decode(wire: String) -> Result<Self, ConvertError> {
        Ok(wire.parse().ok())
    }
}

/// An unknown firewall decodes as `None`, because a newer daemon may know more firewalls.
impl Field<String> for Option<Firewall> {
    fn encode(&self) -> String {
        self.map(Firewall::name).unwrap_or_default().to_owned()
    }

    fn decode(wire: String) -> Result<Self, ConvertError> {
        Ok(Firewall::ALL.into_iter().find(|firewall| firewall.name() == wire))
    }
}
