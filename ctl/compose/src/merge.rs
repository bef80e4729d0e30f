//! Merges a file into the earlier ones.
//!
//! Maps are merged by key, and a later text replaces an earlier one. For lists, the [`Rule`] of the
//! key decides which items are the same. For example, volumes are identified by their target:
//!
//! ```text
//! earlier    volumes: [data:/db, logs:/log]
//! later      volumes: [test:/db]
//! merged     volumes: [test:/db, logs:/log]
//! ```
//!
//! The tag `!override` replaces an earlier value completely, and `!reset` removes it.

use indexmap::map::Entry;
use types::stack::Rules;
use yaml::{Map, Node, Tag, Value};

use crate::fields::split_pair;
use crate::{mounts, ports};

/// Merges the `later` value into the `earlier` one. `path` has the keys that lead to both.
pub(crate) fn merge(earlier: Node, later: Node, path: &mut Vec<String>, rules: Rules) -> Node {
    let keys: Vec<&str> = path.iter().map(String::as_str).collect();
    let rule = rule(&keys, rules);
    if later.tag == Tag::Override || rule == Rule::Replace {
        return without_tags(later);
    }
    // Both values can have several notations, so they are converted to the same one first.
    let (earlier, later) = match rule {
        Rule::Pairs => (list_to_map(earlier, pair_entry), list_to_map(later, pair_entry)),
        Rule::Names => (list_to_map(earlier, name_entry), list_to_map(later, name_entry)),
        Rule::Build => (with_context(earlier), with_context(later)),
        Rule::Texts => (text_to_list(earlier), text_to_list(later)),
        Rule::Hosts if earlier.map().is_some() && later.map().is_some() => (earlier, later),
        Rule::Hosts => (host_list(earlier), host_list(later)),
        Rule::Replace
        | Rule::Append
        | Rule::Ports
        | Rule::Volumes
        | Rule::Devices
        | Rule::Contents => (earlier, later),
    };
    let Node { position, value, .. } = later;
    let value = match (earlier.value, value) {
        // A key without a value changes nothing.
        (earlier, Value::Null) => earlier,
        (Value::Map(earlier), Value::Map(later)) if !is_other_driver(&keys, &earlier, &later) => {
            Value::Map(merge_maps(earlier, later, path, rules))
        }
        (Value::List(earlier), Value::List(later)) => {
            Value::List(merge_lists(earlier, later, rule, rules))
        }
        (_, later) => later,
    };
    without_tags(Node { position, tag: Tag::Merge, value, is_plain: false })
}

/// Converts the short syntax of `build`, a text, to a map with the key `context`.
fn with_context(node: Node) -> Node {
    match node.value {
        Value::Text(_) => {
            let position = node.position.clone();
            Node::new(&position, Value::Map(Map::from([("context".to_owned(), node)])))
        }
        Value::Null | Value::List(_) | Value::Map(_) => node,
    }
}

/// How values at a path are merged. Maps are always merged by key, except for [`Rule::Replace`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Rule {
    Replace,
    /// Later items are appended, unless they repeat an earlier text.
    Append,
    /// A text is a list with one item.
    Texts,
    /// A list of `KEY=VALUE` is a map.
    Pairs,
    /// A list of names is a map without values.
    Names,
    /// A map with addresses is a list of `NAME=IP` if the other value is a list.
    Hosts,
    /// A text is the value of the key `context`.
    Build,
    /// Items that publish the same port replace each other.
    Ports,
    /// Items with the same path in the container replace each other.
    Volumes,
    /// Merged like [`Rule::Volumes`].
    Devices,
    /// Secrets and configs with the same [`content_key`] replace each other.
    Contents,
}

fn rule(path: &[&str], rules: Rules) -> Rule {
    let is_docker = rules == Rules::Docker;
    match path {
        ["services", _, rest @ ..] => match rest {
            ["command" | "entrypoint"] | ["healthcheck", "test"] | ["ulimits", _] => Rule::Replace,
            ["environment" | "labels" | "sysctls" | "annotations"] | ["deploy", "labels"] => {
                Rule::Pairs
            }
            // A later entry replaces the earlier one even if it has no value, because a variable
            // without a value selects the user's value.
            ["environment" | "labels" | "sysctls" | "annotations", _] => Rule::Replace,
            ["build"] => Rule::Build,
            ["build", "args" | "labels" | "additional_contexts" | "ssh"] => Rule::Pairs,
            ["extra_hosts"] | ["build", "extra_hosts"] => Rule::Hosts,
            ["extra_hosts", _] => Rule::Texts,
            ["networks" | "depends_on"] => Rule::Names,
            ["networks", _, "aliases"] if is_docker => Rule::Replace,
            ["dns" | "dns_search" | "dns_opt" | "env_file" | "label_file" | "tmpfs"] => Rule::Texts,
            ["ports"] => Rule::Ports,
            ["volumes"] => Rule::Volumes,
            ["devices"] => Rule::Devices,
            ["secrets" | "configs"] => Rule::Contents,
            _ => Rule::Append,
        },
        // For Docker, a later network, volume, secret or config replaces the earlier one whole.
        [_, _] if is_docker => Rule::Replace,
        ["networks", _, "ipam", "config"] => Rule::Replace,
        [_, _, "labels" | "driver_opts"] => Rule::Pairs,
        _ => Rule::Append,
    }
}

