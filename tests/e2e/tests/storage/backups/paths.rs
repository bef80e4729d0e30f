//! Backups of absolute paths. The nodes of a lab share one file system, so the loss of a node also
//! removes its path here.

use std::fs;
use std::os::unix::fs::symlink;

use harness::backups::Storage;
use harness::busybox::PROGRAM as BUSYBOX;

use super::{db_node, shell, swarm_without_storage};

#[test]
fn path_returns_for_all_its_users_and_after_the_loss_of_its_node() {
    let Some(mut lab) = swarm_without_storage(1, 2) else { return };
    let Some(storage) = Storage::in_directory(&lab).unwrap() else { return };
    storage.set_up(&lab).unwrap();
    let host = lab.dir().join("host");
    fs::create_dir_all(host.join("data")).unwrap();
    fs::write(host.join("single"), "saved\n").unwrap();
    fs::create_dir(host.join("link")).unwrap();
    let dir = host.display();
    let manager = lab.node(0);
    let create = |flags: &str| {
        manager.run(&format!(
            "service create -q --update-monitor 0s --stop-grace-period 0s {flags} busybox:1 {BUSYBOX} sleep 1d"
        ))
    };
    create(&format!(
        "--name db --constraint node.role==worker --backup every=1h --volume {dir}/data:/data \
         --volume {dir}/single:/single --volume {dir}/link:/link"
    ));
    let own = lab.node(db_node(&lab)).name();
    let other = lab.node(3 - db_node(&lab)).name().to_owned();
    create(&format!(
        "--name reader --constraint node.hostname=={own} --volume {dir}/data:/data:ro"
    ));
    // The link must lead to the state of the node that makes the backup.
    fs::rename(host.join("link"), lab.dir().join("unlinked")).unwrap();
    symlink(lab.node(db_node(&lab)).state_dir(), host.join("link")).unwrap();
    shell(manager, "echo saved > /data/row; chown 7:8 /data /single; chmod 750 /data");
    let describe = "stat -c '%a %u %g' /data /single; cat /data/row /single";
    let saved = shell(manager, describe);
    let report = manager.finish("backup run db", "").errors;
    assert!(report.contains(&format!("{dir}/data (")), "{report}");
    assert!(report.contains("has the swarm's own state"), "{report}");
    manager.run("service update -q --update-monitor 0s --accept left-data --mount-rm /link db");

    shell(manager, "echo later | tee /data/row > /single");
    manager.refuses("service restore db", "--yes to replace");
    assert_eq!(manager.run("service restore --yes db"), format!("{dir}/data\n{dir}/single\n"));
    assert_eq!(shell(manager, describe), saved);
    manager.wait_output(&format!("exec reader.1 {BUSYBOX} cat /data/row"), "saved");
    let names = fs::read_dir(&host).unwrap().map(|entry| entry.unwrap().file_name());
    let mut names = Vec::from_iter(names.map(|name| name.into_string().unwrap()));
    names.sort();
    assert_eq!(names.len(), 5, "{names:?}");
    assert_eq!(fs::read_to_string(host.join(&names[1]).join("row")).unwrap(), "later\n");

    let lost = db_node(&lab);
    lab.node_mut(lost).power_off();
    fs::remove_dir_all(&host).unwrap();
    let manager = lab.node(0);
    manager.wait_task_error("db", "swarmctl service restore db");
    manager
        .wait_output(&format!("node inspect --format {{{{.Status.State}}}} n{}", lost + 1), "down");
    manager.run("service restore --lost --yes");
    manager.wait_output("service ps --filter desired-state=running --format {{.Node}} db", &other);
    assert_eq!(shell(manager, describe), saved);
}
