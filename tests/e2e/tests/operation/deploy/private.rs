//! Builds, mounts and configs leave private files on the user's machine.

use std::fs;
use std::os::unix::fs::symlink;
use std::process::Command;

use harness::cgroup::{Controller, has_controllers};
use harness::image::ImageRecipe;
use harness::{Finished, Lab};

use super::{DEPLOY, Running};
use crate::operation::laptop::Laptop;

const COMPOSE: &str = "
services:
  web:
    build: .
    command: [busybox, sleep, '100000']
    stop_signal: SIGKILL
    deploy: {update_config: {monitor: 0s}, rollback_config: {monitor: 0s}}
    secrets: [db, {source: db, target: /app/password}]
secrets:
  db: {file: ./site/../current}
  unused: {file: keys}
";

const ACCEPT: &str = "--accept private-file";

const GRANTS: &str = "--stack shop --allow image=busybox --allow managers --allow label=label";

const MOUNT: &str = "services: {web: {volumes: ['.:/app:ro']}}\nsecrets: {unused: {file: other}}";

const FROM_OUTSIDE: &str = "
include: [{path: included.yaml, env_file: ../included.env}]
services: {web: {configs: [motd], env_file: ../shared.env, label_file: labels}}
configs: {motd: {file: ../motd}}
";

/// A node, and the project of a deployer. Each private file has a text that ends with `-4711`.
fn start(mut lab: Lab) -> (Lab, Laptop) {
    lab.form_swarm(1, 0).unwrap();
    lab.load_image(&ImageRecipe::busybox()).unwrap();
    let laptop = Laptop::of_deployer(&lab, "shop", GRANTS);
    for (name, text) in [
        ("compose.yaml", COMPOSE),
        ("Dockerfile", "FROM busybox:1\nCOPY site /site\nCOPY */index /"),
        ("site/index", "page\n"),
        ("password", "password-4711"),
        ("keys/one", "key-4711"),
        (".env", "TOKEN=token-4711"),
        (".git/config", "git-4711"),
        ("../motd", "motd-4711"),
        ("../shared.env", "SHARED=shared-4711"),
        ("../labels", "label=label-4711"),
        ("included.yaml", "services: {web: {environment: {URL: 'db://${WORD}'}}}"),
        ("../included.env", "WORD=word-4711"),
    ] {
        laptop.write(name, text);
    }
    symlink("password", laptop.dir.join("current")).unwrap();
    symlink("../labels", laptop.dir.join("labels")).unwrap();
    fs::hard_link(laptop.dir.join("password"), laptop.dir.join("twin")).unwrap();
    (lab, laptop)
}

/// The first words of the private texts that are in a directory of the node.
fn stored_in(lab: &Lab, directory: &str) -> String {
    let mut grep = Command::new("grep");
    grep.args(["-rhoaE", "(password|key|token|git)-4711"])
        .arg(lab.node(0).state_dir().join(directory));
    let found = Finished::run(&mut grep, "").output.replace("-4711", "");
    let words: std::collections::BTreeSet<&str> = found.lines().collect();
    Vec::from_iter(words).join(" ")
}

/// Deploys without consent, and returns the warnings.
#[track_caller]
pub(super) fn deploy(laptop: &Laptop) -> String {
    let deployed = laptop.finish(DEPLOY);
    assert_eq!(deployed.code, 0, "{}", deployed.text());
    deployed.errors.lines().filter(|line| line.starts_with("warning")).collect()
}

#[test]
fn private_files_stay_on_the_laptop() {
    if !has_controllers(&[Controller::Memory]) {
        return;
    }
    if !harness::has_containers() {
        return;
    }
    let Some(lab) = harness::lab() else { return };
    let (lab, laptop) = start(lab);
    assert_eq!(deploy(&laptop), "");
    assert_eq!(stored_in(&lab, ""), "");

    laptop.write("compose.override.yaml", MOUNT);
    let plan = laptop.run(&format!("{DEPLOY} --plan"));
    assert!(plan.contains("Leaving out ./keys, the file of secret unused"), "{plan}");
    laptop.refuses(&format!("{DEPLOY} --yes"), "./.env is in a mounted");
    laptop.write(".dockerignore", ".env");
    assert_eq!(deploy(&laptop), "");
    assert_eq!(stored_in(&lab, ""), "");
    laptop.write(".dockerignore", ".git");
    laptop.refuses(DEPLOY, ACCEPT);
    laptop.run(&format!("{DEPLOY} {ACCEPT}"));
    assert_eq!(stored_in(&lab, ""), "token");
    assert_eq!(lab.node(0).run("exec shop_web.1 busybox cat /app/password"), "password-4711");
    let before = Running::wait(lab.node(0), "shop", 1);
    assert_eq!(deploy(&laptop), "");
    assert_eq!(Running::wait(lab.node(0), "shop", 1), before);
    laptop.write(".env", "TOKEN=token-4711\nOTHER=1");
    assert!(deploy(&laptop).contains("./.env is in a mounted"));
    // The empty mount point on the node must not count as a secret that was sent before.
    laptop.write("compose.yaml", &COMPOSE.replace("/app/password", "/password"));
    deploy(&laptop);
    assert_eq!(stored_in(&lab, ""), "token");

    check_sent_file_that_becomes_a_secret(&lab, &laptop);
    check_files_from_outside(&lab, &laptop);

    laptop.write("../context/Dockerfile", "FROM busybox:1");
    laptop.write("compose.yaml", &COMPOSE.replace("build: .", "build: ../context"));
    laptop.refuses(DEPLOY, "/context is outside the project");
    laptop.run(&format!("{DEPLOY} {ACCEPT}"));
    laptop.write("compose.yaml", COMPOSE);

    check_copy_of_the_project(&lab, &laptop);
}

