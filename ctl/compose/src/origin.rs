//! Finds the position in the compose files to which an error refers, such as one from the managers.

use yaml::{Node, Value};

use crate::objects;
use crate::problem::Origin;
use crate::project::Project;

/// The kind of an object in a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Object {
    Network,
    Secret,
    Config,
    Service,
}

impl Object {
    /// Parses the name by which the answers of managers refer to a kind.
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        match name {
            "network" => Some(Self::Network),
            "secret" => Some(Self::Secret),
            "config" => Some(Self::Config),
            "service" => Some(Self::Service),
            _ => None,
        }
    }
}

/// Prefixes of fields in Docker's JSON of a service, without `TaskTemplate`, each with its key in
/// the compose files. The first matching prefix applies.
const FIELDS: &[(&str, &str)] = &[
    ("ContainerSpec.Image", "image"),
    ("ContainerSpec.Labels", "labels"),
    ("ContainerSpec.Command", "entrypoint"),
    ("ContainerSpec.Args", "command"),
    ("ContainerSpec.Hostname", "hostname"),
    ("ContainerSpec.Hosts", "extra_hosts"),
    ("ContainerSpec.Env", "environment"),
    ("ContainerSpec.Dir", "working_dir"),
    ("ContainerSpec.User", "user"),
    ("ContainerSpec.Groups", "group_add"),
    ("ContainerSpec.StopSignal", "stop_signal"),
    ("ContainerSpec.StopGracePeriod", "stop_grace_period"),
    ("ContainerSpec.Mounts", "volumes"),
    ("ContainerSpec.CapabilityAdd", "cap_add"),
    ("ContainerSpec.CapabilityDrop", "cap_drop"),
    ("ContainerSpec.Privileges", "security_opt"),
    ("ContainerSpec.Ulimits", "ulimits"),
    ("ContainerSpec.Healthcheck", "healthcheck"),
    ("ContainerSpec.Secrets", "secrets"),
    ("ContainerSpec.Configs", "configs"),
    ("ContainerSpec.DNSConfig", "dns"),
    ("ContainerSpec.Sysctls", "sysctls"),
    ("ContainerSpec.Devices", "devices"),
    ("ContainerSpec.DeviceCgroupRules", "device_cgroup_rules"),
    ("ContainerSpec.OomScoreAdj", "oom_score_adj"),
    ("Compose.Privileged", "privileged"),
    ("Compose.HostPid", "pid"),
    ("Resources", "deploy.resources"),
    ("RestartPolicy", "deploy.restart_policy"),
    ("Placement", "deploy.placement"),
    ("Networks", "networks"),
    ("LogDriver", "logging"),
    ("Labels", "deploy.labels"),
    // An error about the mode is usually about its number of replicas.
    ("Mode", "deploy.replicas"),
    ("UpdateConfig", "deploy.update_config"),
    ("RollbackConfig", "deploy.rollback_config"),
    ("EndpointSpec.Ports", "ports"),
    ("EndpointSpec", "deploy.endpoint_mode"),
    ("Schedule", "deploy.labels"),
    ("DependsOn", "depends_on"),
];

impl Project {
    /// The position of an object of the stack that [`Project::stack`] returns. `field` is the
    /// invalid field in Docker's JSON, and `value` a text in it, such as a port. Both can be empty.
    pub fn origin(&self, kind: Object, name: &str, field: &str, value: &str) -> Option<Origin> {
        let (section, key) = match kind {
            Object::Network => {
                ("networks", key_of(&self.networks, |key| self.network_name(key) == name))
            }
            Object::Secret => {
                ("secrets", key_of(&self.secrets, |key| self.secret_name(key) == name))
            }
            Object::Config => {
                ("configs", key_of(&self.configs, |key| self.config_name(key) == name))
            }
            Object::Service => {
                let mut keys = self.services.iter().map(|service| service.name.as_str());
                ("services", keys.find(|key| self.service_name(key) == name))
            }
        };
        let mut path = vec![section, key?];
        let field = field.strip_prefix("TaskTemplate.").unwrap_or(field);
        let mapping = FIELDS.iter().find(|(prefix, _)| field.starts_with(prefix));
        if kind == Object::Service
            && let Some((_, keys)) = mapping
        {
            path.extend(keys.split('.'));
        }
        Some(locate(&self.tree, &path, Some(value).filter(|value| !value.is_empty())))
    }
}

fn key_of<T>(objects: &[objects::Object<T>], is_wanted: impl Fn(&str) -> bool) -> Option<&str> {
    objects.iter().map(|object| object.key.as_str()).find(|key| is_wanted(key))
}

/// Follows `path` as far as its keys exist. If a child of that node has `value` as its key or
/// contains it, returns the origin of the child, and otherwise that of the node.
pub(crate) fn locate(tree: &Node, path: &[&str], value: Option<&str>) -> Origin {
    let mut node = tree;
    let mut keys = vec![];
    for key in path {
        let Some(next) = node.get(key) else { break };
        node = next;
        keys.push((*key).to_owned());
    }
    if let Some(value) = value
        && let Some((key, child)) =
            children(node).into_iter().find(|(key, child)| key == value || contains(child, value))
    {
        keys.push(key);
        node = child;
    }
    Origin { position: node.position.clone(), path: keys.join(".") }
}

/// The entries of a map, or the items of a list with their indexes as keys.
fn children(node: &Node) -> Vec<(String, &Node)> {
    match &node.value {
        Value::List(items) => {
            items.iter().enumerate().map(|(index, item)| (index.to_string(), item)).collect()
        }
        Value::Map(map) => map.iter().map(|(key, child)| (key.clone(), child)).collect(),
        Value::Null | Value::Text(_) => vec![],
    }
}

/// Whether `text` is a value in the tree, or a part of one, such as the `80` in `8080:80/tcp`.
fn contains(node: &Node, text: &str) -> bool {
    const SEPARATORS: [char; 4] = [':', '/', '=', '-'];
    match &node.value {
        Value::Null => false,
        Value::Text(whole) => whole.split(SEPARATORS).any(|part| part == text) || whole == text,
        Value::List(items) => items.iter().any(|item| contains(item, text)),
        Value::Map(map) => map.values().any(|node| contains(node, text)),
    }
}
