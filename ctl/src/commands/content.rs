//! Code that `secret` and `config` share. A "content" is a secret or a config. Each change of its
//! data adds a numbered version.

pub(crate) mod commands;
pub(crate) mod reference;

use std::collections::BTreeSet;
use std::io::{IsTerminal as _, Read as _};
use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use clap::Args;
use ctl_client::connection::connect::Connection;
use ctl_client::error::Error;
use ctl_client::output;
use ctl_client::output::format::{
    self, Column, Format, Row, hidden, labels, print_objects, row, shown,
};
use ctl_client::output::{human, natural};
use itertools::Itertools as _;
use proto::control::ServiceSelection;
use serde_json::{Value, json};
use types::dependency::DependencyCondition;
use types::deployment::Stage;
use types::secret::{Content, ContentId, ContentSpec};
use types::update::UpdateState;
use types::{Labels, Service, Timestamp};

use self::commands::ContentKind;
use crate::commands::service::{Operation, WaitFlags};

/// Maximum number of bytes to read from a file. It exceeds the size limit of the cluster, so that a
/// manager rejects a larger file instead of storing it truncated.
const FILE_BYTES_MAX: u64 = 2 << 20;

const COLUMNS: [Column; 8] = [
    shown("ID", "ID"),
    shown("Name", "NAME"),
    shown("Driver", "DRIVER"),
    shown("Version", "VERSION"),
    shown("CreatedAt", "CREATED"),
    shown("UpdatedAt", "UPDATED"),
    hidden("Labels", "LABELS"),
    hidden("Versions", "VERSIONS"),
];

/// Selects the services that an update of a secret or config restarts.
#[derive(Args, Debug)]
struct RestartFlags {
    /// Do not restart services. They keep the current version until an update with --service
    #[arg(long, requires = "file", conflicts_with = "services")]
    no_restart: bool,
    /// Only restart this service, without FILE to change it to the newest version (repeatable)
    #[arg(long = "service", id = "services", value_name = "SERVICE")]
    services: Vec<String>,
    /// Do not prompt for confirmation
    #[arg(short, long)]
    yes: bool,
}

impl RestartFlags {
    fn has_services(&self) -> bool {
        !self.services.is_empty()
    }

    /// The services to restart. `None` means all that use the content, and an empty list none.
    fn selection(&self) -> Option<ServiceSelection> {
        let is_limited = self.no_restart || self.has_services();
        is_limited.then(|| ServiceSelection { keys: self.services.clone() })
    }

    /// The selected services that use the content, and whose update has not ended.
    async fn unfinished(
        &self,
        connection: &Connection,
        id: ContentId,
    ) -> Result<Vec<Service>, Error> {
        if self.no_restart {
            return Ok(vec![]);
        }
        let names = restarted_by(connection, id, &self.services).await?;
        let services = connection.list_services().await?.into_iter().map(|view| view.service);
        Ok(Vec::from_iter(services.filter(|service| {
            names.contains(&service.spec.name)
                && service.update_state() == Some(UpdateState::Updating)
        })))
    }

    /// Lists the services that an update restarts, and prompts on a terminal. False if declined.
    async fn confirm(&self, connection: &Connection, id: ContentId) -> Result<bool, Error> {
        if self.no_restart {
            return Ok(true);
        }
        let names = restarted_by(connection, id, &self.services).await?;
        if names.is_empty() {
            return Ok(true);
        }
        let exception = if self.has_services() {
            " A service that already has this version keeps its tasks."
        } else {
            ""
        };
        let warning = format!("This will restart the tasks of: {}.{exception}", names.join(", "));
        if self.yes || !std::io::stdin().is_terminal() {
            output::note(warning);
            return Ok(true);
        }
        output::confirm(&warning).await
    }
}

/// Names of the services that a new version of a secret or config restarts, among the `selected`
/// ones if there are any. A job only runs again if another service waits for its completion.
pub(crate) async fn restarted_by(
    connection: &Connection,
    id: ContentId,
    selected: &[String],
) -> Result<Vec<String>, Error> {
    let views = connection.list_services().await?;
    let awaited: BTreeSet<&String> = views
        .iter()
        .flat_map(|view| &view.service.spec.depends_on)
        .filter(|dependency| dependency.condition == DependencyCondition::Completed)
        .map(|dependency| &dependency.service)
        .collect();
    let mut names = selected.to_vec();
    for view in &views {
        let spec = &view.service.spec;
        if spec.mode.is_job() && !(view.service.is_migration() && awaited.contains(&spec.name)) {
            names.retain(|name| *name != spec.name);
        } else if selected.is_empty() && spec.task.container.contents().any(|used| used.id == id) {
            names.push(spec.name.clone());
        }
    }
    names.sort_by(|left, right| natural::order(left, right));
    Ok(names)
}

