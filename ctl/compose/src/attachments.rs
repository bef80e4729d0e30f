//! The networks, secrets and configs that a service uses.

use std::net::IpAddr;
use std::path::Path;

use types::Labels;
use types::container_spec::{Mount, MountKind};
use types::secret::{FileTarget, ReferenceTarget};

use crate::fields::{Fields, Item, parse_ip};
use crate::local::Local;
use crate::mounts::file_mode;

/// The network of services that name none.
pub(crate) const DEFAULT_NETWORK: &str = "default";

/// The settings of a service on one of its networks.
#[derive(Clone, Debug, Default)]
pub(crate) struct Attachment {
    /// Key in the top-level `networks`.
    pub(crate) network: String,
    pub(crate) aliases: Vec<String>,
    /// The `container_name` of a service in a stack, which the module `service` adds as an alias.
    pub(crate) container_name_alias: Option<String>,
    pub(crate) ips: Vec<IpAddr>,
    pub(crate) link_local_ips: Vec<IpAddr>,
    /// Empty if the files set none, as in the spec of a container.
    pub(crate) mac_address: String,
    pub(crate) driver_options: Labels,
    /// The network with the highest priority has the default route of a local container.
    pub(crate) priority: i64,
}

impl Attachment {
    fn named(network: &str) -> Self {
        Self { network: network.to_owned(), ..Self::default() }
    }
}

/// Reads the networks of a service. It has none if the `network_mode` in `local` replaces them.
pub(crate) fn read_networks(fields: &mut Fields, local: &Local) -> Vec<Attachment> {
    let item = fields.get("networks");
    if !local.uses_project_networks() {
        if let Some(item) = item {
            item.error("\"networks\" and \"network_mode\" exclude each other");
        }
        return vec![];
    }
    let attachments: Vec<Attachment> = match item {
        None => vec![],
        Some(map) if map.is_map() => {
            map.entries().iter().map(|(name, settings)| read_attachment(name, settings)).collect()
        }
        Some(list) => list.items().iter().filter_map(Item::text).map(Attachment::named).collect(),
    };
    if attachments.is_empty() { vec![Attachment::named(DEFAULT_NETWORK)] } else { attachments }
}

/// Reads an entry of the long syntax, in which `networks` is a map from names to settings.
fn read_attachment(name: &str, item: &Item) -> Attachment {
    let mut attachment = Attachment::named(name);
    let Some(mut fields) = item.fields() else { return attachment };
    attachment.aliases = fields.texts("aliases");
    let ips = ["ipv4_address", "ipv6_address"].map(|key| fields.parse(key, parse_ip));
    attachment.ips = ips.into_iter().flatten().collect();
    // Tasks have no link-local addresses. In a stack, the key stays unread, and counts as unknown.
    if item.context.is_local() {
        let items = fields.items_or_text("link_local_ips");
        attachment.link_local_ips = items.iter().filter_map(|ip| ip.parse(parse_ip)).collect();
    }
    attachment.mac_address = fields.text("mac_address");
    attachment.driver_options = fields.labels("driver_opts");
    // Both keys decide the order of the networks, whose first one has the default route.
    let [gateway_priority, priority] = ["gw_priority", "priority"].map(|key| fields.number(key));
    attachment.priority = gateway_priority.or(priority).unwrap_or_default();
    fields.report_unknown_keys();
    attachment
}

/// The use of a secret or config by a service or a build.
#[derive(Clone, Debug)]
pub(crate) struct ContentUse {
    /// Key in the top-level `secrets` or `configs`.
    pub(crate) source: String,
    pub(crate) file: FileTarget,
    /// Whether the compose files set `uid`, `gid` or `mode`, which a bind mount cannot apply.
    pub(crate) has_owner_or_mode: bool,
    /// The name in `x-env`, if the content becomes this variable instead of a file.
    pub(crate) variable: Option<String>,
}

/// The directory at which the relative target of a config starts.
pub(crate) const CONFIGS_DIR: &str = "/";

impl ContentUse {
    /// The absolute path of the file in the container. A relative target is below `directory`.
    pub(crate) fn path(&self, directory: &str) -> String {
        Path::new(directory).join(&self.file.name).display().to_string()
    }

    /// The mount that replaces the file by the path `source`.
    pub(crate) fn mount(&self, source: String, directory: &str) -> Mount {
        let target = self.path(directory).into();
        Mount { kind: MountKind::Bind, source, target, read_only: true, ..Mount::default() }
    }

    pub(crate) fn target(&self) -> ReferenceTarget {
        match &self.variable {
            Some(name) => ReferenceTarget::Env(name.clone()),
            None => ReferenceTarget::File(self.file.clone()),
        }
    }
}

/// Reads the list at `key`, which is `secrets` or `configs`.
pub(crate) fn read_content_uses(fields: &mut Fields, key: &'static str) -> Vec<ContentUse> {
    fields.list(key).iter().filter_map(read_content_use).collect()
}

fn read_content_use(item: &Item) -> Option<ContentUse> {
    // As in Docker, the file belongs to root by default, and all users can read it.
    let default_file =
        |name: String| FileTarget { name, uid: "0".to_owned(), gid: "0".to_owned(), mode: 0o444 };
    if !item.is_map() {
        let source = item.text()?.to_owned();
        let file = default_file(source.clone());
        return Some(ContentUse { file, source, has_owner_or_mode: false, variable: None });
    }
    let mut fields = item.fields()?;
    let source = fields.required("source")?.text()?.to_owned();
    let mut file = default_file(fields.optional_text("target").unwrap_or_else(|| source.clone()));
    let [uid, gid] = ["uid", "gid"].map(|key| fields.number::<u32>(key));
    let mode = fields.get("mode").as_ref().and_then(file_mode);
    let variable = read_variable(&mut fields);
    fields.report_unknown_keys();
    file.uid = uid.map_or(file.uid, |uid| uid.to_string());
    file.gid = gid.map_or(file.gid, |gid| gid.to_string());
    file.mode = mode.unwrap_or(file.mode);
    let has_owner_or_mode = uid.is_some() || gid.is_some() || mode.is_some();
    Some(ContentUse { source, file, has_owner_or_mode, variable })
}

/// Reads `x-env`. Compose has no key for this: the `environment` of a secret is its source.
fn read_variable(fields: &mut Fields) -> Option<String> {
    let item = fields.get("x-env")?;
    if item.context.is_local() || item.path.contains(".build.secrets.") {
        item.error("only services of a stack can receive it as a variable: read the file instead");
    } else if ["target", "uid", "gid", "mode"].iter().any(|key| fields.item.node.get(key).is_some())
    {
        item.error("a variable has no target, uid, gid or mode: remove them");
    }
    Some(item.text()?.to_owned())
}
