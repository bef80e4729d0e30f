//! The keys `links` and `volumes_from`, with which a service of a stack refers to another one.

use crate::fields::{Fields, Item};
use crate::problem::Origin;
use crate::unsupported::ON_ONE_NODE;

/// An entry of `links` in a stack.
#[derive(Clone, Debug)]
pub(crate) struct Link {
    pub(crate) service: String,
    pub(crate) alias: String,
    pub(crate) origin: Origin,
}

pub(crate) fn read_links(fields: &mut Fields) -> Vec<Link> {
    let Some(list) = fields.get_unless_ignored("links") else { return vec![] };
    let read = |item: &Item| {
        let text = item.text()?;
        let (service, alias) = text.split_once(':').unwrap_or((text, text));
        Some(Link { service: service.to_owned(), alias: alias.to_owned(), origin: item.origin() })
    };
    list.items_or_text().iter().filter_map(read).collect()
}

/// An entry of `volumes_from`.
#[derive(Clone, Debug)]
pub(crate) struct MountsOf {
    pub(crate) service: String,
    pub(crate) is_read_only: bool,
    pub(crate) origin: Origin,
}

pub(crate) fn read_mounts_of(item: &Item) -> Option<MountsOf> {
    item.parse(|text| {
        let (service, mode) = text.split_once(':').unwrap_or((text, "rw"));
        if !matches!(mode, "ro" | "rw") {
            return Err(format!("use SERVICE, SERVICE:ro or SERVICE:rw, or {ON_ONE_NODE}"));
        }
        let service = service.to_owned();
        Ok(MountsOf { service, is_read_only: mode == "ro", origin: item.origin() })
    })
}
