//! Links the shim as a static executable at a fixed address.
//!
//! A static PIE relocates itself at startup, which makes pages private to each shim: 88 KiB per
//! shim instead of 66. There is one shim per container.

fn main() {
    println!("cargo:rerun-if-changed=build.rs");
    let static_glibc = std::env::var("CARGO_CFG_TARGET_ENV").as_deref() == Ok("gnu")
        && std::env::var("CARGO_CFG_TARGET_FEATURE")
            .is_ok_and(|features| features.split(',').any(|feature| feature == "crt-static"));
    if static_glibc {
        // The last of several conflicting options wins, and the compiler passes `-static-pie`.
        println!("cargo:rustc-link-arg-bins=-no-pie");
        println!("cargo:rustc-link-arg-bins=-static");
        // Strips symbols and line tables, most of the file: the daemon keeps the shim in memory.
        println!("cargo:rustc-link-arg-bins=-s");
    }
}
