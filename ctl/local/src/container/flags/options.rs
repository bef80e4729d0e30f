//! Tests that each option of a container means the same as a flag, as a compose key and in Docker's
//! API, and that no conversion loses it. A row of `OPTIONS` has the three forms of one option.

mod table;

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::sync::Arc;

use compose::{Input, Project, Source, Target};
use docker_wire::container::NewContainer;
use docker_wire::host_config::HostConfig;
use docker_wire::inspect::{Config, ContainerDocument};
use docker_wire::json::convert;
use serde_json::{Value, json};
use types::local::{IpcMode, LocalSpec, NetworkMode};

use super::tests::try_spec;
use table::{NO_KEY, OF_SERVICES, OPTIONS};

/// The image of all rows, unless they name one.
const IMAGE: &str = "web:1";

/// A compose file with one service.
struct ComposeFile(String);

impl Source for ComposeFile {
    fn read(&self, path: &Path, _: usize) -> io::Result<Vec<u8>> {
        match path.to_str() {
            Some("/app/compose.yaml") => Ok(self.0.clone().into_bytes()),
            Some("/app/seccomp.json") => Ok(include_bytes!("options/seccomp.json").to_vec()),
            _ => Err(io::ErrorKind::NotFound.into()),
        }
    }

    fn variable(&self, _: &str) -> Option<String> {
        None
    }
}

/// Loads a project whose only service `app` has these compose keys, in YAML's flow syntax.
fn project(keys: &str, target: Target) -> Result<Project, compose::Errors> {
    // `run` uses the default bridge, while compose uses a network of the project. So the bridge is
    // selected unless the row sets a network itself; the `swarm.network-*` labels do not count.
    let sets_network = keys.replace("swarm.network", "").contains("network");
    let mode = if sets_network { "" } else { "network_mode: bridge, " };
    let file = format!(
        "services: {{app: {{image: '{IMAGE}', {mode}{keys}}}}}\n\
         networks: {{front: {{external: true}}}}\n\
         volumes: {{data: {{external: true}}}}\n"
    );
    let input = Input {
        files: vec!["compose.yaml".to_owned()],
        directory: "/app".into(),
        target,
        ..Input::default()
    };
    compose::load(&input, &ComposeFile(file))
}

fn flags_spec(flags: &str) -> LocalSpec {
    let image = if flags.contains(IMAGE) { "" } else { IMAGE };
    let parsed = try_spec(&format!("{flags} {image}"));
    let (spec, _task) = parsed.unwrap_or_else(|error| panic!("{flags}: {error}"));
    normalized(spec)
}

/// The first container of the service, without the labels and the alias that compose adds.
fn compose_spec(keys: &str) -> LocalSpec {
    let project =
        project(keys, Target::Containers).unwrap_or_else(|errors| panic!("{keys}: {errors}"));
    let mut spec = project.container(&project.services[0], 1).spec;
    let task = Arc::make_mut(&mut spec.task);
    // Compose sets the task's restart policy, which only services use. The policy is part of the
    // hash by which `up` recognizes unchanged containers, so compose must keep setting it.
    task.restart_policy = types::task::RestartPolicy::default();
    let labels = &mut task.container.labels;
    labels.retain(|name, _| !name.starts_with("com.docker.compose."));
    for endpoint in &mut spec.networks {
        endpoint.aliases.retain(|alias| alias != "app");
    }
    normalized(spec)
}

fn request_spec(mut body: Value) -> LocalSpec {
    body["Image"] = IMAGE.into();
    let request = convert::<NewContainer>(body.clone()).map_err(|error| error.to_string());
    let spec = request.and_then(|request| request.into_spec().map_err(|error| error.to_string()));
    normalized(spec.unwrap_or_else(|error| panic!("{body}: {error}")))
}

/// Normalizes explicit default values to unset ones, because `inspect` shows defaults explicitly.
fn normalized(mut spec: LocalSpec) -> LocalSpec {
    if spec.ipc_mode == IpcMode::Private {
        spec.ipc_mode = IpcMode::Unset;
    }
    // Only Docker's API can set this field.
    spec.stdin_once = None;
    let resources = &mut Arc::make_mut(&mut spec.task).resources;
    let memory = resources.limits.memory_bytes.cast_signed();
    // By default, a container may swap as much as its memory limit.
    resources.swap_bytes.take_if(|swap| *swap == memory);
    spec
}

