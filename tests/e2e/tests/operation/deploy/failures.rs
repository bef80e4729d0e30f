//! A release that fails leaves the application as it was, without any setting for that.

use harness::image::ImageRecipe;
use harness::site::Site;
use harness::{Lab, wait_until};

use super::DEPLOY;
use crate::operation::laptop::Laptop;

/// Each service serves its version, unless its script fails first. The settings only save time.
const COMPOSE: &str = "
x-common: &common
  image: busybox:1
  stop_signal: SIGKILL
  entrypoint: [busybox, sh, -ec, 'eval $$FIRST; echo $$V > /tmp/index.html; httpd -f -p 8080 -h /tmp']
  healthcheck: {test: [CMD, busybox, cat, /tmp/index.html], interval: 500ms, retries: 2}
  deploy: {update_config: {monitor: 1s}, rollback_config: {monitor: 1ms}, restart_policy: {delay: 1s}}
services:
  web: {<<: *common, environment: {V: '${V}', FIRST: '${WEB:-}'}}
  worker: {<<: *common, environment: {V: '${V}', FIRST: '${WORKER:-}'}, depends_on: [web]}
  uploads: {<<: *common, environment: {V: '${U:-1}', FIRST: '${UPLOADS:-}'}, volumes: ['files:/files']}
  report:
    image: busybox:1
    environment: {V: '${V}'}
    deploy: {mode: replicated-job, labels: {swarm.schedule: '0 0 1 1 *'}}
volumes: {files: {}}
x-swarm:
  route: ['shop.test,service=web,port=8080,tls=off']
";

struct Shop {
    lab: Lab,
    laptop: Laptop,
}

impl Shop {
    fn deployed(compose: &str, variables: &str) -> Option<Self> {
        if !harness::has_containers() {
            return None;
        }
        let mut lab = harness::lab()?;
        lab.form_swarm(1, 0).unwrap();
        lab.load_image(&ImageRecipe::busybox()).unwrap();
        let laptop = Laptop::of_operator(&lab, "shop");
        laptop.write("compose.yaml", compose);
        laptop.write(".env", variables);
        laptop.run(DEPLOY);
        Some(Self { lab, laptop })
    }

    #[track_caller]
    fn fails(&self, variables: &str, expected: &[&str]) {
        self.laptop.write(".env", variables);
        let finished = self.laptop.finish(DEPLOY);
        let text = finished.text();
        assert_eq!(finished.code, 1, "{text}");
        assert!(expected.iter().all(|part| text.contains(part)), "{text}");
    }

    /// The variable `V` in the spec of each service.
    fn versions(&self) -> [String; 4] {
        ["web", "worker", "uploads", "report"].map(|name| {
            let format = "{{.Spec.TaskTemplate.ContainerSpec.Env}}";
            let variables =
                self.laptop.run(&format!("service inspect --format {format} shop_{name}"));
            variables.split_once("V=").unwrap().1[..1].to_owned()
        })
    }

    fn running(&self, service: &str) -> String {
        self.laptop.run(&format!("service ps -q --filter desired-state=running shop_{service}"))
    }

    #[track_caller]
    fn assert_served(&self, version: &str) {
        let page =
            self.lab.outside(|| Site::http("shop.test").get(self.lab.node(0).address(), "/", &[]));
        assert_eq!(page.unwrap().trim(), version);
    }
}

#[test]
fn failed_release_returns_all_services_whose_data_is_unchanged() {
    let Some(shop) = Shop::deployed(COMPOSE, "V=1") else { return };
    Site::http("shop.test").wait(&shop.lab, [0]).unwrap();

    // The server starts first, so its old task never stops.
    let server = shop.running("web");
    shop.fails("V=2\nWEB=false", &["exited with code 1", "the deployment was rolled back"]);
    assert_eq!(shop.running("web"), server);
    assert_eq!(shop.versions(), ["1"; 4]);
    shop.assert_served("1");

    // The server has succeeded when the worker fails, and no client waits.
    shop.laptop.write(".env", "V=3\nWORKER=false");
    shop.laptop.run("deploy --detach");
    wait_until("the release to return", || Ok(shop.versions() == ["1"; 4]));
    shop.laptop.write(".env", "V=1");
    shop.laptop.run(DEPLOY);
    assert_ne!(shop.running("web"), server);
    shop.assert_served("1");

    shop.fails("V=1\nU=4\nUPLOADS=false", &["the deployment was rolled back"]);
    assert_eq!(shop.versions(), ["1"; 4]);
    assert_eq!(shop.laptop.run("exec shop_uploads busybox cat /tmp/index.html").trim(), "1");

    // Another command makes it a release that saves the data.
    shop.laptop.write("compose.yaml", &COMPOSE.replace("-ec", "-ce"));
    let held = "may have changed data: shop_uploads";
    shop.fails("V=5\nU=5\nUPLOADS='touch /files/v5; false'", &[held, "rollback --data shop"]);
    assert_eq!(shop.versions(), ["1", "1", "5", "1"]);
    shop.assert_served("1");
}

#[test]
fn own_settings_of_a_file_win_over_the_return() {
    let own = "update_config: {monitor: 1s, failure_action: pause, order: stop-first}";
    let compose = COMPOSE.replace("update_config: {monitor: 1s}", own);
    let Some(shop) = Shop::deployed(&compose, "V=1") else { return };
    let server = shop.running("web");
    shop.fails("V=2\nWEB=false", &["update paused"]);
    assert_eq!(shop.versions()[..2], ["2", "2"]);
    assert_ne!(shop.running("web"), server);
}

#[test]
fn release_may_start_as_slowly_as_its_predecessor() {
    let Some(shop) = Shop::deployed(COMPOSE, "V=1\nWORKER='sleep 4'") else { return };
    shop.laptop.write(".env", "V=2\nWORKER='sleep 4'");
    shop.laptop.run(DEPLOY);
    shop.fails("V=3\nWORKER='sleep 999'", &["start_period", "the deployment was rolled back"]);
    assert_eq!(shop.versions(), ["2", "2", "1", "2"]);
}
