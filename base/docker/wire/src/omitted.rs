//! Serializers that omit blank fields, like `omitempty` in Docker's Go types. Our domain types
//! serialize all their fields, but clients treat a field that they did not send as a change. Inner
//! objects are processed first, so that those that become empty are omitted too.

use serde::{Serialize, Serializer};
use serde_json::{Value, json};
use types::resources::ResourceRequirements;
use types::update::UpdateConfig;
use types::volume::VolumeOptions;

/// The JSON pointer to a whole value.
const ROOT: &str = "";

/// Whether a value is the one that Go gives a field that is not set, or an empty object.
#[must_use]
pub fn is_blank(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Bool(is_set) => !is_set,
        Value::Number(number) => number.as_f64() == Some(0.0),
        Value::String(text) => text.is_empty(),
        Value::Array(values) => values.is_empty(),
        Value::Object(fields) => fields.is_empty(),
    }
}

/// Removes the blank fields of the object at a JSON pointer.
pub(crate) fn omit_blank(value: &mut Value, pointer: &str) {
    omit_blank_except(value, pointer, &[]);
}

/// Like [`omit_blank`], but the fields in `kept` are only removed if they are `null`.
fn omit_blank_except(value: &mut Value, pointer: &str, kept: &[&str]) {
    if let Some(Value::Object(fields)) = value.pointer_mut(pointer) {
        fields.retain(|name, field| {
            !is_blank(field) || (kept.contains(&name.as_str()) && !field.is_null())
        });
    }
}

/// Serializes an object without its blank top-level fields.
pub(crate) fn compact<T: Serialize, S: Serializer>(
    object: &T,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    let mut shown = json!(object);
    omit_blank(&mut shown, ROOT);
    shown.serialize(serializer)
}

pub(crate) fn volume_options<S: Serializer>(
    options: &Option<VolumeOptions>,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    let mut shown = json!(options);
    omit_blank(&mut shown, "/DriverConfig");
    omit_blank(&mut shown, ROOT);
    shown.serialize(serializer)
}

pub(crate) fn resources<S: Serializer>(
    resources: &Option<ResourceRequirements>,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    let mut shown = json!(resources);
    for part in ["/Limits", "/Reservations", "/CPU", "/BlockIO"] {
        omit_blank(&mut shown, part);
    }
    // For these two fields, zero is a setting that differs from the default.
    omit_blank_except(&mut shown, ROOT, &["SwapBytes", "MemorySwappiness"]);
    shown.serialize(serializer)
}

pub(crate) fn update_config<S: Serializer>(
    config: &Option<UpdateConfig>,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    let mut shown = json!(config);
    if let Some(config) = config {
        // serde_json widens the `f32` to `f64`, which would turn 0.1 into 0.10000000149. Parsing
        // only fails for NaN and infinity.
        let ratio = config.max_failure_ratio.to_string().parse();
        shown["MaxFailureRatio"] = ratio.map_or_else(|_| json!(0), Value::Number);
    }
    // These stay even if they are zero: an update without them would get the defaults.
    omit_blank_except(&mut shown, ROOT, &["Parallelism", "Monitor", "MaxFailureRatio"]);
    shown.serialize(serializer)
}

pub(crate) fn job_status<T: Serialize, S: Serializer>(
    status: &T,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    let mut shown = json!(status);
    omit_blank(&mut shown, "/JobIteration");
    shown.serialize(serializer)
}

pub(crate) fn endpoint<T: Serialize, S: Serializer>(
    endpoint: &T,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    compact_endpoint(endpoint).serialize(serializer)
}

/// The endpoint of a service, or its spec, without blank fields. The default `Affinity` is omitted
/// too, because Docker lacks that field.
pub(crate) fn compact_endpoint(endpoint: &impl Serialize) -> Value {
    let mut shown = json!(endpoint);
    for pointer in ["/Spec", ROOT] {
        if let Some(Value::Object(fields)) = shown.pointer_mut(pointer) {
            fields.retain(|name, value| !(name == "Affinity" && *value == "none"));
            let ports = fields.get_mut("Ports").and_then(Value::as_array_mut);
            for port in ports.into_iter().flatten() {
                omit_blank(port, ROOT);
            }
        }
        omit_blank(&mut shown, pointer);
    }
    shown
}
