//! The steps of a deployment, which `deploy`, `stack deploy` and `stack plan` share.
//!
//! 1. Read the compose files with the rules of their stack, and build the images.
//! 2. Preview the deployment. A dry run finds its problems and risks, and the nodes of the mounted
//!    paths. These nodes tell which files differ.
//! 3. Ask the user about the risks.
//! 4. Send the files, which wait beside their volumes.
//! 5. Let the managers store the deployment. Only this step changes the stack.
//!
//! Steps 2 to 4 are skipped if there is nothing to ask or to send.

use std::collections::BTreeMap;
use std::io::IsTerminal as _;

use compose::Project;
use ctl_client::connection::connect::{Connection, Host};
use ctl_client::error::Error;
use ctl_client::output;
use ctl_local::build::project::{BuiltServices, build, needs_build};
use proto::control::{
    DeployStackRequest, DeployStackResponse, ListServicesRequest, ObjectProblem, ResolveImages,
};
use types::access::ClientRole;
use types::stack::{Rules, STACK_LABEL};
use types::{ChangePlan, StackSpec};

use super::progress::WaitFlags;
use super::report;
use super::request::{DeployFlags, plan_or_problems};
use super::stored::{Choice, Stored};
use super::transfer::{IfChanged, Transfer};
use crate::commands::route;
use crate::commands::service::Operation;

/// The risks that need the consent of the user. The others are warnings.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Question {
    Never,
    /// Those of sending files.
    AboutFiles,
    /// Also those that the managers find, except in a first deployment.
    AboutRisks,
}

pub(super) struct Deployment<'f> {
    pub(super) flags: &'f DeployFlags,
    pub(super) connection: Connection,
    pub(super) project: Project,
    /// Lists the services in the order of `project`.
    pub(super) spec: StackSpec,
    pub(super) rules: Rules,
    /// The images that a plan has not built, by the name of their service.
    pub(super) unbuilt_images: BTreeMap<String, String>,
    changes_rules: bool,
    is_first: bool,
    /// The ID of the node for each volume with mounted paths, as the preview has selected it.
    volume_nodes: BTreeMap<String, String>,
}

impl<'f> Deployment<'f> {
    pub(super) async fn read(
        host: &Host,
        flags: &'f DeployFlags,
        choice: Choice,
    ) -> Result<Self, Error> {
        let mut files = flags.files(choice)?;
        let lookup = async {
            let connection = host.connect().await?;
            let stored = files.find_stack(&connection).await?;
            Ok::<_, Error>((connection, stored))
        };
        let found = Box::pin(lookup).await;
        let (connection, stored) = match found {
            Ok(found) => found,
            // Errors in the files are also reported without a swarm.
            Err(error) => {
                let in_files = files.load(Stored::default()).err();
                return Err(match in_files {
                    Some(in_files) => Error::Several(vec![in_files, error]),
                    None => error,
                });
            }
        };
        let rules = choice.rules(stored.rules);
        if rules == Rules::Compose && stored.has_old_manager {
            let problem = "the manager is too old for Compose's rules: run `swarmctl upgrade`, or \
                           use `swarmctl stack deploy`";
            return Err(Error::Failed(problem.to_owned()));
        }
        let changes_rules = stored.rules.is_some_and(|present| present != rules);
        let is_first = stored.deployed.services.is_empty();
        let mut project = files.load(stored)?;
        if host.role()? == Some(ClientRole::Deployer) {
            flags.rename_for_deployer(&mut project);
        }
        Ok(Self {
            flags,
            connection,
            spec: project.stack(),
            project,
            rules,
            unbuilt_images: BTreeMap::new(),
            changes_rules,
            is_first,
            volume_nodes: BTreeMap::new(),
        })
    }

    /// Deploys the stack, and prints and returns its changes.
    pub(super) async fn apply(&mut self, question: Question) -> Result<ChangePlan, Error> {
        if !self.flags.no_build {
            self.build_images().await?;
        }
        let asks_about_plan = question == Question::AboutRisks && !self.is_first;
        let mut shown_warnings = vec![];
        let mut is_unchanged = false;
        let mut sent_files = None;
        if asks_about_plan || !self.project.mounted_paths().is_empty() {
            let (plan, transfer) = Box::pin(self.preview()).await?;
            for warning in &plan.warnings {
                output::note(format!("warning: {warning}"));
            }
            if (asks_about_plan && !plan.risks.is_empty())
                || (question != Question::Never && !transfer.risks().is_empty())
            {
                confirm().await?;
            }
            Box::pin(transfer.send(&self.connection)).await?;
            is_unchanged = !report::has_changes(&plan);
            sent_files = transfer.summary().filter(|_| !is_unchanged);
            shown_warnings = plan.warnings;
        }
        // Even without a changed object, the managers may have to store another node for a volume.
        let mut request = self.request().await?;
        if is_unchanged && request.resolve_images() == ResolveImages::Always {
            // The preview has just found the stored digests in the registries.
            request.set_resolve_images(ResolveImages::Changed);
        }
        let response = self.connection.control().deploy_stack(request).await?;
        let mut changes = self.plan_of(response).await?;
        if let Some(line) = sent_files {
            output::line(line)?;
        }
        changes.warnings.retain(|warning| !shown_warnings.contains(warning));
        report::print_changes(&self.connection, &self.project.name, &changes).await?;
        Ok(changes)
    }

    pub(super) async fn wait(&self, flags: WaitFlags, changes: &ChangePlan) -> Result<(), Error> {
        let name = &self.project.name;
        Box::pin(flags.wait(&self.connection, name, changes, Operation::Update)).await?;
        // A route is only usable once it has a certificate, so the wait includes certificates.
        let certificates = route::wait_for_certificates(&self.connection, &self.spec.services);
        let progress_command = "route ls";
        flags.unless_detached(certificates, progress_command).await
    }

