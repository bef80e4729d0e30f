//! Unchanged sources restart nothing, and a plan names the tasks that its deployment replaces.

use std::collections::BTreeMap;
use std::path::Path;

use harness::cgroup::{Controller, has_controllers};
use harness::image::ImageRecipe;
use harness::{Finished, Lab};

use super::{DEPLOY, Running};
use crate::operation::laptop::Laptop;

/// `web` comes before its base `db`, and `worker` shares its image.
const COMPOSE: &str = "
name: shop
x-common: &common
  command: [busybox, sleep, '100000']
  stop_signal: SIGKILL
  deploy: {update_config: {monitor: 0s}, rollback_config: {monitor: 0s}}
services:
  web:
    <<: *common
    image: shop-web
    build: {context: ., additional_contexts: {db: 'service:db'}, pull: '${PULL:-false}'}
  worker: {<<: *common, image: shop-web}
  db:
    <<: *common
    build: {context: db, args: [PASSWORD=hunter2], no_cache: '${NO_CACHE:-false}'}
    volumes: ['./init.sql:/init.sql:ro']
";

const GRANTS: &str = "--stack shop --allow image=busybox --allow managers";
const GIT: &str = "git -c user.name=test -c user.email=test@example.com";

#[track_caller]
fn shell(laptop: &Laptop, script: &str) -> String {
    let finished = Finished::run(laptop.command(Path::new("sh")).args(["-ec", script]), "");
    assert_eq!(finished.code, 0, "{script}: {}", finished.text());
    finished.output
}

/// Plans and deploys. Both must replace the tasks of exactly these services. Returns all output.
#[track_caller]
fn deploy(lab: &Lab, laptop: &Laptop, flags: &str, replaced: &str) -> String {
    let tasks = || Running::wait(lab.node(0), "shop", 3).ids;
    let services = |names: Vec<&String>| {
        let keys = names.iter().map(|name| name.trim_start_matches("shop_").trim_end_matches(".1"));
        keys.collect::<Vec<_>>().join(" ")
    };
    let before: BTreeMap<String, String> = tasks();
    let plan = laptop.run(&format!("deploy --plan {flags}"));
    let stops = |name: &&String| {
        plan.lines().any(|line| line.starts_with(*name) && line.contains(" stop "))
    };
    assert_eq!(services(before.keys().filter(stops).collect()), replaced, "{plan}");
    let deployed = laptop.finish(&format!("{DEPLOY} {flags}"));
    assert_eq!(deployed.code, 0, "{}", deployed.text());
    let after = tasks();
    let changed = before.keys().filter(|name| before[*name] != after[*name]);
    assert_eq!(services(changed.collect()), replaced, "{}", deployed.text());
    plan + &deployed.text()
}

#[test]
fn only_changed_sources_are_built_and_the_plan_says_so() {
    if !has_controllers(&[Controller::Memory]) || !harness::has_containers() {
        return;
    }
    if std::process::Command::new("git").arg("--version").output().is_err() {
        return harness::missing("checkouts need git");
    }
    let Some(mut lab) = harness::lab() else { return };
    lab.form_swarm(1, 0).unwrap();
    lab.load_image(&ImageRecipe::busybox()).unwrap();
    let ci = Laptop::of_deployer(&lab, "ci", GRANTS);
    for (name, text) in [
        ("compose.yaml", COMPOSE),
        ("Dockerfile", "FROM db\nCOPY . /app"),
        ("db/Dockerfile", "FROM busybox:1\nARG PASSWORD\nCOPY schema /"),
        ("db/schema", "1"),
        ("init.sql", "select 1"),
    ] {
        ci.write(name, text);
    }
    shell(&ci, &format!("chmod -R g-w .; git init -q; git add .; {GIT} commit -qm first"));
    ci.run(DEPLOY);
    let laptop = Laptop::of_operator(&lab, "laptop");
    check_other_checkout(&lab, &ci, &laptop);
    check_edit(&lab, &ci, &laptop);
    check_forced_builds(&lab, &laptop);
}

fn check_other_checkout(lab: &Lab, ci: &Laptop, laptop: &Laptop) {
    shell(laptop, "umask 002; git clone -q ../ci .");
    lab.node(0).run("builder prune --all --force");
    for user in [laptop, ci] {
        let output = deploy(lab, user, "", "");
        assert!(output.contains("nothing changed") && !output.contains("Building"), "{output}");
    }
}

/// The node has to build the base of `web` again, and yet `db` keeps its image.
fn check_edit(lab: &Lab, ci: &Laptop, laptop: &Laptop) {
    laptop.write("page", "new");
    let output = deploy(lab, laptop, "", "web worker");
    assert!(!output.contains("assumes"), "{output}");
    let (_plan, applied) = output.split_once("Updating service").unwrap();
    assert_eq!(applied.matches("  ~ image: ").count(), 2, "{output}");
    // The deployer could not request the image that the operator has built.
    ci.write("page", "new");
    assert!(deploy(lab, ci, "", "").contains("nothing changed"));

    ci.run("rollback");
    let commit = shell(ci, "git rev-parse --short=7 HEAD");
    let expected = format!("{commit}{}-dirty\n{commit}", commit.trim());
    assert_eq!(ci.run("stack history --format {{.Commit}}"), expected);
    assert!(ci.run("stack history").contains(commit.trim()));
    assert_eq!(
        ci.run("service history --format {{.Commit}} shop_web").lines().nth(1),
        expected.lines().nth(1)
    );
    shell(laptop, "rm page");
    deploy(lab, laptop, "", "");
}

fn check_forced_builds(lab: &Lab, laptop: &Laptop) {
    let output = deploy(lab, laptop, "--no-cache", "db web worker");
    assert!(output.contains("the plan assumes"), "{output}");
    let planned_builds = |script: &str| {
        let plan = shell(laptop, &format!("{script} swarmctl deploy --plan"));
        plan.matches("(new build)").count()
    };
    assert_eq!(planned_builds(""), 0);
    assert_eq!(planned_builds("NO_CACHE=true"), 3);
    assert_eq!(planned_builds("PULL=true"), 2);
    shell(laptop, "mkdir ../base; printf 'FROM busybox:1\\nENV NEW=1' >../base/Dockerfile");
    lab.node(0).run(&format!("build -q -t busybox:1 {}", lab.dir().join("base").display()));
    deploy(lab, laptop, "", "db web worker");
    assert_eq!(planned_builds(""), 0);
}