fn check_sent_file_that_becomes_a_secret(lab: &Lab, laptop: &Laptop) {
    laptop.write("late", "first");
    deploy(laptop);
    laptop.write("compose.override.yaml", &MOUNT.replace("other}", "other}, late: {file: late}"));
    assert!(deploy(laptop).contains("./late is the file of secret late"));
    laptop.write("late", "key-4711");
    laptop.refuses(&format!("{DEPLOY} --yes"), ACCEPT);
    assert_eq!(stored_in(lab, ""), "token");
    fs::remove_file(laptop.dir.join("late")).unwrap();
}

fn check_copy_of_the_project(lab: &Lab, laptop: &Laptop) {
    laptop.write("Dockerfile", "FROM busybox:1\nCOPY . /site");
    laptop.refuses(&format!("{DEPLOY} --yes"), "a build copies .env with its directory");
    let build = "build --quiet --tag localhost/shop/plain .";
    laptop.refuses(build, "a build copies .env with its directory");
    laptop.run(&format!("{build} {ACCEPT}"));
    laptop.run(&format!("{DEPLOY} {ACCEPT}"));
    let files = lab.node(0).run("exec shop_web.1 busybox ls -A /site");
    for (name, is_copied) in [(".env", true), ("password", false), ("twin", false), ("keys", false)]
    {
        assert_eq!(files.lines().any(|line| line == name), is_copied, "{name}: {files}");
    }
    assert!(laptop.run(DEPLOY).contains("nothing changed"));
    // The consent outlasts a deployment that builds nothing.
    laptop.write("site/index", "later\n");
    assert_eq!(deploy(laptop), "");
    laptop.write("Dockerfile", "FROM busybox:1\nCOPY password /");
    assert!(deploy(laptop).contains("reads password, the file of secret db"));
}

fn check_files_from_outside(lab: &Lab, laptop: &Laptop) {
    laptop.write("compose.override.yaml", FROM_OUTSIDE);
    let target = laptop.dir.join("labels").canonicalize().unwrap();
    let link = format!("./labels (through a link: {})", target.display());
    for name in ["motd", "shared.env", "included.env", &link] {
        laptop.refuses(DEPLOY, &format!("{name} is outside the project"));
    }
    laptop.refuses("stack deploy --yes", ACCEPT);
    assert_eq!(lab.node(0).run("config ls -q"), "");
    laptop.run(&format!("{DEPLOY} {ACCEPT}"));
    assert_eq!(deploy(laptop), "");
    for (name, text) in [
        ("../motd", "new"),
        ("../shared.env", "SHARED=new"),
        ("../labels", "label=new"),
        ("../included.env", "WORD=another"),
    ] {
        let earlier = fs::read_to_string(laptop.dir.join(name)).unwrap();
        laptop.write(name, text);
        laptop.refuses(DEPLOY, ACCEPT);
        laptop.write(name, &earlier);
    }
}

/// Without mounts, the deployment of an operator needs no preview for any other reason.
#[test]
fn config_from_outside_needs_the_consent_of_an_operator() {
    let Some(lab) = harness::swarm(1, 0) else { return };
    let laptop = Laptop::of_operator(&lab, "shop");
    let deploy = "deploy --detach --resolve-image never";
    laptop.write("compose.yaml", "services: {web: {image: 'web:1', deploy: {replicas: 0}}}");
    laptop.run(deploy);
    let with_config = "services: {web: {configs: [motd]}}\nconfigs: {motd: {file: ../motd}}";
    laptop.write("compose.override.yaml", with_config);
    for text in ["first", "second"] {
        laptop.write("../motd", text);
        laptop.refuses(deploy, "motd is outside the project");
        laptop.run(&format!("{deploy} {ACCEPT}"));
        laptop.run(deploy);
    }
}
