//! Deployments from a directory to a volume, without daemons.

mod late_writes;
mod start_first;

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::{self, Permissions};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};

use proptest::prelude::*;
use tempfile::TempDir;
use types::deployment::DEPLOYMENTS_MAX;
use types::testing::{service, task};

use super::*;

/// A project in `laptop`, and a volume whose mounted files are in `node/files`.
struct World {
    dir: TempDir,
    store: FileStore,
    /// The path that each service mounts. Services are numbered from 0.
    mounts: Vec<&'static str>,
    if_changed: IfChanged,
    task_count: u128,
}

type Versions = BTreeMap<String, oci::Digest>;

fn path(text: &str) -> FilePath {
    FilePath::new(text.as_bytes()).unwrap()
}

fn listing_of(dir: &Path) -> Listing {
    let mut source = Source::default();
    source.add(dir, &path("")).unwrap();
    source.offer.listing
}

impl World {
    fn new(mounts: &[&'static str]) -> Self {
        // Each deployment syncs the whole file system, which is slow beside other tests.
        let dir = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap();
        let store = FileStore { volume: dir.path().join("node"), waiting: dir.path().join("wait") };
        Self { dir, store, mounts: mounts.to_vec(), if_changed: IfChanged::Refuse, task_count: 0 }
    }

    fn at(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn write(&self, name: &str, text: &str) {
        fs::create_dir_all(self.at(name).parent().unwrap()).unwrap();
        fs::write(self.at(name), text).unwrap();
    }

    fn remove(&self, name: &str) {
        files::remove_tree(&self.at(name)).unwrap();
    }

    /// The contents of mounted files, with `-` for a missing one.
    fn read(&self, names: &str) -> String {
        let read = |name: &str| fs::read_to_string(self.at("node/files").join(name));
        let texts: Vec<_> = names.split(' ').map(|name| read(name).unwrap_or("-".into())).collect();
        texts.join(" ")
    }

    fn compare(&self) -> (Source, Comparison) {
        let mut source = Source::default();
        source.offer.if_changed = self.if_changed;
        for (number, mount) in self.mounts.iter().enumerate() {
            let mounted = source.add(&self.at("laptop").join(mount), &path(mount)).unwrap();
            source.offer.mounts.insert(number.to_string(), [mounted].into());
        }
        let json = self.store.compare(source.offer.clone()).unwrap().to_json();
        let comparison = Comparison::from_json(&json).unwrap();
        source.offer.adapt(&comparison);
        (source, comparison)
    }

    fn receive(&self, mut stream: &[u8]) -> Result<(), Error> {
        let offer = Offer::read(&mut stream)?;
        self.store.stage(&Delivery::receive(offer, &mut stream, self.at("delivery"))?)
    }

    fn stage(&self) -> Result<Versions, Error> {
        let (source, _) = self.compare();
        let mut stream = vec![];
        source.write(&mut stream)?;
        self.receive(&stream).map(|()| source.offer.digests())
    }

    fn mounter(&mut self, number: usize, versions: &Versions) -> Mounter {
        self.task_count += 1;
        let metadata = self.dir.path().metadata().unwrap();
        Mounter {
            task: task(self.task_count).id,
            service: service(number as u128 + 1).id,
            service_name: number.to_string(),
            version: versions
                .get(&number.to_string())
                .map(|&listing| Version { listing, repeat: 0 }),
            owner: Owner { uid: metadata.uid(), gid: metadata.gid() },
            keeps_owners: true,
            is_read_only: false,
        }
    }

    fn start(&mut self, number: usize, versions: &Versions) -> Result<types::TaskId, Error> {
        fs::create_dir_all(&self.store.volume).unwrap();
        let mounter = self.mounter(number, versions);
        self.store.start(&mounter, &[path(self.mounts[number])], &|_| true).map(|_| mounter.task)
    }

    fn deploy(&mut self) -> Versions {
        let versions = self.stage().unwrap();
        for number in 0..self.mounts.len() {
            self.start(number, &versions).unwrap();
        }
        versions
    }
}

#[test]
fn edit_arrives_with_its_task_and_leaves_with_a_rollback() {
    let mut world = World::new(&["", "same"]);
    for name in ["edited", "touched", "dir/removed", "same"] {
        world.write(&format!("laptop/{name}"), "1");
    }
    let first = world.deploy();
    assert!(world.compare().1.is_staged);
    world.write("node/files/own", "own");
    for name in ["edited", "touched", "added"] {
        world.write(&format!("laptop/{name}"), "2");
    }
    world.remove("laptop/dir");
    let second = world.stage().unwrap();
    assert_eq!(first["1"], second["1"], "a service without an edited file keeps its label");
    let names = "edited touched added dir/removed own";
    assert_eq!(world.read(names), "1 1 - 1 own");
    world.start(0, &second).unwrap();
    assert_eq!(world.read(names), "2 2 2 - own");
    world.write("node/files/touched", "3");
    world.start(0, &first).unwrap();
    assert_eq!(world.read(names), "1 3 - 1 own");
}

#[test]
fn checkout_with_another_umask_keeps_the_listings() {
    let mut world = World::new(&["", "dir/a"]);
    world.write("laptop/dir/a", "1");
    world.write("laptop/b", "1");
    let set_modes = |world: &World, modes: [u32; 3]| {
        for (name, mode) in ["dir", "dir/a", "b"].into_iter().zip(modes) {
            fs::set_permissions(world.at("laptop").join(name), Permissions::from_mode(mode))
                .unwrap();
        }
    };
    set_modes(&world, [0o775, 0o664, 0o644]);
    let first = world.stage().unwrap();
    set_modes(&world, [0o755, 0o644, 0o644]);
    assert_eq!(world.deploy(), first, "no task has applied the listings so far");
    set_modes(&world, [0o755, 0o644, 0o664]);
    let (source, comparison) = world.compare();
    assert!(comparison.is_staged && comparison.changes.is_empty(), "{comparison:?}");
    assert_eq!(source.offer.digests(), first);

    world.write("laptop/b", "2");
    assert_eq!(world.deploy()["1"], first["1"], "an edit of another file changes no mode");
    for mode in [0o755, 0o600] {
        set_modes(&world, [0o755, mode, 0o664]);
        assert_ne!(world.deploy()["1"], first["1"]);
        assert_eq!(world.at("node/files/dir/a").metadata().unwrap().mode() & 0o777, mode);
    }
}

#[test]
fn restart_of_an_old_task_keeps_the_new_files_of_another_service() {
    let mut world = World::new(&["", ""]);
    world.write("laptop/conf", "1");
    let first = world.deploy();
    world.write("laptop/conf", "2");
    let second = world.stage().unwrap();
    world.start(0, &second).unwrap();
    world.start(1, &first).unwrap();
    assert_eq!(world.read("conf"), "2");
}

#[test]
fn volume_has_data_once_a_container_adds_or_changes_a_file() {
    for (name, text, has_data) in
        [("dir/conf", "1", false), ("dir/conf", "2", true), ("new", "", true)]
    {
        let mut world = World::new(&[""]);
        world.write("laptop/dir/conf", "1");
        world.deploy();
        world.write(&format!("node/files/{name}"), text);
        assert_eq!(world.store.has_only_received().unwrap(), !has_data, "{name} {text}");
    }
}

#[test]
fn conflict_is_only_overwritten_on_request() {
    let mut world = World::new(&[""]);
    world.write("laptop/conf", "1");
    world.write("laptop/kept", "1");
    world.deploy();
    for name in ["conf", "new", "kept"] {
        world.write(&format!("node/files/{name}"), "n");
    }
    world.write("laptop/conf", "2");
    world.write("laptop/new", "2");
    let conflicts = [(path("conf"), Change::Conflict), (path("new"), Change::Conflict)];
    assert_eq!(world.compare().1.changes, BTreeMap::from(conflicts));
    assert!(world.stage().is_err());
    world.if_changed = IfChanged::Overwrite;
    world.deploy();
    assert_eq!(world.read("conf new kept"), "2 2 n");
}

#[test]
fn directory_that_a_container_has_filled_receives_nothing() {
    for (mount, at_first) in [("db", "other"), ("db", "db/.gitkeep"), ("", "other")] {
        let mut world = World::new(&[mount]);
        world.write(&format!("laptop/{at_first}"), "");
        let first = world.deploy();
        world.write("node/files/db/base/1", "real");
        world.write("laptop/db/base/1", "trial");
        world.write("laptop/db/base/2", "trial");
        let (source, comparison) = world.compare();
        assert_eq!(Vec::from_iter(comparison.filled), [path("db")]);
        assert_eq!(source.offer.attached_bytes(), 0);
        assert_eq!(world.deploy(), first, "no service restarts");
        assert_eq!(world.read("db/base/1 db/base/2"), "real -");
    }
}

#[test]
fn data_of_an_inner_mount_does_not_fill_the_outer_one() {
    let mut world = World::new(&["", "db"]);
    world.deploy();
    world.write("node/files/db/1", "real");
    world.write("laptop/db/2", "trial");
    world.write("laptop/conf", "1");
    world.deploy();
    assert_eq!(world.read("conf db/1 db/2"), "1 real -");
}

#[test]
fn sent_data_that_containers_use_survives_a_fresh_checkout_and_rollbacks() {
    for (mount, written, left) in [
        ("db", "db/global/control", "db/.gitkeep"),
        ("db", "db/global/control", "db/README"),
        ("db", "db/upload", "db/.gitkeep"),
        ("", "db/upload", "conf"),
    ] {
        let mut world = World::new(&[mount]);
        world.if_changed = IfChanged::Overwrite;
        for name in ["version", "global/control", "base/table", "log"] {
            world.write(&format!("laptop/db/{name}"), "seed");
        }
        let seeded = world.deploy();
        world.write(&format!("node/files/{written}"), "live");
        world.remove("node/files/db/log");
        world.remove("laptop/db");
        world.write(&format!("laptop/{left}"), "");
        assert!(!world.compare().1.kept.is_empty());
        let emptied = world.stage().unwrap();
        for versions in [&emptied, &seeded, &emptied] {
            world.start(0, versions).unwrap();
            let found = world.read(&format!("db/version db/base/table db/log {written}"));
            assert_eq!(found, "seed seed - live", "{written} {left}");
        }
    }
}

#[test]
fn data_that_was_copied_back_to_the_project_survives_a_rollback() {
    let mut world = World::new(&[""]);
    world.write("laptop/table", "seed");
    world.write("laptop/log", "seed");
    let seeded = world.deploy();
    for side in ["node/files", "laptop"] {
        world.write(&format!("{side}/table"), "live");
        world.write(&format!("{side}/new"), "live");
        world.remove(&format!("{side}/log"));
    }
    world.deploy();
    world.start(0, &seeded).unwrap();
    assert_eq!(world.read("table new log"), "live live -");
    world.write("laptop/table", "seed");
    assert_eq!(world.compare().1.changes, BTreeMap::from([(path("table"), Change::Conflict)]));
    world.if_changed = IfChanged::Overwrite;
    world.deploy();
    world.write("laptop/table", "edit");
    assert_eq!(world.compare().1.changes, BTreeMap::from([(path("table"), Change::Update)]));
}

#[test]
fn checkout_without_a_directory_removes_nothing() {
    let mut world = World::new(&[""]);
    world.write("laptop/photo", "1");
    world.deploy();
    world.remove("laptop");
    world.deploy();
    assert_eq!(world.read("photo"), "1");
}

#[test]
fn incomplete_or_damaged_transfer_leaves_nothing() {
    let world = World::new(&[""]);
    world.write("laptop/a", "first");
    world.write("laptop/b", "second");
    let (source, _) = world.compare();
    let mut stream = vec![];
    source.write(&mut stream).unwrap();
    for length in 0..stream.len() {
        assert!(world.receive(&stream[..length]).is_err(), "{length}");
    }
    *stream.last_mut().unwrap() ^= 1;
    assert!(world.receive(&stream).is_err());
    assert_eq!(world.dir.path().read_dir().unwrap().count(), 1, "only the project exists");
    world.write("laptop/a", "other");
    assert!(source.write(&mut vec![]).is_err());
}

#[test]
fn failure_to_write_one_file_keeps_all_earlier_ones() {
    let mut world = World::new(&[""]);
    world.write("laptop/a", "1");
    world.deploy();
    world.write("laptop/a", "2");
    world.write("laptop/b", "3");
    let second = world.stage().unwrap();
    world.write(&format!("node/.swarm-received/objects/{}", oci::Digest::of(b"3").hex()), "x");
    assert!(world.start(0, &second).is_err());
    assert_eq!(world.read("a b"), "1 -");
    world.deploy();
    assert_eq!(world.read("a b"), "2 3");
}

#[test]
fn task_waits_for_its_files_unless_the_volume_has_earlier_ones() {
    let mut world = World::new(&[""]);
    world.write("laptop/conf", "1");
    let first = world.compare().0.offer.digests();
    assert!(matches!(world.start(0, &first), Err(Error::NotReceived)));
    world.deploy();
    // After a restore, the spec names a listing that the volume has never received.
    world.write("laptop/conf", "2");
    let second = world.compare().0.offer.digests();
    world.start(0, &second).unwrap();
    assert_eq!(world.read("conf"), "1");
    assert_eq!(Vec::from_iter(world.compare().1.outdated), ["0"]);
    world.stage().unwrap();
    let mut repeated = world.mounter(0, &second);
    repeated.version.as_mut().unwrap().repeat = 1;
    world.store.start(&repeated, &[], &|_| true).unwrap();
    assert_eq!(world.read("conf"), "2");
}

#[test]
fn imported_archive_becomes_the_mounted_files() {
    let mut world = World::new(&[""]);
    world.write("node/rows", "1");
    world.write("node/files/photo", "2");
    world.write("laptop/rows", "trial");
    world.deploy();
    assert_eq!(world.read("rows files/photo"), "1 2");
}

#[test]
fn refused_deployments_neither_pile_up_nor_prevent_a_rollback() {
    let mut world = World::new(&[""]);
    world.write("laptop/conf", "first");
    let first = world.deploy();
    for round in 0..3 * DEPLOYMENTS_MAX {
        world.write("laptop/conf", &round.to_string());
        world.stage().unwrap();
    }
    world.deploy();
    let objects = world.at("node/.swarm-received/objects").read_dir().unwrap().count();
    // Each version has a listing and a content. The last object is the replaced file.
    assert_eq!(objects, 2 * (DEPLOYMENTS_MAX + 2) + 1);
    world.start(0, &first).unwrap();
    assert_eq!(world.read("conf"), "first");
}

#[test]
fn links_and_special_files_lead_nowhere() {
    let mut world = World::new(&[""]);
    world.write("outside/conf", "1");
    world.write("laptop/dir/conf", "1");
    symlink("dir", world.at("laptop/inner")).unwrap();
    symlink("../outside", world.at("laptop/outer")).unwrap();
    std::os::unix::net::UnixListener::bind(world.at("laptop/socket")).unwrap();
    let (mut source, _) = world.compare();
    assert_eq!(source.special, [path("socket")]);
    assert_eq!(source.add(&world.at("laptop/inner"), &path("inner")).unwrap(), path("dir"));
    assert!(source.add(&world.at("laptop/outer"), &path("outer")).is_err());
    world.deploy();
    world.write("laptop/dir/conf", "2");
    let second = world.stage().unwrap();
    world.remove("node/files/dir");
    symlink(world.at("outside"), world.at("node/files/dir")).unwrap();
    world.start(0, &second).unwrap();
    assert_eq!(fs::read(world.at("outside/conf")).unwrap(), b"1");
    assert_eq!(world.compare().1.changes[&path("dir/conf")], Change::Blocked);
    world.remove("node/files");
    symlink(world.at("outside"), world.at("node/files")).unwrap();
    assert!(world.start(0, &second).is_err());
    assert!(FileStore::mounted(&world.store.volume).is_err());
}

#[test]
fn listing_has_a_fixed_format_and_only_possible_entries() {
    let parse = |json: &str| {
        serde_json::from_str::<Listing>(json).ok().filter(|listing| listing.check().is_ok())
    };
    let content = format!(r#"{{"digest":"{}","size":0}}"#, oci::Digest::of(b""));
    let valid = r#"{"":{"directory":{"mode":493}},"a":{"link":{"target":"/x"}},"#.to_owned()
        + &format!(r#""ÿ":{{"file":{{"mode":420,"content":{content}}}}}}}"#);
    assert_eq!(parse(&valid).unwrap().to_json(), valid.as_bytes());
    for name in ["..", "b/../..", "/b", "b/", "a/b", "\\u0000", "€", ".swarm-incoming"] {
        assert_eq!(parse(&valid.replace('ÿ', name)), None, "{name}");
    }
    assert_eq!(parse(&valid.replace("420", "2541")), None, "set-user-ID");
}

const ODD_NAMES: [&[u8]; 6] = [b"a", b"a-", b"a0", b"..\n\x1b[2J", b"\xff\\", b".swarm-received"];

/// Each entry has the indexes of its names, and a number that selects its kind.
fn trees() -> impl Strategy<Value = Vec<(Vec<usize>, u8)>> {
    prop::collection::vec((prop::collection::vec(0..ODD_NAMES.len(), 1..4), 0..5_u8), 0..10)
}

fn plant(world: &World, tree: &[(Vec<usize>, u8)]) {
    world.remove("laptop");
    for (names, kind) in tree {
        let mut file = world.at("laptop");
        for &name in names {
            if !file.symlink_metadata().is_ok_and(|metadata| metadata.is_dir()) {
                files::remove_tree(&file).unwrap();
                fs::create_dir(&file).unwrap();
            }
            file.push(OsStr::from_bytes(ODD_NAMES[name]));
        }
        files::remove_tree(&file).unwrap();
        match kind {
            0 => fs::create_dir(&file).unwrap(),
            1 => symlink(world.at("outside"), &file).unwrap(),
            _ => fs::write(&file, [kind % 2]).unwrap(),
        }
        if *kind == 4 {
            fs::set_permissions(&file, Permissions::from_mode(0o700)).unwrap();
        }
    }
    fs::create_dir_all(world.at("laptop")).unwrap();
}

proptest! {
    #[test]
    fn any_tree_replaces_any_other_and_nothing_outside(before in trees(), after in trees()) {
        let mut world = World::new(&[""]);
        world.write("outside/a", "\0");
        let outside = listing_of(&world.at("outside"));
        plant(&world, &before);
        let original = listing_of(&world.at("laptop"));
        let first = world.deploy();
        plant(&world, &after);
        world.deploy();
        prop_assert_eq!(listing_of(&world.at("node/files")), listing_of(&world.at("laptop")));
        world.start(0, &first).unwrap();
        prop_assert_eq!(listing_of(&world.at("node/files")), original);
        prop_assert_eq!(listing_of(&world.at("outside")), outside);
    }
}

#[test]
fn new_files_keep_their_owners_which_no_digest_covers() {
    if !test_machine::is_root_or_skip() {
        return;
    }
    let give = |world: &World, name: &str, id| {
        std::os::unix::fs::lchown(world.at("laptop").join(name), Some(id), Some(id)).unwrap();
    };
    let owners = |world: &World| {
        ["", "a", "dir", "dir/b", "link", "high"].map(|name| {
            let metadata = world.at("node/files").join(name).symlink_metadata().unwrap();
            assert_eq!((metadata.gid(), metadata.mode() & 0o7000), (metadata.uid(), 0), "{name}");
            metadata.uid()
        })
    };
    for (keeps_owners, expected) in [(true, [1000, 1000, 33, 0, 7, 0]), (false, [0; 6])] {
        let mut world = World::new(&[""]);
        for name in ["a", "dir/b", "high"] {
            world.write(&format!("laptop/{name}"), "1");
        }
        symlink("a", world.at("laptop/link")).unwrap();
        for (name, id) in [("", 1000), ("a", 1000), ("dir", 33), ("link", 7), ("high", 65536)] {
            give(&world, name, id);
        }
        fs::set_permissions(world.at("laptop/a"), Permissions::from_mode(0o6755)).unwrap();
        let first = world.stage().unwrap();
        fs::create_dir(&world.store.volume).unwrap();
        let mounter = Mounter { keeps_owners, ..world.mounter(0, &first) };
        world.store.start(&mounter, &[path("")], &|_| true).unwrap();
        assert_eq!(owners(&world), expected);

        for name in ["", "a", "dir"] {
            give(&world, name, 1001);
        }
        let (source, comparison) = world.compare();
        assert!(comparison.is_staged);
        assert_eq!(source.offer.digests(), first);
        world.write("laptop/a", "2");
        world.deploy();
        assert_eq!((world.read("a").as_str(), owners(&world)), ("2", expected));
    }
}

#[test]
fn imported_directory_receives_the_files_that_it_has_in_common_with_the_project() {
    for (local, is_filled, after_edit) in [
        (&[("settings", "1")][..], false, "2 1 -"),
        (&[("settings", "1"), ("logs/.gitkeep", "")], false, "2 1 -"),
        (&[(".gitkeep", "")], false, "1 1 -"),
        (&[("settings", "1"), ("rows", "trial")], true, "1 1 -"),
    ] {
        let mut world = World::new(&[""]);
        world.write("node/settings", "1");
        world.write("node/rows", "1");
        for (name, text) in local {
            world.write(&format!("laptop/{name}"), text);
        }
        assert_eq!(!world.compare().1.filled.is_empty(), is_filled, "{local:?}");
        world.deploy();
        assert_eq!(!world.compare().1.filled.is_empty(), is_filled, "{local:?}");
        world.write("laptop/settings", "2");
        world.deploy();
        assert_eq!(world.read("settings rows .gitkeep"), after_edit, "{local:?}");
    }
}

#[test]
fn fingerprint_covers_names_and_contents_of_small_directories() {
    let world = World::new(&[]);
    for (name, text) in [("a/d/f", "1"), ("same/d/f", "1"), ("edit/d/f", "2"), ("name/d/g", "1")] {
        world.write(name, text);
    }
    fs::set_permissions(world.at("same/d/f"), Permissions::from_mode(0o600)).unwrap();
    let of = |name| fingerprint(&world.at(name)).unwrap();
    assert_eq!(["same", "edit", "name"].map(|name| of(name) == of("a")), [true, false, false]);
    fs::File::create(world.at("a/film")).unwrap().set_len(1 << 30).unwrap();
    assert_eq!(of("a"), None);
}
