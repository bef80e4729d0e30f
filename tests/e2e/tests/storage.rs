//! End-to-end tests of images, volumes, secrets and stored state.

mod applications;
mod backups;
mod build_options;
mod builds;
mod debugging;
mod deletion;
mod disks;
mod dockerfiles;
mod image_copies;
mod images;
mod logins;
mod node_commands;
mod plugins;
mod pulls;
mod secrets;
mod signatures;
mod stored;
mod volumes;
