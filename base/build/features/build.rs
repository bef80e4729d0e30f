//! An empty build script. Without one, Cargo would ignore the build dependencies in the manifest.

fn main() {}
