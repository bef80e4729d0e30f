//! Images in Docker's answers: lists, inspection, history and removal.

use serde::Serialize;
use serde_json::{Value, json};
use types::image::Reference;
use types::{Labels, Timestamp};
use worker_api::images::{HistoryEntry, ImageDetails, ListedImage, Origin, Removed};

use super::{null_if_empty, time};
use crate::version::Version;

#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct Summary {
    id: String,
    parent_id: String,
    repo_tags: Vec<String>,
    repo_digests: Vec<String>,
    /// In seconds since 1970.
    created: u64,
    size: u64,
    virtual_size: u64,
    /// Bytes in layers that other images use too; -1 if the client has not requested this.
    shared_size: i64,
    containers: usize,
    labels: Option<Labels>,
}

impl Summary {
    pub(crate) fn new(listed: ListedImage, shared_bytes: Option<u64>, version: Version) -> Self {
        let image = listed.image;
        let mut repo_tags = reference_texts(&image.names);
        let mut repo_digests = reference_texts(&image.repo_digests);
        // Before API 1.43, a dangling image has these placeholders instead of empty lists.
        if repo_tags.is_empty() && repo_digests.is_empty() && version < Version(43) {
            repo_tags.push("<none>:<none>".to_owned());
            repo_digests.push("<none>@<none>".to_owned());
        }
        Self {
            id: image.id.to_string(),
            parent_id: parent_id(listed.origin),
            repo_tags,
            repo_digests,
            created: unix_seconds(image.created),
            size: image.size_bytes,
            virtual_size: image.size_bytes,
            shared_size: shared_bytes.map_or(-1, u64::cast_signed),
            containers: listed.containers,
            labels: Some(listed.labels).filter(|labels| !labels.is_empty()),
        }
    }
}

/// The inspection of an image, with the empty fields that older scripts read. `origin` has its
/// parent and the time of its latest tag.
pub(crate) fn inspection(details: &ImageDetails, comment: &str, origin: Origin) -> Value {
    let mut image = json!(details);
    let config_defaults = json!({
        "User": "", "WorkingDir": "", "Env": null, "Cmd": null, "Entrypoint": null, "Volumes": null,
        "OnBuild": null, "Labels": null,
    });
    add_missing(&mut image["Config"], config_defaults);
    // Docker omits the settings of a health check that are zero.
    if let Some(Value::Object(check)) = image["Config"].get_mut("Healthcheck") {
        check.retain(|_, value| *value != 0);
    }
    let further_fields = json!({
        "Parent": parent_id(origin),
        "Comment": comment,
        "DockerVersion": "",
        "VirtualSize": details.size_bytes,
        "GraphDriver": {"Name": "overlayfs", "Data": null},
        "Metadata": {"LastTagTime": Time(origin.tagged_at)},
    });
    add_missing(&mut image, further_fields);
    image
}

/// Lets `json!` write a time as Go does, in RFC 3339 form.
#[derive(Serialize)]
struct Time(#[serde(serialize_with = "time")] Timestamp);

fn parent_id(origin: Origin) -> String {
    origin.parent.map_or_else(String::new, |id| id.to_string())
}

/// Adds the fields of `defaults` that `object` lacks. Does nothing unless both are JSON objects.
fn add_missing(object: &mut Value, defaults: Value) {
    if let (Value::Object(object), Value::Object(defaults)) = (object, defaults) {
        for (key, value) in defaults {
            object.entry(key).or_insert(value);
        }
    }
}

/// A step in the creation of an image.
#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct HistoryItem {
    id: String,
    created: u64,
    created_by: String,
    #[serde(serialize_with = "null_if_empty")]
    tags: Vec<String>,
    size: u64,
    comment: String,
}

/// The steps of an image, newest first. Only the newest has an ID and tags.
pub(crate) fn history(image: &ImageDetails, entries: Vec<HistoryEntry>) -> Vec<HistoryItem> {
    let mut items: Vec<_> = entries
        .into_iter()
        .rev()
        .map(|entry| HistoryItem {
            id: "<missing>".to_owned(),
            created: unix_seconds(entry.created),
            created_by: entry.created_by,
            tags: vec![],
            size: entry.size_bytes,
            comment: entry.comment,
        })
        .collect();
    if let Some(newest) = items.first_mut() {
        newest.id = image.id.to_string();
        newest.tags = reference_texts(&image.names);
    }
    items
}

#[derive(Debug, Serialize)]
pub(crate) enum Removal {
    Untagged(String),
    Deleted(String),
}

pub(crate) fn removals(removed: &Removed) -> Vec<Removal> {
    let untagged = reference_texts(&removed.untagged).into_iter().map(Removal::Untagged);
    let deleted = removed.deleted.iter().map(ToString::to_string);
    untagged.chain(deleted.map(Removal::Deleted)).collect()
}

fn reference_texts(names: &[Reference]) -> Vec<String> {
    names.iter().map(Reference::to_string).collect()
}

fn unix_seconds(at: Timestamp) -> u64 {
    at.since(Timestamp::default()).as_secs()
}
