//! `swarmctl stack outdated`

use std::collections::{BTreeMap, BTreeSet};

use clap::{Arg, Args};
use ctl_client::connection::connect::{Connection, Host};
use ctl_client::credentials::credentials;
use ctl_client::error::Error;
use ctl_client::objections::StopAnyway;
use ctl_client::output::change_plan::PlanFlags;
use ctl_client::output::format::{Column, Format, Row, is_default_table, print_rows, row, shown};
use ctl_client::output::{self, natural};
use futures::StreamExt as _;
use proto::control::outdated_image::Latest;
use proto::control::{
    AcceptedRisks, DeployStackRequest, ListOutdatedImagesRequest, ListServicesRequest,
    ObjectProblem,
};
use seal::CREDENTIALS_CONTEXT;
use types::access::ClientRole;
use types::missing::{Missing, NameKind};
use types::stack::STACK_LABEL;
use types::{ChangePlan, ServiceSpec, StackSpec};

use super::application::{Waiting, print_result};
use super::deployment::confirm;
use super::report;
use super::request::registry_credentials;
use super::saving::{self, SaveData, Saving, Tense};
use crate::commands::secret::{seal_key, seal_with};
use crate::commands::service::Operation;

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
    /// Save volumes of any size before the update, or none [default: up to 2 GiB on each node]
    #[arg(long, value_enum, value_name = "WHICH")]
    save_data: Option<SaveData>,
    /// Do not ask if the update has a risk
    #[arg(short, long)]
    yes: bool,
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

/// A stack with the user's logins for its registries, sealed for the connected manager.
struct Stack {
    name: String,
    credentials: BTreeMap<String, Vec<u8>>,
}

impl Outdated {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        if self.update && !self.plan && self.format.is_some() {
            return Err(Error::Usage("with --update, --format needs --plan".to_owned()));
        }
        let connection = host.connect().await?;
        let stacks = Box::pin(self.select_stacks(&connection)).await?;
        if !self.update {
            return Box::pin(list(&connection, stacks, self.format.as_ref(), host.role()?)).await;
        }
        let mut has_failed = false;
        for stack in stacks {
            match Box::pin(self.update_stack(&connection, stack)).await {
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
    async fn select_stacks(&self, connection: &Connection) -> Result<Vec<Stack>, Error> {
        let list = connection.control().list_services(ListServicesRequest::default()).await?;
        let mut services: BTreeMap<String, Vec<ServiceSpec>> = BTreeMap::new();
        for view in list.into_views()? {
            if let Some(stack) = view.service.spec.labels.get(STACK_LABEL).cloned() {
                services.entry(stack).or_default().push(view.service.spec);
            }
        }
        let mut names = self.stacks.clone();
        if names.is_empty() {
            names.extend(services.keys().cloned());
            names.sort_by(|left, right| natural::order(left, right));
        }
        let mut seen = BTreeSet::new();
        names.retain(|name| seen.insert(name.clone()));
        let mut stacks = vec![];
        for name in names {
            let Some(specs) = services.get(&name) else {
                let missing = Missing::new(NameKind::Stack, &name);
                return Err(Error::not_found(&missing, format!("nothing found in stack: {name}")));
            };
            let mut sealed = registry_credentials(specs, |registry| Ok(credentials(registry)))?;
            for json in sealed.values_mut() {
                *json = seal_with(seal_key(connection).await?, CREDENTIALS_CONTEXT, json.clone())?;
            }
            stacks.push(Stack { name, credentials: sealed });
        }
        Ok(stacks)
    }

    async fn update_stack(&self, connection: &Connection, stack: Stack) -> Result<(), Error> {
        let Stack { name, credentials } = stack;
        let request = DeployStackRequest {
            spec: Some((&StackSpec { name: name.clone(), ..StackSpec::default() }).into()),
            updates_images: true,
            credentials,
            ..DeployStackRequest::default()
        };
        let dry_run = DeployStackRequest { dry_run: true, ..request.clone() };
        let plan = deploy(connection, &name, dry_run).await?;
        let scope = self.save_data.unwrap_or(SaveData::Usual);
        let saving = Saving { scope, has_old_manager: false };
        if self.plan {
            if self.format.is_none() {
                let saved = Box::pin(saving.preview(connection, &name, &plan.saving)).await;
                saved.line(Tense::Planned).map(output::line).transpose()?;
            }
            let format = self.format.clone();
            return PlanFlags { plan: true, format, show_values: false }.print(&plan);
        }
        let changes = if report::has_changes(&plan) {
            Box::pin(self.save_and_store(connection, &name, request, &plan, saving)).await?
        } else {
            plan
        };
        report::print_changes(connection, &name, &changes).await?;
        self.objections.apply(connection, changes.services()).await?;
        let Some(flags) = self.waiting.flags(&name) else { return Ok(()) };
        if let Err(error) =
            Box::pin(flags.wait(connection, &name, &changes, Operation::Update)).await
        {
            return Err(saving::with_way_back(error, connection, &name).await);
        }
        let result = report::has_changes(&changes).then_some("deployed");
        print_result(connection, &name, result, &BTreeSet::new(), None).await
    }

    async fn save_and_store(
        &self,
        connection: &Connection,
        name: &str,
        mut request: DeployStackRequest,
        plan: &ChangePlan,
        saving: Saving,
    ) -> Result<ChangePlan, Error> {
        output::warnings(&plan.warnings);
        if !self.yes {
            if !plan.risks.is_empty() {
                confirm().await?;
            }
            let risks = plan.risks.iter().map(Into::into).collect();
            request.accepted_risks = Some(AcceptedRisks { risks });
        }
        if saving.is_planned() && !plan.saving.data.is_empty() {
            Box::pin(saving.save(connection, name, &plan.saving)).await?;
        }
        request.kept_images.clone_from(&plan.saving.kept_images);
        let mut changes = deploy(connection, name, request).await?;
        changes.warnings.retain(|warning| !plan.warnings.contains(warning));
        Ok(changes)
    }
}

async fn deploy(
    connection: &Connection,
    stack: &str,
    request: DeployStackRequest,
) -> Result<ChangePlan, Error> {
    let response = connection.control().deploy_stack(request).await?;
    if !response.problems.is_empty() {
        let to_error = |found: &ObjectProblem| {
            Error::Failed(format!("{} {}: {}", found.kind, found.name, found.problem))
        };
        let result = Error::Advice(format!("Stack {stack} was not updated."));
        return Err(Error::Several(
            response.problems.iter().map(to_error).chain([result]).collect(),
        ));
    }
    let plan = response.into_plan()?;
    if plan.objects.is_empty() { Err(old_manager()) } else { Ok(plan) }
}

fn old_manager() -> Error {
    Error::Failed("the manager is too old for this command: run `swarmctl upgrade`".to_owned())
}

/// Prints the images that have moved, and then fails if the state of any other is unknown.
async fn list(
    connection: &Connection,
    stacks: Vec<Stack>,
    format: Option<&Format>,
    role: Option<ClientRole>,
) -> Result<(), Error> {
    // An earlier manager refuses an unknown call in the same way as a call that the role lacks.
    let is_reader = role == Some(ClientRole::Reader);
    let requests = stacks.into_iter().map(|Stack { name, credentials }| async move {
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
            Err(status) if proto::legacy::is_unknown_to_manager(&status) && !is_reader => {
                return Err(old_manager());
            }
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
