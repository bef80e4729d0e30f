//! Archives that are truncated, too large, or have contradictory or escaping entries. Each table
//! pairs an input with a part of the expected error. `.wh.NAME` is a whiteout, which hides `NAME`.

use super::*;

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
    assert_layers_refused(&Fixture::new(), table);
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
        let message = assert_refused(&fixture, &archive.build());
        assert!(message.contains(expected), "{message}");
    }
    // A loop of links counts as a missing file.
    let looped = Tar::new().symlink("manifest.json", "b").symlink("b", "manifest.json").build();
    assert!(assert_refused(&fixture, &looped).contains("contains no image: index.json"));
}

#[test]
fn truncated_archives_are_rejected() {
    let fixture = Fixture::new();
    let archive = oci_layout("web", &[&web_layer()]);
    for whole in
        [archive.clone(), gzip(&archive), zstd(&archive), docker_save(&["web"], &[&web_layer()])]
    {
        // An uncompressed archive consists of 512-byte blocks and ends with two zero blocks, of
        // which the second is not required. A compressed archive needs all its bytes.
        let is_uncompressed = whole.len() % 512 == 0;
        let needed = if is_uncompressed { whole.len() - 512 } else { whole.len() };
        // Truncates at 20 or more positions within blocks, and at each boundary between them.
        let within = (0..needed).step_by(97.min(needed / 20));
        let between = (512..needed).step_by(512);
        for cut in within.chain(between).chain([needed - 1]) {
            let message = assert_refused(&fixture, &whole[..cut]);
            assert!(message.contains("truncated"), "cut at {cut} of {}: {message}", whole.len());
        }
    }
}

#[test]
fn archives_beyond_the_limits_are_refused() {
    let with = |change: fn(&mut Limits)| {
        let mut limits = Limits::default();
        change(&mut limits);
        limits
    };
    let zeroes = Tar::new().file("zeroes", &"\0".repeat(1_000_000)).build();
    let small: Vec<Vec<u8>> = (0..5).map(|n| Tar::new().file(&n.to_string(), "").build()).collect();
    let small: Vec<&[u8]> = small.iter().map(Vec::as_slice).collect();
    // A small archive whose layer decompresses to a megabyte.
    let mut bomb = Layout::default();
    let manifest = bomb.manifest(&config(&[&zeroes]), &[(GZIP_LAYER, gzip(&zeroes))]);
    bomb.named("web", manifest);
    let bomb = bomb.build();
    let table = [
        (
            with(|limits| limits.archive_bytes_max = 5_000),
            bomb.clone(),
            "the archive is too large: more than 5000 bytes",
        ),
        (
            with(|limits| limits.layer_bytes_max = 10_000),
            bomb.clone(),
            "is too large: more than 10000 bytes",
        ),
        (
            with(|limits| limits.entries_max = 5),
            bomb.clone(),
            "the archive is too large: more than 5 entries",
        ),
        (with(|limits| limits.layers_max = 4), oci_layout("web", &small), "more than 4 layers"),
        (with(|limits| limits.document_bytes_max = 100), bomb, "index.json is too large"),
    ];
    for (limits, archive, expected) in table {
        let dir = tempfile::tempdir().unwrap();
        let options = Options { limits, ..Options::default() };
        let store = ImageStore::open(dir.path(), options).unwrap();
        let error = store.load(&archive[..], &mut |_| {}).unwrap_err();
        assert!(matches!(error, Error::TooLarge { .. }), "{error:?}");
        assert!(error.to_string().contains(expected), "{error}");
    }
}
