//! `swarmctl stack plan`

use std::collections::BTreeMap;
use std::sync::Arc;

use clap::Args;
use ctl_client::connection::connect::Host;
use ctl_client::error::Error;
use ctl_client::output::change_plan;
use ctl_client::output::format::Format;
use ctl_local::build::project::needs_build;
use proto::control::{ObjectProblem, ResolveImages};
use report::changes::IMAGE_FIELD;
use types::ChangePlan;
use types::change_plan::{FieldChange, ObjectEffect};
use types::deployer::PENDING_BUILD_LABEL as BUILD_LABEL;

use super::is_service;
use super::request::{DeployFlags, plan_or_problems};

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
    /// Plan a deployment that uses existing images instead of building them
    #[arg(long)]
    no_build: bool,
}

impl Plan {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let project = self.deploy.load(host, self.no_build)?;
        let connection = host.connect().await?;
        let mut spec = project.stack();
        let mut images_to_build = BTreeMap::new();
        for (service, service_spec) in project.services.iter().zip(&mut spec.services) {
            if !self.no_build && needs_build(&connection, service).await? {
                // The new digest is not known yet, so a label makes the managers plan new tasks.
                let labels = &mut Arc::make_mut(&mut service_spec.task).container.labels;
                labels.insert(BUILD_LABEL.to_owned(), String::new());
                images_to_build.insert(service_spec.name.clone(), service.image());
            }
        }
        let names: Vec<String> = spec.services.iter().map(|service| service.name.clone()).collect();
        let mut request = self.deploy.request(&connection, spec).await?;
        request.dry_run = true;
        let control = connection.control();
        let mut response = control.deploy_stack(request.clone()).await?;
        let is_unbuilt = |problem: &ObjectProblem| {
            // A service without a build can use the image of another one.
            let service =
                project.services.iter().zip(&names).find(|(_, name)| **name == problem.name);
            service.is_some_and(|(service, _)| {
                images_to_build.values().any(|image| *image == service.image())
            }) && problem.field.ends_with("ContainerSpec.Image")
        };
        let lacks_images =
            !response.problems.is_empty() && response.problems.iter().all(is_unbuilt);
        // Unbuilt images have no digest, so the plan is repeated without resolving tags.
        if lacks_images {
            request.set_resolve_images(ResolveImages::Never);
            response = control.deploy_stack(request).await?;
        }
        let mut plan = plan_or_problems(&project, response)?;
        if lacks_images {
            let warning = "tags are not resolved to digests, because some images are not built yet";
            plan.warnings.push(warning.to_owned());
        }
        show_builds(&mut plan, &images_to_build);
        change_plan::print(&plan, self.format.as_ref())
    }
}

/// Shows [`BUILD_LABEL`] as a change of the image. `images_to_build` is keyed by service name.
fn show_builds(plan: &mut ChangePlan, images_to_build: &BTreeMap<String, &str>) {
    for object in plan.objects.iter_mut().filter(|object| is_service(object)) {
        let Some(image) = images_to_build.get(&object.name) else { continue };
        // If the plan has no change of the image, the old one has the same name as the new one.
        let old = match object.fields.iter().find(|change| change.field == IMAGE_FIELD) {
            Some(change) => change.old.clone(),
            None => Some((*image).to_owned()),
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
        if object.effect == ObjectEffect::Update {
            plan.warnings.push(format!(
                "the plan assumes that the build changes the image of service {}",
                object.name
            ));
        }
    }
}
