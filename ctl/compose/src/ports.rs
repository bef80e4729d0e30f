//! Published ports of a service.

use types::local::PortRange;
use types::network::{PublishMode, PublishedPort};

use crate::fields::{Fields, Item};
use crate::node::{Node, Value};
use crate::source::Dialect;

pub(crate) fn of_cluster(fields: &mut Fields) -> Vec<PublishedPort> {
    entries(fields, PublishMode::Ingress).concat()
}

/// The fixed ports of a local container, and the ranges of which it takes the first free host port.
pub(crate) fn of_node(fields: &mut Fields) -> (Vec<PublishedPort>, Vec<PortRange>) {
    let mut ports = vec![];
    let mut ranges = vec![];
    for entry in entries(fields, PublishMode::Host) {
        match PortRange::of(&entry) {
            Some(range) => ranges.push(range),
            None => ports.extend(entry),
        }
    }
    (ports, ranges)
}

/// The ports of each entry of the key `ports`. An entry with a range has several.
fn entries(fields: &mut Fields, default_mode: PublishMode) -> Vec<Vec<PublishedPort>> {
    let items = fields.get("ports").map_or_else(Vec::new, |item| item.items());
    items.iter().map(|item| ports(item, default_mode)).collect()
}

/// The ports of an entry: `8080:80`, or a map with `target` and `published`.
fn ports(item: &Item, default_mode: PublishMode) -> Vec<PublishedPort> {
    if item.node.map().is_none() {
        let ports = item.parse(syntax::port::ports).unwrap_or_default();
        let with_mode = |port| PublishedPort { mode: default_mode, ..port };
        return ports.into_iter().map(with_mode).collect();
    }
    let Some(mut fields) = item.fields() else { return vec![] };
    let address = fields.parse("host_ip", |text| text.parse::<std::net::IpAddr>());
    let name = fields.text("name");
    let mode = match fields.choice("mode", &["ingress", "host"]) {
        Some("host") => PublishMode::Host,
        Some(_) => PublishMode::Ingress,
        None => default_mode,
    };
    // This key is accepted and ignored, because it is only a hint for other programs.
    fields.text("app_protocol");
    let text = to_short_syntax(item.node);
    fields.required("target");
    // `to_short_syntax` has read these keys, and this marks them as known.
    for key in ["published", "protocol"] {
        fields.text(key);
    }
    fields.finish();
    let ports = text.and_then(|text| item.check(&text, syntax::port::ports(&text)));
    let with_settings = |port| PublishedPort { host_ip: address, name: name.clone(), mode, ..port };
    ports.unwrap_or_default().into_iter().map(with_settings).collect()
}

/// Writes an entry in long syntax as `PUBLISHED:TARGET/PROTOCOL`, so that one parser serves both.
fn to_short_syntax(node: &Node) -> Option<String> {
    let text = |key| node.get(key).and_then(Node::text);
    let target = text("target")?;
    let published = text("published").unwrap_or_default();
    let protocol = text("protocol").unwrap_or("tcp");
    Some(format!("{published}:{target}/{protocol}"))
}

/// Replaces a range by its ports, so that a later file can change one of them.
pub(crate) fn separate(node: Node, dialect: Dialect) -> Vec<Node> {
    let ports = match node.text().map(syntax::port::ports) {
        Some(Ok(ports)) if ports.len() > 1 => ports,
        _ => return vec![node],
    };
    // For `8000-8010:80`, a local container takes one free host port, so the range stays whole.
    if dialect == Dialect::Compose && PortRange::of(&ports).is_some() {
        return vec![node];
    }
    let text = |port: PublishedPort| {
        let address = port.host_ip.map_or_else(String::new, |ip| format!("[{ip}]:"));
        let published = match port.published_port {
            0 => String::new(),
            number => number.to_string(),
        };
        format!("{address}{published}:{}/{}", port.target_port, port.protocol)
    };
    let texts = ports.into_iter().map(text);
    texts.map(|text| Node::new(&node.position, Value::Text(text))).collect()
}

/// The identity of a port when files are merged: a later entry with the same key replaces the
/// earlier one. `None` if the entry is invalid.
pub(crate) fn merge_key(node: &Node, dialect: Dialect) -> Option<String> {
    // As in Docker Compose, a port on 0.0.0.0 replaces one without an address.
    let address = node.get("host_ip").and_then(Node::text).unwrap_or("0.0.0.0");
    let text = node.text().map(str::to_owned).or_else(|| to_short_syntax(node))?;
    let port = syntax::port::ports(&text).ok()?.into_iter().next()?;
    let published = port.published_port;
    let protocol = port.protocol;
    match dialect {
        // Without a published port, which is 0 then, the target identifies the entry.
        Dialect::Stack if published == 0 => Some(format!(":{}/{protocol}", port.target_port)),
        Dialect::Stack => Some(format!("{published}/{protocol}")),
        Dialect::Compose => {
            let host_ip = port.host_ip.map_or(address.to_owned(), |ip| ip.to_string());
            Some(format!("{host_ip} {published} {} {protocol}", port.target_port))
        }
    }
}
