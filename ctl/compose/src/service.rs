//! A service of a project, and the reading of its keys.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use types::container_spec::MountKind;
use types::dependency::{Dependency, DependencyCondition};
use types::deployment::release::UpdateDefaults;
use types::service::ServiceMode;
use types::{ServiceSpec, TaskSpec};

use crate::attachments::{self, Attachment, ContentUse};
use crate::build::{self, Build};
use crate::context::PROJECT_NAME;
use crate::develop::{self, WatchRule};
use crate::fields::{Fields, Item};
use crate::hooks::{self, Hooks};
use crate::local::{self, Local};
use crate::references::{self, Link, MountsOf};
use crate::{container, deploy, names, ports, service_rules, unsupported};

#[derive(Clone, Debug)]
pub struct Service {
    /// Its key in the files.
    pub name: String,
    pub pull: Pull,
    /// `None` if the files do not describe how to build its image.
    pub build: Option<Build>,
    /// Whether the files have the key `image`. A generated name does not exist in any registry.
    pub names_image: bool,
    /// Whether `compose up` shows its output.
    pub is_attached: bool,
    /// The entries of `develop.watch`. Only a project for `compose watch` has them.
    pub watch: Vec<WatchRule>,
    /// Only local containers have hooks.
    pub hooks: Hooks,
    /// Only a stack with Compose's rules leaves any to the managers.
    pub update_defaults: UpdateDefaults,
    /// Its spec as a service of a swarm, still without networks, secrets and configs.
    pub(crate) spec: ServiceSpec,
    /// The settings that only apply to local containers, which run without a swarm.
    pub(crate) local: Local,
    /// The key `container_name`, without which the name is generated.
    pub(crate) container_name: Option<String>,
    pub(crate) networks: Vec<Attachment>,
    pub(crate) secrets: Vec<ContentUse>,
    pub(crate) configs: Vec<ContentUse>,
    /// The `links` of a service in a stack, until they have become aliases.
    pub(crate) links: Vec<Link>,
    /// The `volumes_from` of a service in a stack, until they have become mounts.
    pub(crate) mounts_of: Vec<MountsOf>,
}

/// When the image of a service is downloaded.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Pull {
    /// Only if the machine lacks it.
    #[default]
    Missing,
    Always,
    Never,
    /// If the machine lacks it, or has had it for this long.
    After(Duration),
}

impl Service {
    pub fn image(&self) -> &str {
        &self.spec.task.container.image
    }

    /// The rules of its stack; Docker's outside of a stack.
    pub fn stack_rules(&self) -> types::stack::Rules {
        self.spec.task.rules()
    }

    /// Services that must be up before it.
    pub fn dependencies(&self) -> &[Dependency] {
        &self.spec.depends_on
    }

    /// Whether its containers see this path of the machine through a bind mount.
    pub fn mounts(&self, path: &Path) -> bool {
        let mut mounts = self.spec.task.container.mounts.iter();
        mounts.any(|mount| mount.kind == MountKind::Bind && path.starts_with(&mount.source))
    }

    /// Number of containers outside of a cluster.
    pub fn scale(&self) -> u64 {
        match self.spec.mode {
            ServiceMode::Replicated { replicas } => replicas,
            ServiceMode::ReplicatedJob { total_completions, .. } => total_completions,
            ServiceMode::Global {} | ServiceMode::GlobalJob {} => 1,
        }
    }

    /// Overrides the number of containers that the files request.
    pub fn set_scale(&mut self, replicas: u64) -> Result<(), &'static str> {
        self.check_scale(replicas)?;
        self.spec.mode = ServiceMode::Replicated { replicas };
        Ok(())
    }

    fn check_scale(&self, replicas: u64) -> Result<(), &'static str> {
        if replicas > 1 && self.container_name.is_some() {
            return Err("several containers cannot have the same name: remove \"container_name\"");
        }
        Ok(())
    }
}

/// Reads a service, either for a stack in a swarm or for local containers.
pub(crate) fn read(name: &str, item: &Item) -> Option<Service> {
    let mut fields = item.fields()?;
    let is_stack = !item.context.is_local();
    unsupported::report(&mut fields);
    let mut spec = ServiceSpec::default();
    let mut task = TaskSpec { container: container::read(&mut fields), ..TaskSpec::default() };
    let build = read_build(name, &mut fields, &mut task);
    task.log_driver = read_logging(&mut fields);
    let local_restart_policy = deploy::read_into(&mut fields, &mut spec, &mut task);
    if is_stack {
        spec.endpoint.ports = ports::of_stack(&mut fields);
    }
    spec.depends_on = read_dependencies(&mut fields);
    let mut local = local::read(&mut fields, local_restart_policy);
    let mut networks = attachments::read_networks(&mut fields, &local);
    // The address applies to the first network, or locally to the one that `network_mode` names.
    if let Some(mac_address) = fields.optional_text("mac_address") {
        if let Some(network) = networks.first_mut() {
            network.mac_address = mac_address;
        } else if !is_stack {
            local.set_mac_address(mac_address);
        }
    }
    if is_stack {
        add_container_name_alias(&mut fields, &mut networks);
    }
    local.spec.runtime = fields.parse("runtime", syntax::device::runtime).unwrap_or_default();
    syntax::device::add_gpus_of_runtime(local.spec.runtime, &mut task);
    spec.task = Arc::new(task);
    let mut service = Service {
        name: name.to_owned(),
        pull: read_pull(&mut fields, build.as_ref()),
        build,
        names_image: fields.get("image").is_some(),
        is_attached: fields.flag("attach").unwrap_or(true),
        watch: read_watch(&mut fields),
        hooks: if is_stack { Hooks::default() } else { hooks::read(&mut fields) },
        container_name: fields.optional_text("container_name"),
        networks,
        secrets: attachments::read_content_uses(&mut fields, "secrets"),
        configs: attachments::read_content_uses(&mut fields, "configs"),
        links: if is_stack { references::read_links(&mut fields) } else { vec![] },
        mounts_of: vec![],
        update_defaults: UpdateDefaults::default(),
        spec,
        local,
    };
    if item.context.is_compose_stack() {
        service_rules::adapt(&mut fields, &mut service);
        service.update_defaults = deploy::update_defaults(item, &service.spec);
    }
    if !is_stack && let Err(problem) = service.check_scale(service.scale()) {
        fields.item.error(problem);
    }
    // The caller has evaluated the profiles. This marks the key as known.
    fields.texts("profiles");
    fields.report_unknown_keys();
    Some(service)
}

