//! The additions of feature level 5 in the state that earlier versions stored: histories, moved
//! volumes and backups with images. A feature level is a number for what a daemon can store.

use anyhow::ensure;
use harness::wait_ok;
use serde_json::Value;
use stored::lost_fields;

use super::{IMAGE, MANAGER_OCTET, PASSPHRASE, Stored};

fn parse_json_lines(text: &str) -> Value {
    text.lines().map(|line| serde_json::from_str::<Value>(line).unwrap()).collect()
}

pub(super) fn histories_remain(stored: &Stored, manager: usize) {
    for (kind, name) in [("stack", "shop"), ("service", "on-manager")] {
        let old = parse_json_lines(&stored.expected_text(&format!("{kind}-history.jsonl")));
        let command = format!("{kind} history --format json {name}");
        // The result of the current deployment is derived from its tasks, which have just
        // restarted. So wait until no old field is missing or differs, except the relative time.
        wait_ok(&command, || {
            let new = parse_json_lines(&stored.ctl(manager, &command)?);
            let lost = lost_fields(&old, &new, &["CreatedSince"]);
            ensure!(lost.is_empty(), "{lost:#?}");
            Ok(())
        });
    }
}

/// A new task uses the moved volume, not the old copy `moved.moved-*` that the manager still has.
pub(super) fn moved_volume_is_used(stored: &Stored, manager: usize) {
    let ctl = |line: &str| stored.ctl(manager, line).unwrap();
    let volumes = ctl("volume ls -q");
    assert!(volumes.contains("moved.moved-"), "{volumes}");
    let options = "--publish 8087:8080 --mount source=moved,target=/data --stop-grace-period 0s";
    ctl(&format!(
        "service create --update-monitor 0s -q --name reader --no-resolve-image {options} {IMAGE}"
    ));
    // The container responds at the published port with the files of its image and its volume.
    stored.wait_for_response(MANAGER_OCTET, 8087, "image-file\nvolume moved\n");
    ctl("service rm reader");
}

pub(super) fn backup_has_its_images(stored: &Stored, manager: usize) {
    let key = stored.dir.join("images.key");
    std::fs::write(&key, PASSPHRASE).unwrap();
    let backup = stored.dir.join("images.backup");
    let files = format!("--key-file {} {}", key.display(), backup.display());
    let summary = stored.ctl(manager, &format!("backup verify {files}")).unwrap();
    assert!(summary.contains(", 1 image"), "{summary}");
}
