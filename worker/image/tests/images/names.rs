//! Finding, tagging and removing images by name and ID. `USED` and `UNUSED` state whether a
//! container uses the image that is removed.

use failure::chain;
use image::{Error, ImageId, ImportChanges, Reference};
use types::Timestamp;

use crate::archives::{Tar, oci_layout};
use crate::{FORCE, Fixture, NO_FORCE, UNUSED, USED, ignore_progress};

/// Imports nameless images that only differ in their creation time: 0, 1, 2… seconds.
fn import_many(fixture: &Fixture, count: u64) -> Vec<ImageId> {
    let archive = Tar::new().file("x", "").build();
    let import = |seconds| {
        let created = Timestamp::from_secs(seconds);
        let changes = ImportChanges { created, ..ImportChanges::default() };
        fixture.store.import(&archive[..], None, changes, &mut ignore_progress).unwrap()
    };
    (0..count).map(import).collect()
}

fn import_one(fixture: &Fixture) -> ImageId {
    import_many(fixture, 1)[0]
}

fn reference(text: &str) -> Reference {
    text.parse().unwrap()
}

#[test]
fn ids_are_only_found_and_removed_by_unique_prefixes() {
    let fixture = Fixture::new();
    // More than 16, so that two begin with the same digit.
    let ids = import_many(&fixture, 17);
    let mut ambiguous_count = 0;
    for id in &ids {
        let hex = id.0.hex();
        assert_eq!(fixture.store.resolve(&hex).unwrap(), *id);
        assert_eq!(fixture.store.resolve(&id.to_string()).unwrap(), *id);
        assert_eq!(fixture.store.resolve(&id.short()).unwrap(), *id);
        assert_eq!(fixture.store.resolve(&format!("sha256:{}", id.short())).unwrap(), *id);
        let same_digit_count = ids.iter().filter(|other| other.0.hex()[..1] == hex[..1]).count();
        match fixture.store.resolve(&hex[..1]) {
            Ok(found) => assert_eq!((found, same_digit_count), (*id, 1)),
            Err(Error::AmbiguousPrefix { matches, .. }) => {
                assert_eq!(matches.len(), same_digit_count);
                ambiguous_count += 1;
            }
            Err(error) => panic!("{}", chain(&error)),
        }
    }
    assert!(ambiguous_count >= 2);
    let shared_digit = ids
        .iter()
        .map(|id| id.0.hex()[..1].to_owned())
        .find(|digit| fixture.store.resolve(digit).is_err())
        .unwrap();
    let error = fixture.store.remove(&shared_digit, FORCE, UNUSED).unwrap_err();
    assert!(error.to_string().contains("is ambiguous"), "{error}");
    assert_eq!(fixture.store.list().len(), ids.len());
}

#[test]
fn names_take_precedence_over_id_prefixes() {
    let fixture = Fixture::new();
    let ids = import_many(&fixture, 2);
    let digits = ids[0].0.hex()[..8].to_owned();
    fixture.store.tag(&ids[1].to_string(), reference(&digits)).unwrap();
    assert_eq!(fixture.store.resolve(&digits).unwrap(), ids[1]);
}

#[test]
fn missing_images_are_reported_by_name() {
    let fixture = Fixture::new();
    import_one(&fixture);
    let missing = "f".repeat(64);
    for name in ["web", "web:1", "ffffffffffff", &missing, "registry:5000/x"] {
        let error = fixture.store.resolve(name).unwrap_err();
        assert_eq!(error.to_string(), format!("no such image: {name}"));
    }
    for name in ["", "Web", "a b", "sha256:"] {
        let error = fixture.store.resolve(name).unwrap_err();
        assert!(matches!(error, Error::InvalidName { .. }), "{error:?}");
    }
    assert_eq!(fixture.store.find(&reference("web")), None);
}

#[test]
fn removing_the_last_name_removes_the_image() {
    let fixture = Fixture::new();
    let id = import_one(&fixture);
    for name in ["web", "web:1", "team/web"] {
        fixture.store.tag(&id.short(), reference(name)).unwrap();
    }
    // One of several names can be removed even if a container uses the image.
    let removed = fixture.store.remove("web:1", NO_FORCE, USED).unwrap();
    assert_eq!(removed.untagged, [reference("web:1")]);
    assert!(removed.deleted.is_empty());
    let error = fixture.store.remove(&id.short(), NO_FORCE, UNUSED).unwrap_err();
    assert!(matches!(error, Error::SeveralNames { .. }), "{error:?}");
    assert!(error.to_string().contains("(web:latest, team/web:latest)"), "{error}");
    fixture.store.remove("team/web", NO_FORCE, UNUSED).unwrap();
    let removed = fixture.store.remove("web", NO_FORCE, UNUSED).unwrap();
    assert_eq!(removed.deleted, [id]);
    assert!(fixture.store.list().is_empty());
}

