//! Networks of a service, and secrets and configs that it uses.

use std::net::IpAddr;

use types::Labels;
use types::secret::FileTarget;

use crate::fields::{Fields, Item};
use crate::mounts::mode;
use crate::source::Dialect;

/// The network of services that name none.
pub(crate) const DEFAULT_NETWORK: &str = "default";

#[derive(Clone, Debug, Default)]
pub(crate) struct Attachment {
    /// Key in the top-level `networks`.
    pub(crate) network: String,
    pub(crate) aliases: Vec<String>,
    /// The `container_name` of the service, which is another alias in a stack; empty if not set.
    pub(crate) container_name: String,
    pub(crate) ips: Vec<IpAddr>,
    pub(crate) link_local_ips: Vec<IpAddr>,
    /// Empty if the files set none.
    pub(crate) mac_address: String,
    pub(crate) driver_options: Labels,
    /// The network with the highest priority has the default route of a local container.
    pub(crate) priority: i64,
}

/// Reads the networks of a service. `has_networks` is false if `network_mode` replaces them.
pub(crate) fn networks(fields: &mut Fields, has_networks: bool) -> Vec<Attachment> {
    let item = fields.get("networks");
    if !has_networks {
        if let Some(item) = item {
            item.error("\"networks\" and \"network_mode\" exclude each other");
        }
        return vec![];
    }
    let named = |name: &str| Attachment { network: name.to_owned(), ..Attachment::default() };
    let attachments: Vec<Attachment> = match item {
        None => vec![],
        Some(item) if item.node.map().is_some() => {
            let entries = item.entries().into_iter();
            entries.map(|(name, item)| attachment(name, &item)).collect()
        }
        Some(item) => item.items().iter().filter_map(Item::text).map(named).collect(),
    };
    if attachments.is_empty() { vec![named(DEFAULT_NETWORK)] } else { attachments }
}

/// Reads an entry of the long syntax, in which `networks` is a map from names to settings.
fn attachment(name: &str, item: &Item) -> Attachment {
    let mut attachment = Attachment { network: name.to_owned(), ..Attachment::default() };
    let Some(mut fields) = item.fields() else { return attachment };
    attachment.aliases = fields.texts("aliases");
    let address = |text: &str| text.parse().map_err(|_| "it must be an IP address");
    let ips = ["ipv4_address", "ipv6_address"].map(|key| fields.parse(key, address));
    attachment.ips = ips.into_iter().flatten().collect();
    if item.context.input.dialect == Dialect::Compose {
        let items = fields.items("link_local_ips");
        attachment.link_local_ips = items.iter().filter_map(|item| item.parse(address)).collect();
    }
    attachment.mac_address = fields.text("mac_address");
    attachment.driver_options = fields.labels("driver_opts");
    let [gateway_priority, priority] = ["gw_priority", "priority"].map(|key| fields.number(key));
    attachment.priority = gateway_priority.or(priority).unwrap_or_default();
    fields.finish();
    attachment
}

#[derive(Clone, Debug)]
pub(crate) struct ContentUse {
    /// Key in the top-level `secrets` or `configs`.
    pub(crate) source: String,
    pub(crate) file: FileTarget,
    /// Whether the compose files set `uid`, `gid` or `mode`, which a bind mount cannot apply.
    pub(crate) has_owner_or_mode: bool,
}

pub(crate) fn contents(fields: &mut Fields, key: &'static str) -> Vec<ContentUse> {
    let items = fields.get(key).map_or_else(Vec::new, |item| item.items());
    items.iter().filter_map(content).collect()
}

fn content(item: &Item) -> Option<ContentUse> {
    let default_file =
        |name: String| FileTarget { name, uid: "0".to_owned(), gid: "0".to_owned(), mode: 0o444 };
    if item.node.map().is_none() {
        let source = item.text()?.to_owned();
        let file = default_file(source.clone());
        return Some(ContentUse { file, source, has_owner_or_mode: false });
    }
    let mut fields = item.fields()?;
    let source = fields.required("source")?.text()?.to_owned();
    let target = fields.text("target");
    let mut file = default_file(if target.is_empty() { source.clone() } else { target });
    let [uid, gid] = ["uid", "gid"].map(|key| fields.number::<u32>(key));
    let mode = fields.get("mode").and_then(|item| mode(&item));
    fields.finish();
    file.uid = uid.map_or(file.uid, |uid| uid.to_string());
    file.gid = gid.map_or(file.gid, |gid| gid.to_string());
    file.mode = mode.unwrap_or(file.mode);
    let has_owner_or_mode = uid.is_some() || gid.is_some() || mode.is_some();
    Some(ContentUse { source, file, has_owner_or_mode })
}
