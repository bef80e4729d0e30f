//! Volumes in archives: exports, and imports that are complete or have no effect.

use std::fs::{File, Permissions};
use std::os::unix::fs::{FileExt as _, MetadataExt as _, PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};

use rustix::fs::{CWD, FileType, Mode, XattrFlags, getxattr, makedev, mknodat, setxattr};
use swarm_volume::{Error, IfNotEmpty, NewVolume, PluginOptions, VolumeRequest, VolumeStore};
use types::TaskId;

const VOLUME_ROOT: &str = "";
const BLOCK_BYTES: usize = 512;
/// An archive ends with this many zero bytes, and is incomplete without them.
const END_BYTES: usize = 2 * BLOCK_BYTES;

fn open(dir: &Path) -> VolumeStore {
    VolumeStore::open(&dir.join("volumes"), PluginOptions::default()).unwrap()
}

fn new_store() -> (tempfile::TempDir, VolumeStore) {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    (dir, store)
}

/// Creates a volume with `content` in a file named `text`, and returns its directory.
async fn create(store: &VolumeStore, name: &str, content: &str) -> PathBuf {
    let new = NewVolume { name: name.to_owned(), ..NewVolume::default() };
    store.create(new).await.unwrap();
    let dir = dir_of(store, name);
    std::fs::write(dir.join("text"), content).unwrap();
    dir
}

fn dir_of(store: &VolumeStore, name: &str) -> PathBuf {
    store.get(name).unwrap().mountpoint.unwrap()
}

fn read_text(store: &VolumeStore, name: &str) -> String {
    std::fs::read_to_string(dir_of(store, name).join("text")).unwrap()
}

/// Exports a volume directly, and checks that an export from its shadow, the copy that is made of
/// a volume in use, gives the same archive.
fn export(store: &VolumeStore, name: &str) -> Vec<u8> {
    let mut archive = vec![];
    let export = store.begin_export(name).unwrap();
    export.write(None, &mut archive).unwrap();
    // A nearly full disk has no room for the copy.
    if let Some(mut shadow) = export.shadow().unwrap() {
        shadow.catch_up().unwrap();
        shadow.finish().unwrap();
        let mut shadow_archive = vec![];
        export.write(Some(&shadow), &mut shadow_archive).unwrap();
        assert!(shadow_archive == archive, "the archives, too long to print, differ");
    }
    archive
}

fn import(
    store: &VolumeStore,
    name: &str,
    if_not_empty: IfNotEmpty,
    archive: &[u8],
) -> Result<(), Error> {
    store.begin_import(name, if_not_empty)?.read(archive).map(drop)
}

/// The header of an empty entry that has the same owner as the file `like`.
fn tar_header(kind: tar::EntryType, mode: u32, like: &Path) -> tar::Header {
    let mut header = tar::Header::new_gnu();
    header.set_entry_type(kind);
    header.set_mode(mode);
    header.set_uid(like.metadata().unwrap().uid().into());
    header.set_gid(like.metadata().unwrap().gid().into());
    header.set_mtime(0);
    header.set_size(0);
    header
}

#[tokio::test]
async fn imported_volume_equals_the_exported_one() {
    let (_dir, store) = new_store();
    let from = create(&store, "db", "rows").await;
    std::fs::hard_link(from.join("text"), from.join("same")).unwrap();
    symlink("/etc/passwd", from.join("link")).unwrap();
    let sparse = File::create(from.join("sparse")).unwrap();
    sparse.write_all_at(b"end", 4 << 20).unwrap(); // After a hole of 8192 blocks.
    std::fs::set_permissions(from.join("text"), Permissions::from_mode(0o4640)).unwrap();
    std::fs::set_permissions(&from, Permissions::from_mode(0o700)).unwrap();
    let archive = export(&store, "db");
    import(&store, "copy", IfNotEmpty::Fail, &archive).unwrap();

    let to = dir_of(&store, "copy");
    let describe = |path: PathBuf| {
        let found = path.symlink_metadata().unwrap();
        (found.mode(), found.uid(), found.nlink(), found.modified().unwrap())
    };
    for name in [VOLUME_ROOT, "text", "same", "link", "sparse"] {
        assert_eq!(describe(to.join(name)), describe(from.join(name)), "{name:?}");
    }
    assert!(to.join("sparse").metadata().unwrap().blocks() < 1024, "the hole is kept");
    assert_eq!(export(&store, "copy"), archive);
}

