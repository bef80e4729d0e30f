//! Allocation of network resources: addresses, ports, subnets, VXLAN IDs and gossip keys.
//!
//! [`Allocator`] allocates subnets for networks, virtual IPs and ports for services, and addresses
//! for NEW tasks, which become PENDING in the same action. [`GossipKeys`] rotates the gossip keys.
//! Both only depend on the stored state, which includes the owners of addresses and the last
//! allocated ones. A new leader therefore continues where the previous one stopped.

mod allocator;
mod gossip_keys;
mod handover;
mod ingress_move;
mod kept;
mod pass;
mod service;
mod task;

#[cfg(test)]
mod fixture;

pub use allocator::Allocator;
pub use gossip_keys::GossipKeys;
