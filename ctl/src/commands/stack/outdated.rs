//! `swarmctl stack outdated`

use clap::{Arg, Args};
use ctl_client::connection::connect::{Connection, Host};
use ctl_client::credentials::credentials;
use ctl_client::error::Error;
use ctl_client::objections::StopAnyway;
use ctl_client::output::change_plan::PlanFlags;
use ctl_client::output::format::{Column, Format, Row, is_default_table, print_rows, row, shown};
use ctl_client::output::natural;
use futures::StreamExt as _;
use itertools::Itertools as _;
use proto::control::ListOutdatedImagesRequest;
use proto::control::outdated_image::Latest;
use seal::CREDENTIALS_CONTEXT;
use types::missing::{Missing, NameKind};

use super::deployment::{Deployment, Ending};
use super::draft::{Source, StoredStack};
use super::ending::Waiting;
use super::question::Question;
use super::request::registry_credentials;
use super::saving::SaveData;
use crate::commands::secret::{seal_key, seal_with};

const COLUMNS: [Column; 5] = [
    shown("Stack", "STACK"),
    shown("Service", "SERVICE"),
    shown("Image", "IMAGE"),
    shown("Current", "CURRENT"),
    shown("Latest", "LATEST"),
];

const CONCURRENT_STACKS_MAX: usize = 4;

/// List the images whose tags have moved in their registries, or update stacks to them
#[derive(Args, Debug)]
#[command(
    mut_args(require_update),
    after_help = "Examples:
  swarmctl stack outdated
  swarmctl stack outdated --update wiki photos

An update needs no Compose files, and is a deployment like any other: it saves the data first, and
`swarmctl rollback` undoes it. Built images, and those with a digest in the files, stay as they are."
)]
pub(crate) struct Outdated {
    /// Stack names [default: all stacks]
    #[arg(value_name = "STACK")]
    stacks: Vec<String>,
    /// Deploy the named stacks with the new images, one after the other
    #[arg(long, requires = "stacks")]
    update: bool,
    /// Format output as table, json or a Go template such as {{.Stack}}
    #[arg(long)]
    format: Option<Format>,
    /// Show what would change, stop and start, without doing it
    #[arg(long)]
    plan: bool,
    /// Save the data before the update with a pause of up to 60 s, or save none [default: all, within 10 s]
    #[arg(long, value_enum, value_name = "WHICH")]
    save_data: Option<SaveData>,
    #[command(flatten)]
    question: Question,
    #[command(flatten)]
    objections: StopAnyway,
    #[command(flatten)]
    waiting: Waiting,
}

fn require_update(arg: Arg) -> Arg {
    match arg.get_id().as_str() {
        "stacks" | "update" | "format" => arg,
        _ => arg.requires("update"),
    }
}

impl Outdated {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        if self.update && !self.plan && self.format.is_some() {
            return Err(Error::Usage("with --update, --format needs --plan".to_owned()));
        }
        let connection = host.connect().await?;
        let stacks = Box::pin(self.select_stacks(&connection)).await?;
        if !self.update {
            return Box::pin(list(&connection, stacks, self.format.as_ref())).await;
        }
        let plan = PlanFlags { plan: self.plan, format: self.format, show_values: false };
        let deployment = Deployment {
            question: self.question,
            saving: self.save_data.unwrap_or(SaveData::Usual),
            objections: self.objections,
            ending: if self.plan { Ending::Plan(&plan) } else { Ending::Result(&self.waiting) },
        };
        let mut has_failed = false;
        for stack in stacks {
            match deployment.run(Source::NewImages(&connection, stack)).await {
                Ok(()) => {}
                Err(error @ (Error::Interrupted(_) | Error::Output(_))) => return Err(error),
                Err(error) if error.has_code(tonic::Code::PermissionDenied) => return Err(error),
                Err(error) => {
                    // The error belongs between the output of its stack and that of the next one.
                    error.print();
                    has_failed = true;
                }
            }
        }
        if has_failed { Err(Error::Several(vec![])) } else { Ok(()) }
    }

    /// Fails if one of the named stacks does not exist.
    async fn select_stacks(&self, connection: &Connection) -> Result<Vec<StoredStack>, Error> {
        let services = super::specs_by_stack(connection).await?;
        let mut names = self.stacks.clone();
        if names.is_empty() {
            names.extend(services.keys().cloned());
            names.sort_by(|left, right| natural::order(left, right));
        }
        let mut stacks = vec![];
        for name in names.into_iter().unique() {
            let Some(specs) = services.get(&name) else {
                let missing = Missing::new(NameKind::Stack, &name);
                return Err(Error::not_found(&missing, format!("nothing found in stack: {name}")));
            };
            let mut sealed = registry_credentials(specs, |registry| Ok(credentials(registry)))?;
            for json in sealed.values_mut() {
                *json = seal_with(seal_key(connection).await?, CREDENTIALS_CONTEXT, json.clone())?;
            }
            stacks.push(StoredStack { name, credentials: sealed });
        }
        Ok(stacks)
    }
}

/// Prints the images that have moved, and then fails if the state of any other is unknown.
async fn list(
    connection: &Connection,
    stacks: Vec<StoredStack>,
    format: Option<&Format>,
) -> Result<(), Error> {
    let requests = stacks.into_iter().map(|StoredStack { name, credentials }| async move {
        let request = ListOutdatedImagesRequest { stack: name.clone(), credentials };
        (name, connection.control().list_outdated_images(request).await)
    });
    let answers = futures::stream::iter(requests).buffered(CONCURRENT_STACKS_MAX);
    let digest_cell = |digest: &str| match digest.split_once(':') {
        Some((_, digits)) if is_default_table(format) => format!("{digits:.12}"),
        Some(_) | None => digest.to_owned(),
    };
    let mut rows: Vec<Row> = vec![];
    let mut errors = vec![];
    for (stack, answer) in answers.collect::<Vec<_>>().await {
        let images = match answer {
            Ok(response) => response.images,
            Err(status) if status.code() == tonic::Code::PermissionDenied => {
                return Err(status.into());
            }
            Err(status) => {
                errors.push(Error::Failed(format!("stack {stack}: {}", Error::from(status))));
                continue;
            }
        };
        for image in images {
            let reason = match image.latest {
                Some(Latest::Digest(latest)) => {
                    let current =
                        image.current_digest.as_deref().map_or("unknown".into(), digest_cell);
                    let cells =
                        [stack.clone(), image.service, image.image, current, digest_cell(&latest)];
                    rows.push(row(&COLUMNS, cells.map(Into::into)));
                    continue;
                }
                Some(Latest::Error(reason)) => reason,
                None => format!("the manager has no digest for image {}", image.image),
            };
            errors.push(Error::Failed(format!("service {}: {reason}", image.service)));
        }
    }
    print_rows(&COLUMNS, rows, format)?;
    if errors.is_empty() { Ok(()) } else { Err(Error::Several(errors)) }
}
