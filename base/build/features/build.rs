//! Cargo only considers build dependencies of packages with a build script.

fn main() {}
