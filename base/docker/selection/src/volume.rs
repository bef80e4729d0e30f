//! Filters of volumes.

use types::Labels;
use types::filter::Filters;
use types::volume::{ANONYMOUS_LABEL, LOCAL_DRIVER};

use crate::is_match;

/// Keys of the filters of a list.
pub const KEYS: &[&str] = &["dangling", "driver", "label", "name"];
/// Keys of the filters for pruning. `label!` selects the volumes that do not have the given label.
pub const PRUNE_KEYS: &[&str] = &["label", "label!"];

/// The properties of a volume that filters compare.
#[derive(Clone, Copy, Debug)]
pub struct Candidate<'a> {
    pub name: &'a str,
    pub driver: &'a str,
    /// The options of its driver.
    pub options: &'a Labels,
    pub labels: &'a Labels,
    /// Whether a container uses it, or it is kept for a service.
    pub is_used: bool,
}

impl Candidate<'_> {
    pub fn matches(&self, filters: &Filters<'_>) -> bool {
        filters.flag("dangling", !self.is_used)
            && filters.any("driver", |value| self.driver == value)
            && filters.any("name", |value| is_match(value, self.name))
            && filters.labels("label", self.labels)
            && filters.no_labels("label!", self.labels)
    }

    /// Whether pruning removes the volume once it is unused. Without `all`, it must be anonymous.
    /// Volumes of plugins and volumes with driver options stay, because their data is elsewhere.
    pub fn is_prunable(&self, all: bool) -> bool {
        let has_own_files = self.driver == LOCAL_DRIVER && self.options.is_empty();
        has_own_files && (all || self.labels.contains_key(ANONYMOUS_LABEL))
    }

    /// Whether pruning with these filters removes it now.
    pub fn is_pruned(&self, all: bool, filters: &Filters<'_>) -> bool {
        !self.is_used && self.is_prunable(all) && self.matches(filters)
    }
}
