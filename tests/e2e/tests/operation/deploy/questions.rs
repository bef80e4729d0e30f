//! `swarmctl deploy` only asks and warns when it matters, and reads `depends_on` as Compose does.

use harness::Lab;
use harness::cgroup::{Controller, has_controllers};
use harness::image::ImageRecipe;

use super::DEPLOY;
use super::private::deploy;
use crate::operation::laptop::Laptop;

const COMMON: &str = "
x-common: &common
  image: busybox:1
  stop_signal: SIGKILL
  deploy: {update_config: {monitor: 0s}, rollback_config: {monitor: 0s}}
services:
";

fn write(laptop: &Laptop, services: &[&str]) {
    laptop.write("compose.yaml", &format!("{COMMON}  {}\n", services.join("\n  ")));
}

#[test]
fn deployment_is_quiet_unless_it_matters() {
    let Some(mut lab) = harness::lab().filter(|_| harness::has_containers()) else { return };
    lab.form_swarm(1, 0).unwrap();
    lab.load_image(&ImageRecipe::busybox()).unwrap();
    let laptop = Laptop::of_operator(&lab, "docker");
    check_repeated_warnings(&laptop);
    check_other_directories(&lab, &laptop);
    check_dependencies(&lab, &laptop);
    if has_controllers(&[Controller::Memory]) {
        check_renamed_stack_of_deployer(&lab);
    }
}

fn check_renamed_stack_of_deployer(lab: &Lab) {
    let grants = "--allow image=busybox --allow managers";
    let rest =
        format!("{COMMON}  db: {{<<: *common, volumes: ['data:/data']}}\nvolumes: {{data: }}");
    let ci = Laptop::of_deployer(lab, "shop", &format!("--stack shop --stack store {grants}"));
    ci.write("compose.yaml", &rest);
    ci.run(DEPLOY);
    ci.write("compose.yaml", &format!("name: store{rest}"));
    ci.refuses(DEPLOY, "stack store starts empty");
    ci.run(&format!("{DEPLOY} --plan store"));

    let ada = Laptop::of_deployer(lab, "trial", &format!("--stack trial --read shop {grants}"));
    ada.write("compose.yaml", &rest);
    ada.run(DEPLOY);
}

const WIKI: &str = "wiki: {<<: *common, cpu_count: 1, environment: [KEY], env_file: env}";
const DB: &str = "db: {<<: *common, build: gone, volumes: ['./data:/data']}";

fn check_repeated_warnings(laptop: &Laptop) {
    let warns_of = |expected: &[&str]| {
        let warnings = deploy(laptop);
        assert_eq!(warnings.matches("warning: ").count(), expected.len(), "{warnings}");
        assert!(expected.iter().all(|text| warnings.contains(text)), "{warnings}");
    };
    laptop.write("compose.override.yaml", "# Add your own settings here.\n");
    laptop.write(".env", "KEY=ab");
    laptop.write("env", "OTHER=ab");
    write(laptop, &[WIKI, DB, "old: {<<: *common}"]);
    warns_of(&["cpu_count", "without a build"]);
    write(laptop, &[DB, WIKI]);
    laptop.refuses(DEPLOY, "docker_old has left the files");
    laptop.run(&format!("{DEPLOY} --accept leftover"));
    warns_of(&[]);
    assert!(laptop.finish("stack config").errors.contains("cpu_count"));
}

fn check_other_directories(lab: &Lab, laptop: &Laptop) {
    let in_directory = |name: &str| format!("{DEPLOY} -f ../{name}/docker/compose.yaml");
    let chat = "chat: {<<: *common}";
    laptop.write("../chat/docker/compose.yaml", &format!("{COMMON}  {chat}\n  {DB}"));
    for flags in ["", "--prune"] {
        let refused = laptop.finish(&format!("{} {flags}", in_directory("chat")));
        let names_it = refused.errors.contains("other services (docker_old, docker_wiki)");
        assert!(refused.code == 1 && names_it, "{refused:#?}");
        assert!(!refused.errors.contains("--prune"), "{refused:#?}");
    }
    assert!(!lab.node(0).run("service ls").contains("chat"));

    laptop.write("../copy/docker/compose.yaml", &format!("{COMMON}  {WIKI}\n  {DB}"));
    laptop.write("../copy/docker/env", "OTHER=ab");
    laptop.write("../copy/docker/.env", "KEY=ab");
    laptop.refuses(&in_directory("copy"), "write \"name: docker\"");
    let named = format!("name: docker\n{COMMON}  {WIKI}\n  {DB}");
    laptop.write("../copy/docker/compose.yaml", &named);
    laptop.run(&format!("{} --plan", in_directory("copy")));
    laptop.run(&in_directory("copy"));
    // A name on the command line is a decision.
    laptop.run(&format!("{} --accept leftover docker", in_directory("chat")));
}

fn check_dependencies(lab: &Lab, laptop: &Laptop) {
    let optional = "depends_on: {extra: {condition: service_healthy, required: false}}";
    laptop.write("base/Dockerfile", "FROM busybox:1\nCOPY Dockerfile /from-base");
    laptop.write("web/Dockerfile", "FROM localhost/base:1");
    write(
        laptop,
        &[
            "web: {<<: *common, image: localhost/web:1, build: web, depends_on: [base]}",
            &format!("base: {{<<: *common, image: localhost/base:1, build: base, {optional}}}"),
            "extra: {<<: *common, entrypoint: busybox false, healthcheck: {test: [CMD, none]}}",
        ],
    );
    laptop.run("deploy --detach built");
    harness::wait_ok("web to run", || {
        lab.node(0).try_run("exec built_web.1 busybox ls /from-base")
    });
}
