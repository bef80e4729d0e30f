//! The additions of feature level 5 in archives: histories, moved volumes and backups with images.
//! A feature level is a number for what a daemon can store.

use serde_json::Value;

use super::{IMAGE, Stored};

pub(super) fn histories_remain(stored: &Stored, manager: usize) {
    for (kind, name) in [("stack", "shop"), ("service", "on-manager")] {
        let parse = |text: &str| -> Value {
            let parse_line = |line| serde_json::from_str::<Value>(line).unwrap();
            text.lines().map(parse_line).collect()
        };
        let old = stored.expected_text(&format!("{kind}-history.jsonl"));
        let list = format!("{kind} history --format json {name}");
        // The result of the current deployment is not stored, but derived from its tasks, which
        // have just restarted. So wait until the list of lost fields is empty.
        super::wait_for_text(&list, "", || {
            let new = stored.ctl(manager, &list)?;
            let lost = stored::lost_fields(&parse(&old), &parse(&new), &["CreatedSince"]);
            Ok(lost.join("\n"))
        });
    }
}

/// A new task uses the moved volume, not the old copy `moved.moved-*` that the manager still has.
pub(super) fn moved_volume_is_used(stored: &Stored, manager: usize) {
    let ctl = |line: &str| stored.ctl(manager, line).unwrap();
    let volumes = ctl("volume ls -q");
    assert!(volumes.contains("moved.moved-"), "{volumes}");
    let options = "--publish 8087:8080 --mount source=moved,target=/data --stop-grace-period 0s";
    ctl(&format!("service create -q --name reader --no-resolve-image {options} {IMAGE}"));
    // At the address of node 1, the container responds with the files of its image and its volume.
    stored.wait_for_response(1, 8087, "image-file\nvolume moved\n");
    ctl("service rm reader");
}

pub(super) fn backup_has_its_images(stored: &Stored, manager: usize) {
    let key = stored.dir.join("images.key");
    std::fs::write(&key, "testtest").unwrap();
    let backup = stored.dir.join("images.backup");
    let files = format!("--key-file {} {}", key.display(), backup.display());
    let summary = stored.ctl(manager, &format!("backup verify {files}")).unwrap();
    assert!(summary.contains(", 1 image"), "{summary}");
}
