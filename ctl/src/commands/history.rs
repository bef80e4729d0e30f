//! The parts that `service history` and `stack history` share.

use clap::Args;
use proto::control::ListDeploymentsRequest;
use proto::control::list_deployments_request::Of;
use tonic::Code;
use types::Timestamp;
use types::change_plan::{FieldChange, ObjectEffect, ObjectPlan};
use types::deployment::{DeploymentView, Outcome};
use types::id::SHORT_ID_LEN;

use crate::connection::connect::Connection;
use crate::error::Error;
use crate::output::format::{
    Column, Format, Row, hidden, is_default_table, json, print_objects, print_rows, row, shown,
};
use crate::output::{self, change_plan, human};

const COLUMNS: [Column; 6] = [
    shown("Number", "NUMBER"),
    shown("CreatedSince", "CREATED"),
    hidden("CreatedAt", "CREATED AT"),
    shown("User", "USER"),
    shown("Result", "RESULT"),
    shown("Summary", "SUMMARY"),
];

/// Maximum number of objects or fields in a summary.
const NAMES_MAX: usize = 4;

const IMAGE_FIELD: &str = "TaskTemplate.ContainerSpec.Image";

#[derive(Args, Debug)]
pub(crate) struct HistoryFlags {
    /// Show what the deployment with this number has changed
    #[arg(long, value_name = "NUMBER")]
    diff: Option<u64>,
    /// Format output as table, json or a Go template such as {{.Result}}
    #[arg(long)]
    format: Option<Format>,
}

impl HistoryFlags {
    /// Whether the output is the default table, and neither a diff nor a chosen format.
    pub(crate) fn is_table(&self) -> bool {
        self.diff.is_none() && is_default_table(self.format.as_ref())
    }

    pub(crate) async fn run(&self, connection: &Connection, subject: Of) -> Result<(), Error> {
        let is_service = matches!(subject, Of::Service(_));
        let views = deployments(connection, subject).await?;
        let format = self.format.as_ref();
        let Some(number) = self.diff else {
            let rows = deployment_rows(&views, is_service, Timestamp::now());
            return print_rows(&COLUMNS, rows, format);
        };
        let Some(view) = views.iter().find(|view| view.number == number) else {
            let numbers: Vec<String> = views.iter().map(|view| view.number.to_string()).collect();
            return Err(Error::Failed(format!(
                "deployment {number} is not in the history: valid numbers are {}",
                numbers.join(", ")
            )));
        };
        if format.is_some() {
            return print_objects(&[json(&view.changes)], format);
        }
        if view.changes.objects.is_empty() && view.changes.warnings.is_empty() {
            output::note(format!("the changes of deployment {number} were not recorded"));
        }
        Ok(output::write(&change_plan::objects_text(&view.changes))?)
    }
}

/// The last deployments, oldest first. Fails on a daemon without histories, which also protects
/// rollbacks: such a daemon would ignore the requested deployment number.
pub(crate) async fn deployments(
    connection: &Connection,
    subject: Of,
) -> Result<Vec<DeploymentView>, Error> {
    let request = ListDeploymentsRequest { of: Some(subject) };
    let response = match connection.control().list_deployments(request).await {
        // Every role may read histories, but an older daemon denies RPCs that it does not know.
        Err(status) if matches!(status.code(), Code::PermissionDenied | Code::Unimplemented) => {
            return Err(Error::Failed(format!(
                "the daemon provides no history ({}): check that it has the version of swarmctl",
                status.message()
            )));
        }
        response => response?,
    };
    Ok(response.deployments.into_iter().map(DeploymentView::try_from).collect::<Result<_, _>>()?)
}

fn deployment_rows(views: &[DeploymentView], is_service: bool, now: Timestamp) -> Vec<Row> {
    let current_number = views.last().map(|view| view.number);
    let rows = views.iter().map(|view| {
        let result = match view.outcome {
            Outcome::Succeeded => "succeeded",
            Outcome::Failed if view.is_rejected => "rolled back",
            Outcome::Failed => "failed",
            Outcome::Unfinished if Some(view.number) == current_number => "in progress",
            Outcome::Unfinished => "unfinished",
        };
        let created_at =
            if view.created_at.is_set() { view.created_at.to_string() } else { String::new() };
        let changes = summary(view, is_service);
        let values = [
            view.number.to_string(),
            human::ago(now, view.created_at),
            created_at,
            view.user.clone(),
            result.to_owned(),
            if view.trial.is_empty() { changes } else { format!("{changes} ({})", view.trial) },
        ];
        row(&COLUMNS, values.map(Into::into))
    });
    rows.collect()
}

