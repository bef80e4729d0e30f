//! A project, also called an application: all of its compose files, merged and checked.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use types::SecretBytes;

use crate::attachments::{ContentUse, DEFAULT_NETWORK};
use crate::build::Build;
use crate::context::Context;
use crate::fields::{Fields, Item};
use crate::files;
use crate::node::Node;
use crate::objects::{self, Content, Network, Object, Volume, objects};
use crate::problem::{Errors, Problem};
use crate::service::{self, Service};
use crate::source::{Dialect, Input, Source};
use crate::{order, origin};

#[derive(Clone, Debug)]
pub struct Project {
    /// Set by the user or in the files; otherwise derived from the name of the directory.
    pub name: String,
    /// Directory at which relative paths start.
    pub directory: PathBuf,
    /// The files that the user has selected, without included ones.
    pub files: Vec<PathBuf>,
    /// Services in the order of the files, without those whose profiles are not enabled.
    pub services: Vec<Service>,
    /// Warnings about values that the user probably did not intend.
    pub warnings: Vec<Problem>,
    pub(crate) networks: Vec<Object<Network>>,
    pub(crate) volumes: Vec<Object<Volume>>,
    pub(crate) secrets: Vec<Object<Content>>,
    pub(crate) configs: Vec<Object<Content>>,
    /// The merged files.
    pub(crate) tree: Node,
    /// Whether `tree` still has its `$VARIABLE` references, because the caller has requested that.
    pub(crate) has_variables: bool,
}

impl Project {
    /// The secrets of a build, by the ID that its Dockerfile uses.
    pub fn build_secrets(&self, build: &Build) -> BTreeMap<String, SecretBytes> {
        let secrets = build.secrets.iter().filter_map(|used| {
            let secret = self.secrets.iter().find(|secret| secret.key == used.source)?;
            Some((used.file.name.clone(), secret.spec.as_ref()?.data.clone()?))
        });
        secrets.collect()
    }

    /// Whether only builds use a secret, so that the cluster does not need it.
    pub(crate) fn is_build_secret(&self, key: &str) -> bool {
        let has = |secrets: &[ContentUse]| secrets.iter().any(|secret| secret.source == key);
        let mut builds = self.services.iter().filter_map(|service| service.build.as_ref());
        builds.any(|build| has(&build.secrets))
            && !self.services.iter().any(|service| has(&service.secrets))
    }

    /// The keys of a section such as `volumes`.
    pub fn keys(&self, section: &str) -> Vec<&str> {
        let map = self.tree.get(section).and_then(Node::map);
        let keys = map.into_iter().flat_map(|map| map.keys());
        keys.map(String::as_str).collect()
    }

    /// Whether the files have a service, also if its profiles are not enabled.
    pub fn has_service(&self, name: &str) -> bool {
        let services = self.tree.get("services");
        services.is_some_and(|services| services.get(name).is_some())
    }
}

/// Reads, merges and checks the files of an application.
pub fn load(input: &Input, source: &dyn Source) -> Result<Project, Errors> {
    let mut context = Context::new(input, source);
    let project = read(&mut context);
    let (project, warnings) = context.problems.finish(project)?;
    let project = project.expect("a missing project has errors");
    Ok(Project { warnings, ..project })
}

/// Whether the user has selected files or the directory has some, valid or not.
pub fn has_files(input: &Input, source: &dyn Source) -> bool {
    files::locate(&mut Context::new(input, source)).is_some()
}

/// The name that [`load`] gives to the application; `None` if its files cannot be read.
pub fn project_name(input: &Input, source: &dyn Source) -> Option<String> {
    let mut context = Context::new(input, source);
    let paths = files::locate(&mut context)?;
    let documents = files::parse(&context, &paths, files::project_directory(input))?;
    Some(choose_name(&context, &documents))
}

fn choose_name(context: &Context, documents: &files::Documents) -> String {
    let name = context
        .input
        .name
        .clone()
        .or_else(|| context.given_project_name())
        .or_else(|| documents.name(context));
    name.unwrap_or_else(|| name_from_directory(&documents.directory))
}

fn read(context: &mut Context) -> Option<Project> {
    let paths = files::locate(context)?;
    let documents = files::parse(context, &paths, files::project_directory(context.input))?;
    let directory = documents.directory.clone();
    let name = choose_name(context, &documents);
    if !is_valid_name(&name) {
        let message = "use letters, digits, \"-\" and \"_\", with a letter or digit at the start";
        context.file_error(&format!("project name {name:?}"), message);
    }
    context.set_project_name(&name);
    let mut include_trail = paths.clone();
    let tree = documents.merge(context, &context.variables, &mut include_trail)?;
    let root = Item { node: &tree, path: String::new(), context };
    let mut root = root.fields()?;
    check_version(&mut root);
    // The name was read above. This marks the key as known.
    root.text("name");
    let services = services(&mut root);
    let used = |uses: fn(&Service) -> Vec<&str>| -> BTreeSet<String> {
        services.iter().flat_map(uses).map(str::to_owned).collect()
    };
    let secrets = used(|service| {
        let all = service.build.iter().flat_map(|build| &build.secrets).chain(&service.secrets);
        all.map(|secret| secret.source.as_str()).collect()
    });
    let configs =
        used(|service| service.configs.iter().map(|config| config.source.as_str()).collect());
    // A stack contains all secrets and configs; local containers only need those that they use.
    let is_stack = context.input.dialect == Dialect::Stack;
    let is_needed = |used: BTreeSet<String>| move |key: &str| is_stack || used.contains(key);
    let mut project = Project {
        name,
        directory,
        files: paths,
        networks: objects(&mut root, "networks", |_| true, objects::network),
        volumes: objects(&mut root, "volumes", |_| true, objects::volume),
        secrets: objects(&mut root, "secrets", is_needed(secrets), objects::secret),
        configs: objects(&mut root, "configs", is_needed(configs), objects::config),
        services,
        warnings: vec![],
        tree: tree.clone(),
        has_variables: context.input.keeps_variables,
    };
    report_misplaced_services(&mut root);
    root.finish();
    check_references(context, &project);
    order::check(context, &mut project);
    Some(project)
}

