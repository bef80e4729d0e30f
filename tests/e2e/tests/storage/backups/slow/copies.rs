//! Backups on a small disk, without a second copy, and of unusual files and directories.

use harness::HostOptions;
use rustix::fs::{XattrFlags, getxattr, setxattr};

use super::*;

/// A manager and a worker that save to a directory.
fn swarm_on(host: HostOptions) -> Option<(Lab, Storage)> {
    let mut lab = harness::has_containers().then(|| harness::lab_on(host, &[]))??;
    lab.form_swarm(1, 1).unwrap();
    lab.load_image(&ImageRecipe::busybox()).unwrap();
    let storage = Storage::in_directory(&lab).unwrap()?;
    storage.set_up(&lab).unwrap();
    Some((lab, storage))
}

#[test]
fn volume_outgrows_its_second_copy_and_is_saved_without_one() {
    let host = HostOptions { state_disk_mib: Some(600), ..HostOptions::default() };
    let Some((lab, _storage)) = swarm_on(host) else { return };
    let manager = lab.node(0);
    let worker = lab.node(1);
    create_db(manager, "--backup every=1h", WRITER);
    shell(manager, "dd if=/dev/zero of=/first/table bs=1M count=170");
    back_up(manager);
    assert!(manager.finish("doctor", "").output.contains("the second copy for backups only fits"));
    assert!(worker.run("system df").contains("Backup Copies"));

    let shadow = worker.state_dir().join("volumes/.shadows/first");
    wait_until("the removal of the copy", || {
        shell(manager, "dd if=/dev/zero bs=1M count=5 >> /first/table");
        Ok(!shadow.exists())
    });
    manager.refuses("backup run db", "copy=off");

    // A snapshot whose pause has ended early is never listed.
    let snapshots = manager.run("backup ls -q db");
    manager.run("service update -q --backup every=1h,copy=off,pause=100ms db");
    manager.refuses("backup run db", "raise `pause`");
    assert_eq!(manager.run("backup ls -q db"), snapshots);
    manager.run("service update -q --backup every=1h,copy=off,pause=5m db");
    let snapshot = back_up(manager);
    assert!(manager.run("backup ls -q db").contains(&snapshot) && !shadow.exists());
    shell(manager, "rm /first/table");
    let [first, second] = restored_counts(&lab);
    assert!(first == second || first == second + 1, "{first} and {second}");
}

#[test]
fn unusual_files_return_under_other_names_from_the_directory_of_a_user() {
    let host = HostOptions { state_disk_mib: Some(300), ..HostOptions::default() };
    let Some((lab, storage)) = swarm_on(host) else { return };
    let manager = lab.node(0);
    let churn = "cd /second; while :; do for n in $(seq 200); do : > $n; done; rm *; done";
    create_db(manager, "--backup every=1h,pause=off", churn);
    shell(manager, "echo saved > /first/row; truncate -s 400M /first/sparse");
    let volumes = lab.node(1).state_dir().join("volumes");
    let attributes = ["security.NTACL", "trusted.own", "user.own"];
    for name in attributes {
        setxattr(volumes.join("first/data/row"), name, b"y", XattrFlags::empty()).unwrap();
    }
    back_up(manager);
    manager.run("service rm db");
    harness::run(Command::new("chown").args(["-R", "1000:1000", &storage.address])).unwrap();

    manager.run(&format!(
        "service create -q --name new --constraint node.role==worker --stop-signal KILL \
         --volume data:/data --volume logs:/logs busybox:1 {BUSYBOX} {IDLE}"
    ));
    lab.node(1).run("image prune --all --force");
    assert!(lab.node(1).run("image ls").contains("restic"));
    manager.refuses("service restore --from-service db new", "the snapshot has first, second");
    let restored =
        manager.finish("service restore --from-service db --rename-volume first=data new", "");
    assert_eq!(restored.output, "data\n", "{}", restored.errors);
    assert!(restored.errors.contains("stay as they are: logs"), "{}", restored.errors);
    let row = volumes.join("data/data/row");
    assert_eq!(std::fs::read_to_string(&row).unwrap(), "saved\n");
    for name in attributes {
        assert_eq!(getxattr(&row, name, &mut [0_u8; 8]), Ok(1), "{name}");
    }
}

#[test]
fn node_without_the_mounted_directory_saves_nothing() {
    let Some((lab, storage)) = swarm_on(HostOptions::default()) else { return };
    let manager = lab.node(0);
    let on_worker = |program, options: &str| {
        let mut command = lab.node(1).command(program).unwrap();
        harness::run(command.args(harness::words(options)).arg(&storage.address)).unwrap()
    };
    on_worker("mount", "-t tmpfs none");
    create_db(manager, "--backup every=1h", IDLE);
    manager.refuses("backup run db", "is its file system mounted");
    assert_eq!(on_worker("ls", "-A"), "");
    on_worker("umount", "");
    back_up(manager);

    let setup = format!("backup setup {} {} --restic-option", storage.address, storage.flags());
    manager.refuses(&format!("{setup} local.unknown=1"), "local.unknown");
    manager.run(&format!("{setup} local.connections=1"));

    // On a terminal, a restore asks before it replaces the data of a running task.
    let restore = manager.ctl_command(&["service", "restore", "db"]);
    let task = manager.run("service ps -q db");
    let mut script = Command::new("script");
    let asked =
        harness::Finished::run(script.args(["-qc", &format!("{restore:?}"), "/dev/null"]), "n\n");
    assert!(asked.output.contains(" ago), without what it has written"), "{}", asked.output);
    assert_eq!(manager.run("service ps -q db"), task);
}
