//! The samples in `tests/samples`: Docker's requests for them, their order, and their printed form.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use types::network::AddressPool;
use types::{NetworkSpec, ServiceSpec};

use super::*;

const SAMPLES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/samples");

/// The files of the samples, with the variables that were set when Docker's requests were recorded.
struct Samples;

impl Source for Samples {
    fn read(&self, path: &Path, bytes_max: usize) -> io::Result<Vec<u8>> {
        let mut bytes = std::fs::read(path)?;
        bytes.truncate(bytes_max);
        Ok(bytes)
    }

    fn variable(&self, name: &str) -> Option<String> {
        let variables = BTreeMap::from([("TAG", "7"), ("MODE", "production")]);
        variables.get(name).map(ToString::to_string)
    }
}

/// The input for the stack `demo`. In `sample`, a `+` joins the names of files that are merged.
fn sample_input(sample: &str) -> Input {
    Input {
        files: sample.split('+').map(|name| format!("{name}.yml")).collect(),
        directory: SAMPLES.into(),
        name: Some("demo".to_owned()),
        ..Input::default()
    }
}

#[test]
fn samples_produce_the_objects_of_docker() {
    for name in ["shop", "edge", "monitor", "batch", "base+production", "wide"] {
        let mut stack =
            load(&sample_input(name), &Samples).unwrap_or_else(|errors| panic!("{errors}")).stack();
        let path = format!("{SAMPLES}/expected/{name}.json");
        let text = std::fs::read_to_string(path).unwrap();
        // The recorded requests have `DIR/` in place of the directory of the samples.
        let requests: Value =
            serde_json::from_str(&text.replace("DIR/", &format!("{SAMPLES}/"))).unwrap();
        let list = |key: &str| requests[key].as_array().unwrap().iter();

        stack.networks.sort_by_key(|network| network.name.clone());
        assert_eq!(stack.networks, list("networks").map(to_network).collect::<Vec<_>>(), "{name}");
        for (key, contents) in [("secrets", &mut stack.secrets), ("configs", &mut stack.configs)] {
            contents.sort_by_key(|content| content.spec.name.clone());
            let found = contents.iter().map(|content| {
                let mut json = json!({
                    "Name": content.spec.name,
                    "Labels": content.spec.labels,
                    "Data": STANDARD.encode(content.data.as_ref().unwrap().bytes()),
                });
                if content.spec.templated {
                    json["Templating"] = json!({ "Name": "golang" });
                }
                json
            });
            assert_eq!(found.collect::<Vec<_>>(), list(key).cloned().collect::<Vec<_>>(), "{name}");
        }
        stack.services.sort_by_key(|service| service.name.clone());
        assert_eq!(stack.services.len(), list("services").len(), "{name}");
        for (service, request) in stack.services.iter().zip(list("services")) {
            let found = serde_json::to_value(service).unwrap();
            let expected = serde_json::to_value(to_service(request)).unwrap();
            // Containment in both directions is equality, but a failure names the differing path.
            check_contains(&found, &expected, name);
            check_contains(&expected, &found, name);
        }
    }
}

fn to_network(json: &Value) -> NetworkSpec {
    let mut options: types::Labels =
        serde_json::from_value(json["Options"].clone()).unwrap_or_default();
    let pools = json["IPAM"]["Config"].as_array().into_iter().flatten().map(|pool| AddressPool {
        subnet: pool["Subnet"].as_str().unwrap().parse().unwrap(),
        range: None,
        gateway: None,
        aux: [].into(),
    });
    NetworkSpec {
        name: json["Name"].as_str().unwrap().to_owned(),
        labels: serde_json::from_value(json["Labels"].clone()).unwrap(),
        driver: serde_json::from_value(json["Driver"].clone()).unwrap(),
        encrypted: options.remove("encrypted").is_some(),
        options,
        internal: json["Internal"] == true,
        attachable: json["Attachable"] == true,
        pools: pools.collect(),
        ..NetworkSpec::default()
    }
}