/// Describes a deployment by its changed fields for a service, and its changed objects for a stack.
pub(crate) fn summary(view: &DeploymentView, is_service: bool) -> String {
    if view.is_automatic {
        return "automatic rollback".to_owned();
    }
    let objects = &view.changes.objects;
    match (view.restores, objects.first()) {
        (Some(number), _) => format!("rollback to {number}"),
        (None, Some(service)) if is_service => {
            // For a new service, or with a warning that the previous spec is unknown, all fields
            // look new. The summary then names only the image.
            let looks_new =
                service.effect != ObjectEffect::Update || !view.changes.warnings.is_empty();
            let is_shown = |change: &&FieldChange| !looks_new || change.field == IMAGE_FIELD;
            let fields = service.fields.iter().filter(is_shown);
            abbreviated_list(fields.map(describe_field).collect())
        }
        (None, _) => {
            // Services come first, because the list is truncated and they matter most.
            let mut objects: Vec<&ObjectPlan> = objects.iter().collect();
            objects.sort_by_key(|object| object.kind != "service");
            abbreviated_list(objects.into_iter().map(describe_object).collect())
        }
    }
}

/// Describes a change by the path of its field, without the common prefixes. An image change shows
/// the new image instead, with a short digest if the name is unchanged.
fn describe_field(change: &FieldChange) -> String {
    match &change.new {
        Some(image) if change.field == IMAGE_FIELD => {
            let (name, digest) = split_image(image);
            let old_name = change.old.as_deref().map(|old| split_image(old).0);
            match digest.get(..SHORT_ID_LEN) {
                Some(digits) if old_name == Some(name) => format!("image {name} ({digits})"),
                Some(_) | None => format!("image {name}"),
            }
        }
        _ => {
            let path = change.field.trim_start_matches("TaskTemplate.");
            path.trim_start_matches("ContainerSpec.").to_owned()
        }
    }
}

/// The name of an image, and the digits of its digest if it has one.
fn split_image(image: &str) -> (&str, &str) {
    let (name, digest) = image.split_once('@').unwrap_or((image, ""));
    (name, digest.trim_start_matches("sha256:"))
}

fn describe_object(object: &ObjectPlan) -> String {
    let sign = match object.effect {
        ObjectEffect::Create => '+',
        ObjectEffect::Remove => '-',
        ObjectEffect::Update | ObjectEffect::Keep => '~',
    };
    format!("{sign}{}", object.name)
}

/// Joins up to `NAMES_MAX` names, and counts the rest. Consecutive changes of a field count once.
fn abbreviated_list(mut names: Vec<String>) -> String {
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
    use super::*;

    #[test]
    fn digest_distinguishes_images_with_the_same_tag() {
        for (old, expected) in
            [("web:1@sha256:77", "image web:1 (0123456789ab)"), ("web:0@sha256:77", "image web:1")]
        {
            let change = FieldChange {
                field: IMAGE_FIELD.to_owned(),
                old: Some(old.to_owned()),
                new: Some("web:1@sha256:0123456789abcdef".to_owned()),
            };
            assert_eq!(describe_field(&change), expected);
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
                    field(IMAGE_FIELD, "web:2@sha256:5a"),
                    field("TaskTemplate.ContainerSpec.Env", "A=1"),
                    field("TaskTemplate.ContainerSpec.Env", "B=1"),
                ],
            });
            view
        };
        for (effect, restores, is_service, expected) in [
            (ObjectEffect::Create, None, true, "image web:2"),
            (ObjectEffect::Update, None, true, "image web:2, Env"),
            (ObjectEffect::Create, None, false, "+web"),
            (ObjectEffect::Update, Some(3), false, "rollback to 3"),
        ] {
            assert_eq!(summary(&view(effect, restores), is_service), expected);
        }
    }
}
