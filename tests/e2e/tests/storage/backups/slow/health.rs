//! Damage and its repair, drills, and backups that must not end by accident.

use std::os::unix::fs::FileExt as _;

use super::*;

/// One manager and one worker, whose service `db` has saved "saved" in `/first/row`.
fn saved_db() -> Option<(Lab, Storage)> {
    let lab = swarm_without_storage(1, 1)?;
    let storage = Storage::in_directory(&lab).unwrap()?;
    let manager = lab.node(0);
    create_db(manager, "--update-monitor 0s", IDLE);
    shell(manager, "echo saved > /first/row; head -c 2000000 /dev/urandom > /first/table");
    // The default schedule makes the first snapshot at once, so the data must be there already.
    storage.set_up(&lab).unwrap();
    manager.run("service update -q --backup every=1h db");
    manager.wait_output("backup ls --format {{.Name}}={{.TestedAt}}", "db.1=2");
    Some((lab, storage))
}

fn find_files(storage: &Storage, conditions: &str) -> String {
    let mut find = Command::new("find");
    harness::run(find.arg(&storage.address).args(harness::words(conditions))).unwrap()
}

#[test]
fn failed_restore_test_leads_to_a_repair() {
    let Some((lab, storage)) = saved_db() else { return };
    let manager = lab.node(0);
    let table = shell(manager, "md5sum /first/table");
    let pack = find_files(&storage, "-path */services/db/data/* -size +1000k");
    let file = std::fs::File::options().write(true).open(pack.trim()).unwrap();
    file.write_all_at(b"damage", 100_000).unwrap();
    manager.refuses("backup test-restore db", "cannot restore it");
    manager.wait_output(STATES, "db.1=ok");
    assert!(manager.finish("doctor", "").output.contains("its repository was repaired"));
    manager.run("service restore db");
    assert_eq!(shell(manager, "md5sum /first/table"), table);
}

#[test]
fn drill_restores_without_writing() {
    let Some((mut lab, storage)) = saved_db() else { return };
    lab.node(0).run("service update -q --constraint-rm node.role==worker db");
    lab.node(0).run("backup run");
    lab.node_mut(1).power_off();
    let manager = lab.node(0);
    manager.run("leave --force");
    let conditions = "-type f -not -path */locks/*";
    let files = find_files(&storage, conditions);
    let source = format!("--from {} {}", storage.address, storage.flags());
    manager.run(&format!("restore --drill {source} --advertise-addr {}", manager.address()));
    manager.run("service restore --lost --yes");
    assert_eq!(shell(manager, "cat /first/row"), "saved\n");
    manager.refuses("backup run", "is a drill");
    manager.run("backup test-restore");
    assert_eq!(find_files(&storage, conditions), files);
    storage.set_up(&lab).unwrap();
    manager.wait_output(STATES, "db.1=ok");
    back_up(manager);
}

#[test]
fn backups_outlast_a_rollback_emptied_storage_a_slow_neighbor_and_a_stop() {
    let Some((lab, storage)) = saved_db() else { return };
    let manager = lab.node(0);
    assert!(manager.finish("service rollback -q db", "").errors.contains("keeps its backups"));
    let last = back_up(manager);
    find_files(&storage, &format!("-name {last}* -delete"));
    assert!(
        manager.finish("service restore --copy db", "").errors.contains("last confirmed backup")
    );
    find_files(&storage, "-path */services/* -delete");
    manager.refuses("backup run db", "repeat `swarmctl backup setup`");
    storage.set_up(&lab).unwrap();
    back_up(manager);
    find_files(&storage, "-mindepth 1 -delete");
    storage.set_up(&lab).unwrap();
    back_up(manager);

    let flags = "--name slow --constraint node.role==worker --volume slow:/slow";
    manager.run(&format!("service create -q {flags} busybox:1 {BUSYBOX} {IDLE}"));
    manager.run(&format!("exec slow.1 {BUSYBOX} ln -s {BUSYBOX} /bin/sh"));
    let update = harness::words("service update -q --backup every=1h slow --backup-command");
    manager.ctl(&[update, vec!["touch /slow/begun; sleep 9999"]].concat()).unwrap();
    manager.run("backup run -d slow");
    wait_ok("the command", || manager.try_run(&format!("exec slow.1 {BUSYBOX} ls /slow/begun")));
    shell(manager, "echo last > /first/row");
    manager.run("service scale -q db=0");
    back_up(manager);
    manager.run("service scale -q db=1");
    shell(manager, "echo upgraded > /first/row");
    manager.run("service restore db");
    assert_eq!(shell(manager, "cat /first/row"), "last\n");
}
