//! Scheduled backups with the real restic. The slow tests add a real S3 server.

mod paths;
mod slow;

use std::process::Command;

use harness::backups::{SECRET_KEY, Storage};
use harness::busybox::PROGRAM as BUSYBOX;
use harness::image::ImageRecipe;
use harness::{Lab, Node, wait_ok};

/// Counts in two volumes without a pause. At any moment, the first number equals the second one or
/// is its successor.
const WRITER: &str = "n=$(cat /first/count || echo 0); while n=$((n + 1)); do \
    echo $n > /first/new; mv /first/new /first/count; echo $n > /second/new; mv /second/new /second/count; done";

fn swarm_without_storage(managers: usize, workers: usize) -> Option<Lab> {
    if !harness::has_containers() {
        return None;
    }
    let mut lab = harness::lab()?;
    lab.form_swarm(managers, workers).unwrap();
    lab.load_image(&ImageRecipe::busybox()).unwrap();
    Some(lab)
}

/// Creates the service `db` on a worker, with the volumes `first` and `second`.
fn create_db(manager: &Node, flags: &str, script: &str) {
    let line = format!(
        "service create -q --name db --constraint node.role==worker --stop-grace-period 0s \
         --volume first:/first --volume second:/second {flags} busybox:1 {BUSYBOX} sh -c"
    );
    manager.ctl(&[harness::words(&line), vec![script]].concat()).unwrap();
}

fn shell(manager: &Node, script: &str) -> String {
    wait_ok(script, || manager.ctl(&["exec", "db.1", BUSYBOX, "sh", "-ec", script]))
}

/// The index of the node with the running task.
fn db_node(lab: &Lab) -> usize {
    wait_ok("the task", || {
        let tasks = lab.node(0).tasks("db")?;
        let running = tasks.iter().find(|task| task.is_running()).map(|task| task.node.clone());
        let index = lab.nodes().iter().position(|node| Some(node.name()) == running.as_deref());
        index.ok_or_else(|| anyhow::anyhow!("{tasks:?}"))
    })
}

/// Restores a copy of both volumes, and returns the numbers of [`WRITER`] in them.
fn restored_counts(lab: &Lab) -> [u64; 2] {
    let names = lab.node(0).run("service restore --copy db");
    let volumes = lab.node(db_node(lab)).state_dir().join("volumes");
    let count = |name| {
        std::fs::read_to_string(volumes.join(name).join("data/count"))
            .unwrap()
            .trim()
            .parse()
            .unwrap()
    };
    names.lines().map(count).collect::<Vec<u64>>().try_into().unwrap()
}

/// Reads a file of the last backup of `db` without swarmctl, as the manual describes it.
fn read_with_restic(lab: &Lab, storage: &Storage, path: &str) -> String {
    let script = format!(
        "printf services/db | openssl dgst -sha256 -hmac \"$(cat backup.key)\" -r | cut -c 1-64 > password
        {} --no-lock -r {}/services/db -p password dump latest {path}",
        storage.restic.display(),
        storage.address
    );
    harness::run(storage.command(lab, "sh".as_ref()).args(["-ec", &script])).unwrap()
}

#[test]
fn service_returns_with_its_data_after_the_loss_of_its_node() {
    if !harness::has_package("openssl", "openssl") {
        return;
    }
    let Some(mut lab) = swarm_without_storage(1, 2) else { return };
    let Some(storage) = Storage::in_directory(&lab).unwrap() else { return };
    let manager = lab.node(0);
    create_db(manager, "", WRITER);
    manager.refuses("service update --backup every=1h db", "backup setup");
    assert!(manager.finish("doctor", "").output.contains("its volumes have no backup"));
    let describe = "stat -c '%a %u %g' /first /first/row; cat /first/row; readlink /first/link";
    shell(
        manager,
        "echo saved > /first/row; ln -s row /first/link; chown 7:8 /first /first/row; chmod 750 /first",
    );
    let saved = shell(manager, describe);
    storage.set_up(&lab).unwrap();
    manager.wait_output("backup ls --format {{.Name}}={{.State}}", "db.1=ok\n(swarm)=ok\n");
    let [first, second] = restored_counts(&lab);
    assert!(
        first == second || first == second + 1,
        "{first} and {second} are of different moments"
    );
    assert_eq!(read_with_restic(&lab, &storage, "/volumes/first/row"), "saved\n");
    manager.wait_output("backup ls --format {{.Name}}={{.TestedAt}}", "db.1=2");

    let lost = db_node(&lab);
    shell(manager, "echo unsaved > /first/row; sync");
    lab.node_mut(lost).power_off();
    let manager = lab.node(0);
    manager.wait_task_error("db", "swarmctl service restore db");
    manager
        .wait_output(&format!("node inspect --format {{{{.Status.State}}}} n{}", lost + 1), "down");
    manager.refuses("service restore db", "--yes");
    assert_eq!(manager.run("service restore --lost --yes"), "first\nsecond\n");
    assert!(manager.tasks("db").unwrap()[0].is_running(), "the restore waits for its task");
    assert_eq!(shell(manager, describe), saved);

    // The returning node keeps its copy under another name, and starts nothing.
    lab.node_mut(lost).power_on().unwrap();
    lab.node(lost).start_daemon().unwrap();
    lab.node(lost).wait_output("volume ls -q", "second.moved-");
    assert_ne!(db_node(&lab), lost);
    for node in lab.nodes() {
        let mut search = Command::new("grep");
        let found =
            search.args(["-rlF", "-D", "skip", SECRET_KEY]).arg(node.dir()).output().unwrap();
        assert_eq!(String::from_utf8_lossy(&found.stdout), "");
    }
}
