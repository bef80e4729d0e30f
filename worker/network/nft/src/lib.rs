//! Load balancing, routing mesh and firewalls with nftables, through netlink.
//!
//! - [`Balancer`]: virtual IPs of services, in the namespace of the client's task.
//! - [`mesh`]: published ports on a node, and the return path in a task's namespace that preserves
//!   the client's address.
//! - [`gate`]: published ports obey the firewall of the host.
//! - [`host_firewall`]: protects the node from its containers and its networks from unknown
//!   senders.
//! - [`plaintext_guard`]: blocks unencrypted VXLAN packets of encrypted networks.
//! - [`source_guard`]: containers send only from their own addresses.
//! - [`arp_guard`]: other machines do not learn the addresses of the node's bridges.
//! - [`foreign`]: detects the firewalls of other programs.
//! - [`reverse_path`]: lets bridged IPv6 packets pass the reverse path filter of firewalld.
//!
//! All calls block, from a fraction of a millisecond to some tenths of a second. Rules are
//! changed through a netlink socket that stays in its namespace, so any thread can use it.

pub mod arp_guard;
mod attribute;
mod backend_chain;
mod balancer;
mod change;
mod compile;
mod conntrack;
mod dump;
mod error;
mod expression;
pub mod foreign;
pub mod gate;
pub mod host_firewall;
pub mod mesh;
pub mod plaintext_guard;
mod probe;
mod removals;
pub mod reverse_path;
mod ruleset_sync;
mod service;
mod slots;
mod socket;
pub mod source_guard;
mod table;
mod transaction;

pub use balancer::Balancer;
pub use error::{Error, Result};
pub use removals::{Notified, Removals};
pub use ruleset_sync::{Applied, Difference, Size};
pub use service::{Affinity, Backend, Frontend, Port, Protocol, SLOTS_MAX, Service, Services};
