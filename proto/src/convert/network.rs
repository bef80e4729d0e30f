//! Conversions of networks, attachments, published ports and endpoints.

use types::network::{
    AddressPool, Affinity, Endpoint, EndpointMode, EndpointSpec, KeptAddresses, NetworkAttachment,
    NetworkAttachmentSpec, NetworkDriver, Protocol, PublishMode, PublishedPort, Subnet, VirtualIp,
};
use types::{Network, NetworkSpec};

use super::message::{enums, messages};
use crate::objects;

enums! {
    NetworkDriver = objects::NetworkDriver { Overlay, Bridge, Macvlan, Ipvlan, Host, None }
    EndpointMode = objects::EndpointMode { Vip, Dnsrr }
    Affinity = objects::Affinity { None, SourceIp }
    Protocol = objects::Protocol { Tcp, Udp, Sctp }
    PublishMode = objects::PublishMode { Ingress, Host }
}

// `Domain = Message { fields }` generates the conversions in both directions; see `message.rs`.
// Decoding fails for an unset field of a `required` type, and uses `Default` for a `default` one.
// After `;` come the fields whose names differ, as `domain_field = message_field`.
messages! {
    required Network = objects::Network { id, meta, spec, subnets }
    required NetworkSpec = objects::NetworkSpec {
        name, labels, driver, options, ipv4, ipv6, internal, attachable, ingress, encrypted, pools,
        config_from, config_only,
    }
    required AddressPool = objects::AddressPool { subnet, range, gateway, aux }
    required Subnet = objects::Subnet { subnet, gateway, vni }
    default NetworkAttachmentSpec = objects::NetworkAttachmentSpec {
        target, aliases, driver_options, addresses,
    }
    required NetworkAttachment = objects::NetworkAttachment {
        addresses, aliases;
        network = network_id
    }
    default EndpointSpec = objects::EndpointSpec { mode, affinity, ports }
    default PublishedPort = objects::PublishedPort {
        name, protocol, target_port, published_port, mode, host_ip, interface, prefer_local,
    }
    default Endpoint = objects::Endpoint { spec, ports, virtual_ips, kept_addresses }
    required KeptAddresses = objects::KeptAddresses {
        slot, addresses, is_named;
        node = node_id, network = network_id
    }
    required VirtualIp = objects::VirtualIp { address; network = network_id }
}
