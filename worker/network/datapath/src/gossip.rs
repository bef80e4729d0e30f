//! Gossip between all nodes: SWIM failure detection, encrypted with keys from the managers.
//!
//! Each node probes one other node at a time. If the probed node responds neither directly nor
//! through helpers, it is suspected; unless it objects in time, all nodes consider it dead.
//! [`swim`] decides, [`service`] handles packets and timers, [`seal`] encrypts. Gossip only carries
//! liveness: addresses come from the managers.

mod alarms;
pub mod codec;
pub mod identity;
pub mod seal;
pub mod service;
pub mod swim;

pub use service::Gossip;
