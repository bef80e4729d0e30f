//! Old tasks that write to a file after an update has replaced it.

use std::os::unix::fs::FileExt as _;

use super::*;

/// Replaces `conf` while the first task runs. Returns the mounts of the old and the new task.
fn update(world: &mut World, found: &str) -> [fs::File; 2] {
    let mount = |world: &World| {
        fs::File::options().read(true).write(true).open(world.at("node/files/conf")).unwrap()
    };
    world.write("laptop/conf", "1");
    world.deploy();
    let old = mount(world);
    old.write_all_at(found.as_bytes(), 0).unwrap();
    world.write("laptop/conf", "edited");
    world.deploy();
    [old, mount(world)]
}

#[test]
fn late_write_reaches_the_new_task_and_is_a_conflict() {
    for written in ["x", "1 and more than the edit"] {
        let mut world = World::new(&["conf"]);
        let [old, new] = update(&mut world, "1");
        old.write_all_at(written.as_bytes(), 0).unwrap();
        world.store.end(task(1).id, &|_| true).unwrap();
        assert_eq!(std::io::read_to_string(new).unwrap(), written);
        assert_eq!(world.read("conf"), written);
        assert_eq!(world.compare().1.changes[&path("conf")], Change::Conflict);
        world.stage().unwrap_err();
    }
}

#[test]
fn late_write_replaces_neither_an_accepted_overwrite_nor_a_write_of_the_new_task() {
    // The content before the update, the writes of the old and the new task, and the result.
    for (found, of_old, of_new, expected, is_conflict) in [
        ("1", "1", "", "edited", false),
        ("1", "1", "E", "Edited", false),
        ("x", "late", "", "edited", false),
        ("1", "late", "E", "Edited", true),
    ] {
        let mut world = World::new(&["conf"]);
        world.if_changed = IfChanged::Overwrite;
        let [old, new] = update(&mut world, found);
        old.write_all_at(of_old.as_bytes(), 0).unwrap();
        new.write_all_at(of_new.as_bytes(), 0).unwrap();
        world.store.end(task(1).id, &|_| true).unwrap();
        assert_eq!(world.read("conf"), expected);
        assert_eq!(world.compare().1.changes.contains_key(&path("conf")), is_conflict);
    }
}

#[test]
fn late_write_is_returned_only_once() {
    let mut world = World::new(&["conf"]);
    let [old, new] = update(&mut world, "1");
    old.write_all_at(b"late", 0).unwrap();
    world.store.end(task(1).id, &|_| true).unwrap();
    world.write("laptop/conf", "1");
    world.deploy();
    new.write_all_at(b"1", 0).and_then(|()| new.set_len(1)).unwrap();
    for number in [2, 3] {
        world.store.end(task(number).id, &|_| true).unwrap();
    }
    assert_eq!(world.read("conf"), "1");
}

/// The second service is updated first. The old task of the first one then writes, and ends.
#[test]
fn late_write_to_a_shared_directory_is_a_conflict_until_the_user_overwrites_it() {
    let mut world = World::new(&["", ""]);
    world.write("laptop/conf", "1");
    world.deploy();
    let mut old = task(1).id;
    for (repeat, edit, if_changed, expected) in [
        (0, "2", IfChanged::Refuse, "late"),
        (1, "2", IfChanged::Overwrite, "2"),
        (0, "3", IfChanged::Refuse, "late"),
        (0, "4", IfChanged::Overwrite, "4"),
    ] {
        let start = |world: &mut World, number, versions: &Versions| {
            let mut mounter = world.mounter(number, versions);
            mounter.version.as_mut().unwrap().repeat = repeat;
            world.store.start(&mounter, &[path("")], &|_| true).unwrap();
            mounter.task
        };
        world.if_changed = if_changed;
        world.write("laptop/conf", edit);
        let versions = world.stage().unwrap();
        start(&mut world, 1, &versions);
        world.write("node/files/conf", "late");
        world.store.end(old, &|_| true).unwrap();
        old = start(&mut world, 0, &versions);
        assert_eq!(world.read("conf"), expected);
        let change = world.compare().1.changes.get(&path("conf")).copied();
        assert_eq!(change, (expected == "late").then_some(Change::Conflict));
    }
}

#[test]
fn write_of_a_new_task_is_no_conflict_after_an_overwrite_or_beside_a_reader() {
    for (is_read_only, before) in [(true, "1"), (false, "changed")] {
        let mut world = World::new(&[""]);
        world.if_changed = IfChanged::Overwrite;
        world.write("laptop/conf", "1");
        let versions = world.stage().unwrap();
        fs::create_dir_all(&world.store.volume).unwrap();
        let old = Mounter { is_read_only, ..world.mounter(0, &versions) };
        world.store.start(&old, &[path("")], &|_| true).unwrap();
        world.write("node/files/conf", before);
        world.write("laptop/conf", "2");
        world.deploy();
        world.write("node/files/conf", "of the new task");
        world.store.end(old.task, &|_| true).unwrap();
        assert!(world.compare().1.changes.is_empty());
    }
}

#[test]
fn consent_to_an_overwrite_does_not_cover_later_tasks() {
    let mut world = World::new(&[""]);
    world.if_changed = IfChanged::Overwrite;
    world.write("laptop/conf", "1");
    let first = world.deploy();
    world.write("node/files/conf", "overwritten");
    world.write("laptop/conf", "2");
    let second = world.deploy();
    world.store.end(task(1).id, &|_| true).unwrap();
    for (ended, next) in [(2, &first), (3, &second)] {
        world.write("node/files/conf", "data");
        world.store.end(task(ended).id, &|_| true).unwrap();
        world.start(0, next).unwrap();
        assert_eq!(world.read("conf"), "data");
    }
}

#[test]
fn task_that_outlives_a_rollback_writes_to_its_own_version() {
    let mut world = World::new(&[""]);
    for text in ["1", "2"] {
        world.write("laptop/conf", text);
        world.deploy();
    }
    world.store.end(task(2).id, &|_| true).unwrap();
    world.write("node/files/conf", "data");
    world.store.end(task(1).id, &|_| true).unwrap();
    assert_eq!(world.compare().1.changes[&path("conf")], Change::Conflict);
}

#[test]
fn late_write_of_a_one_off_job_is_kept() {
    let mut world = World::new(&["conf"]);
    world.write("laptop/conf", "1");
    world.deploy();
    let job = world.mounter(1, &Versions::new());
    world.store.start(&job, &[path("conf")], &|_| true).unwrap();
    let mounted = fs::File::options().write(true).open(world.at("node/files/conf")).unwrap();
    world.store.end(task(1).id, &|_| true).unwrap();
    world.write("laptop/conf", "2");
    world.deploy();
    mounted.write_all_at(b"late", 0).unwrap();
    world.store.end(job.task, &|_| true).unwrap();
    assert_eq!(world.read("conf"), "late");
    assert_eq!(world.compare().1.changes[&path("conf")], Change::Conflict);
}
