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
/// The optional fields that Docker inserts no default for.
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
    /// Like [`Self::apply`], but the spec also keeps the spelling of `request`, from which this was
    /// decoded.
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
    let mut names = pointer.split('/').skip(1);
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
    let with_defaults = defaults == Defaults::Inserted;
    let mut shown = json!(ServiceSpec::from(spec));
    let spelling: Spelling = serde_json::from_str(&spec.spelling.0).unwrap_or_default();
    for pointer in OPTIONAL {
        // A field that the client omitted stays hidden only while it still has its default.
        let is_omitted = spelling.omitted.iter().any(|omitted| omitted == pointer)
            && (!with_defaults || WITHOUT_DEFAULT.contains(&pointer))
            && shown.pointer(pointer) == DEFAULT_SPEC.pointer(pointer);
        if is_omitted
            && let Some((parent, name)) = pointer.rsplit_once('/')
            && let Some(Value::Object(fields)) = shown.pointer_mut(parent)
        {
            fields.shift_remove(name);
        }
    }
    for pointer in RESOURCES {
        // The prefix test also covers a request that omitted the parent, `Resources`.
        if spelling.omitted.iter().all(|omitted| !pointer.starts_with(omitted))
            && let Some((parent, name)) = pointer.rsplit_once('/')
            && let Some(Value::Object(fields)) = shown.pointer_mut(parent)
        {
            fields.entry(name).or_insert(json!({}));
        }
    }
    let container = &mut shown["TaskTemplate"]["ContainerSpec"];
    for (name, value) in spelling.container {
        let mut written = container.clone();
        written[name.as_str()] = value;
        if AMBIGUOUS.contains(&name.as_str()) && changes_nothing(&written, &spec.task.container) {
            *container = written;
        }
    }
    if with_defaults && let Value::Object(fields) = container {
        let grace = json!(STOP_GRACE_DEFAULT.as_secs() * 1_000_000_000);
        fields.entry("StopGracePeriod").or_insert(grace);
        fields.entry("DNSConfig").or_insert(json!({}));
    }
    shown
}

/// Whether an update with these settings would change nothing.
fn changes_nothing(written: &Value, stored: &types::ContainerSpec) -> bool {
    let mut updated = stored.clone();
    let written = convert::<ContainerSpec>(written.clone());
    written.is_ok_and(|written| written.apply(&mut updated).is_ok()) && updated == *stored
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
        // The unchanged field keeps its spelling: the spec has one line for each name.
        assert_eq!(container["Hosts"], json!(["10.0.0.1 a b"]));
    }
}
