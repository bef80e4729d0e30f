//! The spelling of a service: the form in which a client wrote its spec. Docker returns a spec as
//! it was written, and clients update a service whose spec differs from their request.
//! Other clients can change the spec, so a spelling is only shown while it matches the spec.

use std::sync::LazyLock;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use types::ServiceSpec as StoredSpec;
use types::container_spec::STOP_GRACE_DEFAULT;

use super::ServiceSpec;
use crate::container_spec::ContainerSpec;
use crate::json::{convert, get};
use crate::{Error, is_default};

// JSON pointers into the spec of a service.
const CONTAINER: &str = "/TaskTemplate/ContainerSpec";
const RESTART_WINDOW: &str = "/TaskTemplate/RestartPolicy/Window";
const ENDPOINT: &str = "/EndpointSpec";
/// The optional fields that stay missing even if a client requests `insertDefaults`, as in Docker.
const WITHOUT_DEFAULT: [&str; 2] = [RESTART_WINDOW, ENDPOINT];

/// Fields that are missing in answers if the request lacks them, outer ones first.
const OPTIONAL: [&str; 10] = [
    "/TaskTemplate/Resources",
    "/TaskTemplate/Placement",
    "/TaskTemplate/RestartPolicy",
    "/TaskTemplate/RestartPolicy/Delay",
    RESTART_WINDOW,
    "/UpdateConfig",
    "/UpdateConfig/Monitor",
    "/RollbackConfig",
    "/RollbackConfig/Monitor",
    ENDPOINT,
];

/// Objects that answers contain even if they are empty, unless the request omitted them. Docker's
/// client always sends both, and Go programs dereference them without a nil check.
const RESOURCES: [&str; 2] =
    ["/TaskTemplate/Resources/Limits", "/TaskTemplate/Resources/Reservations"];

/// Fields of the container with several forms for one value, such as `chown` and `CAP_CHOWN`.
const AMBIGUOUS: [&str; 8] = [
    "CapabilityAdd",
    "CapabilityDrop",
    "DNSConfig",
    "Hosts",
    "Init",
    "Mounts",
    "Privileges",
    "StopGracePeriod",
];

/// The JSON of a spec that has only defaults.
static DEFAULT_SPEC: LazyLock<Value> =
    LazyLock::new(|| json!(ServiceSpec::from(&StoredSpec::default())));

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct Spelling {
    /// The fields of [`OPTIONAL`] and [`RESOURCES`] that the request lacks.
    omitted: Vec<String>,
    /// The fields of [`AMBIGUOUS`] that the request has in another form than the spec.
    container: Map<String, Value>,
}

impl ServiceSpec {
    /// Like [`Self::apply`], and keeps the spelling of `request`, from which `self` was decoded.
    pub fn apply_as_written(
        self,
        request: &Map<String, Value>,
        spec: &mut StoredSpec,
    ) -> Result<(), Error> {
        let written = json!(self);
        self.apply(spec)?;
        let stored = json!(ContainerSpec::from(&spec.task.container));
        let mut spelling = Spelling::default();
        for name in AMBIGUOUS {
            let value = written.pointer(&format!("{CONTAINER}/{name}"));
            if let Some(value) = value.filter(|value| **value != stored[name]) {
                spelling.container.insert(name.to_owned(), value.clone());
            }
        }
        let omitted =
            OPTIONAL.into_iter().chain(RESOURCES).filter(|pointer| !has_value(request, pointer));
        spelling.omitted = omitted.map(str::to_owned).collect();
        spec.spelling.0 =
            if is_default(&spelling) { String::new() } else { json!(spelling).to_string() };
        Ok(())
    }
}

/// Whether a request has a value at a JSON pointer, with keys in any case.
fn has_value(request: &Map<String, Value>, pointer: &str) -> bool {
    let mut names = pointer.trim_start_matches('/').split('/');
    let first = names.next().and_then(|name| get(request, name));
    let found = names.fold(first, |value, name| get(value?.as_object()?, name));
    found.is_some_and(|value| !value.is_null())
}

/// Whether an answer has the defaults of the settings that the client has left out.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Defaults {
    Omitted,
    Inserted,
}

