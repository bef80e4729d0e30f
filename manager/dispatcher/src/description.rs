//! Validates the descriptions that nodes send of themselves.

use prost::Message as _;
use tonic::Status;
use types::node::NodeDescription;

/// Maximum size of an encoded node description, which is stored on every manager.
pub(crate) const DESCRIPTION_BYTES_MAX: usize = 128 << 10;
/// Longest hostname on Linux, in bytes (`HOST_NAME_MAX`).
pub(crate) const HOSTNAME_BYTES_MAX: usize = 64;

/// Converts a description that a node has sent. Rejects a large one, and truncates the hostname.
pub(crate) fn checked_description(
    message: proto::objects::NodeDescription,
) -> Result<NodeDescription, Status> {
    if message.encoded_len() > DESCRIPTION_BYTES_MAX {
        return Err(Status::invalid_argument("the node description is too large"));
    }
    let mut description = NodeDescription::try_from(message)
        .map_err(|error| Status::invalid_argument(format!("invalid node description: {error}")))?;
    // Clients print columns as wide as the longest hostname, which could make a table unreadable.
    let hostname = &mut description.hostname;
    hostname.truncate(hostname.floor_char_boundary(HOSTNAME_BYTES_MAX));
    Ok(description)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_hostnames_are_truncated() {
        let stored_hostname = |hostname: String| {
            let description = proto::objects::NodeDescription { hostname, ..Default::default() };
            checked_description(description).unwrap().hostname
        };
        assert_eq!(stored_hostname("a".repeat(64)), "a".repeat(64), "the limit of Linux");
        // "ü" has two bytes.
        assert_eq!(stored_hostname("ü".repeat(9999)), "ü".repeat(32));
    }
}
