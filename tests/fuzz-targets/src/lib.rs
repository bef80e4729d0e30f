//! Parsers of untrusted input, as functions that must not panic, hang or use unlimited memory.
//!
//! `cargo xtask fuzz` runs them with libFuzzer (`tests/fuzz`). The tests in this crate run the same
//! functions on stable Rust, with the committed corpus and random bytes.

mod applications;
mod containers;
mod docker;
mod dockerfiles;
mod identity;
mod images;
mod records;
mod requests;
mod route_options;
mod routes;

/// A function that processes untrusted bytes.
pub type Target = fn(&[u8]);

/// All targets by name.
pub const TARGETS: &[(&str, Target)] = &[
    ("join_token", identity::join_token),
    ("unlock_key", identity::unlock_key),
    ("key_file", identity::key_file),
    ("csr", identity::csr),
    ("root_bundle", identity::root_bundle),
    ("rpc_request", requests::rpc_request),
    ("transaction", records::transaction),
    ("snapshot", records::snapshot),
    ("sealed_record", records::sealed_record),
    ("image_reference", images::image_reference),
    ("manifest", images::manifest),
    ("auth_challenge", images::auth_challenge),
    ("layer", images::layer),
    ("compose_file", applications::compose_file),
    ("service_labels", applications::service_labels),
    ("dockerfile", dockerfiles::dockerfile),
    ("variables", dockerfiles::variables),
    ("ignored_files", dockerfiles::ignored_files),
    ("docker_target", docker::target),
    ("docker_body", docker::body),
    ("proxy_request", routes::proxy_request),
    ("proxy_response", routes::proxy_response),
    ("route_options", route_options::route_options),
    ("password_file", route_options::password_file),
    ("copy", containers::copy),
    ("container_user", containers::container_user),
    ("seccomp_profile", containers::seccomp_profile),
];

/// Runs one target.
///
/// # Panics
/// If the target does not exist or finds a defect.
pub fn run(name: &str, data: &[u8]) {
    let (_, target) = TARGETS
        .iter()
        .find(|(known, _)| *known == name)
        .unwrap_or_else(|| panic!("there is no target {name}"));
    target(data);
}
