//! Removes the values that can be passwords from a plan, which often ends in the log of a pipeline.
//!
//! These are the values of variables, commands, health checks, labels and the options of drivers.
//! All of them are hidden, because the swarm does not know into which of them a Compose file has put
//! a variable, and a CI system cannot mask a password that it no longer has.

use serde_json::Value;

use crate::ChangePlan;
use crate::service::labels::BACKUP_COMMAND;
use crate::task::HIDDEN;

/// Replaces each such value by [`HIDDEN`]. Variables keep their names, and empty values stay.
pub fn hide_values(plan: &mut ChangePlan) {
    // The labels of a node come from no file, and explain where its tasks go.
    let objects = plan.objects.iter_mut().filter(|object| !object.is_node());
    for change in objects.flat_map(|object| &mut object.fields) {
        for text in [&mut change.old, &mut change.new].into_iter().flatten() {
            // The text is a plain value, or JSON for a list or an object.
            match (content(&change.field), serde_json::from_str(text)) {
                (Content::Command | Content::Other, Ok(json @ Value::Object(_)))
                | (
                    Content::Command | Content::Other | Content::Variable,
                    Ok(json @ Value::Array(_)),
                ) => {
                    let mut hidden = json.clone();
                    hide_in_json(&change.field, &mut hidden);
                    if hidden != json {
                        *text = hidden.as_str().map_or_else(|| hidden.to_string(), str::to_owned);
                    }
                }
                _ => hide_in_text(&change.field, text),
            }
        }
    }
}

enum Content {
    /// `NAME=value`, or a list of these.
    Variable,
    /// A list of words.
    Command,
    /// The value of a label or an option.
    Text,
    /// It is public, but its fields may not be.
    Other,
}

/// The content of a path in Docker's JSON.
fn content(path: &str) -> Content {
    // The keys of these maps are the user's own, so the first map in the path decides.
    let mut parent = "";
    let mut rest = path;
    while let Some((word, key)) = rest.split_once('.') {
        match (parent, word) {
            (_, "Labels") if is_setting(key) => return Content::Other,
            (_, "Labels") | ("Driver" | "DriverConfig" | "LogDriver", "Options") => {
                return Content::Text;
            }
            _ => {}
        }
        parent = word;
        rest = key;
    }
    match rest {
        "Env" => Content::Variable,
        "Args" | "Command" | "Test" => Content::Command,
        _ => Content::Other,
    }
}

/// Whether a label is a setting of the swarm, such as a route, and not a text of the user.
fn is_setting(label: &str) -> bool {
    label != BACKUP_COMMAND
        && ["swarm.", "com.docker.stack."].iter().any(|prefix| label.starts_with(prefix))
}

fn hide_in_json(path: &str, json: &mut Value) {
    match (content(path), &mut *json) {
        // `NONE` turns a health check off.
        (Content::Command, Value::Array(words)) if words.is_empty() || *words == ["NONE"] => {}
        (Content::Command, Value::Array(_)) => *json = HIDDEN.into(),
        (_, Value::Array(items)) => items.iter_mut().for_each(|item| hide_in_json(path, item)),
        (_, Value::Object(fields)) => {
            for (key, field) in fields {
                hide_in_json(&format!("{path}.{key}"), field);
            }
        }
        (_, Value::String(text)) => hide_in_text(path, text),
        (_, Value::Null | Value::Bool(_) | Value::Number(_)) => {}
    }
}

fn hide_in_text(path: &str, text: &mut String) {
    let start = match content(path) {
        Content::Variable => text.find('=').map(|index| index + 1),
        Content::Command | Content::Text => Some(0),
        Content::Other => None,
    };
    if let Some(start) = start.filter(|start| *start < text.len()) {
        text.replace_range(start.., HIDDEN);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::change_plan::{ObjectPlan, differences};

    fn hidden_plan(kind: &str, old: &Value, new: &Value) -> ChangePlan {
        let fields = differences(old, new);
        let object = ObjectPlan { kind: kind.to_owned(), fields, ..ObjectPlan::default() };
        let mut plan = ChangePlan { objects: vec![object], ..ChangePlan::default() };
        hide_values(&mut plan);
        plan
    }

    /// A service with the password in each place that a Compose file can fill with one.
    fn service(password: &str, mounts: &[&str]) -> Value {
        let volume = json!({
            "Labels": {"a": password},
            "DriverConfig": {"Options": {"o": format!("password={password}")}},
        });
        let mount = |target: &&str| json!({"Target": target, "VolumeOptions": volume});
        json!({
            "Labels": {"auth": password, "json": format!("[\"{password}\"]"), BACKUP_COMMAND: password},
            "TaskTemplate": {
                "ContainerSpec": {
                    "Env": [format!("A={password}"), format!("B=x={password}")],
                    "Command": [password],
                    "Args": ["--password", password],
                    "Labels": {"my.Env": password},
                    "Healthcheck": {"Test": ["CMD", password]},
                    "Mounts": mounts.iter().map(mount).collect::<Vec<_>>(),
                },
                "LogDriver": {"Options": {"token": password}},
            },
        })
    }

    #[test]
    fn no_change_of_a_service_shows_a_password() {
        let mut reordered = service("hunter1", &["/a"]);
        reordered["TaskTemplate"]["ContainerSpec"]["Env"].as_array_mut().unwrap().reverse();
        let specs = [
            json!({}),
            service("hunter1", &["/a"]),
            service("hunter2", &["/a"]),
            service("hunter3", &["/b", "/c"]),
            reordered,
        ];
        for old in &specs {
            for new in &specs {
                let plan = hidden_plan("service", old, new);
                assert_eq!(plan.objects[0].fields.len(), differences(old, new).len());
                let text = serde_json::to_string(&plan).unwrap();
                assert!(!text.contains("hunter"), "{text}");
            }
        }
    }

    #[test]
    fn names_settings_and_empty_values_stay() {
        let spec = |variables: &[&str], value: &str| {
            let container = json!({"Env": variables, "Args": [value], "User": value});
            json!({"Labels": {"swarm.route": value}, "TaskTemplate": {"ContainerSpec": container}})
        };
        let new_values = |plan: ChangePlan| {
            let changes = plan.objects.into_iter().flat_map(|object| object.fields);
            let mut values = Vec::from_iter(changes.filter_map(|change| change.new));
            values.sort();
            values
        };
        let old = spec(&["A=1", "B=1"], "a");
        let new = spec(&["A=2", "B=", "C=1"], "b");
        let expected = ["(hidden)", "A=(hidden)", "B=", "C=(hidden)", "b", "b"];
        assert_eq!(new_values(hidden_plan("service", &old, &new)), expected);
        let labeled = json!({"Labels": {"zone": "a"}});
        assert_eq!(new_values(hidden_plan("node", &json!({}), &labeled)), ["a"]);
    }
}
