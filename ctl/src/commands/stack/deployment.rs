//! The steps of a deployment, which `deploy`, `stack deploy` and `stack plan` share.
//!
//! 1. Read the compose files with the rules of their stack, and build the images that have changed.
//! 2. Preview the deployment. A dry run finds its problems and risks, and the nodes of the mounted
//!    paths. These nodes tell which files differ.
//! 3. Ask the user about the risks.
//! 4. Send the files, which wait beside their volumes.
//! 5. Save the stack's data, if the deployment changes an image or runs a migration.
//! 6. Let the managers store the deployment. Only this step changes the stack. They refuse it if a
//!    risk has arisen since step 2.
//!
//! Steps 2 to 4 are skipped if there is nothing to ask or to send. Without a recent preview, the
//! managers answer the request of step 6 with the data for step 5, and the client then repeats it.

use std::collections::{BTreeMap, BTreeSet};
use std::io::IsTerminal as _;

use compose::Project;
use ctl_client::connection::connect::{Connection, Host};
use ctl_client::error::Error;
use ctl_client::output;
use ctl_local::build::deployment::Goal;
use ctl_local::volume::paths::{Rival, second_writers, written_paths};
use proto::control::{AcceptedRisks, DeployStackRequest, ObjectProblem, ResolveImages};
use types::access::ClientRole;
use types::deployment::Commit;
use types::node::NodeState;
use types::risk::{Risk, RiskKind};
use types::stack::Rules;
use types::stack::home::Survey;
use types::{ChangePlan, ServiceSpec, StackSpec, Timestamp};

use super::builds::StackBuilds;
use super::notes::Notes;
use super::predecessors::Predecessors;
use super::progress::WaitFlags;
use super::read_ahead::{ForRequest, ReadAhead, Unchanged};
use super::request::{DeployFlags, plan_or_problems};
use super::saving::{SaveData, Saving};
use super::stored::{Choice, Stored};
use super::transfer::{FileVerdict, IfChanged, Transfer, specs};
use super::{commit, off_thread, report, survey};
use crate::commands::service::Operation;
use crate::commands::{backup, route};

/// The risks that need the consent of the user. The others are warnings.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Question {
    Never,
    /// Those of sending files.
    AboutFiles,
    /// Also those that the managers find. A first deployment only asks about them on a terminal.
    AboutRisks,
}

pub(super) struct Deployment<'f> {
    pub(super) flags: &'f DeployFlags,
    pub(super) connection: Connection,
    pub(super) project: Project,
    /// Lists the services in the order of `project`.
    pub(super) spec: StackSpec,
    pub(super) rules: Rules,
    pub(super) builds: StackBuilds,
    commit: Option<Commit>,
    pub(super) notes: Notes,
    /// Whether a warning has said that the stack seems to be another application with the same name.
    pub(super) is_mistaken: bool,
    changes_rules: bool,
    /// Whether the managers refuse each risk that a request does not accept. Those without
    /// Compose's rules may be too old, and some risks of a deployer only appear in a preview.
    can_refuse_risks: bool,
    predecessors: Predecessors,
    /// The services that the stack had when the files were read.
    deployed: Vec<ServiceSpec>,
    /// The ID of the node for each volume with mounted paths, as the preview has selected it.
    volume_nodes: BTreeMap<String, String>,
    /// The node that the user has named for a new stack.
    node: Option<String>,
    /// `None` if the manager is too old to select the node of a stack.
    survey: Option<Survey>,
    for_request: ReadAhead<ForRequest>,
    pub(super) unchanged: ReadAhead<Unchanged>,
    pub(super) saving: Saving,
}

