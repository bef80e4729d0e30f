//! `swarmctl stack plan` and `swarmctl deploy --plan`

use std::collections::BTreeMap;

use clap::Args;
use ctl_client::connection::connect::Host;
use ctl_client::error::Error;
use ctl_client::output;
use ctl_client::output::change_plan::PlanFlags;
use ctl_client::output::format::{Format, json, print_objects};
use ctl_local::build::deployment::Novelty;
use report::changes::IMAGE_FIELD;
use types::ChangePlan;
use types::change_plan::{FieldChange, ObjectEffect};
use types::deployer::PENDING_BUILD_LABEL as BUILD_LABEL;

use super::builds::Unbuilt;
use super::deploy::run_as_docker;
use super::deployment::Ending;
use super::draft::{self, Draft};
use super::question::Question;
use super::request::DeployFlags;
use super::saving::{SaveData, Tense};

const FILES_SHOWN_MAX: usize = 50;

/// Show what `stack deploy` would change, which tasks would stop and start, and what could not run
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl stack plan
  swarmctl stack plan -c shop.yml --prune shop")]
pub(crate) struct Plan {
    #[command(flatten)]
    deploy: DeployFlags,
    /// Format output as json or a Go template such as '{{len .Tasks}}'
    #[arg(long)]
    format: Option<Format>,
    /// Show the values of variables, commands and labels, which can be passwords
    #[arg(long)]
    show_values: bool,
}

impl Plan {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let flags = PlanFlags { plan: true, format: self.format, show_values: self.show_values };
        run_as_docker(host, &self.deploy, Question { yes: true }, Ending::Plan(&flags)).await
    }
}

/// Prints what a deployment would change.
#[boxed::local_future]
pub(super) async fn print(
    draft: &Draft,
    planned: draft::Plan,
    saving: SaveData,
    flags: &PlanFlags,
) -> Result<(), Error> {
    let draft::Plan { changes: mut plan, transfer } = planned;
    plan.warnings.extend(transfer.risks().iter().map(ToString::to_string));
    if let Some(checkout) = &draft.checkout {
        show_builds(&mut plan, &checkout.unbuilt);
    }
    let files = transfer.changes();
    let saved =
        saving.save(&draft.connection, &draft.stack, plan.saving.as_ref(), Tense::Planned).await;
    if flags.format.is_some() {
        let mut object = json(flags.visible(plan));
        object["Files"] = json(&files);
        object["SavedVolumes"] = json(saved.saved());
        return print_objects(&[object], flags.format.as_ref());
    }
    for file in files.iter().take(FILES_SHOWN_MAX) {
        output::line(file)?;
    }
    if files.len() > FILES_SHOWN_MAX {
        let more = files.len() - FILES_SHOWN_MAX;
        output::line(format!("... and {more} more files: use --format json"))?;
    }
    transfer.omitted().try_for_each(output::line)?;
    saved.line(Tense::Planned).map(output::line).transpose()?;
    flags.print(&plan)
}

/// Shows [`BUILD_LABEL`] as a change of the image. `images_to_build` is keyed by service name.
fn show_builds(plan: &mut ChangePlan, images_to_build: &BTreeMap<String, Unbuilt>) {
    for object in plan.objects.iter_mut().filter(|object| object.is_service()) {
        let Some(Unbuilt { image, novelty }) = images_to_build.get(&object.name) else {
            continue;
        };
        // If the plan has no change of the image, the old one has the same name as the new one.
        let old = match object.fields.iter().find(|change| change.field == IMAGE_FIELD) {
            Some(change) => change.old.clone(),
            None => Some(image.clone()),
        };
        let is_replaced = |change: &FieldChange| {
            change.field == IMAGE_FIELD || change.field.contains(BUILD_LABEL)
        };
        object.fields.retain(|change| !is_replaced(change));
        object.fields.push(FieldChange {
            field: IMAGE_FIELD.to_owned(),
            old,
            new: Some(format!("{image} (new build)")),
        });
        if object.effect == ObjectEffect::Update && *novelty == Novelty::Possible {
            plan.warnings.push(format!(
                "the plan assumes that the build changes the image of service {}",
                object.name
            ));
        }
    }
}
