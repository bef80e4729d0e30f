//! A team upgrades from the last release, continues to deploy its application, and returns.

use std::fs;
use std::path::Path;

use harness::applications::{self, Packages};
use harness::fleet::Fleet;
use harness::image::{ImageRecipe, write_archive, write_example_image};
use harness::load::Load;
use harness::site::Site;
use harness::{released, run, wait_ok, wait_until, words};

use super::{POLL_INTERVAL, assert_no_loss, containers, have_version, machines, with_release};

/// An application with a build, data, files, a secret, a config and a protected route. `tools` gets
/// the whole project with its secret, and the config lies outside of the project.
const COMPOSE: &str = r#"
x-common: &common
  stop_signal: SIGKILL
  deploy: {update_config: {monitor: 0s}}
services:
  db:
    <<: *common
    image: postgres:1
    environment: {POSTGRES_PASSWORD_FILE: /run/secrets/staff, PASSWORD: "${PASSWORD}"}
    volumes: ["data:/data"]
    secrets: [staff]
    configs: [settings]
    healthcheck: {test: /usr/lib/postgresql/*/bin/pg_isready -h 127.0.0.1, interval: 1s, timeout: 1m}
  tools:
    <<: *common
    image: busybox:1
    command: [busybox, sleep, "100000"]
    volumes: [".:/project:ro"]
  site:
    <<: *common
    build: .
    command: [busybox, httpd, -f, -p, "8080", -h, /site]
    depends_on: {db: {condition: service_healthy}}
    volumes: ["./conf:/conf:ro"]
    deploy:
      update_config: {monitor: 0s}
      labels: {swarm.route: "shop.test,port=8080,tls=off,auth=secret:staff"}
volumes: {data: {}}
secrets: {staff: {file: ./staff}}
configs: {settings: {file: ../settings}}
"#;

/// The stack of a deployer.
const TEAM: &str = r#"
services:
  app: {image: "busybox:1", command: [busybox, sleep, "100000"], deploy: {update_config: {monitor: 0s}}}
"#;
const DEPLOY_TEAM: &str = "--context ci deploy -c ../team/compose.yaml team";

const FILES: [(&str, &str); 8] = [
    ("team/compose.yaml", TEAM),
    ("shop/compose.yaml", COMPOSE),
    ("shop/Dockerfile", "FROM busybox:1\nCOPY site /site\n"),
    ("shop/.env", "PASSWORD=first\n"),
    ("shop/staff", "alice:wonder\n"),
    ("shop/conf/site.conf", "first\n"),
    ("shop/site/index.html", "first"),
    ("settings", "first\n"),
];
/// The user `alice` with her password.
const ALICE: &str = "Authorization: Basic YWxpY2U6d29uZGVy";

/// Installs the release in this directory on both machines, and forms a swarm with its commands.
fn form_swarm(fleet: &Fleet, release: &Path) {
    let install =
        format!("cd /var/log; tar -xzf {}/*.tar.gz; swarmd-*/install.sh", release.display());
    for index in 0..2 {
        fleet.shell(index, &install).unwrap();
    }
    let manager = fleet.lab.node(0).address();
    let token = fleet.shell(0, "swarmctl init > /dev/null; swarmctl join-token -q worker").unwrap();
    fleet.shell(1, &format!("swarmctl join --token {} {manager}", token.trim())).unwrap();
    fleet.swarmctl("context create old --host ssh://root@n1").unwrap();
    fleet.swarmctl("context use old").unwrap();
}

fn write(fleet: &Fleet, name: &str, content: &str) {
    let path = fleet.dir().join(name);
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, content).unwrap();
}

/// Runs a version of `swarmctl` in the project.
#[track_caller]
fn in_project(fleet: &Fleet, swarmctl: &Path, line: &str) {
    let mut command = fleet.command(swarmctl);
    run(command.args(words(line)).current_dir(fleet.dir().join("shop"))).unwrap();
}

fn running_tasks(fleet: &Fleet) -> Vec<String> {
    let list = "service ps -q -f desired-state=running shop_db shop_tools shop_site team_app";
    let listed = wait_ok("the tasks", || fleet.swarmctl(list));
    let mut tasks: Vec<String> = listed.lines().map(str::to_owned).collect();
    tasks.sort();
    assert_eq!(tasks.len(), 4, "{listed}");
    tasks
}

fn query(fleet: &Fleet, statement: &str) -> anyhow::Result<String> {
    let psql = r#"PGPASSWORD=$(cat /run/secrets/staff) /usr/lib/postgresql/*/bin/psql \
        -h 127.0.0.1 -U postgres -Atc "$0""#;
    let mut command = fleet.command(&fleet.lab.programs().swarmctl);
    run(command.args(["exec", "shop_db", "sh", "-c", psql, statement]))
}

