//! If the swarm has trusted keys, nodes only run signed images.

mod slow;

use std::fs::File;
use std::path::Path;
use std::process::Command;

use anyhow::{Result, bail, ensure};
use harness::image::write_example_image;
use harness::registry::{Auth, LabRegistry, Settings};
use harness::{Lab, Signal, run, wait_ok};

const MANAGER: usize = 0;
const WORKER: usize = 1;

/// The directory with the key pairs `cosign` and `openssl`, whose password is `secret`.
pub(super) const KEYS: &str = "../../base/image/signature/src/tests";

/// A command that finds the keys, their password and the `config.json` of [`private_registry`].
fn command(lab: &Lab, node: usize, line: &str) -> Command {
    let mut command = lab.node(node).ctl_command(&harness::words(line));
    command
        .current_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join(KEYS))
        .env("COSIGN_PASSWORD", "secret")
        .env("DOCKER_CONFIG", lab.dir());
    command
}

fn ctl(lab: &Lab, node: usize, line: &str) -> Result<String> {
    run(&mut command(lab, node, line))
}

#[track_caller]
fn fails(lab: &Lab, line: &str, reason: &str) {
    let error = format!("{:#}", ctl(lab, MANAGER, line).unwrap_err());
    assert!(error.contains(reason), "{line}: {error}");
}

/// Loads a version of the example image on the manager, and gives it a name.
fn load_image(lab: &Lab, version: &str, name: &str) {
    let archive = lab.dir().join("web.tar");
    write_example_image(&lab.programs().web, version, &archive).unwrap();
    ctl(lab, MANAGER, &format!("image load {}", archive.display())).unwrap();
    ctl(lab, MANAGER, &format!("image tag web:{version} {name}")).unwrap();
}

/// Creates a service whose task runs on the last node, which is the worker if there is one.
fn create_service(lab: &Lab, name: &str, arguments: &str) {
    let node = lab.nodes().last().unwrap().name();
    let options = format!("--constraint node.hostname=={node} --restart-delay 300ms");
    let create = format!("service create --detach --name {name} {options} {arguments}");
    ctl(lab, MANAGER, &create).unwrap();
}

/// Waits until `service ps` shows a text, and returns its whole output.
fn wait_tasks(lab: &Lab, service: &str, text: &str) -> String {
    let list_states = "service ps --no-trunc --format {{.CurrentState}}:{{.Error}}";
    wait_ok(&format!("{text:?} for {service}"), || {
        let tasks = ctl(lab, MANAGER, &format!("{list_states} {service}"))?;
        ensure!(tasks.contains(text), tasks);
        Ok(tasks)
    })
}

#[track_caller]
fn expect_refusal(lab: &Lab, service: &str, reason: &str) {
    let tasks = wait_tasks(lab, service, reason);
    assert!(tasks.contains("Rejected") && !tasks.contains("Running"), "{tasks}");
}

