//! Networks of a node's containers: interfaces, addresses, routes, and their repair.
//!
//! The desired kernel state is a pure function of the endpoint table ([`NetworkInputs`]) and the
//! node's containers ([`Sandbox`]): `desired` derives it, `plan` compares it with the observed
//! state, and `machine` applies the changes. All objects are in the node's network namespace with
//! names that start with `sw-`, or in a container's namespace. Therefore nothing is lost when the
//! daemon crashes, and unknown objects with this prefix can be removed. A bridge that a user has
//! named is recognized by its link group instead, a number with which the kernel can mark a link.
//!
//! An overlay network is a bridge without addresses and with one VXLAN device per subnet and
//! address family. It neither learns MAC addresses nor floods frames to other nodes: the entries of
//! its forwarding database (FDB) and of the neighbor table come from the endpoint table.
//!
//! The packet filter ([`nft`]) implements virtual IPs, published ports and outbound NAT; `filter`
//! derives its inputs. It also blocks the plaintext of an encrypted network before that gets a
//! device: the kernel's [`wireguard`] device, or without one a TAP device of the datapath process.
//!
//! One thread owns all state ([`NetworkHandle`] is its handle), because the kernel serializes these
//! operations anyway.

mod block_policy;
mod bpf_programs;
mod changes;
mod command;
mod container_side;
mod counters;
mod deletions;
mod desired;
mod driver_options;
mod encrypted;
mod ended;
mod error;
mod filter;
mod firewall;
mod host;
mod host_policy;
mod inputs;
mod interface_options;
mod listeners;
mod local;
mod machine;
mod machine_subnets;
mod message;
mod mtu;
mod namespace;
mod network;
mod network_files;
mod observe;
mod offload;
mod options;
mod outbound_conflict;
mod path_mtu;
mod plan;
mod program;
mod published;
mod reconciler;
mod records;
mod relay;
mod relayed_ports;
mod remote_endpoints;
mod request;
mod reserved_ports;
mod return_path;
mod sandbox;
mod saved_file;
mod senders;
mod shortcut;
mod socket;
mod state;
mod verify_result;
pub mod wireguard;

pub use changes::changed_networks;
pub use command::AttachmentChange;
pub use counters::Counts;
pub use driver_options::{
    BRIDGE_NAME_OPTION, INTERFACE_PREFIX_OPTION, MASQUERADE_OPTION, SOURCE_OPTION, is_bridge_name,
};
pub use error::Error;
pub use filter::NAMES_PORT;
pub use firewall::{Callers, FirewallIntegration, PortAccess, closed_ports, forwarding_findings};
pub use inputs::{DEFAULT_BRIDGE, NetworkInputs};
pub use interface_options::{InterfaceOptions, is_interface_name};
pub use listeners::{listening, program_on_tcp_port, programs_on_node_ports};
pub use local::{first_host, next_pool};
pub use mtu::path;
pub use network::NetworkHandle;
pub use network_files::NodeOnlyNetworks;
pub use observe::{AddressWatch, machine_addresses, machine_subnets};
pub use offload::offload_findings;
pub use options::Options;
pub use outbound_conflict::outbound_conflict;
pub use plan::ChangeKind;
pub use published::RunningSandboxes;
pub use request::{ChosenAddresses, NetworkRequest};
pub use sandbox::{DeviceKind, ISOLATION_OPTION, Interface, InterfaceKind, Sandbox};
pub use state::LinkName;
pub use verify_result::{Difference, VerifyResult};