impl<'f> Deployment<'f> {
    pub(super) async fn read(
        host: &Host,
        flags: &'f DeployFlags,
        choice: Choice,
    ) -> Result<Self, Error> {
        let mut files = flags.files(choice)?;
        let is_named_by_directory = files.is_named_by_directory();
        let lookup = async {
            let connection = host.connect().await?;
            let (stored, for_request) =
                tokio::join!(files.find_stack(&connection), ForRequest::read(&connection));
            Ok::<_, Error>((connection, stored?, for_request))
        };
        let found = Box::pin(lookup).await;
        let (connection, stored, for_request) = match found {
            Ok(found) => found,
            // Errors in the files are also reported without a swarm.
            Err(error) => match files.load(Stored::default()) {
                Err(in_files) => return Err(Error::Several(vec![in_files, error])),
                Ok(_) => return Err(error),
            },
        };
        let rules = choice.rules(stored.rules);
        stored.check_rules(rules)?;
        let changes_rules = stored.rules.is_some_and(|present| present != rules);
        let deployed = stored.deployed.services.clone();
        let saving = Saving { scope: SaveData::None, has_old_manager: !stored.plans_saving };
        let earlier_notes = stored.notes.clone();
        let reusable_builds = stored.reusable_builds.clone();
        let knows_fixed_addresses = stored.knows_fixed_addresses;
        let mut survey = stored.selects_node.then(Survey::default);
        let mut project = files.load(stored)?;
        super::stored::check_network_settings(&project, knows_fixed_addresses)?;
        let builds = StackBuilds::new(&project, &deployed, reusable_builds);
        let notes = Notes::of(&project, earlier_notes).await;
        let mistake =
            notes.other_application(&project, &deployed).filter(|_| is_named_by_directory);
        if let Some(warning) = &mistake {
            output::note(format!("warning: {warning}"));
        }
        let mut predecessors = Predecessors::default();
        let is_deployer = host.role()? == Some(ClientRole::Deployer);
        if is_deployer {
            flags.rename_for_deployer(&mut project);
        } else if rules == Rules::Compose {
            predecessors =
                Box::pin(Predecessors::find(host, &connection, &project, &deployed)).await?;
            if let Some(survey) = &mut survey {
                Box::pin(survey::fill(survey, &connection, &project.stack(), &deployed)).await?;
                survey.docker_nodes.extend(&predecessors.docker_nodes);
            }
        }
        Ok(Self {
            flags,
            connection,
            spec: project.stack(),
            project,
            rules,
            builds,
            commit: None,
            notes,
            is_mistaken: mistake.is_some(),
            changes_rules,
            can_refuse_risks: rules == Rules::Compose && !is_deployer,
            predecessors,
            deployed,
            volume_nodes: BTreeMap::new(),
            node: None,
            survey,
            for_request,
            unchanged: ReadAhead::NONE,
            saving,
        })
    }

    /// Fails if the manager would ignore the node.
    pub(super) fn select_node(&mut self, node: String) -> Result<(), Error> {
        if self.survey.is_none() {
            let problem = "the manager is too old for --node: run `swarmctl upgrade`";
            return Err(Error::Failed(problem.to_owned()));
        }
        self.node = Some(node);
        Ok(())
    }

    /// Deploys the stack, and prints and returns its changes.
    pub(super) async fn apply(&mut self, question: Question) -> Result<ChangePlan, Error> {
        // This precedes the builds, which would take the names of the other application's images.
        if (self.is_mistaken || self.predecessors.needs_consent())
            && question == Question::AboutRisks
        {
            confirm().await?;
        }
        let directory = self.project.directory.clone();
        self.commit = off_thread(move || commit::of(&directory)).await?;
        self.select_images(Goal::Deploy).await?;
        let asks_about_plan = question == Question::AboutRisks
            && (!self.is_first() || std::io::stdin().is_terminal());
        if let Some(changes) = Box::pin(self.store_without_preview(asks_about_plan)).await? {
            report::print_changes(&self.connection, &self.project.name, &changes).await?;
            return Ok(changes);
        }
        let (plan, transfer) = Box::pin(self.preview()).await?;
        let previewed = ReadAhead::new(Some(&plan));
        output::warnings(&plan.warnings);
        let has_risk = plan.risks.iter().any(|risk| self.needs_consent(risk));
        if (asks_about_plan && has_risk)
            || (question != Question::Never && !transfer.risks().is_empty())
        {
            confirm().await?;
        }
        Box::pin(transfer.send(&self.connection)).await?;

        // Even without a changed object, the managers may have to store another node for a volume.
        let mut request = self.request().await?;
        request.accepted_risks = asks_about_plan
            .then(|| AcceptedRisks { risks: plan.risks.iter().map(Into::into).collect() });
        if !report::has_changes(&plan) && request.resolve_images() == ResolveImages::Always {
            // The preview has just found the stored digests in the registries.
            request.set_resolve_images(ResolveImages::Changed);
        }
        let mut changes =
            Box::pin(self.save_and_store(request, previewed.fresh().copied())).await?;
        if report::has_changes(&changes) {
            for line in transfer.summary() {
                output::line(line)?;
            }
        }
        changes.warnings.retain(|warning| !plan.warnings.contains(warning));
        report::print_changes(&self.connection, &self.project.name, &changes).await?;
        Ok(changes)
    }

