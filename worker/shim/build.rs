//! Links the shim as a static executable at a fixed address.
//!
//! A static PIE relocates itself at startup, which makes pages private to each shim: 88 KiB of
//! private memory instead of 66. There is one shim per container.

fn main() {
    println!("cargo:rerun-if-changed=build.rs");
    let is_glibc = std::env::var("CARGO_CFG_TARGET_ENV").as_deref() == Ok("gnu");
    let features = std::env::var("CARGO_CFG_TARGET_FEATURE").unwrap_or_default();
    let is_static = features.split(',').any(|feature| feature == "crt-static");
    if is_glibc && is_static {
        // The last of several conflicting options wins, and the compiler passes `-static-pie`.
        println!("cargo:rustc-link-arg-bins=-no-pie");
        println!("cargo:rustc-link-arg-bins=-static");
        // Strips symbols and line tables, most of the file: the daemon keeps the shim in memory.
        println!("cargo:rustc-link-arg-bins=-s");
    }
}
