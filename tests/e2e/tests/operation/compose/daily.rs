//! The compose commands that look at an application, and that stop, start and remove parts of it.
//!
//! `succeeds` and `fails` run `swarmctl compose` for the project `app`, whose file `write` makes
//! and `clear` takes down. `ctl` runs plain `swarmctl`, and sorts the words of its output.

use super::changes::User;

/// `*box` is a container that runs until it is stopped. The build context `./gone` does not exist.
const SERVICES: &str = "
  db: {<<: *box, network_mode: none, volumes: ['data:/data'], env_file: db.env, build: .}
  web: {<<: *box, depends_on: [db], ports: ['127.0.0.1:8081:80'], volumes: ['data:/data'], build: ./gone}
volumes: {data: }";

pub(super) fn check(user: &User) {
    user.write(SERVICES);
    std::fs::write(user.directory.join("db.env"), "A=1").unwrap();
    flags_of_up_select_containers(user);
    files_are_copied_and_mounted(user);
    one_off_containers_are_only_listed_with_all(user);
    // Commands that create no container must work without the `env_file`.
    std::fs::remove_file(user.directory.join("db.env")).unwrap();
    lists_describe_the_application(user);
    services_stop_and_start(user);
    partial_deletions_keep_other_services(user);
    up_ends_with_the_code_of_a_service(user);
    wait_fails_for_a_service_that_ends_while_another_starts(user);
    network_of_the_user_is_used_and_kept(user);
}

fn running_names(user: &User) -> String {
    user.ctl("ps --format {{.Names}}")
}

fn flags_of_up_select_containers(user: &User) {
    assert!(user.fails("up -d --build --no-deps web").contains("gone")); // The missing context.
    let text = user.succeeds("up --wait --no-deps web");
    assert!(text.contains("without a build"), "{text}");
    assert_eq!(running_names(user), "app-web-1");
    user.succeeds("up --wait --scale db=2");
    assert_eq!(running_names(user), "app-db-1 app-db-2 app-web-1");
    let before = user.states(); // The name, ID and state of each container.
    std::fs::write(user.directory.join("db.env"), "A=2").unwrap();
    user.succeeds("up -d --scale db=2 --no-recreate");
    assert_eq!(user.states(), before);
}

fn files_are_copied_and_mounted(user: &User) {
    user.succeeds("cp db.env db:/copy");
    assert_eq!(user.succeeds("exec --index 2 db cat /copy"), "A=2");
    user.succeeds("cp db.env web:/data/copy");
    let text = user.succeeds("run --rm --no-deps -v data:/other db cat /other/copy");
    let (output, warning) = text.split_once("warning: ").unwrap();
    assert_eq!(output, "A=2");
    assert!(warning.contains("Dockerfile does not exist"), "{warning}");
}

fn one_off_containers_are_only_listed_with_all(user: &User) {
    user.succeeds("run --detach --no-deps --name once db");
    assert!(running_names(user).contains("once"));
    assert!(!user.succeeds("ps --format {{.Names}}").contains("once"));
    assert!(user.succeeds("ps -a --format {{.Names}}").contains("once"));
    user.ctl("rm --force once");
}

fn lists_describe_the_application(user: &User) {
    assert_eq!(user.succeeds("ps --services"), "db\nweb\n");
    assert_eq!(user.succeeds("ps --format {{.Service}} web"), "web\n");
    assert_eq!(user.succeeds("port web 80"), "127.0.0.1:8081\n");
    assert_eq!(user.succeeds("ls --format {{.Name}}:{{.Status}}"), "app:running(3)\n");
    assert_eq!(user.succeeds("images --format {{.Repository}} web"), "box\n");
    assert!(user.ctl("inspect --format {{.Config.ExposedPorts}} app-web-1").contains("80/tcp"));
    assert!(user.succeeds("top web").contains("sleep 999"));
}

fn services_stop_and_start(user: &User) {
    user.succeeds("stop db");
    assert_eq!(running_names(user), "app-web-1");
    user.succeeds("-p app stop");
    assert_eq!(running_names(user), "");
    user.succeeds("start web"); // Also starts `db`, on which it depends.
    assert_eq!(running_names(user), "app-db-1 app-db-2 app-web-1");
}

fn partial_deletions_keep_other_services(user: &User) {
    user.succeeds("rm --force --volumes"); // Without `--stop`, running containers stay.
    assert_eq!(running_names(user), "app-db-1 app-db-2 app-web-1");
    assert!(user.succeeds("down --volumes web").contains("Volume app_data remains"));
    assert_eq!(user.names(), "app-db-1 app-db-2"); // `names` also lists stopped containers.
    user.succeeds("rm --force --stop --volumes db");
    assert_eq!(user.names(), "");
    // The volume is unused now, but survives a partial `down` and one that fails.
    user.succeeds("down --volumes web");
    user.fails("-p app --project-directory missing down --volumes");
    assert!(user.ctl("volume ls -q").contains("app_data"));
    user.clear();
}

fn up_ends_with_the_code_of_a_service(user: &User) {
    let offline = "<<: *box, network_mode: none";
    user.write(&format!(
        "\n  db: {{{offline}}}\n  test: {{{offline}, restart: on-failure, command: sh -c 'exit 3'}}"
    ));
    let mut up = super::command(user.node, user.directory, "up --exit-code-from test");
    assert_eq!(up.output().unwrap().status.code(), Some(3));
    assert_eq!(running_names(user), "");
    user.clear();
}

fn wait_fails_for_a_service_that_ends_while_another_starts(user: &User) {
    let offline = "<<: *box, network_mode: none";
    user.write(&format!(
        "\n  a: {{{offline}, command: sh -c 'sleep 1; exit 3'}}\
         \n  b: {{{offline}, depends_on: [a], healthcheck: {{test: sleep 3, interval: 100ms}}}}"
    ));
    let error = user.fails("up --wait");
    assert!(error.contains("app-a-1 does not run"), "{error}");
    user.clear();
}

fn network_of_the_user_is_used_and_kept(user: &User) {
    user.ctl("network create --scope local --label team=a proxy");
    user.write("\n  web: {<<: *box, networks: [proxy]}\nnetworks: {proxy: {name: proxy}}");
    assert!(user.succeeds("up -d").contains("is used as it is"));
    user.clear();
    user.ctl("network rm proxy");
}
