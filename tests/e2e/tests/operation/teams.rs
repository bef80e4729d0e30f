//! Deployers with real builds, volumes and routes, and the access log.

mod archives;
mod backups;
mod firewall;
mod slow;
mod staging;

use std::fs;
use std::path::Path;
use std::process::Command;

use harness::cgroup::{Controller, has_controllers};
use harness::image::ImageRecipe;
use harness::site::Site;
use harness::{Finished, Lab, words};

use super::laptop::Laptop;

/// The image is built, the secret becomes a variable, and the volume's name also fits `shop_x`.
const COMPOSE: &str = r#"
services:
  web:
    build: .
    command: [busybox, httpd, -f, -p, "8080", -h, /]
    stop_signal: SIGKILL
    volumes: ["${VOLUME:-data}:/data"]
    secrets: [{source: key, x-env: KEY}]
    deploy:
      update_config: {monitor: 0s}
      rollback_config: {monitor: 0s}
      restart_policy: {condition: none}
      labels: {swarm.route: "shop.test,port=8080,tls=off"}
volumes: {data: {}, x_data: {}}
secrets: {key: {file: key}}
"#;

/// The step shows what earlier builds have left in the cache mount.
const DOCKERFILE: &str = r#"FROM busybox:1
RUN --mount=type=cache,target=/cache ["busybox", "sh", "-c", "busybox ls /cache > /seen; echo > /cache/poison"]
"#;

/// A manager and a worker, which both have the image `busybox:1`.
fn swarm() -> Option<Lab> {
    let mut lab = harness::lab()?;
    lab.form_swarm(1, 1).unwrap();
    lab.load_image(&ImageRecipe::busybox()).unwrap();
    Some(lab)
}

#[test]
fn deployer_builds_and_runs_its_stack_and_reaches_no_other() {
    if !has_controllers(&[Controller::Memory]) {
        return;
    }
    let Some(lab) = swarm() else { return };
    let manager = lab.node(0);
    let flags = "--stack shop --allow route=shop.test --allow exec --allow image=busybox";
    let shop = Laptop::of_deployer(&lab, "shop", flags);
    shop.write("compose.yaml", COMPOSE);
    shop.write("Dockerfile", DOCKERFILE);
    shop.write("key", "first-value");
    // The same step has already run on the worker, and has written to its cache mount.
    lab.node(1).run(&format!("build -q -t private:1 {}", shop.dir.display()));
    lab.node(1).run("volume create --label com.docker.stack.namespace=shop_x shop_x_data");

    assert!(shop.run("stack plan").contains("localhost/shop/web (new build)"));
    shop.run("stack deploy --wait -q");
    assert!(shop.run("service ps shop_web").contains(" n2 "));
    assert_eq!(shop.run("exec shop_web busybox cat /seen"), "");
    // `exec` does not receive the variable, but the main process has it.
    let variable = "exec shop_web busybox grep -ao KEY=[a-z-]* /proc/1/environ";
    shop.write("key", "second-value");
    shop.run("stack deploy --wait -q");
    assert_eq!(shop.run(variable), "KEY=second-value\n");
    shop.run("stack rollback --wait -q shop");
    assert_eq!(shop.run(variable), "KEY=first-value\n");
    for line in [
        "stack ls",
        "stack ps shop",
        "stack services shop",
        "stack history shop",
        "stack logs shop",
        "service ls",
        "service inspect shop_web",
        "service inspect --pretty shop_web",
        "service logs shop_web",
        "service history shop_web",
        "route ls",
        "node ls",
    ] {
        assert!(!shop.run(line).contains("-value"), "{line}");
    }
    check_access_log(&lab);
    check_developer(&lab);
    check_refusals(&lab, &shop);
    shop.run("stack rm --wait shop");
    manager.run("client rm shop");
    assert_ne!(shop.finish("stack ls").code, 0);
}

fn check_access_log(lab: &Lab) {
    let manager = lab.node(0);
    let site = Site::http("shop.test");
    harness::wait_ok("the route", || {
        lab.outside(|| site.get(manager.address(), "/seen?token=1", &[]))
    });
    lab.outside(|| Site::http("other.test").request(manager.address(), "GET /\u{9b}2J", &[]))
        .unwrap();
    let line = manager.run("route logs --tail 1 SHOP.test");
    let visitor = lab.outside_addresses()[0];
    assert!(
        line.contains(&format!(" n1 {visitor} GET /seen 200 ")) && line.ends_with("ms shop_web\n"),
        "{line}"
    );
    let refused = manager.run("route logs --tail 1");
    assert!(refused.contains("GET other.test/") && !refused.contains('\u{9b}'), "{refused}");
    manager.refuses("route logs other.test", "has no route");
    manager.refuses("route logs shop.test/a", "omit the path");
}

