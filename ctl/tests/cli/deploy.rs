//! `swarmctl deploy`: the rules and the name of its stack, its question, and the end of its wait.

use super::*;

/// The keys of a service whose tasks need no monitoring.
const QUICK: &str = "image: 'web:1', deploy: {update_config: {monitor: 1ms}}";

/// A daemon, and a directory `shop` for compose files.
struct Shop {
    daemon: Daemon,
    parent: tempfile::TempDir,
}

impl Shop {
    fn new(web_keys: &str) -> Self {
        let shop = Self {
            daemon: Daemon::start(),
            parent: tempfile::tempdir().expect("a directory can be made"),
        };
        std::fs::create_dir(shop.parent.path().join("shop")).expect("the name is free");
        let volumes = "volumes: {old: {}, new: {}}";
        shop.write(
            "compose.yaml",
            &format!("services: {{web: {{{QUICK}, {web_keys}}}}}\n{volumes}"),
        );
        shop
    }

    fn write(&self, file: &str, text: &str) {
        std::fs::write(self.parent.path().join("shop").join(file), text).expect("it is writable");
    }

    /// Runs a command without a terminal. Returns its error output, and then its standard output.
    fn exits(&self, code: i32, line: &str) -> String {
        let mut command = command(&self.daemon, line);
        command.current_dir(self.parent.path().join("shop")).stdin(Stdio::null());
        if line.contains("deploy") {
            command.arg("--resolve-image=never");
        }
        let output = command.output().expect("swarmctl runs");
        assert_eq!(output.status.code(), Some(code), "{line}: {output:?}");
        stderr_of(&output) + &stdout_of(&output)
    }

    fn prints(&self, line: &str, expected: &str) {
        let text = self.exits(0, line);
        assert!(text.contains(expected), "{line}: {text}");
    }
}

#[test]
fn command_that_creates_a_stack_selects_its_rules() {
    for (first, second, value) in
        [("deploy", "stack deploy", "override"), ("stack deploy", "deploy", "main")]
    {
        let shop = Shop::new("hostname: from-main");
        shop.write("compose.override.yaml", "services: {web: {hostname: from-override}}");
        shop.prints(first, "Creating service shop_web");
        shop.prints(second, "Stack shop is up to date");
        shop.prints("stack config", &format!("from-{value}"));
        shop.prints("service inspect shop_web", &format!("from-{value}"));
        shop.exits(0, "deploy --rules compose");
        shop.prints(
            "service inspect --format {{.Spec.TaskTemplate.ContainerSpec.Hostname}} shop_web",
            "from-override",
        );
    }
}

#[test]
fn stack_commands_find_the_name_that_compose_derives() {
    let shop = Shop::new("hostname: web");
    shop.write("compose.override.yaml", "name: store");
    shop.prints("deploy", "Stack store is deployed.");
    shop.prints("stack services", "store_web");
    shop.prints("stack deploy", "Stack store is up to date");
    shop.prints("deploy -d -f compose.yaml", "Creating service shop_web");
    shop.prints("deploy -d -c compose.yaml other", "Creating service other_web");
}

#[test]
fn conflict_with_a_former_name_has_its_own_remedy() {
    let shop = Shop::new("ports: ['8080:80']");
    ok(&shop.daemon, "network create --ingress -d overlay ingress");
    shop.exits(0, "deploy -d");
    assert!(shop.exits(FAILURE, "deploy copy").contains("`swarmctl deploy shop`"));
    assert!(shop.exits(FAILURE, "deploy compose.yaml").contains("`-f compose.yaml`"));
    shop.write("compose.yaml", "services: {site: {image: 'web:1', ports: ['8080:80']}}");
    assert!(shop.exits(FAILURE, "deploy").contains("replaces shop_web, deploy with --prune"));
    shop.prints("deploy -d --prune", "Removing service shop_web");
}

#[test]
fn service_that_has_left_the_files_is_a_risk() {
    let shop = Shop::new("hostname: web");
    ok(&shop.daemon, "network create --ingress -d overlay ingress");
    let with = |keys: &str| {
        shop.write("compose.override.yaml", &format!("services: {{admin: {{{QUICK}, {keys}}}}}"));
        shop.exits(0, "deploy -d --profile tools");
    };
    with("profiles: [tools]");
    assert!(!shop.exits(0, "deploy -d").contains("warning"));
    shop.write("compose.override.yaml", "");
    shop.exits(0, "stack deploy");
    assert!(shop.exits(FAILURE, "deploy -d").contains("shop_admin has left the files"));
    with("ports: ['8081:80']");
    shop.write("compose.override.yaml", "");
    for command in ["deploy -d --yes", "stack deploy"] {
        let refusal = shop.exits(FAILURE, command);
        for part in ["stays open", "--prune", "--accept leftover"] {
            assert!(refusal.contains(part), "{refusal}");
        }
    }
    shop.exits(0, "deploy -d --accept leftover");
    assert!(!shop.exits(0, "deploy -d").contains("warning"));
    shop.prints("deploy -d --prune", "Removing service shop_admin");
}

#[test]
fn checkout_without_its_variables_empties_no_password() {
    let shop = Shop::new("environment: {P: '${LOGIN_OF_SHOP}'}");
    shop.write(".env", "LOGIN_OF_SHOP=hunter2");
    shop.exits(0, "deploy -d");
    shop.write(".env", "");
    assert!(shop.exits(FAILURE, "deploy -d").contains("had a value in the last deployment"));
    shop.prints("service inspect shop_web", "P=hunter2");
}

