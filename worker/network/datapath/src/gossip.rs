//! Gossip between all nodes: SWIM failure detection, encrypted with keys from the managers.
//!
//! Each node probes one other node at a time. If the probed node responds neither directly nor
//! through other nodes, it is suspected; unless it refutes this in time, all consider it dead.
//! [`swim`] decides, [`service`] handles packets and timers, [`seal`] encrypts, and `wire`
//! shortens probes. Gossip only carries liveness: addresses come from the managers.
//!
//! An idle node sends ten packets per second, and probes dead peers twice a second. A node that was
//! declared dead rejoins with a greater *generation* (see [`identity`]). This number starts at the
//! Unix time and grows whenever peers reject it, so a clock that was set back does no harm. The
//! only effect of gossip is to remove tasks on dead nodes from load balancing. A process that has
//! just started considers no node dead.
//!
//! Packets are encrypted with XChaCha20-Poly1305. The first key encrypts and all keys decrypt, so
//! nodes can be one rotation apart.
//!
//! Node A detects that node B has failed, and later B returns:
//!
//! ```text
//! A probes B         no response within 70 ms: A requests probes from other nodes
//! the probe ends     after 200 ms without any response, B is suspected and still counts as up
//! 400 ms later       B has not refuted the suspicion: B is down, and A spreads this news
//! every 500 ms       A contacts B, which in the end responds with a later generation and is up
//! ```

mod alarms;
pub mod codec;
pub mod identity;
pub mod seal;
pub mod service;
pub mod swim;
mod wire;

pub use service::Gossip;
