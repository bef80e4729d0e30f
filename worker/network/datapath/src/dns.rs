//! Embedded DNS for sandboxes (the network namespaces of containers): records ([`zone`]), responses
//! ([`answer`]), sockets ([`server`]) and upstream queries ([`forward`]).

pub mod answer;
pub mod forward;
mod listen;
pub mod name;
pub mod server;
mod tcp;
pub mod zone;

pub use listen::Sockets;
pub use server::Server;
pub use zone::Zone;
