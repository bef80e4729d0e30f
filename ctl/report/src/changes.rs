//! Plans, histories and settings with the keys of compose files. The managers describe a change
//! with the paths of Docker's JSON, which programs keep receiving.

use std::collections::BTreeSet;

use itertools::Itertools as _;
use serde_json::Value;
use syntax::human;
use types::change_plan::{FieldChange, ObjectEffect, ObjectPlan, differences};
use types::deployment::DeploymentView;
use types::id::SHORT_ID_LEN;
use types::stack::volumes::FILES_LABEL_PREFIX;
use types::task::HIDDEN;
use types::{Event, Network, ServiceSpec};

use crate::events::user_name;
use crate::{quote, without_digest};

/// Maximum number of objects or keys in a summary.
const NAMES_MAX: usize = 4;

/// The path of the image in the changes of a service.
pub const IMAGE_FIELD: &str = "TaskTemplate.ContainerSpec.Image";

/// Starts of paths with their keys, the more specific first. The rest of a path gets snake case.
/// The managers generate the fields whose key is empty, so users do not see them.
const KEYS: &[(&str, &str)] = &[
    ("ContainerSpec.Labels.com.docker.stack", ""),
    ("ContainerSpec.Secrets.SecretID", ""),
    ("ContainerSpec.Configs.ConfigID", ""),
    ("Labels.com.docker.stack", ""),
    ("Placement.Platforms", ""),
    ("Name", ""),
    ("ContainerSpec.Labels.swarm.files", "files"),
    ("ContainerSpec.Args", "command"),
    ("ContainerSpec.CapabilityAdd", "cap_add"),
    ("ContainerSpec.CapabilityDrop", "cap_drop"),
    ("ContainerSpec.Command", "entrypoint"),
    ("ContainerSpec.Dir", "working_dir"),
    ("ContainerSpec.DNSConfig.Nameservers", "dns"),
    ("ContainerSpec.DNSConfig.Options", "dns_opt"),
    ("ContainerSpec.DNSConfig.Search", "dns_search"),
    ("ContainerSpec.Env", "environment"),
    ("ContainerSpec.Groups", "group_add"),
    ("ContainerSpec.Hosts", "extra_hosts"),
    ("ContainerSpec.Mounts", "volumes"),
    ("ContainerSpec.OpenStdin", "stdin_open"),
    ("Compose.Privileged", "privileged"),
    ("Compose.HostPid", "pid"),
    ("ContainerSpec.Privileges", "security_opt"),
    ("EndpointSpec.Mode", "deploy.endpoint_mode"),
    ("EndpointSpec.Ports.PublishedPort", "ports.published"),
    ("EndpointSpec.Ports.TargetPort", "ports.target"),
    ("EndpointSpec.Ports", "ports"),
    ("EndpointSpec", "deploy"),
    ("ForceUpdate", "restarts"),
    ("LogDriver.Name", "logging.driver"),
    ("LogDriver", "logging"),
    ("Mode.Replicated.Replicas", "deploy.replicas"),
    ("Mode", "deploy.mode"),
    ("Placement.MaxReplicas", "deploy.placement.max_replicas_per_node"),
    ("Placement", "deploy.placement"),
    ("Resources", "deploy.resources"),
    ("RestartPolicy", "deploy.restart_policy"),
    ("RollbackConfig", "deploy.rollback_config"),
    ("UpdateConfig", "deploy.update_config"),
];

/// A key with its old and new value. One of them is missing if the key is added or removed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    pub key: String,
    pub old: Option<String>,
    pub new: Option<String>,
}

impl Change {
    /// `image: web:1 → web:2`, or a key with its only value.
    #[must_use]
    pub fn text(&self) -> String {
        let values: Vec<&str> =
            [&self.old, &self.new].into_iter().flatten().map(String::as_str).collect();
        if values == [HIDDEN, HIDDEN] {
            return format!("{}: changed", self.key);
        }
        format!("{}: {}", self.key, values.join(" → "))
    }

    /// The name of the environment variable that this is, whose value may be a password.
    #[must_use]
    pub fn variable(&self) -> Option<&str> {
        self.key.strip_prefix("environment.")
    }

