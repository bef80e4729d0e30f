//! Reads and plans the deployment of Compose files, with all that only the client can know about it:
//! builds, mounted files, and what the nodes have outside of the swarm.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use compose::Project;
use ctl_client::connection::connect::{Connection, Host};
use ctl_client::connection::consent;
use ctl_client::error::Error;
use ctl_client::output;
use ctl_local::build::deployment::Goal;
use ctl_local::volume::paths::{risks_of_local_copy, written_paths};
use proto::control::{DeployStackRequest, ObjectProblem, ResolveImages, UpdateDefaults};
use types::access::ClientRole;
use types::node::NodeState;
use types::risk::{Risk, RiskKind, RiskKinds};
use types::stack::Rules;
use types::stack::home::Survey;
use types::{ChangePlan, ServiceSpec, StackSpec};

use super::builds::{StackBuilds, Unbuilt};
use super::draft::{Draft, Plan};
use super::files::Files;
use super::leftovers::{self, Refused};
use super::notes::Notes;
use super::predecessors::Predecessors;
use super::renamed::NameSource;
use super::request::{DeployFlags, plan_or_problems, set_spec};
use super::stored::{Choice, Stored};
use super::transfer::{IfChanged, Transfer, specs};
use super::{commit, renamed, survey};

/// The Compose files that the options of a command name.
pub(super) struct FileSource<'a> {
    pub(super) host: &'a Host,
    pub(super) flags: &'a DeployFlags,
    pub(super) choice: Choice,
    /// The node that the user has named for a new stack.
    pub(super) node: Option<String>,
    pub(super) images_from: Option<String>,
    pub(super) lifetime: Option<Duration>,
}

/// The Compose files of a deployment, after they were read.
pub(super) struct Checkout {
    pub(super) project: Project,
    /// Lists the services in the order of `project`.
    pub(super) spec: StackSpec,
    /// The services that the stack had when the files were read.
    pub(super) deployed: Vec<ServiceSpec>,
    /// By the name of each service whose image a plan has not built.
    pub(super) unbuilt: BTreeMap<String, Unbuilt>,
    notes: Notes,
    predecessors: Predecessors,
    leftovers: Vec<Risk>,
    if_changed: IfChanged,
}

impl<'a> FileSource<'a> {
    pub(super) fn new(host: &'a Host, flags: &'a DeployFlags, choice: Choice) -> Self {
        Self { host, flags, choice, node: None, images_from: None, lifetime: None }
    }

    pub(super) async fn read(self, goal: Goal) -> Result<Draft, Error> {
        let Self { host, flags, choice, .. } = self;
        let files = flags.files(choice)?;
        let name_source = NameSource::of(&files);
        let is_environment = files.input.environment.is_some();
        let (connection, stored, mut project) = load(host, files).await?;
        let rules = choice.announced_rules(&project.name, stored.rules);
        let deployed = stored.deployed.services;
        let builds = StackBuilds::new(&project, &deployed, stored.reusable_builds);
        let notes = Notes::of(&project, stored.notes).await;
        let is_guessed = name_source == NameSource::Directory;
        let mistake = notes.other_application(&project, &deployed).filter(|_| is_guessed);
        output::warnings(mistake.as_slice());

        let is_deployer = host.role()? == Some(ClientRole::Deployer);
        // The builds of an environment must not move the tags of production either.
        if is_deployer || is_environment {
            flags.rename_for_deployer(&mut project);
        }
        let (mut predecessors, survey) = if is_deployer {
            Default::default()
        } else {
            survey_nodes(host, &connection, &project, &deployed, rules).await?
        };
        if deployed.is_empty() && !is_environment {
            let spec = project.stack();
            predecessors
                .risks
                .extend(renamed::find(&connection, &spec, name_source, &notes.present).await?);
        }
        if self.images_from.is_some() {
            project.forget_builds();
        }
        let mut checkout = Checkout {
            spec: project.stack(),
            project,
            deployed,
            unbuilt: BTreeMap::new(),
            notes,
            predecessors,
            leftovers: vec![],
            if_changed: flags.if_changed(),
        };
        let stack = checkout.project.name.clone();
        if !flags.prune {
            checkout.find_leftovers(choice);
        }
        // This precedes the builds, which would take the names of the other application's images.
        if goal == Goal::Deploy {
            let kinds = mistake.map(|_| RiskKind::OtherProject).into_iter();
            let kinds = RiskKinds(kinds.chain(checkout.predecessors.kind()).collect());
            consent::require(&connection, &kinds, "nothing was deployed").await?;
            connection.check_release().await?;
        }

        let Checkout { project, spec, notes, unbuilt, .. } = &mut checkout;
        let commit = commit::of(&project.directory).await;
        let images = builds.run(&connection, project, flags, goal, spec, notes).await?;
        *unbuilt = images.unbuilt;
        let request = DeployStackRequest {
            update_defaults: update_defaults(project).collect(),
            changes_rules: stored.rules.is_some_and(|present| present != rules),
            builds: images.records.iter().map(Into::into).collect(),
            commit: commit.as_ref().map(Into::into),
            node: self.node,
            images_from: self.images_from,
            lifetime: self.lifetime.map(|time| time.as_nanos().try_into().unwrap_or(u64::MAX)),
            pulled_images: pulled_images(project),
            survey: Some((&survey).into()),
            ..flags.request(&connection, spec).await?
        };
        Ok(Draft { connection, stack, request, checkout: Some(checkout) })
    }
}

