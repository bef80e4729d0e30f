//! The parts that `service history` and `stack history` share.

mod summary;

use clap::Args;
use ctl_client::connection::connect::Connection;
use ctl_client::error::Error;
use ctl_client::output::format::{
    Column, Format, Row, hidden, is_default_table, is_for_people, json, print_objects, print_rows,
    row, shown,
};
use ctl_client::output::{self, change_plan, human};
use itertools::Itertools as _;
use proto::control::ListDeploymentsRequest;
use proto::control::list_deployments_request::Of;
use proto::events::WatchRequest;
use types::Timestamp;
use types::deployment::{DeploymentView, Outcome};

/// Limits the wait for the audit log, which lasts longer if this machine's clock is ahead.
const AUDIT_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(3);

const COLUMNS: [Column; 7] = [
    shown("Number", "NUMBER"),
    shown("CreatedSince", "CREATED"),
    hidden("CreatedAt", "CREATED AT"),
    shown("User", "USER"),
    shown("Result", "RESULT"),
    hidden("Commit", "COMMIT"),
    shown("Summary", "SUMMARY"),
];

#[derive(Args, Debug)]
pub(crate) struct HistoryFlags {
    /// Show what the deployment with this number has changed
    #[arg(long, value_name = "NUMBER")]
    diff: Option<u64>,
    /// With --diff, show the values of variables, commands and labels, which can be passwords
    #[arg(long, requires = "diff")]
    show_values: bool,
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
        let format = self.format.as_ref();
        let views = if self.diff.is_none() && is_for_people(format) {
            with_promotions(connection, subject).await?
        } else {
            deployments(connection, subject).await?
        };
        let Some(number) = self.diff else {
            let mut rows = deployment_rows(&views, is_service, Timestamp::now());
            if is_for_people(format) {
                for (row, view) in rows.iter_mut().zip(&views) {
                    row["User"] = report::events::user_name(&view.user).into();
                    let changes = report::changes::summary(view, is_service);
                    row["Summary"] = with_trial(changes, view).into();
                    if row["Result"] == "unfinished" {
                        row["Result"] = "replaced".into();
                    }
                }
            }
            let has_commits = views.iter().any(|view| view.commit.is_some());
            let columns = COLUMNS.map(|column| match column.name {
                "Commit" if has_commits => shown(column.name, column.header),
                _ => column,
            });
            return print_rows(&columns, rows, format);
        };
        let Some(view) = views.iter().find(|view| view.number == number) else {
            let numbers = views.iter().map(|view| view.number).join(", ");
            return Err(Error::Failed(format!(
                "deployment {number} is not in the history: valid numbers are {numbers}"
            )));
        };
        let mut changes = view.changes.clone();
        if !self.show_values {
            types::hidden::hide_values(&mut changes);
        }
        if format.is_some() {
            return print_objects(&[json(&changes)], format);
        }
        if changes.objects.is_empty() && changes.warnings.is_empty() {
            output::note(format!("the changes of deployment {number} were not recorded"));
        }
        Ok(output::write(&change_plan::objects_text(&changes))?)
    }
}

/// The last deployments, oldest first.
pub(crate) async fn deployments(
    connection: &Connection,
    subject: Of,
) -> Result<Vec<DeploymentView>, Error> {
    let request = ListDeploymentsRequest { of: Some(subject) };
    let response = connection.control().list_deployments(request).await?;
    Ok(response.deployments.into_iter().map(DeploymentView::try_from).collect::<Result<_, _>>()?)
}

/// The last deployments, with the users who have promoted them. Only the audit log knows these.
pub(crate) async fn with_promotions(
    connection: &Connection,
    subject: Of,
) -> Result<Vec<DeploymentView>, Error> {
    let mut views = deployments(connection, subject.clone()).await?;
    // Deployments only have users for those who may read the audit log.
    let Some(first) = views.iter().find(|view| !view.user.is_empty()) else { return Ok(views) };
    let request = WatchRequest {
        filters: vec!["type=audit".to_owned(), "label=request=Promote".to_owned()],
        since: first.created_at.0,
        until: Timestamp::now().0,
        ..WatchRequest::default()
    };
    let mut promotions = vec![];
    let reading = async {
        let mut batches = connection.events().watch_audit(request).await?;
        while let Some(batch) = batches.message().await? {
            for event in &batch.events {
                promotions.push(proto::convert::decode_event(event)?);
            }
        }
        Ok::<_, Error>(())
    };
    // The history is also useful without promotions, so an unreadable audit log is no error.
    drop(tokio::time::timeout(AUDIT_TIMEOUT, reading).await);
    // The subject can be an ID, but the changes of a service have its name.
    let service = views.iter().find_map(|view| view.changes.objects.first());
    promotions.retain(|event| match &subject {
        Of::Service(_) => service.is_some_and(|service| event.attribute("name") == service.name),
        Of::Stack(name) => event.attribute("stack") == name,
    });
    report::changes::add_promotions(&mut views, &promotions);
    Ok(views)
}

fn with_trial(changes: String, view: &DeploymentView) -> String {
    if view.trial.is_empty() { changes } else { format!("{changes} ({})", view.trial) }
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
        let values = [
            view.number.to_string(),
            human::ago(now, view.created_at),
            created_at,
            view.user.clone(),
            result.to_owned(),
            view.commit.as_ref().map(ToString::to_string).unwrap_or_default(),
            with_trial(summary::summary(view, is_service), view),
        ];
        row(&COLUMNS, values.map(Into::into))
    });
    rows.collect()
}
