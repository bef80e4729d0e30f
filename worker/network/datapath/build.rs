//! Links the program as a static executable at a fixed address.
//!
//! A static PIE relocates itself at start, and the pages that it dirties stay in memory.

fn main() {
    // The crate of the proxy shares this script, so the path must be valid from both crates. With a
    // missing path, cargo would rebuild the crate every time.
    println!("cargo:rerun-if-changed=../datapath/build.rs");
    let static_glibc = std::env::var("CARGO_CFG_TARGET_ENV").as_deref() == Ok("gnu")
        && std::env::var("CARGO_CFG_TARGET_FEATURE")
            .is_ok_and(|features| features.split(',').any(|feature| feature == "crt-static"));
    if static_glibc {
        // The last of the conflicting options wins over the `-static-pie` the compiler passes.
        println!("cargo:rustc-link-arg-bins=-no-pie");
        println!("cargo:rustc-link-arg-bins=-static");
        // Strip the program: the daemon holds it in memory, and symbols would be most of its size.
        println!("cargo:rustc-link-arg-bins=-s");
    }
}
