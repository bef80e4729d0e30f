//! `swarmctl deploy` saves the data of a stack before it runs a migration.

use harness::Lab;
use harness::cgroup::{Controller, has_controllers};
use harness::image::ImageRecipe;
use harness::site::Site;

use super::DEPLOY;
use crate::operation::laptop::Laptop;

/// A single failed health check would replace the database.
const COMPOSE: &str = "
services:
  db:
    image: busybox:1
    stop_signal: SIGKILL
    entrypoint: busybox httpd -f -p 8080 -h /data
    volumes: ['data:/data', 'photos:/photos', './settings:/settings']
    healthcheck: {test: [CMD, busybox, 'true'], interval: 100ms, retries: 1}
    deploy:
      labels:
        swarm.route: shop.test,port=8080,tls=off
        swarm.unsaved: /photos
        swarm.backup-command: test ! -e /broken && cp /memory /data/dump
      update_config: {monitor: 0s}
  migrate:
    image: busybox:1
    entrypoint: busybox sh -c 'MIGRATION'
    deploy: {mode: replicated-job, restart_policy: {condition: none}}
volumes: {data: {}, photos: {}}
";

const SAVED: &str = "Saved shop_data (1 MiB, paused for ";

struct Shop {
    lab: Lab,
    laptop: Laptop,
}

impl Shop {
    fn write_release(&self, migration: &str) {
        self.laptop.write("compose.yaml", &COMPOSE.replace("MIGRATION", migration));
    }

    #[track_caller]
    fn shell(&self, script: &str) -> String {
        self.lab.node(0).ctl(&["exec", "shop_db.1", "busybox", "sh", "-ec", script]).unwrap()
    }

    /// The lines of the trash, as the deployer sees it.
    #[track_caller]
    fn copies(&self) -> Vec<String> {
        self.laptop.run("volume trash").lines().skip(1).map(str::to_owned).collect()
    }
}

#[test]
fn deployer_saves_data_without_a_failed_request_and_retries_keep_the_first_copy() {
    if !harness::has_containers() || !has_controllers(&[Controller::Memory]) {
        return;
    }
    let Some(mut lab) = harness::lab() else { return };
    lab.form_swarm(1, 1).unwrap();
    lab.load_image(&ImageRecipe::busybox()).unwrap();
    let grants = "--stack shop --allow image=busybox --allow route=shop.test";
    let shop = Shop { laptop: Laptop::of_deployer(&lab, "shop", grants), lab };
    shop.laptop.write("settings/conf", "sent\n");
    shop.write_release("true");
    let output = shop.laptop.run(DEPLOY);
    assert!(!output.contains("aved"), "{output}");
    shop.shell(&format!("ln -s {} /bin/sh", harness::busybox::PROGRAM));
    shop.shell("echo first > /data/index.html; echo confirmed > /memory; touch /photos/1");
    let task = shop.lab.node(0).run("service ps -q shop_db");

    check_nothing_is_saved_needlessly(&shop);
    check_requests_during_the_pause(&shop);
    check_retries(&shop);
    check_refusal(&shop);
    assert_eq!(shop.lab.node(0).run("service ps -q shop_db"), task);
}

fn check_nothing_is_saved_needlessly(shop: &Shop) {
    let output = shop.laptop.run(DEPLOY);
    assert!(!output.contains("aved"), "{output}");
    shop.write_release("echo 2");
    let plan = shop.laptop.run("deploy --plan");
    assert!(plan.contains("Would save shop_data (1 MiB).\n"), "{plan}");
    let output = shop.laptop.run(&format!("{DEPLOY} --save-data none"));
    assert!(!output.contains("aved"), "{output}");
    assert_eq!(shop.copies(), [""; 0]);
}

fn check_requests_during_the_pause(shop: &Shop) {
    let Shop { lab, laptop } = shop;
    let site = Site::http("shop.test");
    site.wait(lab, [0]).unwrap();
    shop.write_release("exit 3");
    let failed = std::thread::scope(|scope| {
        let release = scope.spawn(|| laptop.finish(DEPLOY));
        while !release.is_finished() {
            assert_eq!(
                lab.outside(|| site.get(lab.node(0).address(), "/", &[])).unwrap(),
                "first\n"
            );
        }
        release.join().unwrap()
    });
    let text = failed.text();
    assert!(failed.output.contains(SAVED), "{text}");
    let [plain, with_data] =
        ["rollback shop`", "rollback --data shop`"].map(|part| text.find(part));
    assert!(failed.code == 1 && plain.is_some() && plain < with_data, "{text}");
}

fn check_retries(shop: &Shop) {
    shop.shell("echo damaged > /data/index.html");
    for attempt in 4..8 {
        shop.write_release(&format!("exit {attempt}"));
        shop.laptop.refuses(DEPLOY, SAVED);
    }
    shop.laptop.refuses(&format!("{DEPLOY} --save-data none"), "rollback --data shop");
    let copies = shop.copies();
    assert_eq!(copies.len(), 5, "{copies:?}");
    let first = copies.iter().find(|line| line.ends_with("deployment 2")).unwrap();
    let id = first.split(' ').next().unwrap();
    let worker = shop.lab.node(1);
    worker.run(&format!("volume restore --as first {id}"));
    let read = "run --rm -v first:/d --entrypoint busybox busybox:1 cat /d/index.html /d/dump";
    assert_eq!(worker.run(read), "first\nconfirmed\n");
    assert_eq!(shop.copies().len(), 5, "a restored copy stays");
}

fn check_refusal(shop: &Shop) {
    shop.shell("touch /broken");
    shop.write_release("echo 9");
    let history = || shop.laptop.run("stack history --format {{.Number}} shop");
    let before = history();
    for part in ["the memory of shop_db (its backup command has failed", "--accept unsaved"] {
        shop.laptop.refuses(&format!("{DEPLOY} --yes"), part);
    }
    assert_eq!(history(), before);
    let output = shop.laptop.run(&format!("{DEPLOY} --accept unsaved"));
    assert!(output.contains(SAVED), "{output}");
}
