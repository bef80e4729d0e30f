//! Services run images from registries, and nodes pass images on to each other.

use std::path::PathBuf;

use anyhow::ensure;
use harness::image::{WEB_PORT, write_example_image};
use harness::registry::{Auth, Endpoint, LabRegistry, Request, Settings};
use harness::{Lab, wait_ok};

fn example_archive(lab: &Lab, version: &str) -> PathBuf {
    let archive = lab.dir().join(format!("web-{version}.tar"));
    write_example_image(&lab.programs().web, version, &archive).unwrap();
    archive
}

/// Creates a service on the network of the host, so that it answers without a published port.
fn create_service(lab: &Lab, options: &str, image: &str) {
    lab.node(0).run(&format!("service create --detach --network host {options} {image}"));
}

fn blob_downloads(registry: &LabRegistry) -> usize {
    let requests = registry.inner().requests().into_iter();
    let is_download =
        |request: &Request| request.endpoint == Endpoint::Blob && request.method == "GET";
    requests.filter(is_download).count()
}

#[test]
fn image_is_downloaded_once_per_cluster() {
    let Some(mut lab) = harness::lab() else { return };
    lab.form_swarm(1, 2).unwrap(); // One manager and two workers.
    let registry = LabRegistry::start(&lab, Settings::default()).unwrap();
    let image = registry.add("team/web:1", &example_archive(&lab, "1")).unwrap();
    create_service(&lab, "--name web --mode global", &image);
    lab.wait_running("web", 3);
    // The configuration is downloaded by the manager and by one node, and the layer by that node.
    assert_eq!(blob_downloads(&registry), 3);
    let pinned =
        lab.node(0).run("service inspect web --format {{.Spec.TaskTemplate.ContainerSpec.Image}}");
    assert!(pinned.starts_with(&format!("{image}@sha256:")), "{pinned}");

    drop(registry); // A new node must now get the image from the other nodes.
    let new_node = lab.add_node().unwrap();
    lab.node(new_node).start_daemon().unwrap();
    lab.join(new_node, "worker").unwrap();
    lab.wait_running("web", 4);
    // The program listens a moment after its task runs.
    let address = lab.node(new_node).address();
    let page = wait_ok("a response", || lab.fetch(address, WEB_PORT, "/"));
    assert!(page.contains("version 1"), "{page}");
}

#[test]
fn image_of_one_node_runs_on_every_node() {
    let Some(mut lab) = harness::lab() else { return };
    lab.form_swarm(1, 2).unwrap();
    let worker = lab.node(2);
    worker.run(&format!("image load {}", example_archive(&lab, "1").display()));
    create_service(&lab, "--name web --mode global", "web:1");
    lab.wait_running("web", 3);
}

#[test]
fn pushed_layers_are_mounted_from_other_repositories() {
    let Some(mut lab) = harness::lab() else { return };
    lab.form_swarm(1, 0).unwrap();
    let registry = LabRegistry::start(&lab, Settings::default()).unwrap();
    lab.load_example("1").unwrap();
    let node = lab.node(0);
    let push = |repository: &str| {
        let name = format!("{}/{repository}:1", registry.host());
        node.run(&format!("image tag web:1 {name}"));
        // The progress is printed on the standard error.
        node.finish(&format!("image push {name}"), "").errors
    };
    let first = push("team/web");
    assert!(first.contains("Pushed"), "{first}");
    let second = push("other/web");
    assert!(second.contains("Mounted"), "{second}");
}

#[test]
fn unknown_image_is_reported_before_service_creation() {
    let Some(mut lab) = harness::lab() else { return };
    lab.form_swarm(1, 0).unwrap();
    let registry = LabRegistry::start(&lab, Settings::default()).unwrap();
    let image = format!("{}/nope:1", registry.host());
    lab.node(0).refuses(&format!("service create {image}"), &format!("No such image: {image}"));
    assert_eq!(lab.node(0).run("service ls --quiet"), "");
}

#[test]
fn nodes_use_the_credentials_of_the_cluster_and_of_services() {
    let Some(mut lab) = harness::lab() else { return };
    lab.form_swarm(1, 1).unwrap();
    let settings = Settings { auth: Auth::Bearer, ..Settings::default() };
    let registry = LabRegistry::start(&lab, settings).unwrap();
    let version_1 = registry.add("team/web:1", &example_archive(&lab, "1")).unwrap();
    let version_2 = registry.add("team/web:2", &example_archive(&lab, "2")).unwrap();
    lab.node(0).refuses(&format!("service create {version_1}"), "denied");

    // The only account of the registry is `alice` with the password `secret`.
    let login = format!("registry login -u alice --password-stdin {}", registry.host());
    let finished = lab.outside(|| Ok(lab.node(0).finish(&login, "secret"))).unwrap();
    assert_eq!(finished.code, 0, "{finished:?}");
    create_service(&lab, "--name web --mode global", &version_1);
    lab.wait_running("web", 2);
    lab.node(0).ctl(&["registry", "logout", &registry.host()]).unwrap();

    // The cluster has no credentials now, so the update must carry those of the user.
    let config_dir = lab.dir().join("docker");
    std::fs::create_dir(&config_dir).unwrap();
    // The base64 encoding of `alice:secret`.
    let config = format!(r#"{{"auths":{{"{}":{{"auth":"YWxpY2U6c2VjcmV0"}}}}}}"#, registry.host());
    std::fs::write(config_dir.join("config.json"), config).unwrap();
    let words = ["service", "update", "-d", "--with-registry-auth", "--image", &version_2, "web"];
    let update =
        lab.node(0).ctl_command(&words).env("DOCKER_CONFIG", &config_dir).output().unwrap();
    assert!(update.status.success(), "{update:?}");
    for node in lab.nodes() {
        wait_ok("version 2", || {
            let page = lab.fetch(node.address(), WEB_PORT, "/")?;
            ensure!(page.contains("version 2"), page);
            Ok(())
        });
    }
}
