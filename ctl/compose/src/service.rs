//! A service of an application.

use std::sync::Arc;

use types::dependency::{Dependency, DependencyCondition};
use types::service::ServiceMode;
use types::{ServiceSpec, TaskSpec};

use crate::attachments::{self, Attachment, ContentUse};
use crate::build::{self, Build};
use crate::context::PROJECT_NAME;
use crate::fields::{Fields, Item};
use crate::local::{self, Local};
use crate::source::Dialect;
use crate::{container, deploy, ports, unsupported};

#[derive(Clone, Debug)]
pub struct Service {
    /// Its key in the files.
    pub name: String,
    pub pull: Pull,
    /// `None` if the files do not describe how to build its image.
    pub build: Option<Build>,
    /// Whether the files name its image, so that a registry can have it.
    pub names_image: bool,
    /// Whether `compose up` shows its output.
    pub is_attached: bool,
    /// Its spec as a service of a swarm, still without networks, secrets and configs.
    pub(crate) spec: ServiceSpec,
    /// The settings that only apply to local containers, which run without a swarm.
    pub(crate) local: Local,
    /// The key `container_name`; empty if the name is generated.
    pub(crate) container_name: String,
    pub(crate) networks: Vec<Attachment>,
    pub(crate) secrets: Vec<ContentUse>,
    pub(crate) configs: Vec<ContentUse>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Pull {
    /// Only if the machine lacks it.
    #[default]
    Missing,
    Always,
    Never,
}

impl Service {
    pub fn image(&self) -> &str {
        &self.spec.task.container.image
    }

    /// Services that must be up before it.
    pub fn dependencies(&self) -> &[Dependency] {
        &self.spec.depends_on
    }

    /// Number of containers outside of a cluster.
    pub fn scale(&self) -> u64 {
        match self.spec.mode {
            ServiceMode::Replicated { replicas } => replicas,
            ServiceMode::ReplicatedJob { total_completions, .. } => total_completions,
            ServiceMode::Global {} | ServiceMode::GlobalJob {} => 1,
        }
    }

    /// Replaces the number of containers in the files.
    pub fn set_scale(&mut self, replicas: u64) -> Result<(), &'static str> {
        self.check_scale(replicas)?;
        self.spec.mode = ServiceMode::Replicated { replicas };
        Ok(())
    }

    fn check_scale(&self, replicas: u64) -> Result<(), &'static str> {
        if replicas > 1 && !self.container_name.is_empty() {
            return Err("several containers cannot have the same name: remove \"container_name\"");
        }
        Ok(())
    }
}

/// Reads a service, either for a stack in a swarm or for local containers.
pub(crate) fn service(name: &str, item: &Item) -> Option<Service> {
    let mut fields = item.fields()?;
    let is_stack = item.context.input.dialect == Dialect::Stack;
    unsupported::report(&mut fields, is_stack);
    let mut spec = ServiceSpec::default();
    let mut task = TaskSpec { container: container::container(&mut fields), ..TaskSpec::default() };
    let build = read_build(name, &mut fields, &mut task);
    task.log_driver = logging(&mut fields);
    let local_restart = deploy::deploy(&mut fields, &mut spec, &mut task);
    if is_stack {
        spec.endpoint.ports = ports::of_cluster(&mut fields);
    }
    spec.depends_on = depends_on(&mut fields);
    let mut local = local::local(&mut fields, local_restart);
    let mut networks = attachments::networks(&mut fields, local.has_networks());
    let mac_address = fields.text("mac_address");
    // The address applies to the first network, or locally to the one that `network_mode` names.
    match networks.first_mut() {
        _ if mac_address.is_empty() => {}
        Some(network) => network.mac_address = mac_address,
        None if is_stack => {}
        None => local.set_mac_address(mac_address),
    }
    if is_stack {
        add_container_name_alias(&mut fields, &mut networks);
    }
    spec.task = Arc::new(task);
    let service = Service {
        name: name.to_owned(),
        pull: pull(&mut fields, build.is_some()),
        build,
        names_image: fields.get("image").is_some(),
        is_attached: fields.flag("attach").unwrap_or(true),
        container_name: fields.text("container_name"),
        networks,
        secrets: attachments::contents(&mut fields, "secrets"),
        configs: attachments::contents(&mut fields, "configs"),
        spec,
        local,
    };
    if !is_stack && let Err(problem) = service.check_scale(service.scale()) {
        fields.item.error(problem);
    }
    // The caller has evaluated the profiles. This marks the key as known.
    fields.texts("profiles");
    fields.finish();
    Some(service)
}