#[tokio::test]
async fn attributes_owners_and_special_files_survive_an_archive() {
    let (_dir, store) = new_store();
    let from = create(&store, "db", "rows").await;
    let special = |name: &str, kind: FileType, device: u64| {
        mknodat(CWD, from.join(name), kind, Mode::RUSR, device).unwrap();
    };
    special("pipe", FileType::Fifo, 0);
    if rustix::process::geteuid().is_root() {
        // The device number of /dev/null, and arbitrary owners.
        special("null", FileType::CharacterDevice, makedev(1, 3));
        std::os::unix::fs::chown(from.join("text"), Some(70_000), Some(71)).unwrap();
    }
    for path in [from.clone(), from.join("text")] {
        setxattr(path, "user.kind", b"a\0b", XattrFlags::empty()).unwrap();
    }
    import(&store, "copy", IfNotEmpty::Fail, &export(&store, "db")).unwrap();

    // `null` only exists for root, and special files have no attribute.
    let describe = |path: PathBuf| {
        let found = path.symlink_metadata().ok()?;
        let mut value = [0; 8];
        let length = getxattr(&path, "user.kind", &mut value).unwrap_or_default();
        let owner = (found.uid(), found.gid());
        Some((found.mode(), owner, found.rdev(), value[..length].to_vec()))
    };
    for name in [VOLUME_ROOT, "text", "pipe", "null"] {
        let copy = describe(dir_of(&store, "copy").join(name));
        assert_eq!(copy, describe(from.join(name)), "{name:?}");
    }
}

#[tokio::test]
async fn names_of_attributes_are_escaped_as_by_gnu_tar() {
    let (_dir, store) = new_store();
    let from = create(&store, "db", "rows").await.join("text");
    let names = ["user.a=b", "user.a%3Db", "user.100%"];
    for name in names {
        setxattr(&from, name, name.as_bytes(), XattrFlags::empty()).unwrap();
    }
    let archive = export(&store, "db");
    // In a PAX record, `=` ends the name, so within the name it becomes `%3D`.
    assert!(String::from_utf8_lossy(&archive).contains(".user.a%3Db=user.a=b\n"));
    import(&store, "copy", IfNotEmpty::Fail, &archive).unwrap();
    let to = dir_of(&store, "copy").join("text");
    for name in names {
        let mut value = [0; 16];
        let length = getxattr(&to, name, &mut value).unwrap();
        assert_eq!(&value[..length], name.as_bytes());
    }
}

#[tokio::test]
async fn permissions_of_samba_and_posix_acls_are_kept() {
    let (_dir, store) = new_store();
    let from = create(&store, "db", "rows").await.join("text");
    // Samba keeps its permissions in this attribute. Without privileges, this part is skipped.
    if setxattr(&from, "security.NTACL", b"4", XattrFlags::empty()).is_ok() {
        import(&store, "copy", IfNotEmpty::Fail, &export(&store, "db")).unwrap();
        let length = getxattr(dir_of(&store, "copy").join("text"), "security.NTACL", &mut [0; 8]);
        assert_eq!(length, Ok(1));
    }
    // Imports a file whose ACL names `user`, into a volume of that name. Only IDs are accepted.
    let import_with_acl = |user: &str| {
        let acl = format!("user::rw-\nuser:{user}:rw-\ngroup::---\nmask::rw-\nother::---\n");
        let mut archive = tar::Builder::new(vec![]);
        archive.append_pax_extensions([("SCHILY.acl.access", acl.as_bytes())]).unwrap();
        archive.append_path_with_name(&from, "text").unwrap();
        import(&store, user, IfNotEmpty::Fail, &archive.into_inner().unwrap())
    };
    import_with_acl("33").unwrap();
    let acl = getxattr(dir_of(&store, "33").join("text"), "system.posix_acl_access", &mut [0; 64]);
    assert_eq!(acl, Ok(4 + 5 * 8), "a header and five entries");
    assert!(import_with_acl("www-data").unwrap_err().to_string().contains("without its ID"));
}

#[tokio::test]
async fn times_before_1970_survive_an_archive() {
    let (_dir, store) = new_store();
    let file = File::open(create(&store, "db", "rows").await.join("text")).unwrap();
    for millis in [250, 1000, 86_400_250] {
        let time = std::time::UNIX_EPOCH - std::time::Duration::from_millis(millis);
        file.set_modified(time).unwrap();
        import(&store, "copy", IfNotEmpty::Replace, &export(&store, "db")).unwrap();
        let copy = dir_of(&store, "copy").join("text").metadata().unwrap();
        assert_eq!(copy.modified().unwrap(), time);
    }
}

#[tokio::test]
async fn entries_replace_links_and_pipes_without_opening_them() {
    let (dir, store) = new_store();
    let outside = dir.path().join("outside");
    std::fs::write(&outside, "kept").unwrap();
    let before = outside.metadata().unwrap();
    // Two entries named `text`: one of `kind` that points outside, and then a regular file.
    let archive = |kind: tar::EntryType| {
        let mut builder = tar::Builder::new(vec![]);
        let mut header = tar_header(kind, 0o666, &outside);
        builder.append_link(&mut header, "text", &outside).unwrap();
        header.set_entry_type(tar::EntryType::Regular);
        header.set_size(3);
        builder.append_data(&mut header, "text", &b"new"[..]).unwrap();
        builder.into_inner().unwrap()
    };
    for kind in [tar::EntryType::Symlink, tar::EntryType::Fifo] {
        import(&store, "db", IfNotEmpty::Replace, &archive(kind)).unwrap();
        assert_eq!(read_text(&store, "db"), "new", "{kind:?}");
    }
    let refused =
        import(&store, "db", IfNotEmpty::Replace, &archive(tar::EntryType::Link)).unwrap_err();
    let expected = "is a hard link to something that no earlier entry has created";
    assert!(refused.to_string().contains(expected), "{refused}");
    assert_eq!(std::fs::read(&outside).unwrap(), b"kept");
    assert_eq!(outside.metadata().unwrap().mode(), before.mode());
}