    /// Stores the stack at once, because a preview would query each registry a second time. Returns
    /// `None` if the deployment needs a preview, for its files or for a question about its risks.
    async fn store_without_preview(
        &mut self,
        asks_about_plan: bool,
    ) -> Result<Option<ChangePlan>, Error> {
        if (asks_about_plan && !self.can_refuse_risks)
            || !self.project.mounted_paths().is_empty()
            || !self.verdicts_about_specs(None).is_empty()
            || !self.new_paths().is_empty()
            || !self.predecessors.risks.is_empty()
        {
            return Ok(None);
        }
        let mut request = self.request().await?;
        request.accepted_risks = asks_about_plan.then(AcceptedRisks::default);
        match Box::pin(self.save_and_store(request, None)).await {
            Err(Error::Refused(status))
                if asks_about_plan && status.code() == tonic::Code::FailedPrecondition =>
            {
                Ok(None)
            }
            result => result.map(Some),
        }
    }

    fn verdicts_about_specs(&self, plan: Option<&ChangePlan>) -> Vec<FileVerdict> {
        specs::verdicts(&self.project, &self.deployed, &self.spec.services, plan, &self.notes)
    }

    /// The services that stay in the stack, although its files lack them.
    pub(super) fn leftovers(&self) -> BTreeSet<&str> {
        if self.flags.prune {
            return BTreeSet::new();
        }
        let mut names: BTreeSet<_> = self.deployed.iter().map(|spec| spec.name.as_str()).collect();
        for listed in &self.spec.services {
            names.remove(listed.name.as_str());
        }
        names
    }

    /// The paths of nodes to which the stack has not written so far.
    fn new_paths(&self) -> BTreeSet<String> {
        let [old, new] = [&self.deployed, &self.spec.services]
            .map(|specs| written_paths(specs.iter().map(|spec| &*spec.task)));
        &new - &old
    }

    /// The risks of the local containers that use these paths on the nodes of the planned tasks.
    async fn local_writers(&self, plan: &ChangePlan) -> Result<Vec<Risk>, Error> {
        let paths = self.new_paths();
        if paths.is_empty() {
            return Ok(vec![]);
        }
        let hostnames: BTreeSet<_> = plan.tasks.iter().map(|task| &task.node).collect();
        let mut nodes = ctl_client::flags::node::nodes(&self.connection).await?;
        nodes.retain(|node| {
            node.status.state == NodeState::Ready && hostnames.contains(&node.hostname())
        });
        let mut found = vec![];
        for node in nodes {
            let hostname = node.hostname();
            let connection = self.connection.on_node(node.id.as_str());
            match second_writers(&connection, Rival::LocalCopy(&self.spec), &paths).await {
                Ok(risks) => found.extend(risks.into_iter().map(|risk| Risk {
                    nodes: vec![hostname.clone()],
                    problem: format!("on node {hostname}, {}", risk.problem),
                    ..risk
                })),
                Err(error) => output::note(format!(
                    "warning: cannot check the bind mounts of node {hostname} for other writers: {error}"
                )),
            }
        }
        Ok(found)
    }

    fn is_first(&self) -> bool {
        self.deployed.is_empty()
    }

    /// A first deployment can only harm data that exists already, such as that of another stack.
    fn needs_consent(&self, risk: &Risk) -> bool {
        !self.is_first() || !matches!(risk.kind, RiskKind::UnkeptData | RiskKind::SplitVolume)
    }

    async fn save_and_store(
        &mut self,
        mut request: DeployStackRequest,
        preview: Option<&ChangePlan>,
    ) -> Result<ChangePlan, Error> {
        let unsaved = self.saving.check_manager(&self.deployed)?;
        let plan = match preview.filter(|plan| !plan.saving.data.is_empty()) {
            Some(plan) if self.saving.is_planned() => plan.clone(),
            Some(_) | None => {
                let stops_for_saving = self.saving.is_planned();
                self.store(DeployStackRequest { stops_for_saving, ..request.clone() }).await?
            }
        };
        if plan.saving.data.is_empty() {
            unsaved.filter(|_| report::has_changes(&plan)).map(output::line).transpose()?;
            return Ok(plan);
        }
        self.saving.save(&self.connection, &self.project.name, &plan.saving).await?;
        request.kept_images = plan.saving.kept_images;
        let mut changes = self.store(request).await?;
        // The kept images were not looked up again, so only the first plan has warnings about them.
        let mut earlier = plan.warnings;
        earlier.retain(|warning| !changes.warnings.contains(warning));
        changes.warnings.splice(..0, earlier);
        Ok(changes)
    }

