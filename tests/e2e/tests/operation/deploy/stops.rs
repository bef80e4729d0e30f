//! Each command that stops several services of a stack stops them in the reverse order of `depends_on`.

use std::fs;

use harness::image::ImageRecipe;
use harness::{Lab, wait_until};

use super::DEPLOY;
use crate::operation::laptop::Laptop;

/// Some time after its signal, the worker copies the page of `db` into the directory `OUT`.
const COMPOSE: &str = "
x-common: &common
  image: busybox:1
  deploy: {update_config: {monitor: 1ms}}
services:
  idle: {<<: *common, stop_signal: SIGKILL, entrypoint: [busybox, sleep, '999']}
  db:
    <<: *common
    stop_signal: SIGKILL
    entrypoint: [busybox, sh, -c, 'echo start >> /data/index.html; httpd -f -h /data']
    volumes: ['data:/data']
  worker:
    <<: *common
    entrypoint: [busybox, sh, -c, 'trap \"sleep 3; wget -qO /out/last db; exit\" TERM; sleep 999 & wait']
    volumes: ['OUT:/out']
    depends_on: [db]
volumes: {data: {}}
";

struct Shop {
    lab: Lab,
    laptop: Laptop,
    compose: String,
}

impl Shop {
    fn deployed() -> Option<Self> {
        if !harness::has_containers() {
            return None;
        }
        let mut lab = harness::lab()?;
        lab.form_swarm(1, 0).unwrap();
        lab.load_image(&ImageRecipe::busybox()).unwrap();
        let laptop = Laptop::of_operator(&lab, "shop");
        let out = lab.dir().join("out");
        fs::create_dir(&out).unwrap();
        let compose = COMPOSE.replace("OUT", &out.display().to_string());
        laptop.write("compose.yaml", &compose);
        laptop.run(DEPLOY);
        Some(Self { lab, laptop, compose })
    }

    /// Checks that the worker has reached the database, which has started so often, in its last act.
    #[track_caller]
    fn assert_last_request(&self, starts: usize) {
        let file = self.lab.dir().join("out/last");
        assert_eq!(fs::read_to_string(&file).unwrap(), "start\n".repeat(starts));
        fs::remove_file(file).unwrap();
    }

    fn replicas(&self) -> String {
        self.laptop.run("service ls --format {{.Replicas}}").replace('\n', " ")
    }

    fn wait_for_containers(&self, count: usize) {
        wait_until("the removed tasks to end", || {
            let containers = self.lab.node(0).try_run("stats --no-stream --format {{.Name}}")?;
            Ok(containers.lines().count() == count)
        });
    }
}

#[test]
fn stopped_services_keep_their_data_and_only_start_on_request() {
    let Some(shop) = Shop::deployed() else { return };
    let laptop = &shop.laptop;
    let history = laptop.run("stack history --format {{.Number}}");
    assert!(laptop.run("stack stop").contains("Stack shop is stopped."));
    shop.assert_last_request(1);
    assert_eq!(shop.replicas(), "0/0 0/0 0/0 ");
    let overview = laptop.finish("overview").text();
    assert!(overview.contains("stopped") && !overview.contains("tasks run:"), "{overview}");
    assert_eq!(laptop.run("stack history --format {{.Number}}"), history);

    laptop.write("compose.yaml", &shop.compose.replace("999", "998"));
    let text = laptop.finish(DEPLOY).text();
    assert!(text.contains("stack shop stays stopped until"), "{text}");
    assert_eq!(shop.replicas(), "0/0 0/0 0/0 ");

    laptop.refuses("stack start shop wroker", "use one of shop_db, shop_idle, shop_worker");
    laptop.run("stack start shop worker");
    assert_eq!(shop.replicas(), "1/1 0/0 1/1 ");
    laptop.run("stack stop shop worker");
    shop.assert_last_request(2);
    laptop.run("stack start");
    assert_eq!(shop.replicas(), "1/1 1/1 1/1 ");

    laptop.run("stack stop shop db");
    laptop.write("compose.yaml", &shop.compose);
    laptop.refuses(DEPLOY, "service shop_worker needs shop_db, which is stopped");
}

#[test]
fn removed_services_outlast_those_that_depend_on_them() {
    let Some(shop) = Shop::deployed() else { return };
    let laptop = &shop.laptop;
    laptop.write("compose.yaml", shop.compose.split_once("  db:").unwrap().0);
    laptop.run(&format!("{DEPLOY} --prune"));
    shop.wait_for_containers(1);
    shop.assert_last_request(1);

    // Docker's `stack rm` makes the same requests.
    laptop.write("compose.yaml", &shop.compose);
    laptop.run(DEPLOY);
    laptop.run("service rm shop_db shop_worker");
    shop.wait_for_containers(1);
    shop.assert_last_request(2);

    laptop.run(DEPLOY);
    laptop.run("stack rm --wait shop");
    shop.assert_last_request(3);
}