/// Starts a registry with a login, and stores `alice:secret` as Base64 in Docker's `config.json`.
fn private_registry(lab: &Lab) -> LabRegistry {
    let settings = Settings { auth: Auth::Bearer, ..Settings::default() };
    let registry = LabRegistry::start(lab, settings).unwrap();
    let host = registry.host();
    let config = format!(r#"{{"auths":{{"{host}":{{"auth":"YWxpY2U6c2VjcmV0"}}}}}}"#);
    std::fs::write(lab.dir().join("config.json"), config).unwrap();
    registry
}

#[test]
fn nodes_run_only_signed_images() {
    let Some(mut lab) = harness::lab() else { return };
    lab.form_swarm(1, 1).unwrap(); // One manager and one worker.
    let registry = private_registry(&lab);
    let host = registry.host();
    let password = lab.dir().join("password");
    std::fs::write(&password, "secret").unwrap();
    let login = format!("registry login -u alice --password-stdin {host}");
    run(command(&lab, MANAGER, &login).stdin(File::open(password).unwrap())).unwrap();

    let update = format!("update --trusted-key {host}/team=cosign.pub");
    let printed = ctl(&lab, MANAGER, &update).unwrap();
    // The output ends with `Trusted key ID for SCOPE`.
    let key_and_scope = printed.lines().last().unwrap().strip_prefix("Trusted key ").unwrap();
    let (key_id, scope) = key_and_scope.split_once(" for ").unwrap();
    assert_eq!(scope, format!("images of {host}/team"));
    ctl(&lab, MANAGER, "update --task-history-limit 4").unwrap(); // This must keep the key.
    assert!(ctl(&lab, MANAGER, "info").unwrap().contains(key_and_scope));
    wrong_requests_are_refused(&lab);

    signatures_come_from_registries(&lab, &registry, key_id);
    signatures_come_from_other_nodes(&lab, &host);
    compression_keeps_signatures_and_digests(&lab, &registry);

    // `teams` is outside the key's scope `team`, and needs no signature. A mount from `team` does.
    let out_of_scope = format!("{host}/teams/web:3");
    let unsigned = format!("{host}/team/web:4");
    load_image(&lab, "3", &out_of_scope);
    create_service(&lab, "free", &out_of_scope);
    wait_tasks(&lab, "free", "Running");
    load_image(&lab, "4", &unsigned);
    ctl(&lab, MANAGER, &format!("image push {unsigned}")).unwrap();
    ctl(&lab, WORKER, &format!("image pull {unsigned}")).unwrap();
    let mount = format!("--mount type=image,source={unsigned},target=/data {out_of_scope}");
    create_service(&lab, "mounting", &mount);
    expect_refusal(&lab, "mounting", &format!("image is not signed: {unsigned}"));
    ctl(&lab, MANAGER, &format!("update --trusted-key-rm {key_id}")).unwrap();
    wait_tasks(&lab, "mounting", "Running");

    // A key without a scope also applies to images selected by ID. Running tasks are not stopped.
    ctl(&lab, MANAGER, "update --trusted-key cosign.pub").unwrap();
    let image =
        ctl(&lab, WORKER, &format!("image inspect --format {{{{.Id}}}} {unsigned}")).unwrap();
    create_service(&lab, "nameless", &format!("--no-resolve-image {image}"));
    expect_refusal(&lab, "nameless", "image is not signed: sha256:");
    wait_tasks(&lab, "free", "Running");
}

fn wrong_requests_are_refused(lab: &Lab) {
    for (line, reason) in [
        ("update --trusted-key cosign.key", "expected a public key"),
        ("update --trusted-key team/web:1=cosign.pub", "invalid scope"),
        ("update --trusted-key-rm 123", "no trusted key has the ID"),
        ("image sign --key cosign.key none:1", "no such image: none:1"),
        ("image sign --key cosign.pub none:1", "expected a private key"),
        ("image verify none:1", "the swarm has no trusted key for none:1"),
    ] {
        fails(lab, line, reason);
    }
}

fn signatures_come_from_registries(lab: &Lab, registry: &LabRegistry, key_id: &str) {
    let image = format!("{}/team/web:1", registry.host());
    load_image(lab, "1", &image);
    ctl(lab, MANAGER, &format!("image push {image}")).unwrap();
    fails(lab, &format!("image verify {image}"), "is not signed");
    create_service(lab, "pushed", &image);
    expect_refusal(lab, "pushed", &format!("image is not signed: {image}@sha256:"));
    expect_refusal(lab, "pushed", &format!("needs a signature of key {key_id}"));
    ctl(lab, MANAGER, &format!("image push --sign-by openssl.key {image}")).unwrap();
    expect_refusal(lab, "pushed", "image is not signed by a trusted key");
    ctl(lab, MANAGER, "service rm pushed").unwrap();

    let push = format!("image push --quiet --sign-by cosign.key {image}");
    let digest = ctl(lab, MANAGER, &push).unwrap();
    // Cosign stores the signatures of an image under the tag `sha256-HEX.sig`.
    let tag = format!("{}.sig", digest.trim().replace(':', "-"));
    let signatures = || registry.inner().manifest("team/web", &tag).unwrap();
    let before = signatures();
    ctl(lab, MANAGER, &push).unwrap();
    assert_eq!(signatures(), before, "a key signs once");
    let verify = format!("image verify --remote --key openssl.pub {image}");
    ctl(lab, WORKER, &verify).expect("the first signature remains");
    ctl(lab, MANAGER, &format!("image rm web:1 {image}")).unwrap();
    let verified = ctl(lab, MANAGER, &format!("image verify {image}")).unwrap();
    assert_eq!(verified.trim(), format!("{image}@{} is signed by key {key_id}", digest.trim()));
    create_service(lab, "signed", &image);
    wait_tasks(lab, "signed", "Running");

    // The node has stored the signature.
    registry.inner().clear_requests();
    ctl(lab, WORKER, &format!("image verify --key cosign.pub {image}")).unwrap();
    assert!(registry.inner().requests().is_empty());
}

/// A push gives a built image a second digest. Services run under each, in any order of signing.
fn compression_keeps_signatures_and_digests(lab: &Lab, registry: &LabRegistry) {
    let context = lab.dir().join("built");
    std::fs::create_dir(&context).unwrap();
    let sign = "sign --key cosign.key";
    let sign_and_push = "push --sign-by cosign.key";
    // The service of the last row is pinned to the digest of the build, the others to the pushed one.
    let rows = [
        ("before", [sign, "push"], false),
        ("after", ["push", sign], true),
        ("pinned", [sign_and_push, sign_and_push], true),
    ];
    for (name, commands, is_compressed) in rows {
        let dockerfile = format!("FROM web:2\nCOPY Dockerfile /{name}");
        std::fs::write(context.join("Dockerfile"), dockerfile).unwrap();
        let image = format!("{}/team/built:{name}", registry.host());
        ctl(lab, MANAGER, &format!("build -q -t {image} {}", context.display())).unwrap();
        let list = format!("image ls --format {{{{.Digest}}}} {image}");
        let built = format!("{image}@{}", ctl(lab, MANAGER, &list).unwrap().trim());
        for line in commands {
            ctl(lab, MANAGER, &format!("image {line} {image}")).unwrap();
        }
        let (_, bytes) = registry.inner().manifest("team/built", name).unwrap();
        let manifest: serde_json::Value = serde_json::from_slice(&bytes).unwrap();
        let media_type = manifest["layers"][1]["mediaType"].as_str().unwrap();
        assert_eq!(media_type.ends_with("+gzip"), is_compressed, "{name}");
        let pushed = ctl(lab, MANAGER, &format!("image push --quiet {image}")).unwrap();
        let pulled = ctl(lab, MANAGER, &format!("image pull {image}")).unwrap();
        assert!(pulled.contains(pushed.trim()), "{pulled}");
        create_service(lab, name, if name == "pinned" { &built } else { &image });
    }
    for (name, ..) in rows {
        wait_tasks(lab, name, "Running");
    }
}

fn signatures_come_from_other_nodes(lab: &Lab, host: &str) {
    let image = format!("{host}/team/never-pushed:2");
    load_image(lab, "2", &image);
    create_service(lab, "loaded", &image);
    expect_refusal(lab, "loaded", "image is not signed: ");
    ctl(lab, MANAGER, &format!("image sign --key cosign.key {image}")).unwrap();
    wait_tasks(lab, "loaded", "Running");
    fails(lab, &format!("image verify --remote {image}"), "not found");
}

#[test]
fn keys_can_apply_to_local_containers_and_builds() {
    let Some(mut lab) = harness::lab() else { return };
    lab.form_swarm(1, 1).unwrap();
    let registry = private_registry(&lab);
    let host = registry.host();
    let push = |version: &str, flags: &str| {
        let image = format!("{host}/team/web:{version}");
        load_image(&lab, version, &image);
        ctl(&lab, MANAGER, &format!("image push {flags} {image}")).unwrap();
        image
    };
    let unsigned = push("1", "");
    let signed = push("2", "--sign-by cosign.key");
    let base = push("3", "--sign-by cosign.key"); // Only builds use this image.
    let context = lab.dir().join("context");
    std::fs::create_dir(&context).unwrap();
    let build = |dockerfile: String| {
        std::fs::write(context.join("Dockerfile"), dockerfile).unwrap();
        ctl(&lab, WORKER, &format!("build {}", context.display()))
    };
    let create_container = |options: &str| ctl(&lab, WORKER, &format!("create {options}"));
    let ensure_refused = |result: Result<String>| match result {
        Err(error) if format!("{error:#}").contains("image is not signed") => Ok(()),
        other => bail!("{other:?}"),
    };
    ctl(&lab, MANAGER, &format!("update --trusted-key {host}/team=cosign.pub")).unwrap();
    create_container(&unsigned).unwrap(); // By default, local containers are not checked.

    ctl(&lab, MANAGER, "update --verify-local-images").unwrap();
    ctl(&lab, MANAGER, "update --task-history-limit 4").unwrap(); // This must keep the setting.
    assert!(ctl(&lab, MANAGER, "info").unwrap().contains("Verify Local Images: true"));
    wait_ok("the setting", || ensure_refused(create_container(&unsigned)));
    create_container(&signed).unwrap();
    build(format!("FROM {base}")).unwrap();
    for result in [
        create_container(&format!("--mount type=image,source={unsigned},target=/data {signed}")),
        build(format!("FROM {unsigned}")),
        build(format!("FROM {base}\nCOPY --from={unsigned} / /copy")),
    ] {
        ensure_refused(result).unwrap();
    }

    // The worker enforces the keys even without a manager, and forgets them when it leaves.
    for node in lab.nodes() {
        node.stop_daemon(Signal::TERM).unwrap();
    }
    lab.node(WORKER).start_daemon().unwrap();
    ensure_refused(create_container(&unsigned)).unwrap();
    create_container(&signed).unwrap();
    ctl(&lab, WORKER, "leave").unwrap();
    create_container(&unsigned).unwrap();
}