/// One key reads the stack `shop`, and for another it is a third stack.
fn check_developer(lab: &Lab) {
    let manager = lab.node(0);
    // The server answers this method with 501.
    lab.outside(|| Site::http("shop.test").request(manager.address(), "DELETE /seen", &[]))
        .unwrap();
    let developer = Laptop::of_deployer(lab, "ada", "--stack staging --read shop --allow exec");
    let stranger = Laptop::of_deployer(lab, "bob", "--read wiki");
    let visitor = lab.outside_addresses()[0].to_string();
    for (line, expected) in [
        ("overview", "shop.test"),
        ("events --since 1h --until 0s", "shop_web"),
        ("route logs --failed --since 1h", " n1 - DELETE shop.test/seen 501 "),
        ("stack events shop", "request: n1 - DELETE shop.test/seen 501 "),
        ("stack events shop", "deployment 2"),
        ("stack events shop", "shop_web.1 started"),
        ("stack history shop", "rollback"),
    ] {
        let shown = developer.run(line);
        assert!(shown.contains(expected), "{line}: {shown}");
        for hidden in ["-value", "other.test", "private", visitor.as_str()] {
            assert!(!shown.contains(hidden), "{line}: {shown}");
        }
        let other = stranger.finish(line).text();
        assert!(!other.contains("shop_web") && !other.contains("shop.test"), "{line}: {other}");
    }
    assert_eq!(developer.run("stack events --until 1h shop"), "");
    developer.refuses("route logs --since 1h --until 2h", "--since must be earlier");
    developer.refuses("exec shop_web busybox true", "cannot use stack shop");
    developer.refuses("service update --force shop_web", "cannot use stack shop");
    stranger.refuses("stack events shop", "--allow read=shop");
    stranger.refuses("exec shop_web busybox true", "this key only reads");
    manager.run("client update --allow visitors ada");
    assert!(developer.run("route logs --failed").contains(&visitor));
}

fn check_refusals(lab: &Lab, shop: &Laptop) {
    for line in ["secret ls", "config ls"] {
        shop.refuses(line, "a remote deployer may not call");
    }
    for (line, expected) in [
        ("join-token worker", "require the operator role"),
        ("service rm shop_web", "a deployer removes a service with"),
        ("service scale shop_web=9", "a deployer changes services with"),
        ("exec --privileged shop_web busybox true", "--privileged"),
        ("stack deploy --no-build shop_x", "cannot use stack shop_x"),
        ("build -t busybox:1 .", "localhost/STACK/NAME"),
        ("build -t localhost/shop/a --network host .", "the network of the host"),
        ("build -t localhost/shop/a --push .", "--push"),
        ("build -t localhost/shop/a --cache-from private:1 .", "--cache-from"),
        ("build -t localhost/shop/a --node n1 .", "the grant managers"),
    ] {
        shop.refuses(line, expected);
    }
    lab.node(1).run("tag private:1 127.0.0.1:5000/private:1");
    for (dockerfile, expected) in [
        ("FROM 127.0.0.1:5000/private:1", "internal address"),
        ("FROM scratch\nCOPY --from=127.0.0.1:5000/private:1 /seen /", "internal address"),
        ("FROM scratch\nADD http://127.0.0.1:9/ /", "cannot let the node download"),
    ] {
        shop.write("Dockerfile", dockerfile);
        shop.refuses("build -t localhost/shop/a .", expected);
    }
    shop.write("compose.yaml", &COMPOSE.replace("${VOLUME:-data}", "/etc"));
    shop.refuses(
        "stack deploy --no-build",
        "services.web.volumes: a deployer cannot use bind mounts",
    );
    shop.write("compose.yaml", &COMPOSE.replace("${VOLUME:-data}", "x_data"));
    shop.run("stack deploy --no-build --accept left-data");
    lab.node(0).wait_task_error("shop_web", "is not a plain volume of stack shop");
}