fn services(root: &mut Fields) -> Vec<Service> {
    let entries = root.get("services").map_or_else(Vec::new, |item| item.entries());
    let context = root.item.context;
    let input = context.input;
    let enabled_profiles = if input.profiles.is_empty() {
        context.compose_list("COMPOSE_PROFILES", ",")
    } else {
        input.profiles.clone()
    };
    let enabled = entries.into_iter().filter(|(name, item)| {
        let fields = item.fields();
        let profiles = fields.map_or_else(Vec::new, |mut fields| fields.texts("profiles"));
        let is_enabled =
            |profile| enabled_profiles.iter().any(|name| name == "*" || name == profile);
        // A service that the command names is enabled regardless of its profiles.
        let is_named = input.services.iter().any(|named| named == name);
        profiles.is_empty() || is_named || profiles.iter().any(is_enabled)
    });
    enabled.filter_map(|(name, item)| service::service(name, &item)).collect()
}

/// Rejects versions whose keys have another meaning. Otherwise, the version has no effect.
fn check_version(root: &mut Fields) {
    root.parse("version", |text| {
        let (major, minor) = text.split_once('.').unwrap_or((text, "0"));
        match (major, minor.parse::<u32>()) {
            ("2", Ok(0..=4)) | ("3", Ok(0..=13)) => Ok(()),
            _ => Err("use 2.0 to 2.4 or 3.0 to 3.13, or remove it"),
        }
    });
}

/// Reports services at the top level, where version 1 of the file format had them.
fn report_misplaced_services(root: &mut Fields) {
    let known = ["version", "name", "services", "networks", "volumes", "secrets", "configs"];
    let entries = root.item.entries().into_iter();
    for (_, item) in entries.filter(|(key, _)| !known.contains(key) && !key.starts_with("x-")) {
        if item.node.get("image").is_some() || item.node.get("build").is_some() {
            item.error("services belong into the section \"services\"");
        }
    }
}

/// The project name is the prefix of all names, so it must be valid in a container name.
fn is_valid_name(name: &str) -> bool {
    let is_valid = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
    name.starts_with(|first: char| first.is_ascii_alphanumeric()) && name.bytes().all(is_valid)
}

/// The name of a directory without the characters that names cannot have.
fn name_from_directory(directory: &Path) -> String {
    let name = directory.file_name().unwrap_or_default().to_string_lossy().to_lowercase();
    let is_valid = |c: &char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_');
    let name: String = name.chars().filter(is_valid).collect();
    match name.trim_start_matches(['-', '_']) {
        "" => "default".to_owned(),
        name => name.to_owned(),
    }
}

/// Reports references to objects that the files do not define.
fn check_references(context: &Context, project: &Project) {
    let report = |service: &Service, section: &str, kind: &str, name: &str| {
        let path = ["services", &service.name, section];
        let origin = origin::locate(&project.tree, &path, Some(name));
        let message =
            format!("{kind} {name:?} is not defined: add it to the top-level \"{section}\"");
        context.problems.error(&origin.position, &origin.path, message);
    };
    for service in &project.services {
        for attachment in &service.networks {
            let name = &attachment.network;
            if name != DEFAULT_NETWORK && !defines(&project.networks, name) {
                report(service, "networks", "network", name);
            }
        }
        for mount in &service.spec.task.container.mounts {
            let is_volume = mount.kind == types::container_spec::MountKind::Volume;
            if is_volume && !mount.source.is_empty() && !defines(&project.volumes, &mount.source) {
                report(service, "volumes", "volume", &mount.source);
            }
        }
        let build_secrets = service.build.iter().flat_map(|build| &build.secrets);
        for secret in build_secrets.filter(|secret| !defines(&project.secrets, &secret.source)) {
            report(service, "secrets", "secret", &secret.source);
        }
        for (contents, defined, kind) in [
            (&service.secrets, &project.secrets, "secret"),
            (&service.configs, &project.configs, "config"),
        ] {
            for content in contents.iter().filter(|content| !defines(defined, &content.source)) {
                report(service, &format!("{kind}s"), kind, &content.source);
            }
        }
    }
}

fn defines<T>(objects: &[Object<T>], key: &str) -> bool {
    objects.iter().any(|object| object.key == key)
}