/// Finds what the nodes have outside of the swarm. A deployer cannot do that.
async fn survey_nodes(
    host: &Host,
    connection: &Connection,
    project: &Project,
    deployed: &[ServiceSpec],
    rules: Rules,
) -> Result<(Predecessors, Survey), Error> {
    let predecessors = Predecessors::find(host, connection, project, deployed).await?;
    let mut survey = Survey::default();
    if rules == Rules::Compose {
        survey = survey::of_new_paths(connection, &project.stack(), deployed).await?;
        survey.docker_nodes.extend(&predecessors.docker_nodes);
    }
    Ok((predecessors, survey))
}

fn update_defaults(project: &Project) -> impl Iterator<Item = (String, UpdateDefaults)> {
    let services = project.services.iter();
    services.map(|service| (project.service_name(&service.name), (&service.update_defaults).into()))
}

/// The services with `pull_policy: always`. An image that the project builds is in no registry.
fn pulled_images(project: &Project) -> Vec<String> {
    let is_built = |image: &str| {
        project.services.iter().any(|other| other.build.is_some() && other.image() == image)
    };
    let pulled = project.services.iter().filter(|service| service.pull == compose::Pull::Always);
    let foreign = pulled.filter(|service| !is_built(service.image()));
    foreign.map(|service| project.service_name(&service.name)).collect()
}

/// Reads the files in the way that the stored state of their stack demands.
async fn load(host: &Host, mut files: Files) -> Result<(Connection, Stored, Project), Error> {
    let lookup = async {
        let connection = host.connect().await?;
        let stored = files.find_stack(&connection).await?;
        Ok((connection, stored))
    };
    let found: Result<_, Error> = Box::pin(lookup).await;
    match found {
        Ok((connection, stored)) => {
            let input = files.input.clone();
            let project = files.load(stored.clone())?;
            Box::pin(Files::check_separation(input, host, &connection, &project)).await?;
            Ok((connection, stored, project))
        }
        // Errors in the files are also reported without a swarm.
        Err(error) => match files.load(Stored::default()) {
            Err(in_files) => Err(Error::Several(vec![in_files, error])),
            Ok(_) => Err(error),
        },
    }
}

impl Checkout {
    fn find_leftovers(&mut self, choice: Choice) {
        let refused = if choice.is_of_stack_command() { Refused::Open } else { Refused::Running };
        self.leftovers = leftovers::risks(&self.project, &self.deployed, refused, &mut self.notes);
    }

    /// The deployed services that the files lack.
    pub(super) fn unlisted(&self) -> BTreeSet<&str> {
        let mut names: BTreeSet<_> = self.deployed.iter().map(|spec| spec.name.as_str()).collect();
        for listed in &self.spec.services {
            names.remove(listed.name.as_str());
        }
        names
    }

