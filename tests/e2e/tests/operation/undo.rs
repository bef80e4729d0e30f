//! `rollback --data` returns program and data, also after its client has died.

mod slow;

use std::io::{BufRead as _, BufReader};
use std::process::{Child, Command, Stdio};

use harness::cgroup::{Controller, has_controllers};
use harness::image::ImageRecipe;
use harness::{Lab, Node, wait_ok, words};

use super::laptop::Laptop;

/// The migration deletes the row, and fails if the version is `bad`. While its volume has the file
/// `hold`, `db` does not end, so a test can interrupt a return.
const STACK: &str = r#"
name: shop
x-common: &common
  image: busybox:1
  stop_signal: SIGKILL
  deploy: {update_config: {monitor: 0s}}
services:
  db:
    <<: *common
    command:
      - busybox
      - sh
      - -c
      - trap 'while [ -e /data/hold ]; do busybox sleep 0.1; done; exit' TERM; busybox sleep 1000 & wait
    stop_signal: SIGTERM
    stop_grace_period: 5m
    volumes: ["data:/data"]
  migrate:
    <<: *common
    command: [busybox, sh, -c, "busybox rm -f /data/row; echo VERSION >> /data/schema; [ VERSION != bad ]"]
    volumes: ["data:/data"]
    depends_on: [db]
    restart: "no"
  web:
    <<: *common
    environment: {RELEASE: VERSION}
    depends_on: {migrate: {condition: service_completed_successfully}}
    deploy: {update_config: {monitor: 0s}, labels: {swarm.autoscale: "min=2,max=3,cpu=0.8"}}
  agent:
    <<: *common
    deploy: {mode: global, update_config: {monitor: 0s}}
  report:
    <<: *common
    command: [busybox, "true"]
    deploy: {mode: replicated-job, labels: {swarm.schedule: "@yearly"}}
volumes: {data: {labels: {swarm.writers: many}}}
"#;

/// A manager and a worker, which both have the image `busybox:1`.
fn swarm() -> Option<Lab> {
    let mut lab = harness::has_containers().then(harness::lab).flatten()?;
    lab.form_swarm(1, 1).unwrap();
    lab.load_image(&ImageRecipe::busybox()).unwrap();
    Some(lab)
}

fn write_version(laptop: &Laptop, version: &str) {
    laptop.write("compose.yaml", &STACK.replace("VERSION", version));
}

/// The files in the volume, and the migrations that have run on it.
fn data(manager: &Node) -> String {
    let script = "cd /data; echo * $(busybox cat schema)";
    wait_ok("the data", || manager.ctl(&["exec", "shop_db", "busybox", "sh", "-c", script]))
}

fn history(manager: &Node) -> Vec<String> {
    let rows = manager.run("stack history --format {{.Result}}:{{.Summary}} shop");
    rows.lines().map(str::to_owned).collect()
}

/// The number of entries in which rollbacks have kept later data.
fn replaced_count(manager: &Node) -> usize {
    manager.run("volume trash").matches("replaced by a rollback").count()
}

/// Starts a command, and returns when it has printed a line that begins with `text`.
fn start_until(mut command: Command, text: &str) -> Child {
    let mut child = command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(child.stdout.as_mut().unwrap()).lines();
    assert!(lines.any(|line| line.unwrap().starts_with(text)), "no line begins with {text:?}");
    child
}

/// Kills the client of a return while the database is still stopping, until [`let_database_end`].
fn interrupt_return(laptop: &Laptop, lab: &Lab) {
    let manager = lab.node(0);
    manager.run("exec shop_db busybox touch /data/hold");
    let mut command = laptop.command(&laptop.swarmctl);
    command.args(words("rollback --data --yes"));
    let mut client = start_until(command, "Stopping");
    manager.wait_printed("overview", "`swarmctl rollback --data shop`");
    client.kill().unwrap();
    client.wait().unwrap();
}

fn let_database_end(lab: &Lab) {
    let files = lab.nodes().iter().map(|node| node.state_dir().join("volumes/shop_data/data/hold"));
    files.filter(|file| file.exists()).for_each(|file| std::fs::remove_file(file).unwrap());
}

#[test]
fn leader_finishes_the_interrupted_return_of_a_deployer_after_a_failed_migration() {
    if !has_controllers(&[Controller::Memory]) {
        return;
    }
    let Some(lab) = swarm() else { return };
    let manager = lab.node(0);
    let ci = Laptop::of_deployer(&lab, "shop", "--stack shop --allow image=busybox");
    write_version(&ci, "1");
    ci.run("deploy");
    ci.refuses("rollback --data --yes", "no earlier deployment");
    manager.run("exec shop_db busybox touch /data/row");
    write_version(&ci, "bad");
    ci.refuses("deploy --save-data all", "swarmctl rollback --data");
    assert_eq!(data(manager), "schema 1 bad\n");

    let plan = ci.run("rollback --data --plan");
    assert!(plan.contains("returns to deployment 1") && plan.contains("shop_data"), "{plan}");
    ci.refuses("rollback --data", "use --yes");
    assert_eq!(history(manager).len(), 2);

    interrupt_return(&ci, &lab);
    assert_eq!(history(manager)[2], "in progress:rollback to 1 with data");
    ci.refuses("deploy", "swarmctl rollback --data shop");
    let_database_end(&lab);
    manager
        .wait_printed("stack history --format {{.Result}}:{{.Summary}} shop", "succeeded:rollback");
    let output = ci.run("rollback --data");
    assert!(output.contains("has already returned"), "{output}");
    assert_eq!(data(manager), "row schema 1\n");
    assert_eq!(history(manager)[2..], ["succeeded:rollback to 1 with data"]);
    assert_eq!(replaced_count(manager), 1);
    manager.wait_running("shop_web", 2);
    manager.wait_running("shop_agent", 1);

    write_version(&ci, "2");
    ci.run("deploy");
    assert_eq!(data(manager), "schema 1 2\n");
}

