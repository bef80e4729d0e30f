//! Copies of real directories.

use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _, PermissionsExt as _, chown, symlink};
use std::path::Path;

use super::draft::{COMPLETE_DIR, DRAFT_PREFIX};
use super::*;

const UID: u32 = 999;
const GID: u32 = 998;

fn open(path: &Path) -> OwnedFd {
    File::open(path).unwrap().into()
}

#[test]
fn only_an_empty_volume_gets_attributes_and_links_without_devices() {
    if !rustix::process::geteuid().is_root() {
        test_machine::skip("needs root");
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let image = dir.path().join("image");
    let volume = dir.path().join("volume");
    std::fs::create_dir_all(image.join("sub/deep")).unwrap();
    std::fs::create_dir(&volume).unwrap();
    std::fs::write(image.join("sub/file"), "text").unwrap();
    std::fs::hard_link(image.join("sub/file"), image.join("sub/deep/same")).unwrap();
    symlink("/etc/passwd", image.join("link")).unwrap();
    let null_device = rustix::fs::makedev(1, 3);
    let mode = Mode::from_raw_mode(0o666);
    mknodat(open(&image), "null", FileType::CharacterDevice, mode, null_device).unwrap();
    mknodat(open(&image), "fifo", FileType::Fifo, mode, 0).unwrap();
    chown(image.join("sub/file"), Some(UID), Some(GID)).unwrap();
    chown(&image, Some(UID), Some(GID)).unwrap();
    let set_mode = |path: &Path, mode| {
        std::fs::set_permissions(path, std::fs::Permissions::from_mode(mode)).unwrap();
    };
    set_mode(&image.join("sub/file"), 0o4750);
    set_mode(&image, 0o700);
    let original = open(&image.join("sub/file"));
    // Revision 2 with the effective flag, and bit 10 (`CAP_NET_BIND_SERVICE`) as permitted.
    let capability = [1, 0, 0, 2, 0, 4, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
    fsetxattr(&original, "security.capability", &capability, XattrFlags::empty()).unwrap();

    fill_empty(&open(&image), &open(&volume), Syncing::Skipped).unwrap();
    let root = volume.metadata().unwrap();
    assert_eq!((root.uid(), root.mode() & 0o7777), (UID, 0o700));
    assert_eq!(root.mtime(), image.metadata().unwrap().mtime());
    let copied = volume.join("sub/file").metadata().unwrap();
    assert_eq!((copied.uid(), copied.gid(), copied.mode() & 0o7777), (UID, GID, 0o4750));
    assert_eq!(copied.ino(), volume.join("sub/deep/same").metadata().unwrap().ino());
    assert_eq!(std::fs::read(volume.join("sub/deep/same")).unwrap(), b"text");
    let mut copied_capability = [0; 64];
    let copy = open(&volume.join("sub/file"));
    let length = fgetxattr(&copy, "security.capability", &mut copied_capability).unwrap();
    assert_eq!(&copied_capability[..length], capability);
    let link = std::fs::read_link(volume.join("link")).unwrap();
    assert_eq!(link, Path::new("/etc/passwd"));
    assert!(volume.join("fifo").metadata().unwrap().file_type().is_fifo());
    assert!(!volume.join("null").exists(), "devices are left out");

    std::fs::remove_file(volume.join("link")).unwrap();
    fill_empty(&open(&image), &open(&volume), Syncing::Skipped).unwrap();
    assert!(!volume.join("link").is_symlink(), "a volume with files is not changed");
}

/// Creates files, given as `PATH=TEXT`.
fn write_files(dir: &Path, files: &[String]) {
    std::fs::create_dir(dir).unwrap();
    for file in files {
        let (path, text) = file.split_once('=').unwrap();
        std::fs::create_dir_all(dir.join(path).parent().unwrap()).unwrap();
        std::fs::write(dir.join(path), text).unwrap();
    }
}

/// The entries of a directory as `NAME=TEXT`, in order. A directory has an empty text.
fn read_files(dir: &Path) -> Vec<String> {
    let mut files: Vec<String> = std::fs::read_dir(dir)
        .unwrap()
        .map(|entry| {
            let entry = entry.unwrap();
            let text = std::fs::read_to_string(entry.path()).unwrap_or_default();
            format!("{}={text}", entry.file_name().display())
        })
        .collect();
    files.sort_unstable();
    files
}

/// A copy is written to a draft, renamed to `COMPLETE_DIR`, and then moved to the volume's root.
#[test]
fn interrupted_copies_are_completed_by_the_next_container() {
    let draft = format!("{DRAFT_PREFIX}1");
    // The text of a file shows its origin: `part` is half-written, `first` is from the interrupted
    // container's complete copy, `program` was written by its program, and `image` is a new copy.
    for (leftovers, expected) in [
        (format!("{draft}/a=part"), "a=image b=image"),
        (format!("{draft}-discarded/a=part"), "a=image b=image"),
        (
            format!("{COMPLETE_DIR}/a=first {COMPLETE_DIR}/b=first {draft}/a=part"),
            "a=first b=first",
        ),
        (format!("a=first {COMPLETE_DIR}/b=first"), "a=first b=first"),
        (format!("a=program {COMPLETE_DIR}/a=first {COMPLETE_DIR}/b=first"), "a=program b=first"),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let image = dir.path().join("image");
        let volume = dir.path().join("volume");
        let files = |text: &str| text.split(' ').map(str::to_owned).collect::<Vec<_>>();
        write_files(&image, &files("a=image b=image"));
        write_files(&volume, &files(&leftovers));
        fill_empty(&open(&image), &open(&volume), Syncing::Skipped).unwrap();
        assert_eq!(read_files(&volume), files(expected), "{leftovers}");
    }
}

#[test]
fn containers_that_fill_a_volume_at_once_see_all_files() {
    const CONTAINERS: usize = 4;
    /// The names of files are numbers with two digits, so that they sort like numbers.
    const FIRST_NAME: usize = 10;
    let dir = tempfile::tempdir().unwrap();
    let image = dir.path().join("image");
    let files: Vec<String> = (FIRST_NAME..40).map(|name| format!("{name}=image")).collect();
    write_files(&image, &files);
    // The race is repeated on new volumes.
    for round in 0..20 {
        let volume = dir.path().join(round.to_string());
        std::fs::create_dir(&volume).unwrap();
        // Each container fills the volume, and then overwrites a file. No slower one may undo that.
        let start = std::sync::Barrier::new(CONTAINERS);
        let run_container = |number: usize| {
            start.wait();
            fill_empty(&open(&image), &open(&volume), Syncing::Skipped).unwrap();
            let seen = read_files(&volume);
            assert!(files[CONTAINERS..].iter().all(|file| seen.contains(file)), "{seen:?}");
            std::fs::write(volume.join((FIRST_NAME + number).to_string()), "program").unwrap();
        };
        std::thread::scope(|scope| {
            for number in 0..CONTAINERS {
                scope.spawn(move || run_container(number));
            }
        });
        let changed = (0..CONTAINERS).map(|number| format!("{}=program", FIRST_NAME + number));
        let expected: Vec<String> = changed.chain(files[CONTAINERS..].iter().cloned()).collect();
        assert_eq!(read_files(&volume), expected);
    }
}
