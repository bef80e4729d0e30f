//! Published ports of a service. [`Item`] reports an invalid entry, which then yields no ports.

use types::local::PortRange;
use types::network::{PublishMode, PublishedPort};
use types::stack::Rules;
use yaml::{Node, Value};

use crate::fields::{Fields, Item};

pub(crate) fn of_stack(fields: &mut Fields) -> Vec<PublishedPort> {
    entries(fields, PublishMode::Ingress).concat()
}

/// The fixed ports of a local container, and the ranges of which it takes the first free host port.
pub(crate) fn of_local_container(fields: &mut Fields) -> (Vec<PublishedPort>, Vec<PortRange>) {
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
    fields.list("ports").iter().map(|item| read_entry(item, default_mode)).collect()
}

/// The ports of an entry: `8080:80`, or a map with `target` and `published`.
fn read_entry(item: &Item, default_mode: PublishMode) -> Vec<PublishedPort> {
    if item.is_map() {
        return read_long_syntax(item, default_mode);
    }
    let ports = item.parse(syntax::port::ports).unwrap_or_default();
    ports.into_iter().map(|port| PublishedPort { mode: default_mode, ..port }).collect()
}

fn read_long_syntax(item: &Item, default_mode: PublishMode) -> Vec<PublishedPort> {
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
    let short_form = to_short_syntax(item.node);
    fields.report_if_missing("target");
    // `to_short_syntax` has read these keys, and this marks them as known.
    for key in ["published", "protocol"] {
        fields.text(key);
    }
    fields.report_unknown_keys();
    let ports = short_form.and_then(|text| item.ok_or_report(&text, syntax::port::ports(&text)));
    let with_settings = |port| PublishedPort { host_ip: address, name: name.clone(), mode, ..port };
    ports.unwrap_or_default().into_iter().map(with_settings).collect()
}

/// Writes an entry in long syntax as `PUBLISHED:TARGET/PROTOCOL`, so that one parser serves both.
fn to_short_syntax(node: &Node) -> Option<String> {
    let value_of = |key| node.get(key).and_then(Node::text);
    let target = value_of("target")?;
    let published = value_of("published").unwrap_or_default();
    let protocol = value_of("protocol").unwrap_or("tcp");
    Some(format!("{published}:{target}/{protocol}"))
}

/// Replaces a range by its ports before files are merged, so that a later one can change one port.
pub(crate) fn split_range(node: Node, rules: Rules) -> Vec<Node> {
    let ports = match node.text().map(syntax::port::ports) {
        Some(Ok(ports)) if ports.len() > 1 => ports,
        _ => return vec![node],
    };
    // For `8000-8010:80`, a local container takes one free host port, so the range stays whole.
    if rules == Rules::Compose && PortRange::of(&ports).is_some() {
        return vec![node];
    }
    let format_port = |port: PublishedPort| {
        let address = port.host_ip.map_or_else(String::new, |ip| format!("[{ip}]:"));
        let published = match port.published_port {
            0 => String::new(),
            number => number.to_string(),
        };
        format!("{address}{published}:{}/{}", port.target_port, port.protocol)
    };
    let texts = ports.into_iter().map(format_port);
    texts.map(|text| Node::new(&node.position, Value::Text(text))).collect()
}

/// The identity of a port when files are merged: a later entry with the same key replaces the
/// earlier one. Both rules follow their Docker command. `None` if the entry is invalid.
pub(crate) fn merge_key(node: &Node, rules: Rules) -> Option<String> {
    let text = node.text().map(str::to_owned).or_else(|| to_short_syntax(node))?;
    let port = syntax::port::ports(&text).ok()?.into_iter().next()?;
    let published = port.published_port;
    let protocol = port.protocol;
    match rules {
        // Without a published port, which is 0 then, the target identifies the entry.
        Rules::Docker if published == 0 => Some(format!(":{}/{protocol}", port.target_port)),
        Rules::Docker => Some(format!("{published}/{protocol}")),
        Rules::Compose => {
            // As in Docker Compose, a port on 0.0.0.0 replaces one without an address.
            let long_syntax_ip = node.get("host_ip").and_then(Node::text).unwrap_or("0.0.0.0");
            let host_ip = port.host_ip.map_or(long_syntax_ip.to_owned(), |ip| ip.to_string());
            Some(format!("{host_ip} {published} {} {protocol}", port.target_port))
        }
    }
}