#[test]
fn an_image_in_use_keeps_its_layers() {
    let fixture = Fixture::new();
    let id = import_one(&fixture);
    fixture.store.tag(&id.short(), reference("web")).unwrap();
    for (name, force) in [("web".to_owned(), NO_FORCE), (id.short(), NO_FORCE), (id.short(), FORCE)]
    {
        let error = fixture.store.remove(&name, force, USED).unwrap_err();
        let expected = format!("the image {name} is in use by a container");
        assert_eq!(error.to_string(), expected);
    }
    let removed = fixture.store.remove("web", FORCE, USED).unwrap();
    assert_eq!(removed.untagged.len(), 1);
    assert!(removed.deleted.is_empty());
    assert!(fixture.store.layers(&id).unwrap()[0].join("x").exists());
    let removed = fixture.store.remove(&id.short(), NO_FORCE, UNUSED).unwrap();
    assert_eq!(removed.deleted, [id]);
}

#[test]
fn forced_removal_by_id_removes_all_names() {
    let fixture = Fixture::new();
    let id = import_one(&fixture);
    for name in ["a", "b"] {
        fixture.store.tag(&id.short(), reference(name)).unwrap();
    }
    let removed = fixture.store.remove(&id.to_string(), FORCE, UNUSED).unwrap();
    assert_eq!(removed.untagged.len(), 2);
    assert_eq!(removed.deleted, [id]);
    assert!(fixture.store.resolve("a").is_err());
}

#[test]
fn digests_match_under_every_name() {
    let fixture = Fixture::new();
    let loaded = fixture.load(&oci_layout("web:1", &[&Tar::new().file("x", "").build()]));
    let id = loaded.unwrap()[0].id;
    let digest = fixture.store.list()[0].digests[0];
    for name in ["web@", "web:1@", "web:other@", "registry:5000/mirror@"] {
        let found = fixture.store.find(&reference(&format!("{name}{digest}")));
        assert_eq!(found, Some(id), "{name}");
    }
    let other = image::Digest::of(b"other");
    // With an unknown digest, a matching tag does not find the image.
    assert_eq!(fixture.store.find(&reference(&format!("web:1@{other}"))), None);
}

#[test]
fn removal_keeps_the_references_of_other_repositories() {
    // Columns: the image's names, the repositories it was pushed to, the key to remove, and the
    // remaining references (`None` if the image is deleted) or the error. `@` means `@DIGEST`.
    for (names, pushed, key, expected) in [
        ("keep:1", "", "other@", Err("no such image")),
        ("keep:1", "keep", "other@", Err("no such image")),
        ("", "keep", "other@", Err("no such image")),
        ("web:1", "web", "web:2@", Err("no such image")),
        ("web:1 web:2", "web", "web@", Err("several names")),
        ("web:1 web:2", "web", "web:1@", Ok(Some("web:2 web@"))),
        ("web:1 web:2", "web", "web:1", Ok(Some("web:2 web@"))),
        ("keep:1 web:1", "web", "web@", Ok(Some("keep:1"))),
        ("keep:1 web:1", "web", "web:1", Ok(Some("keep:1"))),
        ("keep:1", "web", "web@", Ok(Some("keep:1"))),
        ("web:1", "keep", "web:1", Ok(Some("keep@"))),
        ("web:1", "web", "web@", Ok(None)),
        ("web:1", "web", "web:1", Ok(None)),
        ("", "web", "web@", Ok(None)),
    ] {
        let fixture = Fixture::new();
        let store = &fixture.store;
        let id = import_one(&fixture);
        let digest = store.list()[0].digests[0];
        for name in names.split_whitespace() {
            store.tag(&id.short(), reference(name)).unwrap();
        }
        for name in pushed.split_whitespace() {
            store.record_push(id, &reference(name), digest).unwrap();
        }
        // The names and repo digests in the notation of the table, or `None` without the image.
        let references = || {
            let details = store.inspect(&id.short()).ok()?;
            let all: Vec<String> =
                details.names.iter().chain(&details.digests).map(Reference::to_string).collect();
            Some(all.join(" ").replace(&digest.to_string(), ""))
        };
        let before = references();
        let case = format!("{key} of {names}, {pushed}");
        let removed = store.remove(&key.replace('@', &format!("@{digest}")), NO_FORCE, UNUSED);
        match (removed, expected) {
            (Ok(_), Ok(remaining)) => assert_eq!(references().as_deref(), remaining, "{case}"),
            (Err(error), Err(words)) => {
                assert!(error.to_string().contains(words), "{case}: {error}");
                assert_eq!(references(), before, "{case}");
            }
            (removed, _) => panic!("{case}: {removed:?}"),
        }
    }
}

#[test]
fn lists_start_with_the_latest_image() {
    let fixture = Fixture::new();
    import_many(&fixture, 3);
    let created: Vec<Timestamp> = fixture.store.list().iter().map(|image| image.created).collect();
    assert_eq!(created, [2, 1, 0].map(Timestamp::from_secs));
}
