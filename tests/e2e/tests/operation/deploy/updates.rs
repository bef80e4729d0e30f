//! An update by `swarmctl deploy` checks each new task as soon as it listens.

use harness::Lab;
use harness::image::ImageRecipe;
use harness::site::Site;

use super::DEPLOY;
use crate::operation::laptop::Laptop;

/// The first check of each task fails, which would end the task if it counted. The first regular
/// check of an update comes after an hour. `END` runs once the task has passed its check.
const COMPOSE: &str = "
services:
  web:
    image: busybox:1
    stop_signal: SIGKILL
    entrypoint:
      - busybox
      - sh
      - -c
      - echo VERSION > /tmp/index.html; httpd -p 8080 -h /tmp;
        until test -e /tmp/passed; do sleep 0.1; done; END
    healthcheck:
      test: [CMD, busybox, sh, -c, 'mkdir /tmp/failed && exit 1; touch /tmp/passed']
      interval: 1h
      retries: 1
    deploy:
      replicas: 3
      labels: {swarm.route: 'shop.test,port=8080,tls=off'}
      update_config: {order: start-first, failure_action: rollback, monitor: 1ms}
      rollback_config: {monitor: 1ms}
";

fn write_release(laptop: &Laptop, version: &str, end: &str) {
    let text = COMPOSE.replace("VERSION", version).replace("END", end);
    laptop.write("compose.yaml", &text);
}

#[track_caller]
fn page(lab: &Lab, site: &Site) -> String {
    lab.outside(|| site.get(lab.node(0).address(), "/", &[])).unwrap()
}

/// Waits until the replaced tasks have stopped, and checks the page of the others.
#[track_caller]
fn assert_served(lab: &Lab, site: &Site, expected: &str) {
    harness::wait_until("only three tasks to run", || {
        let states = lab.node(0).try_run("service ps --format {{.CurrentState}} shop_web")?;
        Ok(states.matches("Running").count() == 3)
    });
    for _ in 0..12 {
        assert_eq!(page(lab, site), expected);
    }
}

#[test]
fn update_awaits_no_interval_loses_no_request_and_notices_a_crash() {
    if !harness::has_containers() {
        return;
    }
    let Some(mut lab) = harness::lab() else { return };
    lab.form_swarm(1, 1).unwrap();
    lab.load_image(&ImageRecipe::busybox()).unwrap();
    let laptop = Laptop::of_operator(&lab, "shop");
    let site = Site::http("shop.test");
    write_release(&laptop, "one", "sleep 1000");
    laptop.run(DEPLOY);
    site.wait(&lab, [0]).unwrap();

    // The command would wait for the longer watch, but the new version serves long before its end.
    write_release(&laptop, "two", "sleep 1000");
    laptop.run(&format!("{DEPLOY} --detach"));
    std::thread::scope(|scope| {
        let update = scope.spawn(|| {
            harness::wait_until("the old tasks to be replaced", || {
                let states =
                    lab.node(0).try_run("service ps --format {{.CurrentState}} shop_web")?;
                Ok(states.matches("Shutdown").count() == 3)
            });
        });
        while !update.is_finished() {
            page(&lab, &site);
        }
    });
    assert_served(&lab, &site, "two\n");

    // The crash comes after the monitor period, but before the first regular check.
    write_release(&laptop, "three", "sleep 2; exit 3");
    laptop.refuses(DEPLOY, "rolled back");
    // The second version was replaced during its watch, unless this machine needs 30 s for that.
    let history = lab.node(0).run("service history shop_web");
    let has_worked =
        history.lines().any(|line| line.starts_with("2 ") && line.contains("succeeded"));
    assert_served(&lab, &site, if has_worked { "two\n" } else { "one\n" });
    assert!(laptop.run("stack history shop").contains("failed"));
}

mod slow {
    use super::*;

    /// The check is that of the image. It only passes while the program keeps `/tmp/good`.
    fn write_image(laptop: &Laptop, program: &str) {
        let text = format!(
            "FROM busybox:1\nSTOPSIGNAL SIGKILL\n\
             HEALTHCHECK --interval=8s --retries=2 CMD [\"busybox\", \"cat\", \"/tmp/good\"]\n\
             ENTRYPOINT [\"busybox\", \"sh\", \"-c\", \"touch /tmp/good; {program}\"]"
        );
        laptop.write("Dockerfile", &text);
    }

    #[test]
    fn version_that_only_passes_its_early_check_is_rolled_back() {
        if !harness::has_containers() {
            return;
        }
        let Some(mut lab) = harness::lab() else { return };
        lab.form_swarm(1, 0).unwrap();
        lab.load_image(&ImageRecipe::busybox()).unwrap();
        let laptop = Laptop::of_operator(&lab, "shop");
        let settings = "update_config: {failure_action: rollback, monitor: 1ms}, \
                        rollback_config: {monitor: 1ms}";
        let web = format!("services: {{web: {{build: ., deploy: {{{settings}}}}}}}");
        laptop.write("compose.yaml", &web);
        write_image(&laptop, "sleep 1000");
        laptop.run(DEPLOY);
        for program in ["sleep 3; exit 3", "sleep 3; rm /tmp/good; sleep 1000"] {
            write_image(&laptop, program);
            laptop.refuses(DEPLOY, "rolled back");
        }
    }
}