    /// Whether its values are those of one or more environment variables.
    #[must_use]
    pub fn is_of_environment(&self) -> bool {
        self.key == "environment" || self.variable().is_some()
    }
}

/// The changes of an object in a plan or a history.
#[must_use]
pub fn of_object(object: &ObjectPlan) -> Vec<Change> {
    translate(&object.kind, &object.fields)
}

/// The settings of a service that differ from the defaults, as additions.
#[must_use]
pub fn settings(spec: &ServiceSpec, networks: &[Network]) -> Vec<Change> {
    let mut named = spec.clone();
    for attachment in &mut std::sync::Arc::make_mut(&mut named.task).networks {
        let target = attachment.target.to_string();
        if let Some(network) = networks.iter().find(|network| network.id.as_str() == target) {
            attachment.target = network.spec.name.clone().into();
        }
    }
    let [defaults, actual] = [&ServiceSpec::default(), &named]
        .map(|spec| serde_json::to_value(spec).unwrap_or_default());
    let mut changes = translate("service", &differences(&defaults, &actual));
    changes.retain(|change| change.new.is_some() && change.key != "restarts");
    changes.sort_by_key(|change| change.key.starts_with("deploy."));
    changes.into_iter().map(|change| Change { old: None, ..change }).collect()
}

fn translate(kind: &str, fields: &[FieldChange]) -> Vec<Change> {
    let mut changes: Vec<Change> = vec![];
    for field in fields {
        let Some(key) = key(kind, &field.field) else { continue };
        // A service that gets Compose's rules also gets the options that are off.
        if field.field.starts_with("TaskTemplate.Compose.")
            && field.old.is_none()
            && field.new.as_deref() == Some("false")
        {
            continue;
        }
        let format = |text: &Option<String>| Some(value(&field.field, text.as_deref()?));
        let mut change = Change { old: format(&field.old), new: format(&field.new), key };
        if let ("image", Some(old), Some(new)) = (&*change.key, &field.old, &field.new) {
            [change.old, change.new] = image_change(old, new).map(Some);
        }
        if change.key == "environment" && (change.old.is_none() || change.new.is_none()) {
            let text = change.old.as_mut().or(change.new.as_mut());
            if let Some(text) = text
                && let Some((name, value)) = text.clone().split_once('=')
            {
                change.key = format!("environment.{name}");
                *text = if value.is_empty() { "''".to_owned() } else { value.to_owned() };
            }
        }
        // A variable that is removed and added again has a new value.
        let is_removal = |other: &&mut Change| other.key == change.key && other.new.is_none();
        match changes.iter_mut().rev().find(is_removal).filter(|_| change.variable().is_some()) {
            Some(removal) => removal.new = change.new,
            None => changes.push(change),
        }
    }
    changes
}

/// The key of a path in Docker's JSON of an object of this kind; `None` if the field is generated.
#[must_use]
pub fn key(kind: &str, path: &str) -> Option<String> {
    let path = path.trim_start_matches("TaskTemplate.");
    let below = |start: &str| {
        path.strip_prefix(start).filter(|rest| rest.is_empty() || rest.starts_with('.'))
    };
    let found = KEYS.iter().find_map(|(start, key)| Some((*key, below(start)?)));
    let (start, rest) = match found {
        Some(("", _)) => return None,
        Some(pair) => pair,
        None if kind == "service" && below("Labels").is_some() => ("deploy", path),
        None => ("", path.trim_start_matches("ContainerSpec.")),
    };
    let mut words = vec![start.to_owned()];
    // The keys of these maps are the user's own.
    let mut is_verbatim = false;
    for word in rest.split('.') {
        words.push(match word {
            _ if is_verbatim => word.to_owned(),
            "NanoCPUs" => "cpus".to_owned(),
            _ => snake_case(word.trim_end_matches("Bytes")),
        });
        is_verbatim |= matches!(word, "Labels" | "Options" | "Sysctls");
    }
    words.retain(|word| !word.is_empty());
    Some(words.join("."))
}

/// `read_only` for `ReadOnly`, and `host_ip` for `HostIP`.
pub(crate) fn snake_case(name: &str) -> String {
    let mut text = String::new();
    let mut follows_small_letter = false;
    for letter in name.chars() {
        if letter.is_uppercase() && follows_small_letter {
            text.push('_');
        }
        follows_small_letter = letter.is_lowercase();
        text.extend(letter.to_lowercase());
    }
    text
}

