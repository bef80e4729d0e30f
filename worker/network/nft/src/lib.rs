//! Load balancing, routing mesh and firewalls with nftables, through netlink.
//!
//! - [`Balancer`]: virtual IPs of services, in the namespace of the client's task.
//! - [`mesh`]: published ports on a node, and the return path in a task's namespace that preserves
//!   the client's address.
//! - [`host_firewall`]: protects the node from its containers and its networks from unknown
//!   senders.
//! - [`plaintext_guard`]: blocks plaintext of encrypted networks.
//! - [`source_guard`]: containers send only from their own addresses.
//! - [`arp_guard`]: other machines do not learn the addresses of the node's bridges.
//! - [`foreign`], [`reverse_path`]: detect the firewalls of other programs, and pass firewalld's.
//!
//! All calls block, from a fraction of a millisecond to some tenths of a second. Each namespace has
//! its own socket.
//!
//! The layout of the rules has these reasons:
//!
//! - A map leads from a virtual IP to a chain that services share, and each chain has its own map
//!   of backends. One map for all backends would be slow, because the kernel checks all its
//!   elements for each chain that refers to it.
//! - A round-robin counter belongs to a rule, so services are spread over up to 256 such chains.
//! - Sticky sessions use Maglev hashing with the same seed on all nodes, so that few clients move
//!   after a change.
//! - Each NAT chain exists twice. A packet that is in the first when a transaction takes effect
//!   combines old rules with new maps and finds no backend, so the second chain translates it.
//! - Connections are rejected in the filter hook, because the kernel discards rejections from NAT
//!   hooks.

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
