//! The compose commands that look at an application, and that stop, start and remove parts of it.

use super::changes::Project;

/// `*box` runs `sleep 999` in the image `box:1`. Neither service has a Dockerfile, and the build
/// context `./gone` does not exist, so `up` and `run` warn and use that image.
const SERVICES: &str = "
  db: {<<: *box, network_mode: none, volumes: ['data:/data'], env_file: db.env, build: .}
  web: {<<: *box, depends_on: [db], ports: ['127.0.0.1:8081:80'], volumes: ['data:/data'], build: ./gone}
volumes: {data: }";

const OFFLINE: &str = "<<: *box, network_mode: none";

/// Each step continues with the containers that the previous one leaves.
pub(super) fn check(project: &Project) {
    project.write(SERVICES);
    std::fs::write(project.directory.join("db.env"), "A=1").unwrap();
    flags_of_up_select_containers(project);
    files_are_copied_and_mounted(project);
    one_off_containers_are_only_listed_with_all(project);
    // Commands that create no container must work without the `env_file`.
    std::fs::remove_file(project.directory.join("db.env")).unwrap();
    harness::cases!(
        project,
        [
            lists_describe_the_application,
            services_stop_and_start,
            partial_deletions_keep_other_services,
            up_ends_with_the_code_of_a_service,
            wait_fails_for_a_service_that_ends_while_another_starts,
            network_of_the_user_is_used_and_kept,
        ]
    );
}

fn running_names(project: &Project) -> String {
    project.sorted_output("ps --format {{.Names}}")
}

fn flags_of_up_select_containers(project: &Project) {
    assert!(project.fails("up -d --build --no-deps web").contains("gone"));
    let text = project.succeeds("up --wait --no-deps web");
    assert!(text.contains("without a build"), "{text}");
    assert_eq!(running_names(project), "app-web-1");
    project.succeeds("up --wait --scale db=2");
    assert_eq!(running_names(project), "app-db-1 app-db-2 app-web-1");
    let before = project.states();
    std::fs::write(project.directory.join("db.env"), "A=2").unwrap();
    project.succeeds("up -d --scale db=2 --no-recreate");
    assert_eq!(project.states(), before);
}

fn files_are_copied_and_mounted(project: &Project) {
    project.succeeds("cp db.env db:/copy");
    assert_eq!(project.succeeds("exec --index 2 db cat /copy"), "A=2");
    project.succeeds("cp db.env web:/data/copy");
    let text = project.succeeds("run --rm --no-deps -v data:/other db cat /other/copy");
    let (output, warning) = text.split_once("warning: ").unwrap();
    assert_eq!(output, "A=2");
    assert!(warning.contains("Dockerfile does not exist"), "{warning}");
}

fn one_off_containers_are_only_listed_with_all(project: &Project) {
    project.succeeds("run --detach --no-deps --name once db");
    assert!(running_names(project).contains("once"));
    assert!(!project.succeeds("ps --format {{.Names}}").contains("once"));
    assert!(project.succeeds("ps -a --format {{.Names}}").contains("once"));
    project.node.run("rm --force once");
}

fn lists_describe_the_application(project: &Project) {
    assert_eq!(project.succeeds("ps --services"), "db\nweb\n");
    assert_eq!(project.succeeds("ps --format {{.Service}} web"), "web\n");
    assert_eq!(project.succeeds("port web 80"), "127.0.0.1:8081\n");
    assert_eq!(project.succeeds("ls --format {{.Name}}:{{.Status}}"), "app:running(3)\n");
    assert_eq!(project.succeeds("images --format {{.Repository}} web"), "box\n");
    assert!(
        project
            .sorted_output("inspect --format {{.Config.ExposedPorts}} app-web-1")
            .contains("80/tcp")
    );
    assert!(project.succeeds("top web").contains("sleep 999"));
}

fn services_stop_and_start(project: &Project) {
    project.succeeds("stop db");
    assert_eq!(running_names(project), "app-web-1");
    project.succeeds("-p app stop");
    assert_eq!(running_names(project), "");
    project.succeeds("start web"); // This also starts `db`, on which it depends.
    assert_eq!(running_names(project), "app-db-1 app-db-2 app-web-1");
}

fn partial_deletions_keep_other_services(project: &Project) {
    project.succeeds("rm --force --volumes"); // Without `--stop`, running containers stay.
    assert_eq!(running_names(project), "app-db-1 app-db-2 app-web-1");
    assert!(project.succeeds("down --volumes web").contains("Volume app_data remains"));
    assert_eq!(project.all_names(), "app-db-1 app-db-2");
    project.succeeds("rm --force --stop --volumes db");
    assert_eq!(project.all_names(), "");
    // The volume is unused now, but survives a partial `down` and one that fails.
    project.succeeds("down --volumes web");
    project.fails("-p app --project-directory missing down --volumes");
    assert!(project.sorted_output("volume ls -q").contains("app_data"));
    project.take_down();
}

fn up_ends_with_the_code_of_a_service(project: &Project) {
    project.write(&format!(
        "\n  db: {{{OFFLINE}}}\n  test: {{{OFFLINE}, restart: on-failure, command: sh -c 'exit 3'}}"
    ));
    let mut up = super::command(project.node, project.directory, "up --exit-code-from test");
    assert_eq!(up.output().unwrap().status.code(), Some(3));
    assert_eq!(running_names(project), "");
    project.take_down();
}

fn wait_fails_for_a_service_that_ends_while_another_starts(project: &Project) {
    project.write(&format!(
        "\n  a: {{{OFFLINE}, command: sh -c 'sleep 1; exit 3'}}\
         \n  b: {{{OFFLINE}, depends_on: [a], healthcheck: {{test: sleep 3, interval: 100ms}}}}"
    ));
    let error = project.fails("up --wait");
    assert!(error.contains("app-a-1 does not run"), "{error}");
    project.take_down();
}

fn network_of_the_user_is_used_and_kept(project: &Project) {
    project.node.run("network create --scope local --label team=a proxy");
    project.write("\n  web: {<<: *box, networks: [proxy]}\nnetworks: {proxy: {name: proxy}}");
    assert!(project.succeeds("up -d").contains("is used as it is"));
    project.take_down();
    project.node.run("network rm proxy");
}
