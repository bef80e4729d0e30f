//! Services with images of real registries, whose logins differ and expire.

use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, ensure};
use harness::docker_registry::{Account, DockerRegistry};
use harness::image::{WEB_PORT, write_example_image};
use harness::{Finished, HostOptions, Lab, applications, run, wait_ok, words};

const CREATE: &str = "service create --name web --network host --constraint node.role==worker \
                      --update-monitor 0s --rollback-monitor 0s --restart-delay 0s";

/// A manager, workers from index 1 on, and registries to which the user has logged in.
struct Swarm {
    lab: Lab,
    workers: usize,
    registries: Vec<DockerRegistry>,
}

impl Swarm {
    fn start(workers: usize, accounts: &[Account]) -> Option<Self> {
        if !harness::has_package("skopeo", "skopeo") {
            return None;
        }
        let cache = Path::new(env!("CARGO_TARGET_TMPDIR"));
        let package = applications::download(cache, DockerRegistry::download)?;
        // Nodes download no spare copies to a disk that is mostly used, as that of this machine may be.
        let host = HostOptions { state_disk_mib: Some(1024), ..HostOptions::default() };
        let mut swarm = Self { lab: harness::lab_on(host, &[])?, workers, registries: vec![] };
        swarm.lab.form_swarm(1, workers).unwrap();
        for account in accounts {
            let registry = DockerRegistry::start_with(&mut swarm.lab, &package, *account).unwrap();
            registry.login(swarm.command(&swarm.lab.programs().swarmctl).arg("login")).unwrap();
            swarm.registries.push(registry);
        }
        Some(swarm)
    }

    /// A command of the user on the manager.
    fn command(&self, program: impl AsRef<std::ffi::OsStr>) -> Command {
        let mut command = self.lab.node(0).command(program).unwrap();
        command.env("DOCKER_CONFIG", self.lab.dir().join("docker"));
        command
    }

    /// Runs `swarmctl` with the logins of the user, checks its exit code, and returns its output.
    #[track_caller]
    fn ctl(&self, code: i32, line: &str) -> String {
        let mut command = self.lab.node(0).ctl_command(&words(line));
        let finished =
            Finished::run(command.env("DOCKER_CONFIG", self.lab.dir().join("docker")), "");
        assert_eq!(finished.code, code, "{line}: {}", finished.text());
        finished.text()
    }

    /// Uploads a version that no node has, as `web:latest`. Returns that name.
    fn publish(&self, registry: usize, version: &str) -> String {
        let archive = self.lab.dir().join("published.tar");
        write_example_image(&self.lab.programs().web, version, &archive).unwrap();
        let name = format!("{}/web:latest", self.registries[registry].host());
        let mut skopeo = self.command("skopeo");
        skopeo.args(["--insecure-policy", "copy", "--authfile"]);
        skopeo.arg(self.lab.dir().join("docker/config.json"));
        run(skopeo.args([format!("oci-archive:{}", archive.display()), format!("docker://{name}")])).unwrap();
        name
    }

    fn set_availability(&self, worker: usize, availability: &str) {
        let name = self.lab.node(worker).name();
        self.ctl(0, &format!("node update --availability {availability} {name}"));
    }

    /// Replaces the only active worker with the next one, which has no image yet.
    fn lose(&mut self, worker: usize) {
        self.lab.node_mut(worker).power_off();
        self.ctl(0, &format!("node rm --force {}", self.lab.node(worker).name()));
        self.set_availability(worker + 1, "active");
    }

    /// Waits until exactly these versions run on a worker.
    fn wait_versions(&self, worker: usize, expected: &[&str]) {
        let node = self.lab.node(worker);
        wait_ok(&format!("the versions {expected:?}"), || {
            let mut versions = vec![];
            for id in node.try_run("ps --quiet")?.lines() {
                let inspected = node.ctl_json(&["container", "inspect", id])?;
                let variables = inspected[0]["Config"]["Env"].as_array().context("no variables")?;
                let values =
                    variables.iter().filter_map(|text| text.as_str()?.strip_prefix("VERSION="));
                versions.extend(values.map(str::to_owned));
            }
            versions.sort();
            ensure!(
                versions == expected,
                "{versions:?}: {}",
                self.ctl(0, "service ps --no-trunc web")
            );
            Ok(())
        });
    }

    /// Waits for a worker that serves this version, and returns its index.
    fn server_of(&self, version: &str) -> usize {
        let expected = format!("version {version}");
        wait_ok(&expected, || {
            let mut running = (1..=self.workers).filter(|index| self.lab.node(*index).is_on());
            let page = |index: usize| self.lab.fetch(self.lab.node(index).address(), WEB_PORT, "/");
            let found =
                running.find(|index| page(*index).is_ok_and(|text| text.contains(&expected)));
            found.with_context(|| self.ctl(0, "service ps --no-trunc web"))
        })
    }

