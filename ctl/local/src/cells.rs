//! Texts that several tables show in the same way.

use ctl_client::output::human;
use ctl_client::output::task_list::truncate;
use types::Timestamp;
use types::id::short_id;

/// A text of at most `len` characters. If it was longer, the last of them is an ellipsis.
pub(crate) fn abbreviate(text: &str, len: usize) -> String {
    if text.chars().count() > len { truncate(text, len - 1) + "…" } else { text.to_owned() }
}

pub(crate) fn short_digest(digest: &str) -> &str {
    short_id(digest.strip_prefix("sha256:").unwrap_or(digest))
}

pub(crate) fn image_age(now: Timestamp, created: Timestamp) -> String {
    if created.is_set() { human::ago(now, created) } else { "N/A".to_owned() }
}

/// Splits a name into repository and tag. A colon before the last slash belongs to a port.
pub(crate) fn split_tag(name: &str) -> Option<(&str, &str)> {
    name.rsplit_once(':').filter(|(_, tag)| !tag.contains('/'))
}