/// Other commands than `compose watch` accept any section `develop`, because they do not use it.
fn read_watch(fields: &mut Fields) -> Vec<WatchRule> {
    let is_used = fields.get("develop").is_some() && fields.item.context.input.watches;
    if is_used { develop::read(fields) } else { vec![] }
}

/// Keeps a service of a stack reachable under its `container_name`, unless the user has passed the
/// flag `--ignore container_name`.
fn add_container_name_alias(fields: &mut Fields, networks: &mut [Attachment]) {
    let Some(item) = fields.get_unless_ignored("container_name") else { return };
    let Some(name) = item.text() else { return };
    // As in Docker Compose, other services reach it under the names of its sidecar.
    if item.context.follows_compose() && crate::unsupported::names_sidecar(fields) {
        return;
    }
    // Managers only accept aliases that consist of DNS labels.
    if networks.is_empty() || !names::is_alias(name) {
        item.warning("it has no effect: tasks are named after their service");
        return;
    }
    if !item.context.follows_compose() {
        item.warning("tasks are named after their service: the name is an alias on its networks");
    }
    for network in networks {
        network.container_name_alias = Some(name.to_owned());
    }
}

/// Reads `build`, without which `image` is required. An image that is built is named
/// `PROJECT-SERVICE` by default, as in Docker Compose.
fn read_build(name: &str, fields: &mut Fields, task: &mut TaskSpec) -> Option<Build> {
    let Some(item) = fields.get("build") else {
        fields.report_if_missing("image");
        return None;
    };
    if fields.get("image").is_none() {
        // This variable is always set before services are read.
        let project = item.context.variable(PROJECT_NAME).unwrap_or_default();
        task.container.image = format!("{project}-{name}").to_lowercase().as_str().into();
    }
    build::read(&item)
}

fn read_pull(fields: &mut Fields, build: Option<&Build>) -> Pull {
    match fields.parse("pull_policy", parse_pull).unwrap_or_default() {
        // A download would replace an image that is built.
        Pull::Always | Pull::After(_) if build.is_some() => Pull::Missing,
        pull => pull,
    }
}

fn parse_pull(text: &str) -> Result<Pull, &'static str> {
    let lower_case = text.to_ascii_lowercase();
    let period = match lower_case.as_str() {
        "always" => return Ok(Pull::Always),
        "missing" | "if_not_present" => return Ok(Pull::Missing),
        "never" | "build" => return Ok(Pull::Never),
        "daily" => Some("1d"),
        "weekly" => Some("1w"),
        other => other.strip_prefix("every_"),
    };
    period.and_then(parse_period).map(Pull::After).ok_or(
        "use always, missing, if_not_present, never, build, daily, weekly, or a period such as \
         every_12h",
    )
}

/// Parses whole weeks, days, hours, minutes and seconds, as in `1d12h`.
fn parse_period(text: &str) -> Option<Duration> {
    const UNITS: [(char, u64); 5] =
        [('w', 604_800), ('d', 86_400), ('h', 3600), ('m', 60), ('s', 1)];
    let mut seconds: u64 = 0;
    for part in text.split_inclusive(char::is_alphabetic) {
        let (number, factor) =
            UNITS.iter().find_map(|(unit, factor)| Some((part.strip_suffix(*unit)?, *factor)))?;
        seconds = seconds.checked_add(number.parse::<u64>().ok()?.checked_mul(factor)?)?;
    }
    (!text.is_empty()).then_some(Duration::from_secs(seconds))
}

fn read_logging(service: &mut Fields) -> Option<types::LogDriver> {
    let item = service.get("logging")?;
    let mut fields = item.fields()?;
    let driver = types::LogDriver {
        name: fields.optional_text("driver").unwrap_or_else(|| types::LogDriver::default().name),
        options: fields.labels("options"),
    };
    fields.report_unknown_keys();
    if let Err(error) = driver.parse() {
        item.error(error.problem);
    }
    Some(driver)
}

/// Reads `depends_on`: a list of names, or a map from names to settings.
fn read_dependencies(fields: &mut Fields) -> Vec<Dependency> {
    let Some(item) = fields.get("depends_on") else { return vec![] };
    if !item.is_map() {
        let started = |name: &str| Dependency { service: name.to_owned(), ..Dependency::default() };
        return item.items().iter().filter_map(Item::text).map(started).collect();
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
        fields.report_unknown_keys();
        Some(dependency)
    });
    dependencies.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pull_policy_can_be_a_period() {
        for (text, hours) in [("daily", 24), ("weekly", 168), ("every_1d12h", 36)] {
            assert_eq!(parse_pull(text), Ok(Pull::After(Duration::from_secs(hours * 3600))));
        }
        for text in ["hourly", "every_", "every_5", "every_h", "every_1é", "every_99999999999999w"]
        {
            assert!(parse_pull(text).is_err(), "{text}");
        }
    }
}
