//! Applications of compose files on a machine without a swarm.

mod changes;
mod daily;

use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};

use harness::image::ImageRecipe;
use harness::{Node, Signal, has_containers};

/// A web server that depends on a job and on a healthy database, with data, a secret and a port.
const COMPOSE_YAML: &str = r#"
name: shop
services:
  web:
    image: busybox:1
    command: /bin/busybox sh -c 'while :; do busybox cat /run/secrets/* /data/done; busybox sleep 1; done'
    environment: {LEVEL: "${LEVEL:-info}"}
    depends_on:
      db: {condition: service_healthy}
      job: {condition: service_completed_successfully}
    volumes: [data:/data]
    secrets: [key, inline]
    ports: ["8080:80"]
    stop_grace_period: 0s
    deploy: {replicas: 1}
  db:
    image: busybox:1
    command: /bin/busybox sleep 1000
    healthcheck: {test: [CMD, /bin/busybox, "true"], interval: 1s, start_interval: 100ms, start_period: 5s}
    restart: unless-stopped
    stop_grace_period: 0s
  job:
    image: busybox:1
    command: /bin/busybox sh -c 'echo completed > /data/done'
    volumes: [data:/data]
volumes: {data: }
secrets:
  key: {file: ./key.txt}
  inline: {content: "hidden\n"}
"#;

/// A `swarmctl compose` command in the directory of the application.
fn command(node: &Node, directory: &Path, line: &str) -> Command {
    let mut command = node.ctl_command(&harness::words(&format!("compose {line}")));
    command.current_dir(directory).env("HOME", directory);
    command
}

/// Runs [`command`]. Returns whether it succeeded, and all that it printed.
fn run(node: &Node, directory: &Path, line: &str) -> (bool, String) {
    let output = command(node, directory, line).output().unwrap();
    let text = [output.stdout, output.stderr].concat();
    (output.status.success(), String::from_utf8(text).unwrap())
}

/// A missing external volume is an error, but a failed optional dependency is only a warning.
fn check_external_volume_and_optional_dependency(node: &Node, directory: &Path) {
    let yaml = "services:
  fails: {image: 'busybox:1', command: /bin/busybox false}
  named:
    image: busybox:1
    container_name: main
    depends_on: {fails: {condition: service_completed_successfully, required: false}}
    volumes: [old:/old]
volumes: {old: {external: true}}
";
    std::fs::write(directory.join("more.yaml"), yaml).unwrap();
    let line = "-p shop -f more.yaml run --rm named /bin/busybox true";
    let (is_success, text) = run(node, directory, line);
    assert!(!is_success && text.contains("volume create old"), "{text}");
    node.run("volume create old");
    let (is_success, text) = run(node, directory, line);
    assert!(is_success && text.contains("did not complete"), "{text}");
    node.run("volume rm old");
}

#[test]
fn applications_run_without_a_swarm() {
    if !has_containers() {
        return;
    }
    let Some(mut lab) = harness::lab() else { return };
    lab.add_node().unwrap();
    lab.node(0).start_daemon().unwrap();
    lab.load_image(&ImageRecipe::busybox()).unwrap();
    let node = lab.node(0);
    let temporary = tempfile::tempdir().unwrap();
    let directory = temporary.path();
    std::fs::write(directory.join("compose.yaml"), COMPOSE_YAML).unwrap();
    std::fs::write(directory.join("key.txt"), "from a file\n").unwrap();
    let succeeds = |line: &str| {
        let (is_success, text) = run(node, directory, line);
        assert!(is_success, "{line}: {text}");
        text
    };

    let first_up = succeeds("up -d");
    let position = |text: &str| first_up.find(text).unwrap_or_else(|| panic!("{text}: {first_up}"));
    assert!(position("shop-db-1 started") < position("shop-web-1 started"));
    assert!(position("shop-job-1 started") < position("shop-web-1 started"));
    let exec_web = "exec -T web /bin/busybox";
    let read = succeeds(&format!("{exec_web} cat /run/secrets/key /run/secrets/inline /data/done"));
    assert_eq!(read, "from a file\nhidden\ncompleted\n");
    assert!(succeeds(&format!("{exec_web} nslookup db")).contains("db"));

    let again = succeeds("up -d web");
    assert!(again.contains("shop-web-1 is up to date"), "{again}");
    assert!(again.contains("shop-db-1 is up to date"), "{again}");
    std::fs::write(directory.join(".env"), "LEVEL=debug\n").unwrap();
    let changed = succeeds("up -d");
    assert!(changed.contains("shop-web-1 started"), "{changed}");
    assert!(changed.contains("shop-db-1 is up to date"), "{changed}");
    assert!(succeeds(&format!("{exec_web} env")).contains("LEVEL=debug"));
    // `run --rm` leaves no container behind.
    succeeds("run --rm --no-deps job /bin/busybox sh -c exit");
    let names = succeeds("ps --all --format {{.Names}}");
    assert_eq!(names.lines().count(), 3, "{names}");
    assert_eq!(succeeds("ps --format {{.Names}} db"), "shop-db-1\n");

    // In the foreground, each line starts with its container's name, and an interrupt stops them.
    let mut up = command(node, directory, "up").stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(up.stdout.take().unwrap()).lines().map_while(Result::ok);
    assert!(lines.any(|line| line.starts_with("shop-web-1") && line.ends_with("| hidden")));
    let pid = rustix::process::Pid::from_child(&up);
    rustix::process::kill_process(pid, Signal::INT).unwrap();
    assert_eq!(lines.filter(|line| line.contains("error")).count(), 0);
    assert_eq!(up.wait().unwrap().code(), Some(130), "the exit code after SIGINT");
    assert_eq!(succeeds("ps --format {{.Names}}"), "");

    check_external_volume_and_optional_dependency(node, directory);

    succeeds("down --volumes --remove-orphans");
    assert_eq!(node.run("ps --all --quiet"), "");
    assert_eq!(node.run("volume ls --quiet"), "");
    assert!(!node.run("network ls").contains("shop"));
    assert!(!directory.join(".swarm/compose/shop").exists(), "the files of secrets must be gone");

    changes::check_changes_and_daily_commands(node, directory);
}

#[test]
fn project_in_a_renamed_directory_does_not_start_empty() {
    let Some(lab) = harness::swarm(1, 0) else { return };
    lab.load_image(&ImageRecipe::busybox()).unwrap();
    let node = lab.node(0);
    let [shop, copy, store] = ["shop", "copy", "store"].map(|name| lab.dir().join(name));
    let file = "services:
  db: {image: 'busybox:1', command: /bin/busybox touch /data/rows, volumes: ['data:/data']}
volumes: {data: }
";
    let compose = |directory, line| harness::Finished::run(&mut command(node, directory, line), "");
    for directory in [&shop, &copy] {
        std::fs::create_dir(directory).unwrap();
        std::fs::write(directory.join("compose.yaml"), file).unwrap();
        assert_eq!([compose(directory, "up").code, compose(directory, "down").code], [0, 0]);
    }
    std::fs::rename(&shop, &store).unwrap();
    let refused = compose(&store, "up");
    assert!(refused.code != 0 && refused.errors.contains("name: shop"), "{}", refused.text());
    assert_eq!(compose(&store, "-p second up").code, 0);
    std::fs::write(store.join("compose.yaml"), format!("name: shop\n{file}")).unwrap();
    assert_eq!(compose(&store, "up").code, 0);
}
