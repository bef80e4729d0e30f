//! Client for the daemon: creates containers by starting shims, and finds them again after a
//! restart.

mod connection;
mod container;
mod error;
mod exec;
mod files;
mod hold;
mod network;
mod oom;
mod program;
mod reap;
mod runtime;
mod selinux;
mod shared;
mod statistics;
mod trash;
mod user_namespaces;

pub use container::{Container, ExecResult};
pub use error::Error;
pub use exec::{ExecEvent, ExecProcess};
pub use files::FileTransfer;
pub use network::ContainerNetwork;
pub use oom::OomKills;
pub use runtime::{Runtime, RuntimeOptions};
pub use statistics::{ContainerStatistics, Traffic};