/// A value as in a compose file. `text` is a plain value, or JSON for a list or an object.
fn value(path: &str, text: &str) -> String {
    let name = path.rsplit('.').next().unwrap_or(path);
    let is_users_text = ["Labels.", "Options.", "Sysctls."].iter().any(|map| path.contains(map));
    match (name, text.parse::<u64>()) {
        _ if path.contains(FILES_LABEL_PREFIX) => {
            text.trim_start_matches("sha256:").chars().take(SHORT_ID_LEN).collect()
        }
        _ if is_users_text => text.to_owned(),
        _ if text == "0ns" => "0s".to_owned(),
        ("Image", _) => without_digest(text).to_owned(),
        ("NanoCPUs" | "MemoryBytes", Ok(0)) => "none".to_owned(),
        ("NanoCPUs", Ok(number)) => types::cpus::decimal(number),
        (_, Ok(number)) if name.ends_with("Bytes") => human::memory(number),
        _ => match serde_json::from_str(text) {
            Ok(json @ (Value::Array(_) | Value::Object(_))) => short_form(name, &json),
            _ => text.to_owned(),
        },
    }
}

/// The short syntax of compose files for an entry of the list `name`, or else its fields.
fn short_form(name: &str, json: &Value) -> String {
    let field = |key: &str| short_form("", &json[key]);
    match (name, json) {
        (_, Value::Null) => String::new(),
        (_, Value::String(text)) => text.clone(),
        (_, Value::Array(items)) => {
            let mut words = items.iter().map(|item| match item {
                Value::String(word) => quote(word),
                _ => short_form(name, item),
            });
            words.join(" ")
        }
        ("Mounts", _) => {
            let source = Some(field("Source")).filter(|source| !source.is_empty());
            let suffix = if json["ReadOnly"] == true { ":ro" } else { "" };
            format!("{}:{}{suffix}", source.unwrap_or_else(|| field("Type")), field("Target"))
        }
        ("Ports", _) => {
            let mode = if json["PublishMode"] == "host" { " (host)" } else { "" };
            format!(
                "{}:{}/{}{mode}",
                field("PublishedPort"),
                field("TargetPort"),
                field("Protocol")
            )
        }
        ("Networks", _) => field("Target"),
        ("Secrets", _) => field("SecretName"),
        ("Configs", _) => field("ConfigName"),
        ("DependsOn", _) => field("Service"),
        (_, Value::Object(fields)) => {
            let pairs = fields.iter().map(|(key, item)| (snake_case(key), short_form(key, item)));
            let set = pairs.filter(|(_, text)| !matches!(text.as_str(), "" | "0" | "false"));
            set.map(|(key, text)| format!("{key}={text}")).join(", ")
        }
        _ => json.to_string(),
    }
}

/// Two images without their digests. If only these differ, their first digits remain.
pub(crate) fn image_change(old: &str, new: &str) -> [String; 2] {
    let has_same_name = without_digest(old) == without_digest(new);
    [old, new].map(|image| match image.split_once("@sha256:").filter(|_| has_same_name) {
        Some((name, digits)) => {
            format!("{name} ({})", digits.get(..SHORT_ID_LEN).unwrap_or(digits))
        }
        None => without_digest(image).to_owned(),
    })
}

/// Describes a deployment by where it comes from, if that is an earlier one or another stack.
#[must_use]
pub fn origin(view: &DeploymentView) -> Option<String> {
    Some(match (&view.source, view.restores) {
        _ if view.is_automatic => "automatic rollback".to_owned(),
        (Some(stack), _) if view.returns_data => format!("data of {stack}"),
        (Some(stack), _) => format!("images of {stack}"),
        (None, Some(number)) if view.returns_data => format!("rollback to {number} with data"),
        (None, number) => format!("rollback to {}", number?),
    })
}

