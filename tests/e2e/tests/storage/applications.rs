//! A real registry, and images that other tools read and write.

mod slow;

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result};
use harness::debian::Debian;
use harness::docker_registry::{DockerRegistry, HOST};
use harness::image::{WEB_PORT, write_example_image};
use harness::{Lab, applications, run, wait_ok};

/// Downloads packages. If that fails or skopeo is missing, prints why the test is skipped.
fn download<T>(packages: impl FnOnce(&Debian) -> Result<T>) -> Option<T> {
    if !harness::has_package("skopeo", "skopeo") {
        return None;
    }
    applications::download(Path::new(env!("CARGO_TARGET_TMPDIR")), packages)
}

/// Copies an image on the first node, with the credentials that `swarmctl login` has stored.
fn skopeo_copy(lab: &Lab, from: &str, to: &str) {
    let mut skopeo = lab.node(0).command("skopeo").unwrap();
    let auth = docker_config(lab).join("config.json");
    skopeo.args(["--insecure-policy", "copy", "--authfile"]);
    run(skopeo.arg(auth).args([from, to])).unwrap();
}

fn docker_config(lab: &Lab) -> PathBuf {
    lab.dir().join("docker")
}

/// Starts the registry, and logs in the nodes of the swarm and a user of the first node.
fn start_registry(lab: &mut Lab, package: &Path) -> DockerRegistry {
    let registry = DockerRegistry::start(lab, package).unwrap();
    registry.login(&mut lab.node(0).ctl_command(&["registry", "login"])).unwrap();
    let mut user_login = lab.node(0).command(&lab.programs().swarmctl).unwrap();
    registry.login(user_login.arg("login").env("DOCKER_CONFIG", docker_config(lab))).unwrap();
    registry
}

/// Waits until a page contains `text`, and returns what follows it.
fn wait_page(lab: &Lab, address: IpAddr, port: u16, path: &str, text: &str) -> String {
    wait_ok(text, || {
        let page = lab.fetch(address, port, path)?;
        let (_, rest) = page.split_once(text).with_context(|| page.clone())?;
        Ok(rest.to_owned())
    })
}

/// The digests of the manifest, the configuration and the layers in an OCI layout archive. Skopeo
/// computes and verifies them.
fn digests(archive: &Path) -> BTreeSet<String> {
    let list = run(Command::new("tar").args(["--list", "--file"]).arg(archive)).unwrap();
    let blobs = list.lines().filter_map(|path| path.strip_prefix("blobs/sha256/"));
    // The entry of the directory itself has no digest.
    blobs.filter(|digest| !digest.is_empty()).map(str::to_owned).collect()
}

#[test]
fn skopeo_and_swarm_exchange_identical_images() {
    let Some(package) = download(DockerRegistry::download) else { return };
    let Some(mut lab) = harness::lab() else { return };
    let archive = |name: &str| lab.dir().join(name).with_extension("tar");
    let [ours, theirs] = ["ours", "theirs"].map(archive);
    let [pushed, saved, copied] = ["pushed", "saved", "copied"].map(archive);
    // `swarmctl` pushes `ours`, which is version 1, and skopeo pushes `theirs`, version 2.
    write_example_image(&lab.programs().web, "1", &ours).unwrap();
    write_example_image(&lab.programs().web, "2", &theirs).unwrap();
    lab.form_swarm(1, 1).unwrap(); // One manager and one worker.
    let _registry = start_registry(&mut lab, &package);

    lab.node(0).run(&format!("image load {}", ours.display()));
    let image = format!("{HOST}/team/web");
    lab.node(0).run(&format!("image tag web:1 {image}:1"));
    let mut push = lab.node(0).ctl_command(&["image", "push", &format!("{image}:1")]);
    run(push.env("DOCKER_CONFIG", docker_config(&lab))).unwrap();
    let to_archive = |path: &Path| format!("oci-archive:{}", path.display());
    skopeo_copy(&lab, &format!("docker://{image}:1"), &to_archive(&pushed));
    assert_eq!(digests(&pushed), digests(&ours));

    let saved_path = saved.display();
    lab.node(0).run(&format!("image save --output {saved_path} web:1"));
    skopeo_copy(&lab, &to_archive(&saved), &to_archive(&copied));
    assert_eq!(digests(&copied), digests(&ours));
    // The archive is also in Docker's legacy format, from which skopeo makes a new manifest. Only
    // some digests stay equal, such as that of the configuration, which identifies the layers.
    let legacy_copy = lab.dir().join("legacy");
    let to_dir = format!("dir:{}", legacy_copy.display());
    skopeo_copy(&lab, &format!("docker-archive:{saved_path}"), &to_dir);
    let mut originals = digests(&ours).into_iter();
    assert!(originals.any(|digest| legacy_copy.join(digest).exists()));

    skopeo_copy(&lab, &to_archive(&theirs), &format!("docker://{image}:2"));
    let create = "service create --detach --mode global --network host --name web";
    lab.node(0).run(&format!("{create} {image}:2"));
    // `start_registry` has added a third node, which is not in the swarm.
    for node in &lab.nodes()[..2] {
        wait_page(&lab, node.address(), WEB_PORT, "/", "version 2");
    }
}
