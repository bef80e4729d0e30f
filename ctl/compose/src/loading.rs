//! Reads the top level of the files, and checks the references between their objects.

use std::collections::BTreeSet;

use types::local::project_of_directory;
use types::route::Route;
use types::stack::Rules;

use crate::attachments::{ContentUse, DEFAULT_NETWORK};
use crate::context::{Context, normalize};
use crate::fields::{Fields, Item};
use crate::objects::{self, Object, read_section};
use crate::problem::Errors;
use crate::project::Project;
use crate::service::{self, Service};
use crate::source::{Input, Source, Target};
use crate::{
    aliases, compose_rules, content_files, differences, files, order, origin, stack_settings, unset,
};

/// Reads, merges and checks the files of a project.
pub fn load(input: &Input, source: &dyn Source) -> Result<Project, Errors> {
    let mut context = Context::new(input, source);
    let outcome = read(&mut context);
    let (project, warnings) = context.problems.finish(outcome)?;
    Ok(Project { warnings, ..project.expect("a missing project has errors") })
}

/// Whether the user has selected files or the directory has some, valid or not.
pub fn has_files(input: &Input, source: &dyn Source) -> bool {
    files::locate(&mut Context::new(input, source)).is_some()
}

/// The name that [`load`] gives to the project; `None` if its files cannot be read.
pub fn project_name(input: &Input, source: &dyn Source) -> Option<String> {
    let mut context = Context::new(input, source);
    let paths = files::locate(&mut context)?;
    let documents = files::parse_selected(&context, &paths)?;
    Some(full_name(&context, &documents))
}

/// Whether nothing but its directory gives the project a name.
pub fn is_named_by_directory(input: &Input, source: &dyn Source) -> bool {
    let mut context = Context::new(input, source);
    let paths = files::locate(&mut context);
    let documents = paths.and_then(|paths| files::parse_selected(&context, &paths));
    documents.is_some_and(|documents| explicit_name(&context, &documents).is_none())
}

fn explicit_name(context: &Context, documents: &files::Documents) -> Option<String> {
    let given_name = context.input.name.clone().or_else(|| context.given_project_name());
    given_name.or_else(|| documents.name(context))
}

/// The name of the project, which ends with that of its environment unless the command has named it.
fn full_name(context: &Context, documents: &files::Documents) -> String {
    let explicit = explicit_name(context, documents);
    let name = explicit.unwrap_or_else(|| project_of_directory(&documents.directory));
    match context.input.environment.as_ref().filter(|_| context.input.name.is_none()) {
        Some(own) if !name.ends_with(&format!("-{own}")) => format!("{name}-{own}"),
        Some(_) | None => name,
    }
}

fn read(context: &mut Context) -> Option<Project> {
    let paths = files::locate(context)?;
    let documents = files::parse_selected(context, &paths)?;
    let directory = documents.directory.clone();
    let name = full_name(context, &documents);
    if !is_valid_name(&name) {
        let message = "use letters, digits, \"-\" and \"_\", with a letter or digit at the start";
        context.file_error(&format!("project name {name:?}"), message);
    }
    context.set_project_name(&name);
    context.directory = normalize(&directory);
    // A file that includes one of these paths would form a cycle.
    let tree = documents.merge(context, &context.variables, &mut paths.clone())?;
    let tree = crate::sidecars::without_container_names(context, tree);
    let mut root = Item { node: &tree, path: String::new(), context }.fields()?;
    check_version(&mut root);
    // The name was read above. This marks the key as known.
    root.text("name");
    let mut services = read_enabled_services(&mut root);
    let schedule = stack_settings::read(&mut root, &mut services);
    let used_secrets = source_keys(services.iter().flat_map(all_secrets));
    let used_configs = source_keys(services.iter().flat_map(|service| &service.configs));
    // Docker's rules create all secrets and configs, and Docker Compose only reads the used ones.
    let reads_all = !context.follows_compose();
    let routed = services.iter().filter(|_| !context.is_local());
    let routes: Vec<_> = routed.flat_map(|service| service.spec.routes()).collect();
    let prefix = format!("{name}_");
    let is_route_file = |section: &str, key: &str| {
        let explicit = tree.get(section).and_then(|all| all.get(key)?.get("name")?.text());
        let full = explicit.map_or_else(|| format!("{prefix}{key}"), str::to_owned);
        let uses = if section == "secrets" { Route::uses_secret } else { Route::uses_config };
        routes.iter().any(|route| uses(route, key) || uses(route, &full))
    };
    let needs_secret =
        |key: &str| reads_all || used_secrets.contains(key) || is_route_file("secrets", key);
    let needs_config =
        |key: &str| reads_all || used_configs.contains(key) || is_route_file("configs", key);
    let needs_all = |_: &str| true;
    let mut project = Project {
        directory,
        files: paths,
        networks: read_section(&mut root, "networks", needs_all, objects::read_network),
        volumes: read_section(&mut root, "volumes", needs_all, objects::read_volume),
        secrets: read_section(&mut root, "secrets", needs_secret, objects::read_secret),
        configs: read_section(&mut root, "configs", needs_config, objects::read_config),
        name,
        services,
        paths: vec![],
        used_files: vec![],
        variables: BTreeSet::new(),
        target: context.input.target,
        warnings: vec![],
        tree: tree.clone(),
        keeps_variables: context.input.keeps_variables,
    };
    report_misplaced_services(&mut root);
    root.report_unknown_keys();
    check_references(context, &project);
    check_route_files(context, &project, is_route_file);
    order::check_and_prune_dependencies(context, &mut project);
    if let Target::Stack(rules) = project.target {
        aliases::apply_links(context, &mut project);
        match rules {
            Rules::Docker => differences::warn_of_project(context, &project),
            Rules::Compose => compose_rules::adapt_project(context, &mut project),
        }
    }
    if let Some(schedule) = schedule {
        stack_settings::schedule_backups(context, &mut project, &schedule);
    }
    project.used_files = content_files::used_files(context, &project);
    project.variables = unset::check(context, &project.disabled_services());
    Some(project)
}

