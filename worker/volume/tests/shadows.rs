//! The second copies of volumes: they give way on a small disk, and are clones where that is possible.

use std::fs::{self, File};
use std::io::Write as _;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::PathBuf;

use archive::mirror::fingerprint;
use rustix::fs::{IFlags, ioctl_setflags};
use swarm_volume::{CachedShadow, Error, NewVolume, PluginOptions, VolumeStore};
use test_machine::disk::{Disk, FileSystem, used_bytes};
use test_machine::eventually;
use tokio_util::sync::CancellationToken;

const MIB: u64 = 1 << 20;

/// A store on a disk of its own, with the volume `db`.
struct Fixture {
    store: VolumeStore,
    data: PathBuf,
    disk: Disk,
    _dir: tempfile::TempDir,
}

impl Fixture {
    async fn new(kind: FileSystem, size_mib: u32) -> Option<Self> {
        let dir = tempfile::tempdir().unwrap();
        let disk = Disk::mount(dir.path(), kind, size_mib).unwrap()?;
        let store =
            VolumeStore::open(&disk.path().join("volumes"), PluginOptions::default()).unwrap();
        store.create(NewVolume { name: "db".to_owned(), ..NewVolume::default() }).await.unwrap();
        let data = store.get("db").unwrap().mountpoint.unwrap();
        Some(Self { store, data, disk, _dir: dir })
    }

    fn append(&self, name: &str, bytes: u64) {
        let mut file =
            File::options().append(true).create(true).open(self.data.join(name)).unwrap();
        file.write_all(&vec![1; bytes.try_into().unwrap()]).unwrap();
    }

    fn copy(&self, recall: &CancellationToken) -> Option<CachedShadow> {
        let mut shadow = self.store.begin_export("db").unwrap().cached_shadow(recall).unwrap()?;
        shadow.catch_up().unwrap();
        shadow.finish().unwrap();
        assert_eq!(fingerprint(shadow.path()).unwrap(), fingerprint(&self.data).unwrap());
        Some(shadow)
    }

    fn check_space(&self, bytes: u64) -> Result<(), Error> {
        self.store.begin_receive(7, &["new".to_owned()].into()).unwrap().check_space(bytes)
    }
}

#[tokio::test]
async fn copy_gives_way_to_a_restore_and_to_its_volume() {
    let Some(fixture) = Fixture::new(FileSystem::Ext4, 100).await else { return };
    let store = &fixture.store;
    let recall = CancellationToken::new();
    fixture.append("table", 25 * MIB);
    fixture.copy(&recall).unwrap().keep().unwrap();
    assert!(matches!(fixture.check_space(90 * MIB), Err(Error::NoSpace { .. })));
    assert_eq!(store.shadow_sizes().len(), 1, "its removal would not have helped");
    fixture.check_space(25 * MIB).unwrap();
    assert!(store.shadow_sizes().is_empty());

    fixture.copy(&recall).unwrap().keep().unwrap();
    fixture.append("table", store.keep_reserve().unwrap() + MIB);
    assert_eq!(store.shadow_sizes().len(), 1);
    assert!(store.keep_reserve().unwrap() > 20 * MIB);
    assert!(fixture.copy(&recall).is_none());
}

#[tokio::test]
async fn copy_that_is_being_read_only_goes_after_its_return() {
    let Some(fixture) = Fixture::new(FileSystem::Ext4, 100).await else { return };
    let recall = CancellationToken::new();
    fixture.append("table", MIB);
    let first = fixture.copy(&recall).unwrap();
    fixture.append("table", 24 * MIB);
    let second = fixture.copy(&recall).unwrap();
    assert_eq!(first.path().join("table").metadata().unwrap().len(), MIB);
    fixture.store.retain_shadows(|_name| false).unwrap();
    drop(first);
    std::thread::scope(|scope| {
        let restore = scope.spawn(|| fixture.check_space(25 * MIB));
        eventually("the recall", || Ok(recall.is_cancelled())).unwrap();
        assert!(second.path().join("table").exists());
        drop(second);
        restore.join().unwrap().unwrap();
    });
}

#[tokio::test]
async fn large_files_are_cloned_on_xfs_and_btrfs() {
    for kind in [FileSystem::Xfs, FileSystem::Btrfs] {
        let Some(fixture) = Fixture::new(kind, 400).await else { return };
        let table = File::create(fixture.data.join("table")).unwrap();
        if kind == FileSystem::Btrfs {
            ioctl_setflags(&table, IFlags::NOCOW).unwrap();
        }
        fixture.append("table", 30 * MIB);
        fixture.append("archive", 10 * MIB);
        fixture.append("small", 100);
        fs::hard_link(fixture.data.join("table"), fixture.data.join("link")).unwrap();
        let before = used_bytes(fixture.disk.path()).unwrap();
        let mut clone_of_archive = None;
        let mut round = 1_u8;
        // A file that no longer changes keeps its clone, so that restic need not read it again.
        eventually("an unchanged clone", || {
            round = round.wrapping_add(1);
            table.write_all_at(&[round], 5)?;
            let shadow = fixture.copy(&CancellationToken::new()).unwrap();
            table.write_all_at(&[0], 5)?;
            assert_eq!(fs::read(shadow.path().join("link"))?[4..7], [1, round, 1], "{kind:?}");
            assert!(used_bytes(fixture.disk.path())? < before + 2 * MIB, "{kind:?}");
            let path = shadow.path().to_owned();
            shadow.keep()?;
            assert_eq!(path.join("table").metadata()?.len(), 0, "it must not share its blocks");
            let archive = path.join("archive").metadata()?;
            let stamp = (archive.ctime(), archive.ctime_nsec());
            Ok(clone_of_archive.replace(stamp) == Some(stamp) && archive.len() == 10 * MIB)
        })
        .unwrap();
    }
}
