//! A client of container registries.
//!
//! [`Client`] pulls and pushes content; its only background tasks drive its HTTP connections.
//! [`DockerConfig`] reads and stores the logins of a user.

mod client;
mod credentials;
mod docker_config;
mod error;
mod logins;

// Only the fuzz targets use this.
#[doc(hidden)]
pub use client::parse_challenge;
pub use client::{
    Client, Download, FileError, FoundRepository, Options, Proxies, RemoteFile, Timeouts, Uploaded,
};
pub use credentials::Credentials;
pub use docker_config::{ConfigError, DockerConfig};
pub use error::Error;
pub use logins::try_logins;
