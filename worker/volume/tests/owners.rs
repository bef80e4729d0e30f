//! The owners of volumes: what a prune keeps, also after a restart without managers.

use swarm_volume::{HasRun, IfNotEmpty};
use types::volume_owner::{OwnerList, VolumeOwner};
use types::{TaskId, Timestamp};

use crate::store::{named, new_store, open};

#[derive(Clone, Copy)]
enum Event {
    /// A leader lists an owner, or none. The numbers are its last recovery and its version.
    Owned(u64, u64),
    Unowned(u64, u64),
    Omitted,
    Mounted,
    Imported,
    /// Volumes that were stored before they had owners lack a record.
    RecordRemoved,
    RecordDamaged,
    LeftSwarm,
}

/// Applies an event to the volume `db`, with a daemon of its own.
fn apply(dir: &std::path::Path, event: Event) {
    let store = open(dir);
    let owner = VolumeOwner { service: "db".into(), slots: [1].into(), ..VolumeOwner::default() };
    let list = |recovery, version, name: &str, owners| {
        let volumes = [(name.to_owned(), owners)].into();
        store.set_owners(&OwnerList { recovered_at: Timestamp(recovery), version, volumes });
    };
    let record = dir.join("volumes/db/owners.json");
    match event {
        Event::Owned(recovery, version) => list(recovery, version, "db", vec![owner]),
        Event::Unowned(recovery, version) => list(recovery, version, "db", vec![]),
        Event::Omitted => list(0, 99, "other", vec![]),
        Event::Mounted => store.add_owner("db", &owner),
        Event::Imported => {
            let mut archive = vec![];
            store.begin_export("db").unwrap().write(None, &mut archive).unwrap();
            store.begin_import("db", IfNotEmpty::Replace).unwrap().read(&*archive).unwrap();
        }
        Event::RecordRemoved => std::fs::remove_file(record).unwrap(),
        Event::RecordDamaged => std::fs::write(record, "{").unwrap(),
        Event::LeftSwarm => store.clear_owners(),
    }
}

#[tokio::test]
async fn prune_keeps_volumes_that_a_service_may_own() {
    use Event::{
        Imported, LeftSwarm, Mounted, Omitted, Owned, RecordDamaged, RecordRemoved, Unowned,
    };
    for (name, events, is_kept) in [
        ("created by a user", &[][..], false),
        ("owned", &[Owned(0, 5)], true),
        ("service removed", &[Owned(0, 5), Unowned(0, 6)], false),
        ("not in the list", &[Owned(0, 5), Omitted], true),
        ("managers with an old state", &[Mounted, Owned(0, 5), Unowned(0, 4)], true),
        ("managers restored without the service", &[Owned(0, 5), Unowned(1, 2)], false),
        ("managers from before a recovery", &[Owned(1, 2), Unowned(0, 9)], true),
        ("before the first list", &[Mounted], true),
        ("then the list", &[Mounted, Unowned(0, 5)], false),
        ("replaced by an import", &[Owned(0, 5), Imported], true),
        ("imported without an owner", &[Imported], false),
        ("stored without a record", &[RecordRemoved], true),
        ("then listed", &[RecordRemoved, Unowned(0, 5)], false),
        ("or in no swarm", &[RecordRemoved, LeftSwarm], false),
        ("damaged record", &[RecordDamaged], true),
        ("swarm left", &[Owned(0, 5), LeftSwarm, LeftSwarm], true),
        ("a swarm without the service", &[Owned(0, 5), LeftSwarm, Unowned(0, 1)], true),
        ("removed there", &[Owned(0, 5), LeftSwarm, Owned(0, 1), Unowned(0, 2)], false),
        ("another swarm", &[Owned(3, 5), LeftSwarm, Owned(0, 1)], true),
    ] {
        let (dir, store) = new_store();
        store.create(named("db")).await.unwrap();
        for event in events {
            apply(dir.path(), *event);
        }
        let restarted = open(dir.path());
        let (removed, _bytes) = restarted.prune(vec!["db".to_owned()]).await.unwrap();
        assert_eq!(removed.is_empty(), is_kept, "{name}");
        assert_eq!(restarted.remove("db").await.is_ok(), is_kept, "{name}: removal by name");
    }
}

#[tokio::test]
async fn prune_keeps_an_imported_volume_until_its_owners_are_known() {
    let (_dir, store) = new_store();
    store.create(named("source")).await.unwrap();
    let mut archive = vec![];
    store.begin_export("source").unwrap().write(None, &mut archive).unwrap();
    let import = || store.begin_import("db", IfNotEmpty::Fail).unwrap().read(&*archive).unwrap();
    let is_pruned = async || !store.prune(vec!["db".to_owned()]).await.unwrap().0.is_empty();
    import();
    assert!(!is_pruned().await);
    let volumes = [("db".to_owned(), vec![])].into();
    store.set_owners(&OwnerList { volumes, ..OwnerList::default() });
    assert!(is_pruned().await);
    store.clear_owners();
    import();
    assert!(is_pruned().await, "outside of a swarm, no leader will list it");
}

#[tokio::test]
async fn ended_task_only_holds_the_copy_that_its_slot_uses() {
    for (slots, has_ended, is_removed) in
        [(vec![1], true, false), (vec![], false, false), (vec![], true, true)]
    {
        let (_dir, store) = new_store();
        store.create(named("db")).await.unwrap();
        let slots = slots.into_iter().collect();
        store.add_owner("db", &VolumeOwner { slots, ..VolumeOwner::default() });
        let task = TaskId::from_number(1);
        store.restore(task, "db.1".into(), vec!["db".into()], HasRun::Possibly);
        if has_ended {
            store.unmount(task);
        }
        assert_eq!(store.remove("db").await.is_ok(), is_removed);
    }
}

#[tokio::test]
async fn removed_service_owns_its_volume_until_its_task_has_ended() {
    let (_dir, store) = new_store();
    store.create(named("db")).await.unwrap();
    store.add_owner("db", &VolumeOwner::default());
    let task = TaskId::from_number(1);
    store.restore(task, "db.1".into(), vec!["db".into()], HasRun::Possibly);
    let list = OwnerList { volumes: [("db".to_owned(), vec![])].into(), ..OwnerList::default() };
    store.set_owners(&list);
    assert!(store.get("db").unwrap().volume.is_kept());
    let changes = store.watch();
    store.unmount(task);
    assert!(changes.has_changed().unwrap(), "the worker then applies the list again");
    store.set_owners(&list);
    assert!(!store.get("db").unwrap().volume.is_kept());
}

#[tokio::test(start_paused = true)]
async fn removal_of_a_stack_takes_only_its_own_unneeded_volumes() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    for (name, stack) in [("pr_db", "pr"), ("pr_shared", "pr"), ("pr_x_db", "pr_x")] {
        let labels = [(types::stack::STACK_LABEL.to_owned(), stack.to_owned())].into();
        let new = swarm_volume::NewVolume { name: name.into(), labels, ..Default::default() };
        store.create(new).await.unwrap();
    }
    store.add_owner("pr_shared", &VolumeOwner { service: "other".into(), ..Default::default() });
    let stranger = types::deployer::Confinement::default();
    assert!(store.remove_of_stack("pr", Some(&stranger)).await.is_empty());
    let results = store.remove_of_stack("pr", None).await;
    assert!(matches!(results[..], [Ok(_), Err(_)]), "{results:?}");
    let left: Vec<_> = store.list().into_iter().map(|summary| summary.volume.name).collect();
    assert_eq!(left, ["pr_shared", "pr_x_db"]);
}
