//! Properties of the running program: its version, heap, mounts, name services and user namespace.

mod heap;
pub mod mounts;
mod name_services;
mod user_namespace;

use std::sync::OnceLock;

pub use heap::trim_heap;
pub use name_services::use_builtin_name_services;
pub use user_namespace::{is_in_user_namespace, last_id};

static VERSION: OnceLock<&str> = OnceLock::new();

/// Sets the result of [`version`]. `main` passes it in, because a library that contained the commit
/// hash would be recompiled after every commit, with all its dependents.
pub fn set_version(version: &'static str) {
    VERSION.get_or_init(|| version);
}

/// The version of the program, such as `0.3.0` for a release and `0.3.0+8942fe59` for another
/// build. Before [`set_version`], it is the version of this crate.
#[must_use]
pub fn version() -> &'static str {
    VERSION.get().unwrap_or(&env!("CARGO_PKG_VERSION"))
}
