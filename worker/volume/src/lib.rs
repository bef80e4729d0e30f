//! Volumes of a node: directories, other file systems, and volumes of plugins. The directory passed
//! to [`VolumeStore::open`] contains:
//!
//! ```text
//! NAME/volume.json       driver, options and labels
//! NAME/owners.json       the services that own it; without this file, they are unknown
//! NAME/data/             its files, unless its options name another file system to mount instead
//! NAME/copying           exists while files of an image are copied to the volume
//! NAME/restored.json     the entry of the trash that it was, until a container mounts it
//! NAME/moving            exists while a move to another node forbids containers to use the volume
//! .tasks/TASK/NAME/      volumes that are removed with their task
//! .imports/NAME/         temporary: files from an archive, or the `Shadow` (copy) for an export
//! .imports/.copy-N/      temporary: the `TrashCopy` that a deployment makes
//! .shadows/NAME/         the `CachedShadow` that scheduled backups keep between their runs
//! .waiting/NAME/         files of a project for a volume that no task has created yet
//! .removed.json          the names of the latest volumes that users have removed
//! .given-up.json         those of them that were not just pruned
//! .paths.json            the absolute paths to which tasks have written
//! .kept/RANDOM/          an entry of the trash: the directory of a volume, with `entry.json`
//! .kept/clock.json       the time for which the daemon has run, from which entries get their age
//! .trash/                discarded files, which are being deleted
//! ```
//!
//! A volume appears and disappears by renaming its directory, so a crash leaves it complete or
//! absent. Containers mount it in their own mount namespace, never on the host. Only plugins mount
//! on the host.

mod archives;
mod attach;
mod binds;
mod collector;
mod directory;
mod docker;
mod error;
mod local;
mod moves;
mod owner_record;
mod owners;
mod paths;
mod plugin;
mod plugin_users;
mod project;
mod reservation;
mod room;
mod saving;
mod shadow;
mod store;
mod trash;
mod volume;
mod written_paths;

pub use archives::{Export, IfNotEmpty, Import};
pub use attach::{HasRun, VolumeRequest};
pub use directory::removed::RemovedVolumes;
pub use directory::size as directory_size;
pub use docker::{Docker, DockerContainer, DockerData, DockerMount};
pub use error::Error;
pub use moves::{Incoming, Outgoing};
pub use paths::{PathOutcome, StagedPaths};
pub use plugin::{ManagedPlugin, PluginOptions, PluginState};
pub use project::project_dir;
pub use project_files::{Comparison, Error as ProjectFilesError, Owner};
pub use saving::TrashCopy;
pub use shadow::Shadow;
pub use shadow::cache::{CachedShadow, shadow_name};
pub use store::VolumeStore;
pub use trash::Content;
pub use volume::{NewVolume, Removed, Volume, VolumeSummary};