/// Describes a deployment in a line: by its changed keys, and for a stack by its changed objects.
#[must_use]
pub fn summary(view: &DeploymentView, is_service: bool) -> String {
    if let Some(text) = origin(view) {
        return text;
    }
    let objects = &view.changes.objects;
    match objects.first() {
        Some(service) if is_service => {
            // For a new service, or with a warning that the previous spec is unknown, all fields
            // look new. The summary then names only the image.
            let looks_new =
                service.effect != ObjectEffect::Update || !view.changes.warnings.is_empty();
            let mut changes = of_object(service);
            changes.retain(|change| !looks_new || change.key == "image");
            changed_keys(&changes)
        }
        _ => {
            // Services come first, because the list is truncated and they matter most.
            let sorted = objects.iter().sorted_by_key(|object| object.kind != "service");
            abbreviated(sorted.map(describe_object).collect())
        }
    }
}

/// Adds to the `trial` of each deployment the users who have promoted it, from these audit events.
pub fn add_promotions(views: &mut [DeploymentView], promotions: &[Event]) {
    let mut rest = promotions;
    for view in views.iter_mut().rev() {
        let (earlier, own) =
            rest.split_at(rest.partition_point(|event| event.time < view.created_at));
        rest = earlier;
        let users: BTreeSet<_> =
            own.iter().map(|event| user_name(event.attribute("user")).to_owned()).collect();
        if !users.is_empty() {
            let separator = if view.trial.is_empty() { "" } else { ", " };
            let users = abbreviated(users.into_iter().collect());
            view.trial = format!("{}{separator}promoted by {users}", view.trial);
        }
    }
}

/// Replaces the path at the start of a manager's error, such as `ContainerSpec.Dir: …`, by its key.
#[must_use]
pub fn with_key(error: &str) -> String {
    let (path, rest) = error.split_at(error.find(['[', ':']).unwrap_or_default());
    let root = |path: &str| path.split('.').next().unwrap_or_default().to_owned();
    let is_known = KEYS.iter().any(|(known, _)| root(known) == root(path))
        || matches!(&*root(path), "Networks" | "TaskTemplate");
    let key = match path {
        "Data" => Some("content".to_owned()),
        "Name" | "Labels" => Some(path.to_lowercase()),
        _ if is_known && !path.contains(' ') => key("", path),
        _ => None,
    };
    key.map_or_else(|| error.to_owned(), |key| key + rest)
}

/// The values of other keys than these can be long or secret.
fn changed_keys(changes: &[Change]) -> String {
    let texts = changes.iter().map(|change| match change.key.as_str() {
        "image" | "deploy.replicas" => change.text(),
        "restarts" => "restart".to_owned(),
        key if change.variable().is_some() && change.old.is_none() => format!("+{key}"),
        key if change.variable().is_some() && change.new.is_none() => format!("-{key}"),
        key => key.to_owned(),
    });
    abbreviated(texts.collect())
}

fn describe_object(object: &ObjectPlan) -> String {
    let name = &object.name;
    match (object.effect, changed_keys(&of_object(object))) {
        (ObjectEffect::Create, _) => format!("+{name}"),
        (ObjectEffect::Remove, _) => format!("-{name}"),
        (_, keys) if keys.is_empty() => format!("~{name}"),
        (_, keys) => format!("~{name} ({keys})"),
    }
}

