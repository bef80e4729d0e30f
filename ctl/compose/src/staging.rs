//! Environments such as `staging`: their two files, and what they must not share with production.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use itertools::Itertools as _;
use types::ServiceSpec;
use types::container_spec::MountKind;
use types::service::labels::ROUTE;
use types::volume_layout::is_data_path;
use yaml::{Node, Value};

use crate::context::Context;
use crate::fields::STACK_KEY;
use crate::project::Project;

/// The Compose file and the variables of the selected environment. It must have one of them.
pub(crate) fn find_files(
    context: &Context,
    start: &Path,
) -> Option<(Option<PathBuf>, Option<PathBuf>)> {
    let input = context.input;
    let Some(name) = &input.environment else { return Some((None, None)) };
    let first = input.files.first().map(|file| input.directory.join(file));
    let directory = first.as_deref().and_then(Path::parent).unwrap_or(start);
    let find = |file: String| Some(directory.join(file)).filter(|path| context.has_file(path));
    let mut names = ["compose", "docker-compose"].iter().cartesian_product(["yaml", "yml"]);
    let file = names.find_map(|(stem, extension)| find(format!("{stem}.{name}.{extension}")));
    let variables = find(format!(".env.{name}"));
    if file.is_none() && variables.is_none() {
        let message = format!("it has neither compose.{name}.yaml nor .env.{name}");
        context.file_error(&format!("environment {name:.70?}"), message);
        return None;
    }
    Some((file, variables))
}

/// A route in the file of an environment replaces the inherited one, although only one of them is a label.
pub(crate) fn remove_replaced_routes(context: &Context, earlier: &mut Node, later: &Node) {
    let second_suffix = later.position.file().rsplit('.').nth(1);
    if second_suffix.is_none() || second_suffix != context.input.environment.as_deref() {
        return;
    }
    let has_setting = later.get(STACK_KEY).is_some_and(|own| own.get("route").is_some());
    let services = later.get("services").and_then(Node::map).into_iter().flatten();
    let mut labels = services.filter_map(|(_, service)| service.get("deploy")?.get("labels"));
    let has_label = labels.any(|labels| match &labels.value {
        Value::List(items) => items.iter().any(|item| is_entry(item, ROUTE)),
        _ => labels.get(ROUTE).is_some(),
    });
    if has_setting || has_label {
        remove(earlier, &[STACK_KEY, "route"]);
    }
    if has_setting {
        remove(earlier, &["services", "*", "deploy", "labels", ROUTE]);
    }
}

fn is_entry(item: &Node, key: &str) -> bool {
    item.text().and_then(|text| text.split('=').next()) == Some(key)
}

/// Removes the values at these keys, of which `*` stands for all.
fn remove(node: &mut Node, keys: &[&str]) {
    match (&mut node.value, keys) {
        (Value::Map(map), [last]) => drop(map.shift_remove(*last)),
        (Value::List(items), [last]) => items.retain(|item| !is_entry(item, last)),
        (Value::Map(map), [first, rest @ ..]) => {
            let selected = map.iter_mut().filter(|(key, _)| *first == "*" || key == first);
            selected.for_each(|(_, inner)| remove(inner, rest));
        }
        _ => {}
    }
}

/// Something that only one stack can have.
#[derive(PartialEq, Eq, PartialOrd, Ord, derive_more::Display)]
enum Claim {
    #[display("route {_0}")]
    Route(String),
    #[display("port {_0}")]
    Port(String),
    #[display("volume {_0}")]
    Volume(String),
    #[display("path {_0}")]
    Path(String),
}

/// The claims of a service. That of a mount has its source and its target.
fn claims(spec: &ServiceSpec) -> Vec<(Claim, &str, &str)> {
    let routes = spec.routes().into_iter().map(|route| Claim::Route(route.name()));
    let fixed = spec.endpoint.ports.iter().filter(|port| port.published_port != 0);
    let ports = fixed.map(|port| Claim::Port(format!("{}/{}", port.published_port, port.protocol)));
    let mounts = spec.task.container.mounts.iter().filter_map(|mount| {
        let device =
            mount.volume.driver_config.options.get("device").filter(|own| own.contains('/'));
        let claim = match mount.kind {
            MountKind::Volume if !mount.source.is_empty() => {
                Claim::Volume(device.unwrap_or(&mount.source).clone())
            }
            MountKind::Bind if is_data_path(&mount.source) => Claim::Path(mount.source.clone()),
            _ => return None,
        };
        Some((claim, mount.source.as_str(), &*mount.target))
    });
    routes.chain(ports).map(|claim| (claim, "", "")).chain(mounts).collect()
}

impl Project {
    /// The error if this environment would use something of the services of production. It has the
    /// lines that separate them.
    pub fn check_separation(
        &self,
        environment: &str,
        production: &[ServiceSpec],
    ) -> Result<(), String> {
        let written: BTreeSet<_> = production.iter().flat_map(ServiceSpec::written_paths).collect();
        let all = production.iter().flat_map(claims).map(|(claim, ..)| claim);
        let mut taken: BTreeSet<_> = all.collect();
        // A variable of this command also reaches the files of production.
        taken.retain(|claim| match claim {
            Claim::Path(path) => written.contains(path),
            Claim::Route(name) => !name.starts_with(&self.name) && !name.starts_with(environment),
            Claim::Port(_) | Claim::Volume(_) => true,
        });
        let mut shared = BTreeSet::new();
        let mut sections: BTreeMap<&str, BTreeMap<&str, BTreeSet<String>>> = BTreeMap::new();
        for service in &self.services {
            let spec = self.service_spec(service);
            for (claim, source, target) in
                claims(&spec).into_iter().filter(|own| taken.contains(&own.0))
            {
                let volume = self.volumes.iter().find(|volume| {
                    volume.name.as_deref().unwrap_or(&volume.key) == source
                        || source == format!("{}_{}", self.name, volume.key)
                });
                let (section, key, value) = match (&claim, volume) {
                    (Claim::Route(name), _) => {
                        let mut routes = spec.routes().into_iter();
                        let Some(route) = routes.find(|route| route.name() == *name) else {
                            continue;
                        };
                        let mut line = format!("- {environment}.{route},service={}", service.name);
                        // Unlike a label, `x-swarm` has no default port.
                        if route.redirect.is_none() && !line.contains(",port=") {
                            line.push_str(",port=80");
                        }
                        (STACK_KEY, "route", line)
                    }
                    (Claim::Port(_), _) => {
                        ("services", &*service.name, "ports: !reset []".to_owned())
                    }
                    (_, Some(volume)) => ("volumes", &*volume.key, "!override {}".to_owned()),
                    (_, None) => {
                        let line = format!("volumes: [{source}-{environment}:{target}]");
                        ("services", &*service.name, line)
                    }
                };
                sections.entry(section).or_default().entry(key).or_default().insert(value);
                shared.insert(claim);
            }
        }
        let lines = sections.iter().map(|(section, keys)| {
            let entries = keys
                .iter()
                .map(|(key, values)| format!("  {key}:\n    {}", values.iter().join("\n    ")));
            format!("{section}:\n{}", entries.format("\n"))
        });
        if shared.is_empty() {
            return Ok(());
        }
        Err(format!(
            "stack {} would use the {} of production: add to compose.{environment}.yaml:\n{}",
            self.name,
            shared.iter().join(", the "),
            lines.format("\n")
        ))
    }
}
