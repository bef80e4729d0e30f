//! Archives that are truncated, too large, or have contradictory or escaping entries. Each table
//! pairs an input with a part of the expected error. `.wh.NAME` is a whiteout, which hides `NAME`.

use image::{Error, ImageStore, Limits, Options};

use super::{assert_layers_rejected, rejection_message, web_layer};
use crate::archives::{GZIP_LAYER, Tar, config, docker_save, gzip, oci_layout, web_layout, zstd};
use crate::{Fixture, ignore_progress};

const BLOCK_BYTES: usize = 512;

#[test]
fn entries_that_contradict_each_other_are_refused() {
    let table = vec![
        (Tar::new().file("f", "").file("f/x", ""), "is not a directory"),
        (Tar::new().file("./", "").symlink(".", "x"), "is the root itself and not a directory"),
        (Tar::new().file(".wh.", ""), "is a whiteout without a name"),
        (Tar::new().file("a/.wh...", ""), "is a whiteout without a name"),
        (Tar::new().file(".wh.a/b", ""), "lies below a whiteout"),
        (Tar::new().symlink("s", ""), "is a symbolic link without a target"),
    ];
    assert_layers_rejected(&Fixture::new(), table);
}

#[test]
fn archives_cannot_write_outside_their_directory() {
    let fixture = Fixture::new();
    let table = [
        (Tar::new().file("../index.json", "{}"), "leads out of the archive with `..`"),
        (Tar::new().symlink("index.json", "/etc/passwd"), "links to an absolute path"),
        (Tar::new().symlink("a/index.json", "../../x"), "links out of the archive"),
        (Tar::new().hardlink("index.json", "/etc/passwd"), "contains no image: index.json"),
    ];
    for (archive, expected) in table {
        let message = rejection_message(&fixture, &archive.build());
        assert!(message.contains(expected), "{message}");
    }
    // A loop of links counts as a missing file.
    let looped = Tar::new().symlink("manifest.json", "b").symlink("b", "manifest.json").build();
    assert!(rejection_message(&fixture, &looped).contains("contains no image: index.json"));
}

#[test]
fn truncated_archives_are_rejected() {
    let fixture = Fixture::new();
    let archive = oci_layout("web", &[&web_layer()]);
    let saved = docker_save(&["web"], &[&web_layer()]);
    // A compressed archive needs all its bytes. A plain one ends with two blocks of zeros, of which
    // the second is optional.
    let formats =
        [(gzip(&archive), 0), (zstd(&archive), 0), (archive, BLOCK_BYTES), (saved, BLOCK_BYTES)];
    for (whole, optional_bytes) in formats {
        let needed = whole.len() - optional_bytes;
        // Truncates at 20 or more positions, which a prime step spreads within the blocks, and at
        // each boundary between blocks.
        let within = (0..needed).step_by(97.min(needed / 20));
        let between = (BLOCK_BYTES..needed).step_by(BLOCK_BYTES);
        for cut in within.chain(between).chain([needed - 1]) {
            let message = rejection_message(&fixture, &whole[..cut]);
            assert!(message.contains("truncated"), "cut at {cut} of {}: {message}", whole.len());
        }
    }
}

#[test]
fn archives_beyond_the_limits_are_refused() {
    let limits_with = |change: fn(&mut Limits)| {
        let mut limits = Limits::default();
        change(&mut limits);
        limits
    };
    let zeroes = Tar::new().file("zeroes", &"\0".repeat(1_000_000)).build();
    let layers = ["0", "1", "2", "3", "4"].map(|name| Tar::new().file(name, "").build());
    let five_layers = oci_layout("web", &layers.each_ref().map(Vec::as_slice));
    // A small archive whose layer decompresses to a megabyte.
    let bomb = web_layout(&config(&[&zeroes]), &[(GZIP_LAYER, gzip(&zeroes))]);
    let table = [
        (
            limits_with(|limits| limits.archive_bytes_max = 5_000),
            bomb.clone(),
            "the archive is too large: more than 5000 bytes",
        ),
        (
            limits_with(|limits| limits.layer_bytes_max = 10_000),
            bomb.clone(),
            "is too large: more than 10000 bytes",
        ),
        (
            limits_with(|limits| limits.entries_max = 5),
            bomb.clone(),
            "the archive is too large: more than 5 entries",
        ),
        (limits_with(|limits| limits.layers_max = 4), five_layers, "more than 4 layers"),
        (limits_with(|limits| limits.document_bytes_max = 100), bomb, "index.json is too large"),
    ];
    for (limits, archive, expected) in table {
        let dir = tempfile::tempdir().unwrap();
        let options = Options { limits, ..Options::default() };
        let store = ImageStore::open(dir.path(), options).unwrap();
        let error = store.load(&archive[..], &mut ignore_progress).unwrap_err();
        assert!(matches!(error, Error::TooLarge { .. }), "{error:?}");
        assert!(error.to_string().contains(expected), "{error}");
    }
}