/// Whether a later file changes the log driver, so that the earlier options must be dropped.
fn is_other_driver(path: &[&str], earlier: &Map, later: &Map) -> bool {
    let drivers = [earlier, later].map(|map| map.get("driver").and_then(Node::text));
    matches!(path, ["services", _, "logging"])
        && matches!(drivers, [Some(earlier), Some(later)] if earlier != later)
}

fn merge_maps(mut earlier: Map, later: Map, path: &mut Vec<String>, rules: Rules) -> Map {
    for (key, node) in later {
        if node.tag == Tag::Reset {
            earlier.shift_remove(&key);
            continue;
        }
        path.push(key.clone());
        match earlier.entry(key) {
            Entry::Vacant(entry) => {
                entry.insert(without_tags(node));
            }
            Entry::Occupied(mut entry) => {
                let placeholder = Node::new(&node.position, Value::Null);
                let base = std::mem::replace(entry.get_mut(), placeholder);
                entry.insert(merge(base, node, path, rules));
            }
        }
        path.pop();
    }
    earlier
}

fn merge_lists(earlier: Vec<Node>, later: Vec<Node>, rule: Rule, rules: Rules) -> Vec<Node> {
    // A range of ports is split into single ports, so that a later file can replace one of them.
    let split = |item: Node| match rule {
        Rule::Ports => ports::split_range(item, rules),
        _ => vec![item],
    };
    // Items are indexed by their identity, so that long lists are merged in linear time.
    let mut merged = indexmap::IndexMap::new();
    for (index, item) in earlier.into_iter().chain(later).flat_map(split).enumerate() {
        let key = match rule {
            Rule::Ports => ports::merge_key(&item, rules),
            Rule::Volumes => mounts::target(&item),
            Rule::Devices => device_path(&item),
            Rule::Contents => content_key(&item, rules),
            _ => item.text().map(str::to_owned),
        };
        // An item without a key gets its unique index instead, so it never replaces another.
        merged.insert(key.ok_or(index), item);
    }
    merged.into_values().collect()
}

/// The path in the container of a device `HOST[:CONTAINER][:PERMISSIONS]`; by default the host's.
fn device_path(item: &Node) -> Option<String> {
    let path = match item.text() {
        Some(text) => {
            let paths = text.split(':').filter(|part| part.starts_with('/'));
            paths.take(2).last().unwrap_or(text)
        }
        None => item.get("target").or_else(|| item.get("source"))?.text()?,
    };
    Some(path.to_owned())
}

/// Identifies a secret or config: by its target in `docker compose`, if set; else by its source.
fn content_key(item: &Node, rules: Rules) -> Option<String> {
    let text = |key| item.get(key).and_then(Node::text);
    let target = if rules == Rules::Compose { text("target") } else { None };
    let name = item.text().or(target).or_else(|| text("source"));
    name.map(str::to_owned)
}

/// Converts a list of texts to a map; `entry` splits each text. Other values are unchanged.
fn list_to_map(mut node: Node, entry: fn(&str) -> (String, Value)) -> Node {
    if let Value::List(items) = &node.value
        && items.iter().all(|item| item.text().is_some())
    {
        let entries = items.iter().map(|item| {
            let (key, value) = entry(item.text().unwrap_or_default());
            (key, Node::new(&item.position, value))
        });
        node.value = Value::Map(entries.collect());
    }
    node
}

fn pair_entry(text: &str) -> (String, Value) {
    let (key, value) = split_pair(text);
    (key, value.map_or(Value::Null, Value::Text))
}

fn name_entry(text: &str) -> (String, Value) {
    (text.to_owned(), Value::Null)
}

fn text_to_list(node: Node) -> Node {
    match node.value {
        Value::Text(_) => Node {
            position: node.position.clone(),
            tag: node.tag,
            value: Value::List(vec![node]),
            is_plain: false,
        },
        Value::Null | Value::List(_) | Value::Map(_) => node,
    }
}

/// Converts a map with one or more addresses for each name to a list of `NAME=IP`. Invalid values
/// stay, so that they are reported.
fn host_list(node: Node) -> Node {
    let Node { position, value, .. } = without_tags(node);
    let Value::Map(map) = value else { return Node::new(&position, value) };
    let mut hosts = vec![];
    for (name, node) in map {
        let addresses = match node.value {
            Value::List(items) => items,
            _ => vec![node],
        };
        hosts.extend(addresses.into_iter().map(|address| match address.text() {
            Some(text) => Node::new(&address.position, Value::Text(format!("{name}={text}"))),
            None => address,
        }));
    }
    Node::new(&position, Value::List(hosts))
}

/// Removes the values with the tag `!reset`, and the tags of all others.
fn without_tags(mut node: Node) -> Node {
    remove_tags(&mut node);
    node
}

/// Returns false for a value with the tag `!reset`.
fn remove_tags(node: &mut Node) -> bool {
    match &mut node.value {
        Value::Map(map) => map.retain(|_, value| remove_tags(value)),
        Value::List(items) => items.retain_mut(remove_tags),
        Value::Null | Value::Text(_) => {}
    }
    std::mem::replace(&mut node.tag, Tag::Merge) != Tag::Reset
}
