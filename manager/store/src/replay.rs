//! The feature levels at which the rules for applying a transaction have changed.
//!
//! A stored log is replayed together with the transactions that were refused. If a replay accepted
//! or refused other ones than the first time, the managers would diverge. So entries from the time
//! when the swarm had a lower level keep the rules of that level forever.

/// From this level on, the store knows routes. Below it, they are only a label.
pub(crate) const ROUTE_LEVEL: u32 = 7;

/// From this level on, routes are only checked at the end of a transaction.
pub(crate) const ROUTE_EXCHANGE_LEVEL: u32 = 9;

/// From this level on, a network can use a configuration that only the nodes have.
pub(crate) const NODE_CONFIG_LEVEL: u32 = 9;
