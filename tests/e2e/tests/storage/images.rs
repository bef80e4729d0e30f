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

fn create(lab: &Lab, options: &str, image: &str) {
    let create = format!("service create --detach --network host {options} {image}");
    lab.node(0).run(&create);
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
    create(&lab, "--name web --mode global", &image);
    lab.wait_running("web", 3);
    // The manager reads the image's configuration. One node downloads it again, and the layer.
    assert_eq!(blob_downloads(&registry), 3);
    let inspect =
        ["service", "inspect", "web", "--format", "{{.Spec.TaskTemplate.ContainerSpec.Image}}"];
    let pinned = lab.node(0).ctl(&inspect).unwrap();
    assert!(pinned.starts_with(&format!("{image}@sha256:")), "{pinned}");

    drop(registry); // A new node must now get the image from the other nodes.
    let new_node = lab.add_node().unwrap();
    lab.node(new_node).start_daemon().unwrap();
    lab.join(new_node, "worker").unwrap();
    lab.wait_running("web", 4);
    // Published ports follow a moment after the task.
    let address = lab.node(new_node).address();
    let page = wait_ok("a response", || lab.fetch(address, WEB_PORT, "/"));
    assert!(page.contains("version 1"), "{page}");
}

#[test]
fn image_of_one_node_runs_on_every_node() {
    let Some(mut lab) = harness::lab() else { return };
    lab.form_swarm(1, 2).unwrap();
    let archive = example_archive(&lab, "1");
    let load = ["image", "load", &archive.to_string_lossy()];
    lab.node(2).ctl(&load).unwrap();
    create(&lab, "--name web --mode global", "web:1");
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
        node.ctl(&["image", "tag", "web:1", &name]).unwrap();
        let pushed = node.ctl_command(&["image", "push", &name]).output();
        String::from_utf8(pushed.unwrap().stderr).unwrap()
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
    let error = lab.node(0).ctl(&["service", "create", &image]).unwrap_err();
    let error = format!("{error:#}");
    assert!(error.contains(&format!("No such image: {image}")), "{error}");
    let services = lab.node(0).ctl(&["service", "ls", "--quiet"]).unwrap();
    assert_eq!(services, "");
}

#[test]
fn nodes_use_the_credentials_of_the_cluster_and_of_services() {
    let Some(mut lab) = harness::lab() else { return };
    lab.form_swarm(1, 1).unwrap();
    let settings = Settings { auth: Auth::Bearer, ..Settings::default() };
    let registry = LabRegistry::start(&lab, settings).unwrap();
    let image = registry.add("team/web:1", &example_archive(&lab, "1")).unwrap();
    let image_2 = registry.add("team/web:2", &example_archive(&lab, "2")).unwrap();
    let denied = lab.node(0).ctl(&["service", "create", &image]).unwrap_err();
    assert!(format!("{denied:#}").contains("denied"), "{denied:#}");

    let login = format!(
        "printf secret | {} -H unix://{} registry login -u alice --password-stdin {}",
        lab.programs().swarmctl.display(),
        lab.node(0).socket().display(),
        registry.host(),
    );
    let login = lab
        .outside(|| Ok(std::process::Command::new("sh").args(["-c", &login]).output()?))
        .unwrap();
    assert!(login.status.success(), "{login:?}");
    create(&lab, "--name web --mode global", &image);
    lab.wait_running("web", 2);
    lab.node(0).ctl(&["registry", "logout", &registry.host()]).unwrap();

    // The cluster has no credentials now, so the update must carry those of the user.
    let docker = lab.dir().join("docker");
    std::fs::create_dir(&docker).unwrap();
    // The base64 encoding of `alice:secret`.
    let config = format!(r#"{{"auths":{{"{}":{{"auth":"YWxpY2U6c2VjcmV0"}}}}}}"#, registry.host());
    std::fs::write(docker.join("config.json"), config).unwrap();
    let words = ["service", "update", "-d", "--with-registry-auth", "--image", &image_2, "web"];
    let update = lab.node(0).ctl_command(&words).env("DOCKER_CONFIG", &docker).output().unwrap();
    assert!(update.status.success(), "{update:?}");
    for node in lab.nodes() {
        wait_ok("version 2", || {
            let page = lab.fetch(node.address(), WEB_PORT, "/").unwrap_or_default();
            ensure!(page.contains("version 2"), page);
            Ok(())
        });
    }
}
