//! No code: the manifest states the features of third-party crates, see there.