#[test]
fn worker_with_the_image_of_a_server_awaits_no_port() {
    if !harness::has_containers() {
        return;
    }
    let Some(mut lab) = harness::lab() else { return };
    lab.form_swarm(1, 0).unwrap();
    lab.load_image(&ImageRecipe::busybox()).unwrap();
    let laptop = Laptop::of_operator(&lab, "shop");
    let image = "FROM busybox:1\nEXPOSE 8080\nSTOPSIGNAL SIGKILL\nENTRYPOINT [\"busybox\"]\n\
                 CMD [\"httpd\", \"-f\", \"-p\", \"8080\"]";
    laptop.write("Dockerfile", image);
    let keys = "build: ., deploy: {update_config: {monitor: 1ms}}";
    let services = format!("{{web: {{{keys}}}, worker: {{{keys}, command: sleep 1000}}}}");
    laptop.write("compose.yaml", &format!("services: {services}"));
    // A task that waits for a port says so after two seconds.
    let progress = laptop.finish(DEPLOY).text();
    assert!(progress.contains("Stack shop is deployed"), "{progress}");
    assert!(!progress.contains("shop_worker: 0 of 1 tasks, starts within"), "{progress}");
}

/// The update of `web` waits until the new task of `gate` is healthy.
const WITH_GATE: &str = "
x-common: &common
  image: busybox:1
  stop_signal: SIGKILL
  deploy: {update_config: {order: stop-first, monitor: 0s}}
services:
  gate:
    <<: *common
    environment: {STATE: open}
    healthcheck:
      test: [CMD, busybox, sh, -c, 'test $$STATE = open -o -e /tmp/open']
      interval: 100ms
      start_period: 1h
  web:
    <<: *common
    depends_on: {gate: {condition: service_healthy}}
    volumes: ['./conf:/conf']
";

#[test]
fn deployment_fails_if_a_container_changes_the_edited_file_meanwhile() {
    let Some(mut lab) = harness::has_containers().then(harness::lab).flatten() else { return };
    lab.form_swarm(1, 0).unwrap();
    lab.load_image(&ImageRecipe::busybox()).unwrap();
    let laptop = Laptop::of_operator(&lab, "shop");
    let shell = |task: &str, script: &str| {
        let args = ["exec", task, "busybox", "sh", "-ec", script];
        harness::wait_ok(script, || lab.node(0).ctl(&args))
    };
    laptop.write("compose.yaml", WITH_GATE);
    laptop.write("conf", "one\n");
    laptop.run(DEPLOY);
    laptop.write("compose.yaml", &WITH_GATE.replace("STATE: open", "STATE: closed"));
    laptop.write("conf", "two\n");
    std::thread::scope(|scope| {
        scope.spawn(|| laptop.refuses(DEPLOY, "run with the node's version of ./conf"));
        shell("shop_gate.1", "test $STATE = closed");
        shell("shop_web.1", "echo saved > /conf");
        shell("shop_gate.1", "touch /tmp/open");
    });
    assert_eq!(shell("shop_web.1", "cat /conf"), "saved\n");
    laptop.run(&format!("{DEPLOY} --overwrite-files --yes"));
    assert_eq!(shell("shop_web.1", "cat /conf"), "two\n");
}

/// `web` takes a second to stop, so that the new task of `reader` applies the files before that.
const WRITES_AT_ITS_END: &str = "
x-common: &common
  image: busybox:1
  deploy: {update_config: {order: stop-first, monitor: 0s}}
services:
  web:
    <<: *common
    entrypoint:
      - busybox
      - sh
      - -c
      - trap 'sleep 1; echo saved > /d/conf; exit' TERM; cp /d/conf /tmp/read; sleep 1000 & wait
    volumes: ['MOUNT']
  reader:
    <<: *common
    stop_signal: SIGKILL
    volumes: ['MOUNT:ro']
";

#[test]
fn write_of_a_stopping_task_to_an_edited_single_file_is_a_conflict() {
    check_write_of_a_stopping_task("./d/conf:/d/conf");
}

#[test]
fn write_of_a_stopping_task_to_an_edited_file_in_a_directory_is_a_conflict() {
    check_write_of_a_stopping_task("./d:/d");
}

fn check_write_of_a_stopping_task(mount: &str) {
    let Some(mut lab) = harness::has_containers().then(harness::lab).flatten() else { return };
    lab.form_swarm(1, 0).unwrap();
    lab.load_image(&ImageRecipe::busybox()).unwrap();
    let laptop = Laptop::of_operator(&lab, "shop");
    let read_at_the_start = || {
        let grep = ["exec", "shop_web.1", "busybox", "grep", ".", "/tmp/read"];
        harness::wait_ok("the task to handle signals", || lab.node(0).ctl(&grep))
    };
    laptop.write("compose.yaml", &WRITES_AT_ITS_END.replace("MOUNT", mount));
    laptop.write("d/conf", "one\n");
    laptop.run(DEPLOY);
    assert_eq!(read_at_the_start(), "one\n");
    laptop.write("d/conf", "two\n");
    laptop.refuses(DEPLOY, "run with the node's version of ./d/conf");
    assert_eq!(read_at_the_start(), "saved\n");
    laptop.refuses(DEPLOY, "these files have changed both here and on the node");
    laptop.run(&format!("{DEPLOY} --overwrite-files --yes"));
    assert_eq!(read_at_the_start(), "two\n");
}
