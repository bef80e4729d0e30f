//! Tests against the kernel in network namespaces. Requires root.

mod balancer;
mod changes;
mod faithful;
mod lab;
mod listing;
mod mesh;
mod plaintext_guard;