    /// Plans the deployment. The `request` gets the spec with the versions of the mounted files,
    /// the nodes of their volumes, and the notes.
    #[boxed::local_future]
    pub(super) async fn plan(
        &mut self,
        connection: &Connection,
        request: &mut DeployStackRequest,
    ) -> Result<Plan, Error> {
        let mut transfer = Transfer::list(&self.project, &self.deployed, &mut self.spec).await?;
        let mut changes = self.dry_run(connection, request).await?;
        let has_changed_spec = transfer
            .compare(connection, &request.volume_nodes, self.if_changed, &mut self.spec)
            .await?;
        request.overwrites_data = transfer.overwrites_data();
        if has_changed_spec || request.overwrites_data {
            changes = self.dry_run(connection, request).await?;
        }
        transfer.of_docker.clone_from(&self.predecessors.sent);
        let Self { project, deployed, spec, notes, .. } = &mut *self;
        transfer.in_specs = specs::verdicts(project, deployed, &spec.services, &changes, notes);
        changes.warnings.extend(transfer.warnings(&mut self.notes));
        request.notes = Some((&self.notes.present).into());
        // The managers do not know the mounts of local containers.
        let local_writers = self.local_writers(connection, &changes).await?;
        changes.risks.extend(self.predecessors.risks.iter().cloned().chain(local_writers));
        changes.risks.extend(self.leftovers.iter().cloned());
        Ok(Plan { changes, transfer })
    }

    async fn dry_run(
        &self,
        connection: &Connection,
        request: &mut DeployStackRequest,
    ) -> Result<ChangePlan, Error> {
        set_spec(request, &self.spec)?;
        let mut dry_run = DeployStackRequest { dry_run: true, ..request.clone() };
        let control = connection.control();
        let mut response = control.deploy_stack(dry_run.clone()).await?;
        let lacks_images = !response.problems.is_empty()
            && response.problems.iter().all(|problem| self.is_about_unbuilt_image(problem));
        // Unbuilt images have no digest, so the plan is repeated without resolving tags.
        if lacks_images {
            dry_run.set_resolve_images(ResolveImages::Never);
            response = control.deploy_stack(dry_run).await?;
        }
        // The files are compared with the nodes of the first dry run, so later requests keep them.
        if request.volume_nodes.is_empty() {
            request.volume_nodes = std::mem::take(&mut response.volume_nodes);
        }
        let mut plan = plan_or_problems(&self.project, response)?;
        if lacks_images {
            let warning = "tags are not resolved to digests, because some images are not built yet";
            plan.warnings.push(warning.to_owned());
        }
        Ok(plan)
    }

    fn is_about_unbuilt_image(&self, problem: &ObjectProblem) -> bool {
        self.unbuilt.contains_key(&problem.name) && problem.field.ends_with("ContainerSpec.Image")
    }

    /// The risks of the local containers on the nodes of the planned tasks, if they use a path to
    /// which the stack has not written so far.
    async fn local_writers(
        &self,
        connection: &Connection,
        plan: &ChangePlan,
    ) -> Result<Vec<Risk>, Error> {
        let [old, new] = [&self.deployed, &self.spec.services]
            .map(|specs| written_paths(specs.iter().map(|spec| &*spec.task)));
        let paths = &new - &old;
        if paths.is_empty() {
            return Ok(vec![]);
        }
        let hostnames: BTreeSet<_> = plan.tasks.iter().map(|task| &task.node).collect();
        let mut nodes = ctl_client::flags::node::nodes(connection).await?;
        nodes.retain(|node| {
            node.status.state == NodeState::Ready && hostnames.contains(&node.hostname())
        });
        let mut found = vec![];
        for node in nodes {
            let hostname = node.hostname();
            match risks_of_local_copy(connection, &node, &self.spec, &paths).await {
                Ok(risks) => found.extend(risks),
                Err(error) => output::note(format!(
                    "warning: cannot check the bind mounts of node {hostname} for other writers: {error}"
                )),
            }
        }
        Ok(found)
    }
}