#[tokio::test]
async fn import_replaces_files_only_on_request() {
    let (dir, store) = new_store();
    create(&store, "backup", "old").await;
    let extra = create(&store, "db", "new").await.join("extra");
    std::fs::write(&extra, "").unwrap();
    let archive = export(&store, "backup");
    let refused = import(&store, "db", IfNotEmpty::Fail, &archive);
    assert!(matches!(refused, Err(Error::NotEmpty(_))), "{refused:?}");
    assert_eq!(read_text(&store, "db"), "new");
    import(&store, "db", IfNotEmpty::Replace, &archive).unwrap();
    assert_eq!(read_text(&open(dir.path()), "db"), "old");
    assert!(!extra.exists());
}

#[tokio::test]
async fn truncated_archive_changes_nothing() {
    let (_dir, store) = new_store();
    create(&store, "backup", "old").await;
    create(&store, "db", "new").await;
    let archive = export(&store, "backup");
    for length in (0..=archive.len() - END_BYTES).step_by(BLOCK_BYTES / 2) {
        for name in ["db", "other"] {
            import(&store, name, IfNotEmpty::Replace, &archive[..length]).unwrap_err();
        }
        assert_eq!(read_text(&store, "db"), "new", "{length}");
        assert!(store.get("other").is_err(), "{length}");
    }
}

#[tokio::test]
async fn data_that_only_begins_like_an_archive_is_refused() {
    let (_dir, store) = new_store();
    create(&store, "backup", "old").await;
    create(&store, "db", "new").await;
    let archive = export(&store, "backup");
    let zeros = vec![0_u8; END_BYTES];
    for (file, expected) in [
        (vec![0; BLOCK_BYTES], "is not a tar archive"),
        ([&zeros[..], b"superblock"].concat(), "is not a tar archive"),
        ([&archive[..], &zeros[..], b"x"].concat(), "more data follows"),
        (archive.repeat(2), "more data follows"),
    ] {
        let refused = import(&store, "db", IfNotEmpty::Replace, &file).unwrap_err();
        assert!(refused.to_string().contains(expected), "{refused}");
        assert_eq!(read_text(&store, "db"), "new");
    }
    // Only zeros may follow an archive.
    import(&store, "db", IfNotEmpty::Replace, &[archive, zeros].concat()).unwrap();
    assert_eq!(read_text(&store, "db"), "old");
}

#[tokio::test]
async fn archive_of_an_empty_volume_is_accepted() {
    let (_dir, store) = new_store();
    std::fs::remove_file(create(&store, "empty", "").await.join("text")).unwrap();
    let db_dir = create(&store, "db", "rows").await;
    import(&store, "db", IfNotEmpty::Replace, &export(&store, "empty")).unwrap();
    assert_eq!(std::fs::read_dir(db_dir).unwrap().count(), 0);
}

#[tokio::test]
async fn entries_stay_in_the_volume() {
    let (dir, store) = new_store();
    let outside = dir.path().join("outside");
    std::fs::create_dir(&outside).unwrap();
    // A link to the outside, and a file at `path`, which is set raw because `tar` rejects `..`.
    let archive = |path: &[u8]| {
        let mut builder = tar::Builder::new(vec![]);
        let mut link = tar_header(tar::EntryType::Symlink, 0o644, &outside);
        builder.append_link(&mut link, "link", &outside).unwrap();
        let mut file = tar_header(tar::EntryType::Regular, 0o644, &outside);
        file.as_old_mut().name[..path.len()].copy_from_slice(path);
        file.set_cksum();
        builder.append(&file, std::io::empty()).unwrap();
        builder.into_inner().unwrap()
    };
    let refused = import(&store, "db", IfNotEmpty::Fail, &archive(b"../../../../outside/file"));
    assert!(refused.unwrap_err().to_string().contains("leads out"));
    // The link is resolved inside the volume.
    import(&store, "db", IfNotEmpty::Fail, &archive(b"link/file")).unwrap();
    assert_eq!(std::fs::read_dir(&outside).unwrap().count(), 0);
}

#[tokio::test]
async fn containers_and_imports_exclude_each_other() {
    let (_dir, store) = new_store();
    let task = TaskId::from_number(1);
    let requests = [VolumeRequest {
        target: "/data".to_owned(),
        name: "db".to_owned(),
        ..VolumeRequest::default()
    }];
    let running_import = store.begin_import("db", IfNotEmpty::Fail).unwrap();
    let waiting = store.attach(task, "db.1", &requests).await.unwrap_err();
    assert!(waiting.is_temporary(), "{waiting}");
    drop(running_import);
    store.attach(task, "db.1", &requests).await.unwrap();
    let refused = store.begin_import("db", IfNotEmpty::Replace);
    assert!(matches!(refused, Err(Error::InUse { .. })), "{refused:?}");
    // The container has exited.
    store.unmount(task);
    store.begin_import("db", IfNotEmpty::Replace).unwrap();
}
