//! Updates during which the old task still runs.

use std::os::unix::fs::FileExt as _;

use super::*;

#[test]
fn files_follow_the_task_that_survives_an_update() {
    for (ended, expected) in [(1, "2"), (2, "1")] {
        let mut world = World::new(&[""]);
        for text in ["1", "2"] {
            world.write("laptop/conf", text);
            world.deploy();
        }
        world.store.end(task(ended).id, &|_| true).unwrap();
        assert_eq!(world.read("conf"), expected);
    }
}

/// The open file is the mount of the old task, which survives the rollback.
#[test]
fn rollback_returns_the_inode_that_the_old_task_mounts() {
    for (before, if_changed) in [("1", IfChanged::Refuse), ("x", IfChanged::Overwrite)] {
        let mut world = World::new(&[""]);
        world.if_changed = if_changed;
        world.write("laptop/conf", "1");
        world.deploy();
        let mounted = fs::File::options().write(true).open(world.at("node/files/conf")).unwrap();
        mounted.write_all_at(before.as_bytes(), 0).unwrap();
        world.write("laptop/conf", "2");
        world.deploy();
        mounted.write_all_at(b" early", 1).unwrap();
        world.write("laptop/conf", "staged in the meantime");
        world.stage().unwrap();
        world.store.end(task(2).id, &|_| true).unwrap();
        mounted.write_all_at(b" late", 7).unwrap();
        assert_eq!(world.read("conf"), format!("{before} early late"));
    }
}

#[test]
fn failed_rollback_keeps_the_inode_for_the_next_attempt() {
    let mut world = World::new(&[""]);
    world.write("laptop/conf", "1");
    world.write("laptop/later", "removed");
    world.deploy();
    let mounted = fs::File::options().write(true).open(world.at("node/files/conf")).unwrap();
    world.write("laptop/conf", "2");
    world.remove("laptop/later");
    world.deploy();
    let object = format!("node/.swarm-received/objects/{}", oci::Digest::of(b"removed").hex());
    world.write(&object, "damaged");
    world.store.end(task(2).id, &|_| true).unwrap_err();
    world.write(&object, "removed");
    world.store.end(task(2).id, &|_| true).unwrap();
    mounted.write_all_at(b" late", 1).unwrap();
    assert_eq!(world.read("conf later"), "1 late removed");
    assert_eq!(mounted.metadata().unwrap().nlink(), 1);
}

#[test]
fn deployment_of_an_earlier_content_gets_no_inode_of_an_ended_task() {
    let mut world = World::new(&[""]);
    world.write("laptop/conf", "1");
    world.deploy();
    world.write("node/files/conf", "overwritten");
    world.if_changed = IfChanged::Overwrite;
    world.write("laptop/conf", "2");
    world.deploy();
    world.store.end(task(1).id, &|_| true).unwrap();
    world.write("laptop/conf", "1");
    world.deploy();
    assert_eq!(world.read("conf"), "1");
}

#[test]
fn survivor_gets_its_single_file_back_but_shares_a_directory() {
    for (mount, expected) in [("conf", "1 old"), ("", "failed")] {
        let mut world = World::new(&[mount]);
        world.write("laptop/conf", "1");
        world.deploy();
        let mounted = fs::File::options().write(true).open(world.at("node/files/conf")).unwrap();
        world.write("laptop/conf", "2");
        world.deploy();
        world.write("node/files/conf", "failed");
        world.store.end(task(2).id, &|_| true).unwrap();
        mounted.write_all_at(b" old", 1).unwrap();
        assert_eq!(world.read("conf"), expected);
    }
}

/// Each task writes to the file, and the first one is still there at the end.
#[test]
fn accepted_overwrite_brings_the_content_of_the_project() {
    for (last, has_second_failed) in [("1", false), ("3", false), ("3", true)] {
        let mut world = World::new(&["conf"]);
        world.if_changed = IfChanged::Overwrite;
        for text in ["1", "2"] {
            world.write("laptop/conf", text);
            world.deploy();
            world.write("node/files/conf", "written");
        }
        world.write("laptop/conf", last);
        let versions = world.stage().unwrap();
        if has_second_failed {
            world.store.end(task(2).id, &|_| true).unwrap();
        }
        world.start(0, &versions).unwrap();
        assert_eq!(world.read("conf"), last);
    }
}
