//! Tests of real containers. They need root and `busybox-static`, and are skipped otherwise.
#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

mod apparmor;
mod attach;
mod cgroups;
mod changed_limits;
mod deadlines;
mod differential;
mod escape;
mod exec;
mod exit;
mod files;
mod harness;
mod hostile;
mod identity;
mod isolation;
mod lease;
mod limits;
mod local;
mod logs;
mod old_kernel;
mod options;
mod page_size;
mod propagation;
mod removal;
mod selinux;
mod survival;
mod tls;
mod user_namespaces;
mod volumes;
