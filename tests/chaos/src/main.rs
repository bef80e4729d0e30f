//! The program of `cargo xtask chaos`.

fn main() {}
