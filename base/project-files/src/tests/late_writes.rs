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
fn edit_stays_unless_only_the_old_task_has_changed_the_file_without_consent() {
    // The content before the update, the writes of the old and the new task, and the result.
    for (found, of_old, of_new, expected) in
        [("1", "1", "", "edited"), ("x", "late", "", "edited"), ("1", "late", "E", "Edited")]
    {
        let mut world = World::new(&["conf"]);
        world.if_changed = IfChanged::Overwrite;
        let [old, new] = update(&mut world, found);
        old.write_all_at(of_old.as_bytes(), 0).unwrap();
        new.write_all_at(of_new.as_bytes(), 0).unwrap();
        world.store.end(task(1).id, &|_| true).unwrap();
        assert_eq!(world.read("conf"), expected);
        assert!(world.compare().1.changes.is_empty());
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
