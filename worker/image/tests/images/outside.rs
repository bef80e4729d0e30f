//! Paths and links stay in the directory of their layer, or are rejected like impossible ones.

use failure::chain;

use crate::archives::{Tar, oci_layout};
use crate::hostile::assert_layers_rejected;
use crate::{Fixture, is_root_or_skip};

/// Creates a directory beside the store, with the file `secret`, which no layer may change.
fn create_outside(fixture: &Fixture) -> std::path::PathBuf {
    let outside = fixture.dir.path().join("outside");
    std::fs::create_dir(&outside).unwrap();
    std::fs::write(outside.join("secret"), "untouched").unwrap();
    outside
}

#[test]
fn paths_that_cannot_be_created_are_refused() {
    let deep = "a/".repeat(300) + "x"; // The limit is 256 levels.
    let table = vec![
        (
            Tar::new().pax(&[("path", deep.as_bytes())]).file("x", ""),
            "lies more than 256 directories deep",
        ),
        (Tar::new().pax(&[("path", b"a\0b")]).file("x", ""), "has a NUL byte in its path"),
        (Tar::new().symlink("a", "b").symlink("b", "a").file("a/x", ""), "below a loop of links"),
        (
            Tar::new().pax(&[("linkpath", deep.as_bytes())]).symlink("a", "").file("a/x", ""),
            "lies more than 256 directories deep",
        ),
    ];
    assert_layers_rejected(&Fixture::new(), table);
}

/// Docker accepts these layers, too. Everything they contain must stay in the layer's directory.
#[test]
fn absolute_and_parent_paths_stay_in_the_layer() {
    let fixture = Fixture::new();
    // Creates the database, so that later loads add no entry to the store's directory.
    fixture.load(&oci_layout("first", &[&Tar::new().file("web", "").build()])).unwrap();
    let outside = create_outside(&fixture);
    let outside_path = outside.to_str().unwrap();
    let secret_path = format!("{outside_path}/secret");
    let with_link_out = || Tar::new().symlink("out", outside_path);
    // Each layer, and the path that it must create, relative to the layer's own directory.
    let mut table = vec![
        (Tar::new().file("../x", ""), "x"),
        (Tar::new().file("a/../../x", ""), "x"),
        (Tar::new().file("/x", ""), "x"),
        (Tar::new().pax(&[("path", b"../../x")]).file("y", ""), "x"),
        (Tar::new().symlink("out", "../../..").file("out/x/y", ""), "x/y"),
        (Tar::new().symlink("self", ".").file("self/x", ""), "x"),
        (Tar::new().symlink("a", "/b").symlink("b", "../c").file("a/x", ""), "c/x"),
        (with_link_out().file("out/secret", "stolen"), &secret_path),
        (with_link_out().dir("out/secret/"), &secret_path),
        (with_link_out().symlink("out/secret", "/etc/passwd"), &secret_path),
        (with_link_out().file("x", "").hardlink("out/secret", "../x"), &secret_path),
    ];
    if is_root_or_skip("whiteouts in absolute_and_parent_paths_stay_in_the_layer") {
        table.push((with_link_out().file("out/.wh.secret", ""), &secret_path));
        table.push((with_link_out().file("out/.wh..wh..opq", ""), outside_path));
    }
    let list_names = |dir: &std::path::Path| {
        let entries = std::fs::read_dir(dir).unwrap();
        let mut names: Vec<_> = entries.map(|entry| entry.unwrap().file_name()).collect();
        names.sort();
        names
    };
    let store = fixture.dir.path().join("store");
    let entries_around_layers = || [list_names(fixture.dir.path()), list_names(&store)];
    let before = entries_around_layers();
    for (row, (layer, path)) in table.into_iter().enumerate() {
        let loaded = fixture
            .load(&oci_layout("web", &[&layer.build()]))
            .unwrap_or_else(|error| panic!("row {row}: {}", chain(&error)));
        let layer_dir = fixture.store.layers(&loaded[0].id).unwrap().remove(0);
        let created = layer_dir.join(path.trim_start_matches('/'));
        assert!(created.symlink_metadata().is_ok(), "row {row}: {created:?}");
        // The store keeps only these two entries for a layer.
        assert_eq!(list_names(layer_dir.parent().unwrap()), ["archive", "diff"], "row {row}");
        assert_eq!(entries_around_layers(), before, "row {row}");
        assert_eq!(list_names(&outside), ["secret"], "row {row}");
        let secret = std::fs::read_to_string(outside.join("secret")).unwrap();
        assert_eq!(secret, "untouched", "row {row}");
    }
}

#[test]
fn hard_links_need_a_file_in_the_layer_but_symbolic_links_do_not() {
    let fixture = Fixture::new();
    let outside = create_outside(&fixture);
    let outside_path = outside.to_str().unwrap();
    let error_part = "`link` of the layer";
    let table = vec![
        (Tar::new().hardlink("link", "/etc/passwd"), error_part),
        (Tar::new().hardlink("link", "../../repositories.json"), error_part),
        (Tar::new().symlink("out", outside_path).hardlink("link", "out/secret"), error_part),
        (Tar::new().hardlink("link", "later").file("later", ""), error_part),
        (Tar::new().hardlink("link", "./"), error_part),
        (Tar::new().dir("d/").hardlink("link", "d"), "is a hard link to a directory"),
    ];
    assert_layers_rejected(&fixture, table);
    // A link that replaces a directory is not followed. Links to the outside are allowed.
    let layer =
        Tar::new().dir("d/").file("d/x", "").symlink("d", outside_path).symlink("e", "d/secret");
    fixture.load(&oci_layout("web", &[&layer.build()])).unwrap();
    assert_eq!(std::fs::read_to_string(outside.join("secret")).unwrap(), "untouched");
    assert_eq!(std::fs::read_dir(&outside).unwrap().count(), 1);
}