    /// The plan of the deployment. Its warnings include those about its files.
    pub(super) async fn preview(&mut self) -> Result<(ChangePlan, Transfer), Error> {
        let mut transfer = Transfer::list(&self.connection, &self.project, &mut self.spec).await?;
        let mut plan = self.dry_run().await?;
        let if_changed =
            if self.flags.overwrite_files { IfChanged::Overwrite } else { IfChanged::Refuse };
        let has_changed_spec = transfer
            .compare(&self.connection, &self.volume_nodes, if_changed, &mut self.spec)
            .await?;
        if has_changed_spec {
            plan = self.dry_run().await?;
        }
        plan.warnings.extend(transfer.warnings());
        plan.warnings.extend(transfer.risks());
        Ok((plan, transfer))
    }

    async fn dry_run(&mut self) -> Result<ChangePlan, Error> {
        let mut request = DeployStackRequest { dry_run: true, ..self.request().await? };
        let control = self.connection.control();
        let mut response = control.deploy_stack(request.clone()).await?;
        let lacks_images = !response.problems.is_empty()
            && response.problems.iter().all(|problem| self.is_about_unbuilt_image(problem));
        // Unbuilt images have no digest, so the plan is repeated without resolving tags.
        if lacks_images {
            request.set_resolve_images(ResolveImages::Never);
            response = control.deploy_stack(request).await?;
        }
        if self.volume_nodes.is_empty() {
            self.volume_nodes = std::mem::take(&mut response.volume_nodes);
        }
        let mut plan = self.plan_of(response).await?;
        if lacks_images {
            let warning = "tags are not resolved to digests, because some images are not built yet";
            plan.warnings.push(warning.to_owned());
        }
        Ok(plan)
    }

    /// The plan of a response, or its problems.
    async fn plan_of(&self, response: DeployStackResponse) -> Result<ChangePlan, Error> {
        let concerns_ports =
            response.problems.iter().any(|problem| problem.field.contains("EndpointSpec.Ports"));
        let advice = if concerns_ports { self.advice_for_rename().await } else { None };
        plan_or_problems(&self.project, response).map_err(|error| match advice {
            Some(advice) => Error::Several(vec![error, Error::Advice(advice)]),
            None => error,
        })
    }

    /// A renamed directory or service conflicts with its former self. Another port would then start
    /// a second copy. Errors are ignored, because this only adds to a message.
    async fn advice_for_rename(&self) -> Option<String> {
        let listed = self.connection.control().list_services(ListServicesRequest::default()).await;
        listed.ok()?.into_views().ok()?.iter().find_map(|view| {
            let old = &view.service.spec;
            let stack = old.labels.get(STACK_LABEL)?;
            let ports = &old.endpoint.ports;
            let new = self.spec.services.iter().find(|new| {
                new.endpoint
                    .ports
                    .iter()
                    .any(|port| port.published_port > 0 && ports.contains(port))
            })?;
            if *stack == self.spec.name {
                let is_left_over = self.spec.services.iter().all(|other| other.name != old.name);
                return is_left_over.then(|| {
                    format!("If {} replaces {}, deploy with --prune.", new.name, old.name)
                });
            }
            let has_same_key = old.name.strip_prefix(stack.as_str())?
                == new.name.strip_prefix(self.spec.name.as_str())?;
            (self.is_first && has_same_key).then(|| {
                format!("If these files belong to stack {stack}, run `swarmctl deploy {stack}`.")
            })
        })
    }

    fn is_about_unbuilt_image(&self, problem: &ObjectProblem) -> bool {
        let mut services = self.project.services.iter().zip(&self.spec.services);
        // A service without a build can use the image of another one.
        services.find(|(_, spec)| spec.name == problem.name).is_some_and(|(service, _)| {
            self.unbuilt_images.values().any(|image| image == service.image())
        }) && problem.field.ends_with("ContainerSpec.Image")
    }

    async fn request(&self) -> Result<DeployStackRequest, Error> {
        Ok(DeployStackRequest {
            changes_rules: self.changes_rules,
            volume_nodes: self.volume_nodes.clone(),
            ..self.flags.request(&self.connection, self.spec.clone()).await?
        })
    }

    /// Builds the images of the services that need it, and pins them to their digests.
    async fn build_images(&mut self) -> Result<(), Error> {
        let connection = &self.connection;
        let project = &self.project;
        let flags: &[&str] = &[];
        // An image that is the base of several services is only built once.
        let mut built = BuiltServices::default();
        for (index, service) in project.services.iter().enumerate() {
            if needs_build(connection, service).await?
                && let Some(digest) = build(connection, project, service, flags, &mut built).await?
            {
                // A job such as a migration often names this image, and has no build of its own.
                for (other_index, other) in project.services.iter().enumerate() {
                    let shares_image = other.build.is_none() && other.image() == service.image();
                    if other_index == index || shares_image {
                        self.flags.pin_image(&mut self.spec.services[other_index], &digest);
                    }
                }
            }
        }
        Ok(())
    }
}

/// Fails unless the user accepts the risks that were just printed.
async fn confirm() -> Result<(), Error> {
    if std::io::stdin().is_terminal()
        && output::confirm_or_recommend("The warnings above name a risk.", "--yes").await?
    {
        return Ok(());
    }
    let problem =
        "nothing was deployed: remove the risk that the warnings name, or accept it with --yes";
    Err(Error::Failed(problem.to_owned()))
}