/// Each node has a volume and a path, so that all must pause, and switch, together.
const SPREAD: &str = r"
name: shop
x-common: &common
  image: busybox:1
  stop_signal: SIGKILL
  command: [busybox, sleep, '100VERSION']
services:
  db:
    <<: *common
    volumes: ['data:/data']
    deploy: {update_config: {monitor: 0s}}
  files:
    <<: *common
    volumes: ['PATH:/data']
    deploy: {update_config: {monitor: 0s}, placement: {constraints: [node.role==worker]}}
volumes: {data: {}}
";

#[test]
fn recorded_copies_of_two_nodes_return_twice_and_after_a_move() {
    let Some(lab) = swarm() else { return };
    let manager = lab.node(0);
    let laptop = Laptop::of_operator(&lab, "shop");
    let path = lab.dir().join("files").display().to_string();
    std::fs::create_dir(&path).unwrap();
    let release = |version: &str| {
        laptop.write("compose.yaml", &SPREAD.replace("VERSION", version).replace("PATH", &path));
        laptop.run("deploy")
    };
    let shell = |script: &str| {
        ["shop_db", "shop_files"].map(|service| {
            wait_ok(script, || manager.ctl(&["exec", service, "busybox", "sh", "-c", script]))
        })
    };
    release("1");
    let move_to = |node: &Node| manager.run(&format!("volume move shop_data --to {}", node.name()));
    if manager.tasks("shop_db").unwrap()[0].node != manager.name() {
        move_to(manager);
    }
    shell("echo first > /data/row");
    for version in ["2", "3"] {
        let output = release(version);
        assert!(output.contains(&path) && output.contains("shop_data"), "{output}");
        shell("echo damaged > /data/row");
    }
    for has_moved in [false, true] {
        if has_moved {
            move_to(lab.node(1));
        }
        let output = laptop.run("rollback --data --yes --to 1");
        assert!(output.contains("what other programs have written"), "{output}");
        assert_eq!(shell("busybox cat /data/row; echo again > /data/row"), ["first\n"; 2]);
    }

    let entries = manager.run("volume trash --format {{.ID}}:{{.Volume}}:{{.Reason}}");
    let first = entries.lines().find(|line| line.ends_with(":shop_data:saved from deployment 1"));
    manager.run(&format!("volume trash --empty {}", &first.unwrap()[..12]));
    laptop.refuses("rollback --data --yes --to 1", "no longer in the trash");
    assert_eq!(shell("busybox cat /data/row"), ["again\n"; 2]);
}

#[test]
fn deployer_saves_and_returns_the_volumes_of_two_nodes() {
    let Some(lab) = swarm() else { return };
    let ci =
        Laptop::of_deployer(&lab, "shop", "--stack shop --allow image=busybox --allow managers");
    let file = SPREAD
        .replace("PATH", "files")
        .replace("{data: {}}", "{data: {}, files: {}}")
        .replace("0s}}\n  files", "0s}, placement: {constraints: [node.role==manager]}}\n  files");
    let [_, output] = ["1", "2"].map(|version| {
        ci.write("compose.yaml", &file.replace("VERSION", version));
        ci.run("deploy")
    });
    assert!(output.contains("Saved shop_data, shop_files"), "{output}");
    ci.run("rollback --data --yes");
    assert_eq!(history(lab.node(0))[2], "succeeded:rollback to 1 with data");
}

#[test]
fn copy_of_a_retry_does_not_replace_the_one_from_before_the_first_attempt() {
    let Some(lab) = swarm() else { return };
    let manager = lab.node(0);
    let laptop = Laptop::of_operator(&lab, "shop");
    let path = lab.dir().join("files").display().to_string();
    std::fs::create_dir(&path).unwrap();
    let release = |version: &str| {
        laptop.write("compose.yaml", &SPREAD.replace("VERSION", version).replace("PATH", &path));
        laptop.run("deploy");
    };
    let shell = |script: &str| {
        wait_ok(script, || manager.ctl(&["exec", "shop_db", "busybox", "sh", "-c", script]))
    };
    release("1");
    shell("echo first > /data/row");
    release("2");
    shell("echo damaged > /data/row");
    for (version, last) in [("3", 3), ("4", 5)] {
        laptop.run("rollback");
        release(version);
        for number in [1, last] {
            let line = format!("`swarmctl rollback --data --to {number} shop`");
            laptop.refuses("rollback --data --yes", &line);
        }
    }
    laptop.run("rollback --data --yes --to 1");
    assert_eq!(shell("busybox cat /data/row"), "first\n");

    // After a return of the data, no damage is left.
    release("5");
    assert!(laptop.run("rollback --data --plan").contains("returns to deployment 7"));
}
