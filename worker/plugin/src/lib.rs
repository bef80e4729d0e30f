//! Docker's managed volume plugins: installs them from registries, and runs them as containers.
//!
//! ```text
//! installed/ID/plugin.json   name, configuration, settings, and whether it is enabled
//! installed/ID/layer-N/      its files
//! installed/ID/mounts/       its `PropagatedMount`, a shared mount while it is enabled
//! containers/ID/             runtime::Runtime: writable layer and output
//! tmp/                       plugins that are being installed or removed; emptied at startup
//! ```
//!
//! A plugin appears and disappears by renaming its directory. The plugins have their own runtime
//! and layers, so that commands that list or prune containers and images do not see them. The
//! volume store knows the state of each plugin, and lets requests wait while the plugin starts.
//!
//! | spawned task | ends |
//! |---|---|
//! | supervisor of a plugin, which executes its commands in order | with the plugin or the daemon |

mod container;
mod error;
mod mounts;
mod plugins;
mod record;
mod spec;
mod supervisor;

pub use docker_wire::plugin::{Plugin, Privilege};
pub use error::Error;
pub use plugins::{Installed, NewPlugin, Options, Plugins};
