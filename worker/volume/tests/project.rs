//! The volumes of mounted paths: who may send files, and which containers see them.

use std::os::unix::fs::MetadataExt as _;
use std::sync::Arc;

use project_files::{FilePath, Source, Version};
use runtime::volume::VolumeData;
use swarm_volume::{NewVolume, Owner, VolumeRequest};
use types::deployer::Confinement;
use types::stack::STACK_LABEL;
use types::testing::task;

use crate::store::open;

fn stream(source: &Source) -> Vec<u8> {
    let mut bytes = vec![];
    source.write(&mut bytes).unwrap();
    bytes
}

#[tokio::test]
async fn deployer_only_sends_files_to_the_paths_of_its_stacks() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    store.create(NewVolume { name: "shop.home".into(), ..NewVolume::default() }).await.unwrap();
    let deployer = Confinement { stacks: vec!["shop".into()], ..Confinement::default() };
    let offer = stream(&Source::default());
    for (name, is_allowed) in [
        ("shop.dir.conf", true),
        ("blog.dir.conf", false),
        ("shop_db", false),
        ("shop.dir./../blog.files", false),
        ("shop.home", false),
    ] {
        let compared = store.compare_files(name, Some(&deployer), &mut offer.as_slice());
        let staged = store.stage_files(name, Some(&deployer), &mut offer.as_slice());
        assert_eq!([compared.is_ok(), staged.is_ok()], [is_allowed; 2], "{name}");
    }
}

#[tokio::test]
async fn staged_files_create_no_volume_and_reach_the_first_task_after_a_restart() {
    const NAME: &str = "shop.dir.conf";
    let dir = tempfile::tempdir().unwrap();
    let project = tempfile::tempdir().unwrap();
    std::fs::write(project.path().join("file"), "text").unwrap();
    let mut first = task(1);
    let mut source = Source::default();
    let top = source.add(project.path(), &FilePath::default()).unwrap();
    source.offer.mounts.insert(first.service_name.clone(), [top].into());
    let earlier = open(dir.path());
    let comparison = earlier.compare_files(NAME, None, &mut stream(&source).as_slice()).unwrap();
    source.offer.adapt(&comparison);
    earlier.stage_files(NAME, None, &mut stream(&source).as_slice()).unwrap();
    let store = open(dir.path());
    assert!(store.list().is_empty());

    let version = Version { listing: source.offer.digests()[&first.service_name], repeat: 0 };
    let spec = Arc::make_mut(&mut first.spec);
    spec.compose.get_or_insert_default();
    spec.container.labels.insert(Version::label(NAME), version.to_string());
    let mut request = VolumeRequest { name: NAME.into(), ..VolumeRequest::default() };
    request.options.no_copy = true;
    request.options.labels.insert(STACK_LABEL.into(), "shop".into());
    let requests = [request];
    let own = dir.path().metadata().unwrap();
    // Only root can give files to another user.
    let owner = Owner { uid: if own.uid() == 0 { 1000 } else { own.uid() }, gid: own.gid() };
    let mut mounts = store.attach(first.id, "web", &requests).await.unwrap();
    store.apply_files(&first, &requests, &mut mounts, owner).unwrap();
    let VolumeData::Directory(mounted) = &mounts[0].data else { panic!("{mounts:?}") };
    assert_eq!(mounted.read_dir().unwrap().count(), 1);
    for name in [".", "file"] {
        assert_eq!(mounted.join(name).metadata().unwrap().uid(), owner.uid, "{name}");
    }
    assert_eq!(store.attach(task(2).id, "local", &requests).await.unwrap(), mounts);
}
