//! Names that managers accept, for objects whose names are only valid in Docker Compose.
//!
//! A derived name identifies an object in later deployments, so no release may change it.

use types::stack::volumes::hash;

const DNS_LABEL_BYTES_MAX: usize = 63;
const DOMAIN_BYTES_MAX: usize = 253;

/// Whether a service can have this name on a network.
pub(crate) fn is_alias(name: &str) -> bool {
    name.len() <= DOMAIN_BYTES_MAX && name.split('.').all(is_dns_label)
}

/// The name itself if a service or a network can have it, or else a derived name.
pub(crate) fn dns_label(name: String) -> String {
    if is_dns_label(&name) { name } else { derive(&name) }
}

/// The name itself if a secret or a config can have it, or else a derived name.
pub(crate) fn content_name(name: String) -> String {
    if types::secret::check_name(&name).is_ok() { name } else { derive(&name) }
}

fn is_dns_label(label: &str) -> bool {
    let is_alphanumeric = |symbol: char| symbol.is_ascii_alphanumeric();
    label.len() <= DNS_LABEL_BYTES_MAX
        && label.chars().all(|symbol| is_alphanumeric(symbol) || "-_".contains(symbol))
        && label.starts_with(is_alphanumeric)
        && label.ends_with(is_alphanumeric)
}

/// The readable start of a name, and a hash that tells `db.main` from `db-main`.
fn derive(name: &str) -> String {
    let suffix = format!("-{}", hash(name));
    let mut start =
        name.replace(|symbol: char| !symbol.is_ascii_alphanumeric() && symbol != '_', "-");
    start.truncate(DNS_LABEL_BYTES_MAX - suffix.len());
    format!("{start}{suffix}").trim_start_matches(['-', '_']).to_owned()
}