/// Runs a step under requests to the protected route, which must all get the right answer.
fn under_visits(fleet: &Fleet, step: impl FnOnce() + Send) {
    let site = Site::http("shop.test");
    let entry = fleet.lab.node(0).address();
    std::thread::scope(|scope| {
        let running = scope.spawn(step);
        while !running.is_finished() {
            for (headers, status) in [(&[ALICE][..], 200), (&[], 401)] {
                let response = fleet.lab.outside(|| site.request(entry, "GET /", headers));
                assert_eq!(response.unwrap().status, status);
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    });
}

/// The site serves this page, only with the password, and the database still has its data.
#[track_caller]
fn assert_serves(fleet: &Fleet, page: &str) {
    let site = Site::http("shop.test");
    let entry = fleet.lab.node(0).address();
    wait_until(page, || Ok(fleet.lab.outside(|| site.get(entry, "/", &[ALICE]))? == page));
    assert_eq!(fleet.lab.outside(|| site.request(entry, "GET /", &[])).unwrap().status, 401);
    assert_eq!(wait_ok("the data", || query(fleet, "TABLE orders")), "7\n");
}

/// Deploys the application and the stack of a deployer, and writes a row.
fn deploy_first(fleet: &Fleet, swarmctl: &Path, postgres: &Packages) {
    for (name, content) in FILES {
        write(fleet, name, content);
    }
    write_archive(&ImageRecipe::busybox(), &fleet.dir().join("busybox.tar")).unwrap();
    write_example_image(&fleet.lab.programs().web, "1", &fleet.dir().join("web.tar")).unwrap();
    let (_name, database) = postgres.write_images(fleet.lab.dir()).unwrap().remove(0);
    for line in [
        // A restart of a daemon must not replace its tasks, however slow the machine is.
        "update --replace-after 2m --disconnect-grace 3m",
        "image load ../busybox.tar",
        "image load ../web.tar",
        &format!("image load {}", database.display()),
        "deploy --yes",
        "service create -q --name web --replicas 3 -p 8080:8080 web:1",
        "client create --role deployer --stack team --allow image=busybox -o ../ci.context ci",
        "context import ci ../ci.context",
        DEPLOY_TEAM,
    ] {
        in_project(fleet, swarmctl, line);
    }
    query(fleet, "CREATE TABLE orders AS SELECT 7").unwrap();
}

#[test]
fn last_release_is_upgraded_and_rolled_back() {
    if let Some(reason) = released::unavailable() {
        return harness::skip(&reason);
    }
    let cache = Path::new(env!("CARGO_TARGET_TMPDIR"));
    let postgres =
        applications::download(cache, |debian| Packages::download(debian, &["postgres"]));
    let (Some(postgres), Some(fleet)) = (postgres, machines(2)) else { return };
    let new = fleet.lab.programs();
    let old = released::programs(new, cache).unwrap();
    let replace = format!("cp {}/swarm* .; strip swarm*", old.swarmd.parent().unwrap().display());
    form_swarm(&fleet, &fleet.other_release("released", &replace).unwrap());
    deploy_first(&fleet, &old.swarmctl, &postgres);
    assert_serves(&fleet, "first");
    let published = (fleet.lab.node(0).address(), 8080);
    wait_ok("the published port", || fleet.lab.fetch(published.0, published.1, "/"));
    let load = Load::start(&fleet.lab, &[published.into()]);
    let web_containers = containers(&fleet);
    let first_tasks = running_tasks(&fleet);
    let versions =
        || wait_ok("the nodes", || fleet.swarmctl("node ls --format {{.EngineVersion}}"));
    let old_versions = versions();

    let release = fleet.other_release("later000", "").unwrap();
    under_visits(&fleet, || drop(fleet.swarmctl(&with_release("upgrade", &release)).unwrap()));
    assert_eq!(have_version(&fleet, "later000"), [true; 2]);
    // Without `--yes` and a terminal, a new question would be an error.
    for swarmctl in [&new.swarmctl, &old.swarmctl, &new.swarmctl] {
        in_project(&fleet, swarmctl, "deploy");
        in_project(&fleet, swarmctl, DEPLOY_TEAM);
        assert_eq!(running_tasks(&fleet), first_tasks, "{}", swarmctl.display());
    }

    write(&fleet, "shop/site/index.html", "second");
    write(&fleet, "shop/conf/site.conf", "second\n");
    write(&fleet, "shop/.env", "PASSWORD=second\n");
    in_project(&fleet, &new.swarmctl, "deploy");
    assert_serves(&fleet, "second");
    fleet.swarmctl(&format!("image load {}", fleet.dir().join("web.tar").display())).unwrap();
    fleet.swarmctl("service update --label-add a=b web").unwrap();
    let second_tasks = running_tasks(&fleet);

    under_visits(&fleet, || drop(fleet.swarmctl("upgrade --rollback").unwrap()));
    assert_eq!(versions(), old_versions);
    assert_eq!(running_tasks(&fleet), second_tasks);
    assert_serves(&fleet, "second");
    // The release can return from a deployment that this version has stored.
    in_project(&fleet, &old.swarmctl, "rollback");
    assert_serves(&fleet, "first");
    assert_eq!(containers(&fleet), web_containers);
    assert_no_loss(load);
}