/// Refuses a file of a route that could only become a mount. Proxies would keep its earlier content.
fn check_route_files(context: &Context, project: &Project, is_used: impl Fn(&str, &str) -> bool) {
    for (section, objects, needed) in [
        ("secrets", &project.secrets, "a certificate, or at least one line user:password"),
        ("configs", &project.configs, "a page of at most 64 KiB"),
    ] {
        for object in objects.iter().filter(|object| is_used(section, &object.key)) {
            if object.spec.as_ref().is_some_and(|content| content.mount_source.is_some()) {
                let problem =
                    format!("it is empty, too large or a directory, but a route needs {needed}");
                let origin = origin::locate(&project.tree, &[section, &object.key], None);
                context.problems.error(&origin.position, &origin.path, problem);
            }
        }
    }
}

/// The secrets of a service and of its build.
fn all_secrets(service: &Service) -> impl Iterator<Item = &ContentUse> {
    service.build.iter().flat_map(|build| &build.secrets).chain(&service.secrets)
}

fn source_keys<'u>(usages: impl Iterator<Item = &'u ContentUse>) -> BTreeSet<String> {
    usages.map(|usage| usage.source.clone()).collect()
}

fn read_enabled_services(root: &mut Fields) -> Vec<Service> {
    let entries = root.entries("services");
    let context = root.item.context;
    let input = context.input;
    let enabled_profiles = if input.profiles.is_empty() {
        context.list_variable("COMPOSE_PROFILES", ",")
    } else {
        input.profiles.clone()
    };
    let enabled = entries.into_iter().filter(|(name, item)| {
        let profiles = item.fields().map_or_else(Vec::new, |mut fields| fields.texts("profiles"));
        let is_enabled =
            |profile| enabled_profiles.iter().any(|chosen| chosen == "*" || chosen == profile);
        // A service that the command names is enabled regardless of its profiles.
        let is_named = input.services.iter().any(|named| named == name);
        profiles.is_empty() || is_named || profiles.iter().any(is_enabled)
    });
    enabled.filter_map(|(name, item)| service::read(name, &item)).collect()
}

/// Rejects versions whose keys have another meaning. Otherwise, the version has no effect.
fn check_version(root: &mut Fields) {
    // Docker Compose does not look at the version.
    let accepts_any = root.item.context.follows_compose();
    root.parse("version", |text| {
        let (major, minor) = text.split_once('.').unwrap_or((text, "0"));
        match (major, minor.parse::<u32>()) {
            ("2", Ok(0..=4)) | ("3", Ok(0..=13)) => Ok(()),
            _ if accepts_any => Ok(()),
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
    name.starts_with(|first: char| first.is_ascii_alphanumeric()) && name.chars().all(is_name_char)
}

fn is_name_char(character: char) -> bool {
    character.is_ascii_alphanumeric() || matches!(character, '-' | '_')
}

/// The name of a directory without the characters that names cannot have.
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
        for secret in all_secrets(service).filter(|used| !defines(&project.secrets, &used.source)) {
            report(service, "secrets", "secret", &secret.source);
        }
        let configs = service.configs.iter();
        for config in configs.filter(|used| !defines(&project.configs, &used.source)) {
            report(service, "configs", "config", &config.source);
        }
    }
}

fn defines<T>(objects: &[Object<T>], key: &str) -> bool {
    objects.iter().any(|object| object.key == key)
}
