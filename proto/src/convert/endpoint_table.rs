//! Conversions of the endpoint table: the tasks, services and peers that a node must reach.

use std::net::IpAddr;

use types::NetworkId;
use types::endpoint_table::{
    EarlyClients, NetworkSettings, Peer, ProtectedNode, Routing, ServiceEndpoint, TaskEndpoint,
};

use super::ConvertError;
use super::field::{Field, decode};
use super::message::{enums, messages};
use crate::dispatcher;

enums! {
    EarlyClients = dispatcher::EarlyClients { None, Itself, All }
}

// `Domain = Message { fields }` generates the conversions in both directions; see `message.rs`.
// Decoding fails for an unset field of a `required` type. An `omitted` one is not sent if it
// equals the default, and decodes as that. After `;`, fields are `domain_field = message_field`.
messages! {
    required TaskEndpoint = dispatcher::TaskEndpoint {
        slot, name, hostname, attachments, serving, weight, is_candidate, other_routes,
        early_clients, is_listed_early, may_have_rival, shared_address;
        task = task_id, service = service_id, node = node_id
    }
    required ServiceEndpoint = dispatcher::ServiceEndpoint {
        name, mode, affinity, ports, virtual_ips, own_addresses, aliases, candidate_share, routing;
        service = service_id
    }
    required Peer = dispatcher::Peer {
        index, data_path, wireguard_keys, alive, seen_address, is_relay;
        node = node_id
    }
    required NetworkSettings = dispatcher::NetworkSettings {
        index, data_path_port, wireguard_port, gossip_keys, proxy, is_mesh, protected_nodes,
        obeys_firewall,
    }
    required ProtectedNode = dispatcher::ProtectedNode { index, addresses, host_ports, proxy }
}

impl Field<Option<dispatcher::Routing>> for Routing {
    fn encode(&self) -> Option<dispatcher::Routing> {
        (*self != Self::default()).then(|| dispatcher::Routing {
            routes: self.routes.encode(),
            later_routes: vec![],
            shadow_share: self.shadow_share.encode(),
            matches: self.matches.encode(),
            counted_since: self.counted_since.encode(),
        })
    }

    fn decode(message: Option<dispatcher::Routing>) -> Result<Self, ConvertError> {
        let mut message = message.unwrap_or_default();
        // previous release: its leader sends protected routes only in this field.
        message.routes.append(&mut message.later_routes);
        Ok(Self {
            routes: decode("routes", message.routes)?,
            shadow_share: decode("shadow_share", message.shadow_share)?,
            matches: decode("matches", message.matches)?,
            counted_since: decode("counted_since", message.counted_since)?,
        })
    }
}

/// An alias of a service: the network on which it applies, and its DNS name.
impl Field<dispatcher::NetworkAlias> for (NetworkId, String) {
    fn encode(&self) -> dispatcher::NetworkAlias {
        let (network, name) = self;
        dispatcher::NetworkAlias { network_id: network.encode(), name: name.clone() }
    }

    fn decode(alias: dispatcher::NetworkAlias) -> Result<Self, ConvertError> {
        Ok((decode("network_id", alias.network_id)?, alias.name))
    }
}

impl Field<dispatcher::NetworkAddress> for (NetworkId, IpAddr) {
    fn encode(&self) -> dispatcher::NetworkAddress {
        let (network, address) = self;
        dispatcher::NetworkAddress { network_id: network.encode(), address: address.encode() }
    }

    fn decode(own: dispatcher::NetworkAddress) -> Result<Self, ConvertError> {
        Ok((decode("network_id", own.network_id)?, decode("address", own.address)?))
    }
}