/// Converts the service in a request of Docker. Our specs have mostly the same fields, but some
/// have other names or less nesting, and they spell out defaults and omit repeated aliases.
fn to_service(json: &Value) -> ServiceSpec {
    let is_wide_sample = json["Name"] == "demo_all"; // The service `all` of `wide.yml`.
    let mut json = json.clone();
    if json["Mode"]["Replicated"] == json!({}) {
        json["Mode"]["Replicated"]["Replicas"] = json!(1);
    }
    let task = &mut json["TaskTemplate"];
    for network in task["Networks"].as_array_mut().into_iter().flatten() {
        rename(network, "DriverOpts", "DriverOptions");
        if let Some(aliases) = network["Aliases"].as_array_mut() {
            aliases.dedup();
        }
    }
    for preference in task["Placement"]["Preferences"].as_array_mut().into_iter().flatten() {
        *preference = preference["Spread"]["SpreadDescriptor"].take();
    }
    let container = &mut task["ContainerSpec"];
    if is_wide_sample {
        // `wide.yml` sets `oom_score_adj`, but `docker stack deploy` omits it from its request.
        container["OomScoreAdj"] = json!(100);
    }
    for mount in container["Mounts"].as_array_mut().into_iter().flatten() {
        let size = mount["TmpfsOptions"]["SizeBytes"].take();
        mount.as_object_mut().unwrap().remove("TmpfsOptions");
        mount["TmpfsSizeBytes"] = size;
    }
    for (list, id) in [("Secrets", "SecretID"), ("Configs", "ConfigID")] {
        for reference in container[list].as_array_mut().into_iter().flatten() {
            // These are the placeholders that `Project::stack` uses for IDs and versions.
            reference[id] = json!(types::SecretId::MIN);
            reference["Version"] = json!(0);
            reference["Target"] = json!({ "File": reference["File"].take() });
            reference.as_object_mut().unwrap().remove("File");
        }
    }
    remove_empty(&mut json);
    let spec: ServiceSpec = serde_json::from_value(json.clone()).unwrap();
    // Deserialization drops unknown fields silently, so check that the spec has kept all of them.
    check_contains(&serde_json::to_value(&spec).unwrap(), &json, "");
    spec
}

fn rename(json: &mut Value, from: &str, to: &str) {
    if let Some(value) = json.as_object_mut().and_then(|map| map.remove(from)) {
        json[to] = value;
    }
}

/// Removes values that stand for a default: `null` and empty texts.
fn remove_empty(json: &mut Value) {
    match json {
        Value::Object(map) => {
            map.retain(|_, value| !value.is_null() && *value != "");
            map.values_mut().for_each(remove_empty);
        }
        Value::Array(items) => items.iter_mut().for_each(remove_empty),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}

/// Asserts that `found` has each value of `expected`. `path` leads to both, for the message.
fn check_contains(found: &Value, expected: &Value, path: &str) {
    match expected {
        Value::Object(map) => {
            for (key, value) in map {
                check_contains(&found[key], value, &format!("{path}.{key}"));
            }
        }
        Value::Array(items) => {
            for (index, value) in items.iter().enumerate() {
                check_contains(&found[index], value, &format!("{path}.{index}"));
            }
        }
        Value::Number(number) => {
            // Ratios are `f32` in a spec, so they differ slightly from the recorded decimals.
            let difference = found.as_f64().unwrap() - number.as_f64().unwrap();
            assert!(difference.abs() < 1e-6, "{path}");
        }
        value => assert_eq!(found, value, "{path}"),
    }
}

#[test]
fn ordered_sample_has_its_dependencies_start_order_and_tmpfs() {
    use types::dependency::DependencyCondition::{Completed, Healthy, Started};
    let input = Input { name: None, ..sample_input("ordered") };
    let project = load(&input, &Samples).unwrap();
    assert_eq!(project.name, "ordered");
    let stack = project.stack();
    let dependencies = stack.services.iter().map(|service| {
        let entries = service.depends_on.iter();
        entries.map(|entry| (entry.service.as_str(), entry.condition)).collect::<Vec<_>>()
    });
    // The services are db, migrate, app and idle.
    let expected = [
        vec![],
        vec![("ordered_db", Healthy)],
        vec![("ordered_migrate", Completed), ("ordered_db", Started)],
        vec![("ordered_app", Started)],
    ];
    assert_eq!(dependencies.collect::<Vec<_>>(), expected);
    let order = project.start_order().into_iter().map(|service| service.name.as_str());
    assert_eq!(order.collect::<Vec<_>>(), ["db", "migrate", "app", "idle"]);
    let idle = &stack.services[3].task.container;
    assert_eq!(*idle.mounts[0].target, *"/scratch", "the key tmpfs becomes a mount");
}

#[test]
fn printed_files_describe_the_same_stack() {
    for name in ["shop", "edge", "batch", "base+production", "wide"] {
        let input = sample_input(name);
        let project = load(&input, &Samples).unwrap();
        let text = project.to_yaml();
        let printed = Printed(text.clone().into_bytes());
        let reloaded = load(&Input { files: vec!["printed.yml".to_owned()], ..input }, &printed)
            .unwrap_or_else(|errors| panic!("{name}: {errors}\n{text}"));
        assert_eq!(reloaded.stack(), project.stack(), "{name}:\n{text}");
    }
}

/// The files of the samples, and a printed one, whose variables were replaced already.
struct Printed(Vec<u8>);

impl Source for Printed {
    fn read(&self, path: &Path, bytes_max: usize) -> io::Result<Vec<u8>> {
        let is_printed = path.ends_with("printed.yml");
        if is_printed { Ok(self.0.clone()) } else { Samples.read(path, bytes_max) }
    }

    fn variable(&self, _: &str) -> Option<String> {
        None
    }
}