#[test]
fn misplaced_setting_is_refused_unlike_the_label_of_another_program() {
    for keys in ["labels: {swarm.route: 'a.test,tls=off'}", "labels: {swarm.rote: a.test}"] {
        assert!(Shop::new(keys).exits(FAILURE, "deploy -d").contains("--accept unknown-label"));
    }
    Shop::new("labels: {swarm.cronjob.enable: 'true'}").exits(0, "deploy -d");
}

#[test]
fn secret_from_outside_of_the_project_needs_consent_once() {
    let shop = Shop::new("secrets: [key]");
    shop.write("../key", "first");
    shop.write("compose.override.yaml", "secrets: {key: {file: ../key}}");
    let refusal = shop.exits(FAILURE, "deploy -d --yes");
    assert!(refusal.contains("key is outside the project"), "{refusal}");
    shop.exits(0, "deploy -d --accept private-file");
    shop.write("../key", "second");
    shop.prints("deploy -d", "Updating secret shop_key");
    shop.write("../other", "third");
    shop.write("compose.override.yaml", "secrets: {key: {file: ../other}}");
    assert!(shop.exits(FAILURE, "deploy -d").contains("--accept private-file"));
}

#[test]
fn each_risk_needs_consent_by_its_kind() {
    let shop = Shop::new("volumes: ['${VOLUME:-old}:/data']");
    ok(&shop.daemon, "service create -d --name writer --mount source=shop_old,target=/d web:1");
    assert!(shop.exits(FAILURE, "deploy").contains("--accept second-writer"));
    shop.prints("deploy --accept second-writer", "volume shop_old");
    ok(&shop.daemon, "service rm writer");
    shop.write("new.env", "VOLUME=new");
    shop.prints("deploy --env-file new.env --plan", "volume shop_old");
    let refusal = shop.exits(FAILURE, "deploy --env-file new.env --yes --accept second-writer");
    assert!(
        refusal.contains("volume shop_old") && refusal.contains("--accept left-data"),
        "{refusal}"
    );
    shop.prints("deploy", "Stack shop is up to date");
    shop.prints("deploy --env-file new.env --accept left-data", "Updating service shop_web");
    shop.prints("stack deploy", "Updating service shop_web");
}

#[test]
fn renamed_directory_starts_no_second_stack_beside_its_data() {
    let shop = Shop::new("volumes: ['old:/data']");
    shop.exits(0, "deploy -d");
    let file = std::fs::read_to_string(shop.parent.path().join("shop/compose.yaml")).unwrap();
    std::fs::create_dir(shop.parent.path().join("store")).unwrap();
    let deploy = "deploy -d -f ../store/compose.yaml";
    shop.write("../store/compose.yaml", &file);
    let refusal = shop.exits(FAILURE, deploy);
    assert!(refusal.contains("\"name: shop\"") && refusal.contains("left-data"), "{refusal}");
    for other in [file.replace("web:1", "wiki:1"), format!("name: store\n{file}")] {
        shop.write("../store/compose.yaml", &other);
        let plan = shop.exits(0, "deploy --plan -f ../store/compose.yaml");
        assert!(!plan.contains("starts empty"), "{plan}");
    }
    // In the directory itself, the services may have changed too.
    shop.write("compose.yaml", &format!("name: store\n{}", file.replace("{web:", "{app:")));
    assert!(shop.exits(FAILURE, "deploy -d").contains("starts empty"));
    shop.exits(0, "deploy -d store");
}

#[test]
fn file_without_its_sources_runs_the_published_image() {
    let shop = Shop::new("build: {dockerfile: docker/Dockerfile.web}");
    shop.prints("deploy -d", "using the image web:1 without a build");
    shop.write("Dockerfile", "FROM scratch");
    assert!(shop.exits(FAILURE, "deploy -d").contains("services.web.build"));
}

#[test]
fn wait_ends_with_what_runs() {
    let shop = Shop::new("hostname: web");
    shop.prints("deploy", "1 of 1 services run");
    let with_migration = |version: u8| {
        let text =
            format!("services: {{migrate: {{{QUICK}, restart: 'no', command: v{version}}}}}");
        shop.write("compose.override.yaml", &text);
    };
    shop.daemon.set_new_task_status(TaskState::Complete, None);
    with_migration(1);
    shop.prints("deploy", "1 of 2 services run, 1 completed");

    ok(&shop.daemon, "service rm shop_migrate");
    shop.daemon.set_new_task_status(TaskState::Failed, Some("task: non-zero exit (3)"));
    with_migration(2);
    let text = shop.exits(FAILURE, "deploy");
    let end = "non-zero exit (3)\nerror: not running: shop_migrate; running: shop_web\n";
    assert!(text.contains(end) && !text.contains("is deployed"), "{text}");
    shop.exits(0, "deploy --detach");
}

#[test]
fn rollback_names_its_target_and_only_moves_forward_on_request() {
    let shop = Shop::new("hostname: '${HOST:-first}'");
    shop.exits(0, "deploy -d");
    shop.write(".env", "HOST=second");
    shop.exits(0, "deploy -d");
    let hostname =
        "service inspect --format {{.Spec.TaskTemplate.ContainerSpec.Hostname}} shop_web";
    shop.prints("rollback --plan", "Stack shop returns to deployment 1.");
    shop.prints(hostname, "second");
    shop.prints("rollback", "Stack shop is rolled back.");
    assert!(shop.exits(FAILURE, "rollback").contains("with --to"));
    shop.prints(hostname, "first");
    shop.prints("rollback --to 2", "Stack shop returns to deployment 2.");
    shop.prints(hostname, "second");
}