/// Parses `--template-driver`. Returns true if the content is a template.
pub(crate) fn template_driver(text: &str) -> Result<bool, String> {
    match text {
        "golang" => Ok(true),
        "" => Ok(false),
        other => Err(format!("unknown template driver {other:?}: use golang")),
    }
}

/// Reads a file, or standard input for `-`.
pub(crate) fn read(path: &Path) -> Result<Vec<u8>, Error> {
    let mut data = vec![];
    let read = if path == Path::new("-") {
        std::io::stdin().take(FILE_BYTES_MAX).read_to_end(&mut data)
    } else {
        let file = std::fs::File::open(path);
        file.and_then(|file| file.take(FILE_BYTES_MAX).read_to_end(&mut data))
    };
    read.map_err(Error::at(path))?;
    Ok(data)
}

pub(crate) async fn inspect_json<Id: ContentKind>(
    connection: &Connection,
    key: &str,
) -> Result<Value, Error> {
    Ok(docker_json(&Id::get(connection, key).await?))
}

/// The object in the format of Docker's API, with its versions. Includes the data of configs.
fn docker_json<Id: ContentKind>(content: &Content<Id>) -> Value {
    let mut spec = format::json(&content.spec);
    reshape_for_docker(&mut spec, content.spec.templated);
    if let ContentId::Config(_) = content.id.into() {
        let newest = content.versions.last().map(|newest| newest.data.bytes());
        spec["Data"] = STANDARD.encode(newest.unwrap_or_default()).into();
    }
    let versions = content.versions.iter().map(
        |version| json!({ "Number": version.number, "CreatedAt": version.created_at.to_string() }),
    );
    json!({
        "ID": content.id.to_string(),
        // Docker's `Version` is the store index of the last change, not a version of the data.
        "Version": format::json(content.meta.version),
        "CreatedAt": content.meta.created_at.to_string(),
        "UpdatedAt": content.meta.updated_at.to_string(),
        "Spec": spec,
        "Versions": versions.collect::<Vec<_>>(),
    })
}

/// A secret or config in a human-friendly format. Includes the data of configs.
fn pretty<Id: ContentKind>(content: &Content<Id>) -> String {
    let spec = &content.spec;
    let mut text = String::new();
    let mut add_line = |line: String| output::push_line(&mut text, line);
    add_line(format!("ID:\t\t\t{}", content.id));
    add_line(format!("Name:\t\t\t{}", spec.name));
    if !spec.labels.is_empty() {
        add_line("Labels:".to_owned());
    }
    for (key, value) in &spec.labels {
        add_line(format!(" - {key}={value}"));
    }
    if let Some(name) = driver_name(spec) {
        add_line(format!("Driver:\t\t\t{name}"));
    }
    add_line(format!("Created at:\t\t{}", content.meta.created_at));
    add_line(format!("Updated at:\t\t{}", content.meta.updated_at));
    if !content.versions.is_empty() {
        add_line("Versions:".to_owned());
    }
    for version in &content.versions {
        add_line(format!(" {}\t\t\t{}", version.number, version.created_at));
    }
    // The managers omit the data of secrets.
    if let Some(newest) = content.versions.last().filter(|version| !version.data.is_empty()) {
        let data = String::from_utf8_lossy(newest.data.bytes());
        text.push_str(&format!("Data:\n{data}\n"));
    }
    text
}

fn driver_name(spec: &ContentSpec) -> Option<&str> {
    spec.driver.as_ref().map(|driver| &*driver.name).filter(|name| !name.is_empty())
}

/// Prints secrets or configs in a human-friendly format or as objects.
fn show<Id: ContentKind>(
    contents: &[Content<Id>],
    is_pretty: bool,
    format: Option<&Format>,
) -> Result<(), Error> {
    if is_pretty {
        return Ok(output::write(&contents.iter().map(pretty).join("\n"))?);
    }
    let objects: Vec<_> = contents.iter().map(docker_json).collect();
    print_objects(&objects, format)
}