/// The create request of a client that clones a container from the output of `inspect`.
fn request_from_inspect(spec: &LocalSpec) -> Value {
    let mut document = ContainerDocument {
        config: Config::from(&spec.task.container),
        host_config: HostConfig::of_task(&spec.task, &spec.ports),
        ..ContainerDocument::default()
    };
    document.add_local(spec);
    // `swarmctl` must be able to read it too.
    convert::<ContainerDocument>(json!(document)).unwrap();
    let mut body = json!(document.config);
    body["HostConfig"] = json!(document.host_config);
    body["NetworkingConfig"] = json!({"EndpointsConfig": document.network_settings.networks});
    body
}

/// Each value in a spec, as `path.of.field: value`. Unlike JSON, the debug output omits no field.
fn values(spec: &LocalSpec) -> BTreeSet<String> {
    let mut path = vec![];
    let mut values = BTreeSet::new();
    for line in format!("{spec:#?}").lines().skip(1) {
        let text = line.trim_start();
        // The debug output is indented by four spaces per level.
        let depth = (line.len() - text.len()) / 4;
        path.truncate(depth.saturating_sub(1));
        match text.strip_suffix(',') {
            Some(")" | "]" | "}") => {}
            Some(value) => {
                values.insert(format!("{}{value}", path.concat()));
            }
            None => path.push(
                text.split_once(": ").map_or_else(String::new, |(name, _)| format!("{name}.")),
            ),
        }
    }
    values
}

/// Compares the spec from each row's flags with `other_spec(spec, compose keys, request body)`, and
/// reports all rows that differ. `None` skips a row.
fn assert_same(other_spec: impl Fn(&LocalSpec, &str, &str) -> Option<LocalSpec>) {
    let mut differences = vec![];
    for (flags, keys, request) in OPTIONS {
        let expected = flags_spec(flags);
        let Some(found) = other_spec(&expected, keys, request) else { continue };
        if found != expected {
            let missing = &values(&expected) - &values(&found);
            let instead = &values(&found) - &values(&expected);
            differences.push(format!("{flags}: expected {missing:?}, found {instead:?}"));
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

#[test]
fn every_field_of_the_spec_has_a_row() {
    let mut unchanged = values(&LocalSpec::default());
    for (flags, ..) in OPTIONS {
        unchanged = &unchanged & &values(&flags_spec(flags));
    }
    unchanged.retain(|value| !OF_SERVICES.iter().any(|field| value.starts_with(field)));
    assert!(unchanged.is_empty(), "no row of OPTIONS changes {unchanged:#?}");
}

#[test]
fn every_row_has_an_effect() {
    let default = flags_spec("");
    assert_eq!(default.network_mode, NetworkMode::Bridge);
    for (flags, ..) in OPTIONS {
        assert_ne!(flags_spec(flags), default, "{flags}");
    }
}

#[test]
fn compose_keys_give_the_spec_of_the_flags() {
    assert_same(|_, keys, _| (keys != NO_KEY).then(|| compose_spec(keys)));
}

#[test]
fn dockers_request_gives_the_spec_of_the_flags() {
    assert_same(|_, _, request| Some(request_spec(serde_json::from_str(request).expect(request))));
}

#[test]
fn output_of_inspect_creates_the_same_container() {
    assert_same(|spec, _, _| Some(request_spec(request_from_inspect(spec))));
}

#[test]
fn protobuf_message_has_the_whole_spec() {
    assert_same(|spec, _, _| Some(proto::local::ContainerSpec::from(spec).try_into().unwrap()));
}

#[test]
fn stacks_have_a_key_or_report_it() {
    // A key must change the service of a stack, or cause a warning or an error (`None`).
    let services_and_warning_count = |keys| {
        project(keys, Target::default())
            .ok()
            .map(|project| (project.stack().services, project.warnings.len()))
    };
    let default = services_and_warning_count("");
    assert!(default.is_some());
    // Services expose all ports on their networks, and always have the namespaces of these rows.
    let without_effect = ["expose:", "ipc: shareable", "userns_mode: host"];
    for (_, keys, _) in OPTIONS.iter().filter(|(_, keys, _)| *keys != NO_KEY) {
        let is_without_effect = without_effect.iter().any(|key| keys.starts_with(key));
        assert_eq!(services_and_warning_count(keys) == default, is_without_effect, "{keys}");
    }
}

#[test]
fn update_of_a_service_by_dockers_client_changes_nothing() {
    assert_same(|spec, _, _| {
        let mut answer = json!(docker_wire::task_spec::TaskSpec::from(&*spec.task));
        // Clients drop the fields that they do not know.
        let resources = answer["Resources"].as_object_mut().unwrap();
        resources.retain(|name, _| name == "Limits" || name == "Reservations");
        let mut updated = spec.clone();
        let request: docker_wire::task_spec::TaskSpec = convert(answer).unwrap();
        request.apply(&mut updated.task).unwrap();
        Some(updated)
    });
}
