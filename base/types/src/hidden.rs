//! Services, tasks and containers as a reader sees them: without the values of variables, the words
//! of commands and the options of drivers, any of which can be a password.

mod plan;

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::Value;

pub use self::plan::hide_values;
use crate::service::labels::BACKUP_COMMAND;
use crate::task::HIDDEN;
use crate::{Labels, Service, ServiceSpec, Task, TaskSpec, TaskState};

impl Service {
    pub fn hide_values(&mut self) {
        for spec in [&mut self.spec].into_iter().chain(&mut self.previous_spec) {
            if let Some(status) = &mut self.update_status {
                status.message = spec.task.without_values(&status.message);
            }
            spec.hide_values();
        }
        if let Some(deployment) = &mut self.deployment {
            deployment.changes = crate::SecretBytes::default();
        }
    }
}

impl ServiceSpec {
    fn hide_values(&mut self) {
        Arc::make_mut(&mut self.task).hide_values();
        hide_labels(&mut self.labels);
        // It can have a second copy of the mounts.
        self.spelling.0.clear();
    }
}

impl Task {
    pub fn hide_values(&mut self) {
        self.status.err = self.spec.shown_error(self.status.state, &self.status.err);
        Arc::make_mut(&mut self.spec).hide_values();
        hide_labels(&mut self.service_labels);
    }
}

impl TaskSpec {
    /// The error of a task in this state, without its values. Only errors of nodes quote them.
    #[must_use]
    pub fn shown_error(&self, state: TaskState, error: &str) -> String {
        if state > TaskState::Assigned { self.without_values(error) } else { error.to_owned() }
    }

    fn hide_values(&mut self) {
        let container = &mut self.container;
        container.env.iter_mut().for_each(hide_variable);
        hide_words(&mut container.command, 0);
        hide_words(&mut container.args, 0);
        // The first word is the kind of the check, such as `CMD`.
        container.healthcheck.iter_mut().for_each(|check| hide_words(&mut check.test, 1));
        let of_volumes =
            container.mounts.iter_mut().map(|mount| &mut mount.volume.driver_config.options);
        let of_logs = self.log_driver.iter_mut().map(|driver| &mut driver.options);
        of_volumes.chain(of_logs).for_each(hide_options);
    }
}

/// Hides the values in Docker's description of a container, an image or a volume.
pub fn hide_in_document(document: &mut Value) {
    fn edit<T: serde::Serialize + serde::de::DeserializeOwned>(
        document: &mut Value,
        pointer: &str,
        hide: impl FnOnce(&mut T),
    ) {
        let Some(field) = document.pointer_mut(pointer).filter(|field| !field.is_null()) else {
            return;
        };
        // A field of an unexpected type is dropped.
        if let Ok(mut value) = serde_json::from_value(field.take()) {
            hide(&mut value);
            *field = serde_json::json!(value);
        }
    }
    for config in ["/Config", "/ContainerConfig"] {
        let hide_all = |variables: &mut Vec<String>| variables.iter_mut().for_each(hide_variable);
        edit(document, &format!("{config}/Env"), hide_all);
        for (field, kept) in [("Cmd", 0), ("Entrypoint", 0), ("Healthcheck/Test", 1)] {
            edit(document, &format!("{config}/{field}"), |words| hide_words(words, kept));
        }
    }
    edit(document, "/Args", |words| hide_words(words, 0));
    // The error can quote the command.
    for pointer in ["/Path", "/State/Error"] {
        edit(document, pointer, |text| hide_from(text, 0));
    }
    for pointer in ["/Options", "/HostConfig/LogConfig/Config"] {
        edit(document, pointer, hide_options);
    }
    edit(document, "/HostConfig/Mounts", |mounts: &mut Vec<Value>| {
        for mount in mounts {
            edit(mount, "/VolumeOptions/DriverConfig/Options", hide_options);
        }
    });
}

fn hide_from(text: &mut String, start: usize) {
    if start < text.len() {
        text.replace_range(start.., HIDDEN);
    }
}

fn hide_variable(pair: &mut String) {
    if let Some(index) = pair.find('=') {
        hide_from(pair, index + 1);
    }
}

/// One word stands for all after the `kept` ones. An empty word, which removes an entrypoint, stays.
fn hide_words(words: &mut Vec<String>, kept: usize) {
    if words.iter().skip(kept).any(|word| !word.is_empty()) {
        words.splice(kept.., [HIDDEN.to_owned()]);
    }
}

fn hide_labels(labels: &mut Labels) {
    labels.get_mut(BACKUP_COMMAND).into_iter().for_each(|command| hide_from(command, 0));
}

/// The options that tell the kind and the place of a volume stay.
fn hide_options(options: &mut BTreeMap<String, String>) {
    for (key, value) in options {
        match key.as_str() {
            "type" | "device" => {}
            "o" => {
                // A password can contain commas, so nothing stays after the first value.
                hide_variable(value);
            }
            _ => hide_from(value, 0),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn document_keeps_names_and_loses_values() {
        let document = |word: &str, options: &str| {
            let mount = json!({"VolumeOptions": {"DriverConfig": {"Options": {"o": options}}}});
            json!({
                "Path": word,
                "Args": [word],
                "State": {"Error": word},
                "Config": {
                    "Env": [format!("A={word}"), "EMPTY=", "UNSET"],
                    "Cmd": [word],
                    "Entrypoint": null,
                    "Healthcheck": {"Test": ["CMD", word]},
                    "Labels": {"a": "public"},
                },
                "HostConfig": {"LogConfig": {"Config": {"token": word}}, "Mounts": [mount, {}]},
                "Options": {"type": "cifs", "o": options},
            })
        };
        let mut shown = document("hunter2", "ro,user=a,password=hunter,2");
        hide_in_document(&mut shown);
        assert_eq!(shown, document(HIDDEN, "ro,user=(hidden)"));
    }
}
