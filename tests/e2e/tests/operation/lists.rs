//! The command line as a person sees it: during a canary, with a crashing service, and after the
//! loss of a node.

use std::process::Command;

use harness::image::ImageRecipe;
use harness::{Node, has_containers, run, wait_until, words};

use super::terminal::{has_terminals, shell_line};

const STACK: &str = "
name: shop
services:
  web:
    image: web:1
    stop_grace_period: 0s
    secrets: [key]
    ports: ['8081:8080']
    deploy:
      replicas: 2
      labels: {swarm.route: 'shop.example.com,port=8080,tls=off'}
      update_config: {monitor: 1ms}
  database-with-a-long-name:
    image: web:1
    volumes: ['data:/data']
    deploy: {placement: {constraints: [node.role==worker]}, update_config: {monitor: 1ms}}
volumes: {data: {}}
secrets: {key: {content: a}}
";

const LISTS: &str = "service ls, service ps shop_web, service ps billing, stack ls, \
    stack ps shop, stack services shop, stack history shop, service history shop_web, node ls, \
    node ps n1 n2, job ls, route ls, secret ls, config ls, network ls, volume ls, image ls, ps -a, \
    backup ls, client ls, token ls, context ls, registry ls, plugin ls, system df, \
    events --since 1h --until 0s, service update --plan --replicas 3 shop_web";

/// The output of `swarmctl LINE` in a terminal with this number of columns.
fn in_terminal(node: &Node, line: &str, columns: usize) -> String {
    let command =
        format!("stty cols {columns} rows 50; {}", shell_line(&node.ctl_command(&words(line))));
    let mut script = Command::new("script");
    run(script.args(["--quiet", "--return", "--command", &command, "/dev/null"]))
        .unwrap()
        .replace('\r', "")
}

fn check_no_row_wraps(node: &Node) {
    for line in LISTS.split(", ") {
        for columns in [80, 100, 160] {
            let output = in_terminal(node, line, columns);
            // That note is no row. Its command has the long path of this node's socket.
            let mut rows =
                output.lines().filter(|row| !row.starts_with("Note: this shows only one node."));
            assert!(rows.all(|row| row.chars().count() <= columns), "{line}:\n{output}");
        }
    }
}

#[track_caller]
fn assert_shows(node: &Node, line: &str, parts: &[&str]) {
    let output = in_terminal(node, line, 100);
    assert!(output.lines().all(|row| row.chars().count() <= 100), "{line}:\n{output}");
    assert!(
        parts.iter().all(|part| output.contains(part)),
        "{line} lacks one of {parts:?}:\n{output}"
    );
}

#[test]
fn lists_fit_the_terminal_and_explain_a_canary_a_crash_and_a_lost_node() {
    if !has_terminals() || !has_containers() {
        return;
    }
    let Some(mut lab) = harness::lab() else { return };
    lab.form_swarm(1, 1).unwrap();
    lab.load_examples().unwrap();
    lab.load_image(&ImageRecipe::busybox()).unwrap();
    let manager = lab.node(0);
    std::fs::write(lab.dir().join("compose.yaml"), STACK).unwrap();
    let in_directory =
        |line: &str| run(manager.ctl_command(&words(line)).current_dir(lab.dir())).unwrap();
    in_directory("stack deploy -q --wait --resolve-image never");
    assert!(in_directory("stack ps").contains("shop_web.2"));
    assert_shows(manager, "overview", &["2 of 2 nodes ready", "http://shop.example.com"]);

    manager.run("service update -q --no-resolve-image --image web:2 --update-steps 25% shop_web");
    check_canary(manager);
    let plan = in_directory("stack plan --resolve-image never --format {{.Warnings}}");
    assert!(
        plan.contains("shop_web is in progress (step 1/1: 25%): this change ends it"),
        "{plan}"
    );
    check_crash(manager);
    check_no_row_wraps(manager);

    manager.run("service promote -q shop_web");
    for line in ["service history shop_web", "stack history shop"] {
        assert!(in_terminal(manager, line, 200).contains("(promoted by root)"), "{line}");
    }
    manager.refuses("secret create empty /dev/null", "error: content: must be larger than 0");
    manager.run(&format!("client create --role reader -o {}/ada ada", lab.dir().display()));
    assert_shows(
        manager,
        "events --since 1h --until 0s -f type=audit",
        &["root created client ada"],
    );
    lab.node(1).run("tag web:1 localhost:1/only:1");
    wait_until("the name of the node with the image", || {
        let error = manager.try_run("create localhost:1/only:1").unwrap_err().to_string();
        Ok(error.contains("node n2 has this image"))
    });

    lab.node_mut(1).power_off();
    let manager = lab.node(0);
    wait_until("the loss", || {
        Ok(manager.try_run("overview")?.contains("error: n2: the node is down"))
    });
    let overview = manager.run("overview");
    // The other problem is the crashing service.
    assert!(overview.matches("\nerror: ").count() <= 2, "{overview}");
    check_no_row_wraps(manager);
}

fn check_canary(manager: &Node) {
    assert_shows(manager, "service ls", &["web:1 → 2", "2 stable, 1 candidate"]);
    assert_shows(manager, "service ps shop_web", &["  shop_web.1  ", "  shop_web.1.candidate  "]);
    assert_shows(manager, "service history shop_web", &["root", "image: web:1 → web:2"]);
    assert_shows(
        manager,
        "overview",
        &["Release of shop_web: web:1 → 2", "service promote", "candidate: 0 requests in"],
    );
    assert_shows(
        manager,
        "events --since 1h --until 0s -f type=audit",
        &["root deployed stack shop", "of service shop_web (web:1"],
    );
    // Programs keep receiving Docker's cells.
    assert!(manager.run("service ls").contains("2/2 (trial step 1/1: 25%)"));
    for (name, image) in [("shop_web.1", "web:1"), ("shop_web.1.candidate", "web:2")] {
        let inspected = manager.run(&format!("container inspect -f {{{{.Config.Image}}}} {name}"));
        assert!(inspected.starts_with(image), "{name}: {inspected}");
    }
    for (line, expected) in [
        ("stack ps s", "shop"),
        ("route logs s", "shop.example.com"),
        ("exec shop_web.1.", "shop_web.1.candidate"),
    ] {
        // The shell passes its line, which starts with the program and the address of the daemon.
        let typed = manager.ctl_command(&words(line));
        let mut completion = Command::new(typed.get_program());
        completion.env("COMPLETE", "fish").arg("--").arg("swarmctl").args(typed.get_args());
        assert_eq!(run(&mut completion).unwrap().trim(), expected);
    }
    manager.refuses("service ps shop_wbe", "not found (did you mean shop_web?)");
    manager.refuses("service logs web", "not found (did you mean shop_web?)");
    manager
        .refuses("service update --secret-add token shop_web", "swarmctl secret create token FILE");
}

fn check_crash(manager: &Node) {
    // The task must crash before the command gives up, so a slow machine gets more time.
    let mut seconds = 1;
    harness::wait_ok("the cause in the output", || {
        seconds *= 2;
        let create = format!(
            "service create --name billing --no-resolve-image --constraint node.role==manager \
             --restart-delay 1h --wait-timeout {seconds}s busybox:1 /bin/busybox cat /missing"
        );
        let output = manager.refuses(&create, "timed out").text();
        if !output.contains("billing.1 exited with code 1\n  | cat: can't open") {
            manager.run("service rm billing");
            anyhow::bail!(output);
        }
        Ok(())
    });
    assert_shows(
        manager,
        "service ps billing",
        &["Restarting", "\n    error: exited with code 1\n"],
    );
}
