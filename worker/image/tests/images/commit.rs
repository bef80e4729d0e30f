//! Images from the changed files of containers.

use image::{CommitChanges, Error, ImageId};
use types::Timestamp;

use crate::archives::{Tar, oci_layout};
use crate::{FORCE, Fixture, UNUSED};

/// Commits the changed files in `layer` on top of `parent`, and changes the user to `daemon`.
fn commit(fixture: &Fixture, parent: ImageId, layer: &[u8], name: &str) -> Result<ImageId, Error> {
    // A parent that is not in the store has no configuration. The commit must report that.
    let mut config = fixture.store.config(&parent).unwrap_or_default();
    config.apply_all(&["USER daemon".to_owned()]).unwrap();
    let changes = CommitChanges {
        parent,
        config,
        created: Timestamp::from_secs(1_700_000_000),
        author: "the author".to_owned(),
        message: "by hand".to_owned(),
        created_by: "sh".to_owned(),
    };
    fixture.store.commit(layer, Some(name.parse().unwrap()), changes)
}

#[test]
fn a_commit_adds_a_layer_and_a_failed_one_leaves_no_files() {
    let fixture = Fixture::new();
    let base = Tar::new().file("a", "1").file("b", "1").build();
    fixture.load(&oci_layout("web", &[&base])).unwrap();
    let parent = fixture.store.resolve("web").unwrap();
    // Changes `a`, and deletes `b` with a whiteout.
    let layer = Tar::new().file("a", "2").file(".wh.b", "").build();
    let id = commit(&fixture, parent, &layer, "web:2").unwrap();
    let details = fixture.store.inspect("web:2").unwrap();
    assert_eq!((details.id, &*details.author), (id, "the author"));
    assert_eq!(details.config.user, "daemon");
    assert_eq!(fixture.store.layers(&id).unwrap().len(), 2);
    let history = fixture.store.history("web:2").unwrap();
    let last = history.last().unwrap();
    // The only file of the new layer has one byte.
    assert_eq!((&*last.created_by, &*last.comment, last.size_bytes), ("sh", "by hand", 1));
    // An upload contains both layers and the configuration.
    assert_eq!(fixture.store.upload("web:2").unwrap().blobs.len(), 3);

    let unchanged = commit(&fixture, id, &Tar::new().build(), "web:3").unwrap();
    assert_eq!(fixture.store.layers(&unchanged).unwrap().len(), 2, "no changes add no layer");
    // The committed image keeps the layers of its removed parent.
    fixture.store.remove("web", FORCE, UNUSED).unwrap();
    assert_eq!(fixture.store.layers(&id).unwrap().len(), 2);

    let before = fixture.store_paths();
    let truncated = &layer[..700]; // Within the second block of 512 bytes, which holds `a`.
    let unknown_parent = ImageId(image::Digest::of(b""));
    for (archive, parent) in [(truncated, id), (&layer, unknown_parent)] {
        commit(&fixture, parent, archive, "web:4").unwrap_err();
        assert_eq!(fixture.store_paths(), before);
    }
}