    async fn store(&mut self, request: DeployStackRequest) -> Result<ChangePlan, Error> {
        let control = self.connection.control();
        let read_ahead = async {
            if self.is_first() {
                return ReadAhead::NONE;
            }
            Box::pin(Unchanged::read(&self.connection, &self.project.name)).await
        };
        let (response, unchanged) = tokio::join!(control.deploy_stack(request), read_ahead);
        let changes = plan_or_problems(&self.project, response?)?;
        if !report::has_changes(&changes) {
            self.unchanged = unchanged;
        }
        Ok(changes)
    }

    pub(super) async fn wait(&self, flags: WaitFlags, changes: &ChangePlan) -> Result<(), Error> {
        let name = &self.project.name;
        let known = &self.unchanged;
        Box::pin(flags.wait_knowing(&self.connection, name, changes, Operation::Update, known))
            .await?;
        if !flags.is_detached() {
            backup::paths::print_new(&self.connection, &self.spec.services, &self.deployed).await;
        }
        let lacks_certificate =
            |status| route::lacks_certificate(status, &self.spec.services, Timestamp::now());
        if known.fresh().is_some_and(|known| !known.routes.routes.iter().any(lacks_certificate)) {
            return Ok(());
        }
        // A route is only usable once it has a certificate, so the wait includes certificates.
        let certificates = route::wait_for_certificates(&self.connection, &self.spec.services);
        let progress_command = "route ls";
        flags.unless_detached(certificates, progress_command).await
    }

    /// The plan of the deployment. Its warnings include those about its files.
    pub(super) async fn preview(&mut self) -> Result<(ChangePlan, Transfer), Error> {
        let mut transfer = Transfer::list(&self.project, &self.deployed, &mut self.spec).await?;
        let mut plan = self.dry_run().await?;
        let if_changed =
            if self.flags.overwrite_files { IfChanged::Overwrite } else { IfChanged::Refuse };
        let has_changed_spec = transfer
            .compare(&self.connection, &self.volume_nodes, if_changed, &mut self.spec)
            .await?;
        if has_changed_spec {
            plan = self.dry_run().await?;
        }
        transfer.of_docker.clone_from(&self.predecessors.sent);
        transfer.in_specs = self.verdicts_about_specs(Some(&plan));
        // The managers do not know the mounts of local containers.
        let local =
            [self.predecessors.risks.clone(), Box::pin(self.local_writers(&plan)).await?].concat();
        plan.warnings.extend(local.iter().map(Risk::to_string));
        plan.risks.extend(local);
        plan.warnings.extend(transfer.warnings(&mut self.notes));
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
        let mut plan = plan_or_problems(&self.project, response)?;
        if lacks_images {
            let warning = "tags are not resolved to digests, because some images are not built yet";
            plan.warnings.push(warning.to_owned());
        }
        Ok(plan)
    }

    fn is_about_unbuilt_image(&self, problem: &ObjectProblem) -> bool {
        self.builds.unbuilt.contains_key(&problem.name)
            && problem.field.ends_with("ContainerSpec.Image")
    }

    async fn request(&self) -> Result<DeployStackRequest, Error> {
        Ok(DeployStackRequest {
            changes_rules: self.changes_rules,
            builds: self.builds.records.iter().map(Into::into).collect(),
            commit: self.commit.as_ref().map(Into::into),
            volume_nodes: self.volume_nodes.clone(),
            node: self.node.clone(),
            survey: self.survey.as_ref().map(Into::into),
            notes: Some((&self.notes.present).into()),
            ..self
                .flags
                .request(&self.connection, self.spec.clone(), self.for_request.fresh())
                .await?
        })
    }

    pub(super) async fn select_images(&mut self, goal: Goal) -> Result<(), Error> {
        let Self { builds, connection, project, flags, spec, notes, .. } = self;
        Box::pin(builds.run(connection, project, flags, goal, spec, notes)).await
    }
}

/// Fails unless the user accepts the risks that were just printed.
pub(super) async fn confirm() -> Result<(), Error> {
    if std::io::stdin().is_terminal()
        && output::confirm_or_recommend("The warnings above name a risk.", "--yes").await?
    {
        return Ok(());
    }
    let problem =
        "nothing was deployed: remove the risk that the warnings name, or accept it with --yes";
    Err(Error::Failed(problem.to_owned()))
}
