//! The versions that Docker's clients and scripts compare before they use a feature.

/// The newest version of Docker's API that is served.
pub const API_VERSION: &str = "1.52";

/// The release of Docker that introduced [`API_VERSION`], followed by this daemon's `release` as
/// SemVer build metadata, which comparisons ignore.
#[must_use]
pub fn engine_version(release: &str) -> String {
    format!("29.0.0+swarm-{release}")
}