/// The JSON of a spec, in the spelling of the client that has written it.
pub(super) fn as_written(spec: &StoredSpec, defaults: Defaults) -> Value {
    let mut shown = json!(ServiceSpec::from(spec));
    // An empty or unreadable spelling selects the standard form.
    let spelling: Spelling = serde_json::from_str(&spec.spelling.0).unwrap_or_default();
    for pointer in OPTIONAL {
        let is_inserted = defaults == Defaults::Inserted && !WITHOUT_DEFAULT.contains(&pointer);
        // A field that the client omitted stays hidden only while it still has its default.
        let is_hidden = !is_inserted
            && spelling.omitted.iter().any(|omitted| omitted == pointer)
            && shown.pointer(pointer) == DEFAULT_SPEC.pointer(pointer);
        if is_hidden && let Some((fields, name)) = parent_and_name(&mut shown, pointer) {
            fields.shift_remove(name);
        }
    }
    for pointer in RESOURCES {
        // The prefix test also covers a request that omitted the parent, `Resources`.
        let is_omitted = spelling.omitted.iter().any(|omitted| pointer.starts_with(omitted));
        if !is_omitted && let Some((fields, name)) = parent_and_name(&mut shown, pointer) {
            fields.entry(name).or_insert(json!({}));
        }
    }
    let container = &mut shown["TaskTemplate"]["ContainerSpec"];
    for (name, value) in spelling.container {
        let mut written = container.clone();
        written[name.as_str()] = value;
        // The spelling is stored as a text, so it could name any other field.
        if AMBIGUOUS.contains(&name.as_str()) && changes_nothing(&written, &spec.task.container) {
            *container = written;
        }
    }
    if let (Defaults::Inserted, Value::Object(fields)) = (defaults, container) {
        let grace_nanos = u64::try_from(STOP_GRACE_DEFAULT.as_nanos()).unwrap_or(u64::MAX);
        fields.entry("StopGracePeriod").or_insert(json!(grace_nanos));
        fields.entry("DNSConfig").or_insert(json!({}));
    }
    shown
}

/// The object that contains the field at a JSON pointer, and the name of this field.
fn parent_and_name<'a>(
    value: &'a mut Value,
    pointer: &'a str,
) -> Option<(&'a mut Map<String, Value>, &'a str)> {
    let (parent, name) = pointer.rsplit_once('/')?;
    Some((value.pointer_mut(parent)?.as_object_mut()?, name))
}

/// Whether an update with these settings would change nothing.
fn changes_nothing(written: &Value, stored: &types::ContainerSpec) -> bool {
    let mut updated = stored.clone();
    let decoded = convert::<ContainerSpec>(written.clone());
    decoded.is_ok_and(|update| update.apply(&mut updated).is_ok()) && updated == *stored
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    fn request() -> Value {
        let container = json!({
            "Image": "web:1", "Init": false, "Hosts": ["10.0.0.1 a b"], "Isolation": "default",
            "CapabilityAdd": ["NET_ADMIN", "chown"],
            "Healthcheck": {"Test": ["CMD", "true"], "Interval": 1_000_000_000},
        });
        json!({
            "Name": "web", "Labels": {}, "Mode": {"Replicated": {"Replicas": 1}},
            "TaskTemplate": {"ContainerSpec": container, "ForceUpdate": 0, "Runtime": "container"},
        })
    }

    fn created(request: &Value) -> StoredSpec {
        let wire = convert::<ServiceSpec>(request.clone()).unwrap();
        let mut spec = StoredSpec::default();
        wire.apply_as_written(request.as_object().unwrap(), &mut spec).unwrap();
        spec
    }

    #[test]
    fn answer_is_the_request() {
        assert_eq!(as_written(&created(&request()), Defaults::Omitted), request());
    }

    #[test]
    fn failure_ratio_keeps_its_digits() {
        let mut request = request();
        request["UpdateConfig"] = json!({"MaxFailureRatio": 0.1});
        let shown = as_written(&created(&request), Defaults::Omitted);
        assert_eq!(shown["UpdateConfig"]["MaxFailureRatio"], 0.1);
    }

    #[test]
    fn defaults_are_inserted_on_request() {
        let shown = as_written(&created(&request()), Defaults::Inserted);
        assert_eq!(shown["UpdateConfig"]["Parallelism"], 1);
        let container = &shown["TaskTemplate"]["ContainerSpec"];
        assert_eq!(container["StopGracePeriod"], 10_000_000_000_u64);
    }

    #[test]
    fn inserted_defaults_are_no_change() {
        let spec = created(&request());
        let answer = as_written(&spec, Defaults::Inserted);
        let mut updated = spec.clone();
        convert::<ServiceSpec>(answer).unwrap().apply(&mut updated).unwrap();
        assert_eq!(updated, spec);
    }

    #[test]
    fn spelling_never_hides_a_change() {
        let mut spec = created(&request());
        spec.update_config.parallelism = 5;
        Arc::make_mut(&mut spec.task).container.capability_add = ["ALL".into()].into();
        let shown = as_written(&spec, Defaults::Omitted);
        assert_eq!(shown["UpdateConfig"]["Parallelism"], 5);
        let container = &shown["TaskTemplate"]["ContainerSpec"];
        assert_eq!(container["CapabilityAdd"], json!(["ALL"]));
        // The unchanged field keeps its spelling, although the spec stores it as two entries.
        assert_eq!(container["Hosts"], json!(["10.0.0.1 a b"]));
    }
}