/// Rows for secrets or configs, sorted by name.
fn rows<Id: ContentKind>(mut contents: Vec<Content<Id>>, now: Timestamp) -> Vec<Row> {
    contents.sort_by(|left, right| natural::order(&left.spec.name, &right.spec.name));
    let to_row = |content: &Content<Id>| {
        let cells = [
            content.id.to_string().into(),
            content.spec.name.as_str().into(),
            driver_name(&content.spec).unwrap_or_default().into(),
            content.newest().into(),
            human::ago(now, content.meta.created_at).into(),
            human::ago(now, content.meta.updated_at).into(),
            labels(&content.spec.labels),
            content.versions.iter().map(|version| version.number).join(",").into(),
        ];
        row(&COLUMNS, cells)
    };
    contents.iter().map(to_row).collect()
}

/// Removes and adds labels. Fails if a label to remove does not exist.
fn change_labels(
    labels: &mut Labels,
    removed: &[String],
    added: &[(String, String)],
) -> Result<(), Error> {
    for key in removed {
        if labels.remove(key).is_none() {
            return Err(Error::Usage(format!("label {key:?} does not exist")));
        }
    }
    labels.extend(added.iter().cloned());
    Ok(())
}

/// Waits for the services that use the new version.
async fn wait_for_services(
    connection: &Connection,
    wait: WaitFlags,
    mut services: Vec<Service>,
) -> Result<(), Error> {
    services.sort_by_key(|service| (service.stage().is_held(), !service.is_migration()));
    let mut errors = vec![];
    for service in services {
        let operation = match service.update_state() {
            Some(UpdateState::RollbackStarted) => Operation::Rollback,
            _ => Operation::Update,
        };
        if service.is_paused() {
            let name = &service.spec.name;
            output::note(format!(
                "warning: the update of service {name} stays paused; its tasks receive the new version one after the other"
            ));
        } else if let Err(error) = wait.wait(connection, &service, operation).await {
            let has_failed = matches!(error, Error::Failed(_));
            errors.push(error);
            if service.is_migration() && service.stage() == Stage::Waiting {
                errors.extend(has_failed.then(|| Error::Advice(format!(
                    "The services that wait for {} keep their version until it succeeds. Repair the \
                     cause and repeat this command. If the content needs no migration, select only \
                     these services with --service.",
                    service.spec.name
                ))));
                break;
            }
        }
    }
    Error::join(errors)
}

/// Replaces the field `Templated` by Docker's object `Templating`, and removes a null `Driver`.
fn reshape_for_docker(spec: &mut Value, is_templated: bool) {
    if let Value::Object(fields) = spec {
        fields.shift_remove("Templated");
        if is_templated {
            fields.insert("Templating".to_owned(), json!({ "Name": "golang" }));
        }
        if fields.get("Driver").is_some_and(Value::is_null) {
            fields.shift_remove("Driver");
        }
    }
}

#[cfg(test)]
mod tests {
    use types::secret::ContentVersion;
    use types::{Meta, Secret, SecretBytes, SecretId, SecretSpec};

    use super::*;

    #[test]
    fn labels_are_added_and_only_existing_ones_removed() {
        let mut labels = Labels::from([("a".to_owned(), "1".to_owned())]);
        let added = [("b".to_owned(), "2".to_owned())];
        change_labels(&mut labels, &["a".to_owned()], &added).unwrap();
        assert_eq!(labels.keys().collect::<Vec<_>>(), ["b"]);
        assert!(change_labels(&mut labels, &["a".to_owned()], &[]).is_err());
    }

    #[test]
    fn secret_object_has_versions_without_content() {
        let version =
            ContentVersion { number: 3, created_at: Timestamp(0), data: SecretBytes::default() };
        let secret = Secret {
            id: SecretId::from_number(1),
            meta: Meta::default(),
            spec: SecretSpec { name: "db".into(), templated: true, ..SecretSpec::default() },
            versions: vec![version],
        };
        let object = docker_json(&secret);
        assert_eq!(object["Spec"]["Name"], "db");
        assert_eq!(object["Spec"]["Templating"]["Name"], "golang");
        assert_eq!(object["Versions"][0]["Number"], 3);
        assert!(object["Spec"].get("Data").is_none());
        assert!(!pretty(&secret).contains("Data"));
    }
}