    fn pinned_image(&self) -> String {
        self.ctl(0, "service inspect --format {{.Spec.TaskTemplate.ContainerSpec.Image}} web")
    }
}

/// Only one worker is active at a time, so no copy hides what a node sends to the registries.
#[test]
fn logins_stay_with_their_registry() {
    let Some(mut swarm) = Swarm::start(4, &[Account::ALICE, Account::BOB]) else { return };
    for worker in 2..=4 {
        swarm.set_availability(worker, "pause");
    }
    let first = swarm.publish(0, "1");
    let second = swarm.publish(1, "2");
    let create = CREATE.replace("--network host", &format!("--publish 8080:{WEB_PORT}"));
    swarm.ctl(0, &format!("{create} --with-registry-auth {first}"));

    // The nodes have no login for the second registry, so this update is rolled back.
    let failing = "service update --update-failure-action rollback --update-monitor 1m";
    swarm.ctl(1, &format!("{failing} --image {second} web"));
    swarm.wait_versions(1, &["1"]);
    // This one brings a login, but its program fails.
    swarm.ctl(
        1,
        &format!("{failing} --with-registry-auth --entrypoint /missing --image {second} web"),
    );
    swarm.wait_versions(1, &["1"]);
    swarm.lose(1);
    swarm.wait_versions(2, &["1"]);

    // During a trial, a new node needs both logins.
    let trial =
        "service update --detach --with-registry-auth --update-steps 50% --update-monitor 0s";
    swarm.ctl(0, &format!("{trial} --update-failure-action continue --image {second} web"));
    swarm.wait_versions(2, &["1", "2"]);
    swarm.lose(2);
    swarm.wait_versions(3, &["1", "2"]);
    swarm.ctl(0, "service promote --all web");
    swarm.wait_versions(3, &["2"]);
    swarm.ctl(0, "service rollback web");
    swarm.lose(3);
    swarm.wait_versions(4, &["1"]);

    for registry in &swarm.registries {
        assert_eq!(registry.refused_logins(&swarm.lab), Vec::<String>::new());
    }
}

#[test]
fn services_outlive_their_logins() {
    let Some(mut swarm) = Swarm::start(2, &[Account::ALICE]) else { return };
    // The manager keeps version 1 under the tag.
    let name = swarm.publish(0, "1");
    swarm.ctl(0, &format!("pull {name}"));
    swarm.publish(0, "2");
    swarm.ctl(0, &format!("{CREATE} --with-registry-auth {name}"));
    let pinned = swarm.pinned_image();
    // A local image takes the tag, until the registry confirms the image of the service.
    let archive = swarm.lab.dir().join("local.tar");
    write_example_image(&swarm.lab.programs().web, "0", &archive).unwrap();
    swarm.ctl(0, &format!("image load {}", archive.display()));
    swarm.ctl(0, &format!("tag web:0 {name}"));
    let update = format!("service update --image {name} web");
    swarm.ctl(0, &update);
    swarm.publish(0, "3");
    let swarm_login = || swarm.lab.node(0).ctl_command(&["registry", "login"]);
    swarm.registries[0].login(&mut swarm_login()).unwrap();
    swarm.registries[0].replace_user(Account::BOB).unwrap();

    let error = swarm.ctl(1, &update);
    let refused = "refused your login and the login of the service and the login of the swarm";
    assert!(error.contains(refused), "{error}");
    assert_eq!(swarm.pinned_image(), pinned);
    let new_tag = swarm.ctl(1, &update.replace(":latest", ":next"));
    assert!(new_tag.contains("cannot look up image"), "{new_tag}");
    // This also proves that the log of a registry shows a login that is not its own.
    assert!(!swarm.registries[0].refused_logins(&swarm.lab).is_empty());
    let report = swarm.lab.node(0).finish("doctor", "").text();
    assert!(report.contains("the login of the swarm no longer works"), "{report}");

    let server = swarm.server_of("2");
    let spare = swarm.lab.node(3 - server);
    wait_ok("a spare copy", || spare.try_run(&format!("image inspect {}", pinned.trim())));
    swarm.lab.node_mut(server).power_off();
    swarm.server_of("2");

    // The login of the service is still the expired one.
    swarm.registries[0].login(&mut swarm.lab.node(0).ctl_command(&["registry", "login"])).unwrap();
    swarm.ctl(0, &update);
    swarm.server_of("3");

    let newest = swarm.pinned_image();
    swarm.registries.remove(0).stop(&mut swarm.lab);
    let output = swarm.ctl(0, &update);
    assert!(output.contains("without the confirmation of its registry"), "{output}");
    assert_eq!(swarm.pinned_image(), newest);
}
