//! A source of data is created once. Afterward, a task gets that data or waits.

use std::fs;

use harness::busybox::PROGRAM;
use harness::image::ImageRecipe;
use harness::{Lab, Node};

const CREATE: &str = "service create -q --update-monitor 0s --stop-signal KILL --name";

fn swarm(workers: usize) -> Option<Lab> {
    let lab = harness::has_containers().then(|| harness::swarm(1, workers)).flatten()?;
    lab.load_image(&ImageRecipe::busybox()).unwrap();
    Some(lab)
}

fn create(node: &Node, name: &str, flags: &str) {
    node.run(&format!("{CREATE} {name} {flags} busybox:1 {PROGRAM} sleep 100000"));
}

fn files(node: &Node, task: &str) -> String {
    node.run(&format!("exec {task} {PROGRAM} ls /d"))
}

#[test]
fn task_waits_for_a_path_whose_disk_is_not_mounted() {
    let Some(lab) = swarm(0) else { return };
    let node = lab.node(0);
    let [path, unplugged] = ["db", "unplugged"].map(|name| lab.dir().join(name));
    fs::create_dir(&path).unwrap();
    create(node, "db", &format!("-v {}:/d", path.display()));
    fs::write(path.join("row"), "").unwrap();
    let unplug = || {
        node.run("service scale -q db=0");
        fs::rename(&path, &unplugged).unwrap();
        fs::create_dir(&path).unwrap();
        node.run("service scale -d db=1");
        node.wait_task_error("db", "mount its disk");
    };
    unplug();
    fs::rename(&unplugged, &path).unwrap();
    node.wait_running("db", 1);
    assert_eq!(files(node, "db.1"), "row\n");

    let abandon = format!("node abandon n1 {}", path.display());
    node.refuses(&abandon, "no task waits for it");
    unplug();
    node.run(&abandon);
    node.wait_running("db", 1);
    assert_eq!(files(node, "db.1"), "");
}

#[test]
fn replicas_share_their_files_and_no_update_or_prune_starts_them_empty() {
    let Some(lab) = swarm(1) else { return };
    let node = lab.node(0);
    create(node, "unnamed", "--mount type=volume,target=/d");
    node.run(&format!("exec unnamed.1 {PROGRAM} touch /d/row"));
    node.run("service update -q --force unnamed");
    assert_eq!(files(node, "unnamed.1"), "row\n");

    create(node, "web", "-v uploads:/d");
    node.run(&format!("exec web.1 {PROGRAM} touch /d/photo"));
    node.refuses("service scale web=3", "--accept second-writer");
    node.run("service update -q --label-add swarm.writers=many --replicas 3 web");
    assert_eq!(["web.2", "web.3"].map(|task| files(node, task)), ["photo\n"; 2]);

    let holder = &node.tasks("web").unwrap()[0].node;
    node.run("service rm web");
    node.wait_output(&format!("volume prune --node {holder} --all --force"), "uploads");
    node.wait_output("service create --plan -v uploads:/d busybox:1", "trash");
    node.refuses(
        &format!("{CREATE} web -v uploads:/d busybox:1"),
        "swarmctl volume restore uploads",
    );
    node.run("volume restore uploads");
    create(node, "web", "-v uploads:/d");
    assert_eq!(files(node, "web.1"), "photo\n");
}