/// Joins up to `NAMES_MAX` names, and counts the rest. Consecutive equal names count once.
#[must_use]
pub fn abbreviated(mut names: Vec<String>) -> String {
    names.dedup();
    let more = names.len().saturating_sub(NAMES_MAX);
    names.truncate(NAMES_MAX);
    if more > 0 {
        names.push(format!("{more} more"));
    }
    names.join(", ")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn task(fields: &Value) -> Value {
        json!({ "TaskTemplate": fields })
    }

    fn container(fields: &Value) -> Value {
        task(&json!({ "ContainerSpec": fields }))
    }

    #[test]
    fn changes_have_the_keys_and_values_of_compose_files() {
        let image = |name: &str, digit: &str| {
            let label = json!({"com.docker.stack.image": name});
            let reference = format!("{name}@sha256:{}", digit.repeat(64));
            json!({"Labels": label, "TaskTemplate": {"ContainerSpec": {"Image": reference}}})
        };
        let limits = |cpus: u64, bytes: u64| {
            task(&json!({"Resources": {"Limits": {"NanoCPUs": cpus, "MemoryBytes": bytes}}}))
        };
        let mount = json!({"Type": "volume", "Source": "data", "Target": "/d", "ReadOnly": true});
        for (old, new, expected) in [
            (image("web:1", "a"), image("web:2", "b"), "image: web:1 → web:2"),
            (
                image("web:1", "a"),
                image("web:1", "b"),
                "image: web:1 (aaaaaaaaaaaa) → web:1 (bbbbbbbbbbbb)",
            ),
            (
                container(&json!({"Args": ["sh", "-c", "a b"]})),
                container(&json!({"Args": ["sh", "-c", "c"]})),
                "command: sh -c 'a b' → sh -c c",
            ),
            (
                container(&json!({"Env": ["A=1", "B=[1]"]})),
                container(&json!({"Env": ["A=2", "C="]})),
                "environment.A: 1 → 2; environment.B: [1]; environment.C: ''",
            ),
            (
                limits(0, 64 << 20),
                limits(500_000_000, 1 << 30),
                "deploy.resources.limits.cpus: none → 0.5; deploy.resources.limits.memory: 64MiB → 1GiB",
            ),
            (
                container(&json!({"Mounts": []})),
                container(&json!({ "Mounts": [mount] })),
                "volumes: data:/d:ro",
            ),
            (
                task(&json!({"Networks": []})),
                task(&json!({"Networks": [{"Target": "back", "Aliases": ["web"]}]})),
                "networks: back",
            ),
            (
                json!({"Labels": {}}),
                json!({"Labels": {"My.SizeBytes": "5"}}),
                "deploy.labels.My.SizeBytes: 5",
            ),
        ] {
            let changes = translate("service", &differences(&old, &new));
            assert_eq!(changes.iter().map(Change::text).collect::<Vec<_>>().join("; "), expected);
        }
    }

    #[test]
    fn summary_names_fields_objects_and_rollbacks() {
        let field = |field: &str, new: &str| FieldChange {
            field: field.to_owned(),
            old: None,
            new: Some(new.to_owned()),
        };
        let view = |effect: ObjectEffect, restores: Option<u64>| {
            let mut view = DeploymentView { restores, ..DeploymentView::default() };
            view.changes.objects.push(ObjectPlan {
                kind: "service".to_owned(),
                name: "web".to_owned(),
                effect,
                fields: vec![
                    field("TaskTemplate.ContainerSpec.Image", "web:2@sha256:5a"),
                    field("TaskTemplate.ContainerSpec.Env", "A=1"),
                    field("TaskTemplate.ContainerSpec.Env", "B=1"),
                ],
            });
            view
        };
        for (effect, restores, is_service, expected) in [
            (ObjectEffect::Create, None, true, "image: web:2"),
            (ObjectEffect::Update, None, true, "image: web:2, +environment.A, +environment.B"),
            (ObjectEffect::Create, None, false, "+web"),
            (ObjectEffect::Update, Some(3), false, "rollback to 3"),
        ] {
            assert_eq!(summary(&view(effect, restores), is_service), expected);
        }
    }

    #[test]
    fn errors_name_keys() {
        for (error, expected) in [
            ("Data: is empty", "content: is empty"),
            ("ContainerSpec.Env[2]: no name", "environment[2]: no name"),
            ("Resources.Limits.MemoryBytes: low", "deploy.resources.limits.memory: low"),
            ("Dockerfile: line 1", "Dockerfile: line 1"),
            ("Mode of the file: 9", "Mode of the file: 9"),
            ("no colon", "no colon"),
        ] {
            assert_eq!(with_key(error), expected);
        }
    }

    #[test]
    fn promotion_belongs_to_the_deployment_before_it() {
        use types::{EventKind, Timestamp};
        let mut views = [(10, ""), (20, ""), (30, "step 2/2: 50%")].map(|(time, trial)| {
            let created_at = Timestamp(time);
            DeploymentView { created_at, trial: trial.to_owned(), ..DeploymentView::default() }
        });
        let promotions = [(21, "user 0"), (22, "user 0"), (31, "client ci")].map(|(time, user)| {
            Event::local(Timestamp(time), EventKind::Audit, "update", "id").with("user", user)
        });
        add_promotions(&mut views, &promotions);
        let expected = ["", "promoted by root", "step 2/2: 50%, promoted by client ci"];
        assert_eq!(views.map(|view| view.trial), expected);
    }
}
