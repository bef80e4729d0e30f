//! The datapath process: parts of a node's networking that keep running while the daemon restarts.
//!
//! It has one main thread. [`dns`] answers queries of containers, [`gossip`] detects dead nodes,
//! [`encryption`] runs the tunnel threads of encrypted networks, and [`process`] receives requests
//! on a Unix socket (the client is `datapath-client`) and hands over to newer releases.

pub mod dns;
pub mod encryption;
pub mod gossip;
pub mod namespace;
pub mod process;
