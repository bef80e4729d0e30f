//! Paths and links to the outside of a layer stay in its directory or are rejected.

use crate::archives::{Tar, layout};
use crate::hostile::refuse_layers;
use crate::{Fixture, is_root};
use failure::chain;

#[test]
fn paths_that_cannot_be_created_are_refused() {
    let deep = "a/".repeat(300) + "x";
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
    refuse_layers(&Fixture::new(), table);
}

/// Docker accepts these layers, too. Everything they contain must stay in the layer's directory.
#[test]
fn absolute_and_parent_paths_stay_in_the_layer() {
    let fixture = Fixture::new();
    fixture.load(&layout("first", &[&Tar::new().file("web", "").build()])).unwrap();
    let outside = fixture.dir.path().join("outside");
    std::fs::create_dir(&outside).unwrap();
    std::fs::write(outside.join("secret"), "untouched").unwrap();
    let to = outside.to_str().unwrap();
    let inside = format!("{to}/secret");
    let out = || Tar::new().symlink("out", to);
    let mut table = vec![
        (Tar::new().file("../x", ""), "x"),
        (Tar::new().file("a/../../x", ""), "x"),
        (Tar::new().file("/x", ""), "x"),
        (Tar::new().pax(&[("path", b"../../x")]).file("y", ""), "x"),
        (Tar::new().symlink("out", "../../..").file("out/x/y", ""), "x/y"),
        (Tar::new().symlink("self", ".").file("self/x", ""), "x"),
        (Tar::new().symlink("a", "/b").symlink("b", "../c").file("a/x", ""), "c/x"),
        (out().file("out/secret", "stolen"), &inside),
        (out().dir("out/secret/"), &inside),
        (out().symlink("out/secret", "/etc/passwd"), &inside),
        (out().file("x", "").hardlink("out/secret", "../x"), &inside),
    ];
    if is_root("whiteouts in absolute_and_parent_paths_stay_in_the_layer") {
        table.push((out().file("out/.wh.secret", ""), &inside));
        table.push((out().file("out/.wh..wh..opq", ""), to));
    }
    let top = |dir: &std::path::Path| {
        let entries = std::fs::read_dir(dir).unwrap();
        let mut names: Vec<_> = entries.map(|entry| entry.unwrap().file_name()).collect();
        names.sort();
        names
    };
    let store = fixture.dir.path().join("store");
    let before = (top(fixture.dir.path()), top(&store));
    for (row, (layer, path)) in table.into_iter().enumerate() {
        let loaded = fixture
            .load(&layout("web", &[&layer.build()]))
            .unwrap_or_else(|e| panic!("row {row}: {}", chain(&e)));
        let dir = fixture.store.layers(&loaded[0].id).unwrap().remove(0);
        let made = dir.join(path.trim_start_matches('/'));
        assert!(made.symlink_metadata().is_ok(), "row {row}: {made:?}");
        assert_eq!(top(dir.parent().unwrap()), ["archive", "diff"], "row {row}");
        assert_eq!((top(fixture.dir.path()), top(&store)), before, "row {row}");
        assert_eq!(top(&outside), ["secret"], "row {row}");
        let secret = std::fs::read_to_string(outside.join("secret")).unwrap();
        assert_eq!(secret, "untouched", "row {row}");
    }
}

#[test]
fn hard_links_to_the_outside_are_refused() {
    let fixture = Fixture::new();
    let outside = fixture.dir.path().join("outside");
    std::fs::create_dir(&outside).unwrap();
    std::fs::write(outside.join("secret"), "untouched").unwrap();
    let to = outside.to_str().unwrap();
    let missing = "`got` of the layer";
    let table = vec![
        (Tar::new().hardlink("got", "/etc/passwd"), missing),
        (Tar::new().hardlink("got", "../../repositories.json"), missing),
        (Tar::new().symlink("out", to).hardlink("got", "out/secret"), missing),
        (Tar::new().hardlink("got", "later").file("later", ""), missing),
        (Tar::new().hardlink("got", "./"), missing),
        (Tar::new().dir("d/").hardlink("got", "d"), "is a hard link to a directory"),
    ];
    refuse_layers(&fixture, table);
    // A link that replaces a directory is not followed. Links to the outside are allowed.
    let layer = Tar::new().dir("d/").file("d/x", "").symlink("d", to).symlink("e", "d/secret");
    fixture.load(&layout("web", &[&layer.build()])).unwrap();
    assert_eq!(std::fs::read_to_string(outside.join("secret")).unwrap(), "untouched");
    assert_eq!(std::fs::read_dir(&outside).unwrap().count(), 1);
}