/// Keeps a service of a stack reachable under `container_name`, unless `--ignore` has that key.
fn add_container_name_alias(fields: &mut Fields, networks: &mut [Attachment]) {
    let item = fields.requested("container_name");
    let Some(item) = item.filter(|item| !item.context.problems.is_ignored(&item.path)) else {
        return;
    };
    let Some(name) = item.text() else { return };
    // Managers only accept aliases that consist of DNS labels.
    let is_label = |label: &str| {
        let is_alnum = |c: char| c.is_ascii_alphanumeric();
        let is_valid = label.chars().all(|c| is_alnum(c) || matches!(c, '-' | '_'));
        is_valid && label.len() < 64 && label.starts_with(is_alnum) && label.ends_with(is_alnum)
    };
    if networks.is_empty() || !name.split('.').all(is_label) {
        return item.warning("it has no effect: tasks are named after their service");
    }
    item.warning("tasks are named after their service: the name is an alias on its networks");
    for network in networks {
        network.container_name = name.to_owned();
    }
}

/// Reads the build, and names its image as Docker Compose does if the files do not.
fn read_build(name: &str, fields: &mut Fields, task: &mut TaskSpec) -> Option<Build> {
    let build = fields.get("build");
    match (fields.get("image"), &build) {
        (None, None) => fields.item.error("the key \"image\" is required"),
        (None, Some(build)) => {
            let project = build.context.variable(PROJECT_NAME).unwrap_or_default();
            task.container.image = format!("{project}-{name}").to_lowercase().as_str().into();
        }
        (Some(_), _) => {}
    }
    build::build(&build?)
}

fn pull(fields: &mut Fields, is_built: bool) -> Pull {
    match fields.choice("pull_policy", &["always", "missing", "if_not_present", "never", "build"]) {
        // `always` does not apply to an image that is built, which a download would replace.
        Some("always") if !is_built => Pull::Always,
        Some("never" | "build") => Pull::Never,
        _ => Pull::Missing,
    }
}

fn logging(fields: &mut Fields) -> Option<types::LogDriver> {
    let item = fields.get("logging")?;
    let mut fields = item.fields()?;
    let default = types::LogDriver::default();
    let name = fields.text("driver");
    let driver = types::LogDriver {
        name: if name.is_empty() { default.name } else { name },
        options: fields.labels("options"),
    };
    fields.finish();
    if let Err(error) = driver.parse() {
        item.error(error.problem);
    }
    Some(driver)
}

fn depends_on(fields: &mut Fields) -> Vec<Dependency> {
    let Some(item) = fields.get("depends_on") else { return vec![] };
    if item.node.map().is_none() {
        let items = item.items();
        let names = items.iter().filter_map(Item::text);
        let started = |name: &str| Dependency { service: name.to_owned(), ..Dependency::default() };
        return names.map(started).collect();
    }
    let dependencies = item.entries().into_iter().filter_map(|(name, item)| {
        let mut fields = item.fields()?;
        let conditions = ["service_started", "service_healthy", "service_completed_successfully"];
        let dependency = Dependency {
            service: name.to_owned(),
            condition: match fields.choice("condition", &conditions) {
                Some("service_healthy") => DependencyCondition::Healthy,
                Some("service_completed_successfully") => DependencyCondition::Completed,
                _ => DependencyCondition::Started,
            },
            restart: fields.flag("restart").unwrap_or_default(),
            required: fields.flag("required").unwrap_or(true),
        };
        fields.finish();
        Some(dependency)
    });
    dependencies.collect()
}
