//! Lets the C library return locked memory to the system. See `src/memory.rs`.

fn main() {
    println!("cargo:rerun-if-changed=build.rs");
    println!("cargo:rustc-link-arg-bins=-Wl,--wrap=__madvise");
}
