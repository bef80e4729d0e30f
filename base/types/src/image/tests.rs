//! Tables of Docker's reference grammar, and the round trip through the short form.

use proptest::prelude::*;

use super::{ImageName, ImageNameError, NAME_BYTES_MAX, Reference, ReferenceError, TAG_BYTES_MAX};

const DIGEST_HEX: &str = "9f86d081884c7d659a2feaa0c55ad015a3bf4f1b2b0b822cd15d6c15b0f00a08";
/// A registry: a host name with an optional port, and the slash after it.
const DOMAIN_PATTERN: &str = "[a-z0-9]{1,8}(\\.[a-z0-9]{1,5}){0,2}(:[0-9]{1,5})?/";
/// A repository: a first component with any separators, and up to three further components.
const PATH_PATTERN: &str =
    "[a-z0-9]{1,6}((\\.|_|__|-{1,3})[a-z0-9]{1,4}){0,2}(/[a-z0-9]{1,6}(\\.[a-z0-9]{1,3})?){0,3}";

fn parse(text: &str) -> Result<Reference, ReferenceError> {
    text.parse()
}

#[test]
fn names_are_normalized_and_shown_short() {
    let canonical_with_digest = format!("docker.io/library/web@sha256:{DIGEST_HEX}");
    let with_digest = format!("web@sha256:{DIGEST_HEX}");
    // (input, canonical, shown)
    let table = [
        ("web", "docker.io/library/web", "web"),
        ("web:1.2", "docker.io/library/web:1.2", "web:1.2"),
        ("docker.io/web", "docker.io/library/web", "web"),
        ("index.docker.io/web:a", "docker.io/library/web:a", "web:a"),
        ("library/web", "docker.io/library/web", "web"),
        ("library/a/b", "docker.io/library/a/b", "library/a/b"),
        ("team/web", "docker.io/team/web", "team/web"),
        ("localhost/web", "localhost/web", "localhost/web"),
        ("localhost:5000/a/b:c", "localhost:5000/a/b:c", "localhost:5000/a/b:c"),
        ("HOST/web", "HOST/web", "HOST/web"),
        ("ghcr.io/a/b", "ghcr.io/a/b", "ghcr.io/a/b"),
        ("[::1]:5000/web", "[::1]:5000/web", "[::1]:5000/web"),
        ("[fe80::1]/web", "[fe80::1]/web", "[fe80::1]/web"),
        ("docker.io/a.b/c", "docker.io/a.b/c", "docker.io/a.b/c"),
        ("a__b-----c.d_e", "docker.io/library/a__b-----c.d_e", "a__b-----c.d_e"),
        ("web:_x.-Y", "docker.io/library/web:_x.-Y", "web:_x.-Y"),
        (&with_digest, &canonical_with_digest, &with_digest),
    ];
    for (input, canonical, shown) in table {
        let reference = parse(input).unwrap_or_else(|error| panic!("{input}: {error}"));
        assert_eq!(reference.canonical(), canonical, "{input}");
        assert_eq!(reference.to_string(), shown, "{input}");
    }
}

#[test]
fn errors_explain_invalid_names() {
    let too_long = format!("{}/web", "a".repeat(NAME_BYTES_MAX));
    let long_tag = format!("web:{}", "a".repeat(TAG_BYTES_MAX + 1));
    let short_digest = format!("web@sha256:{}", &DIGEST_HEX[1..]);
    let id = format!("sha256:{DIGEST_HEX}");
    let upper_digest = format!("web@sha256:{}", DIGEST_HEX.to_uppercase());
    let table = [
        ("", ReferenceError::Empty),
        (DIGEST_HEX, ReferenceError::LooksLikeId),
        (&id, ReferenceError::LooksLikeId),
        ("Web", ReferenceError::Uppercase),
        ("team/Web", ReferenceError::Uppercase),
        (":tag", ReferenceError::BadPath),
        ("/web", ReferenceError::BadPath),
        ("web/", ReferenceError::BadPath),
        ("a//b", ReferenceError::BadPath),
        ("-web", ReferenceError::BadPath),
        ("web-", ReferenceError::BadPath),
        ("a..b", ReferenceError::BadPath),
        ("a___b", ReferenceError::BadPath),
        ("a._b", ReferenceError::BadPath),
        ("wéb", ReferenceError::BadPath),
        ("we b", ReferenceError::BadPath),
        ("-h.io/web", ReferenceError::BadDomain),
        ("h..io/web", ReferenceError::BadDomain),
        ("h.io:/web", ReferenceError::BadDomain),
        ("h.io:5a/web", ReferenceError::BadDomain),
        ("[::1/web", ReferenceError::BadDomain),
        ("[::1]x/web", ReferenceError::BadDomain),
        ("web:", ReferenceError::BadTag),
        ("web:.a", ReferenceError::BadTag),
        ("web:a b", ReferenceError::BadTag),
        ("web:a:b", ReferenceError::BadTag),
        (&long_tag, ReferenceError::BadTag),
        (&too_long, ReferenceError::TooLong),
        ("web@", ReferenceError::BadDigest),
        ("web@md5:abc", ReferenceError::BadDigest),
        (&short_digest, ReferenceError::BadDigest),
        (&upper_digest, ReferenceError::BadDigest),
    ];
    for (input, expected) in table {
        assert_eq!(parse(input), Err(expected), "{input}");
    }
}

#[test]
fn image_names_are_references_ids_or_errors() {
    let id = format!("sha256:{DIGEST_HEX}");
    for text in [DIGEST_HEX, &id] {
        assert_eq!(text.parse(), Ok(ImageName::Id(id.clone())));
    }
    let web = ImageName::Reference(parse("web:1").unwrap());
    assert_eq!("docker.io/web:1".parse(), Ok(web));
    assert_eq!("".parse::<ImageName>(), Err(ImageNameError::Missing));
    let error = "Web".parse::<ImageName>().unwrap_err().to_string();
    let expected = "\"Web\" is not a valid repository/tag: a repository name must be lower case";
    assert_eq!(error, expected);
}

#[test]
fn only_a_bare_name_gets_the_default_tag() {
    let pinned = format!("web@sha256:{DIGEST_HEX}");
    let table = [("web", "web:latest"), ("web:1", "web:1"), (pinned.as_str(), pinned.as_str())];
    for (input, expected) in table {
        let shown = parse(input).map(|name| name.with_default_tag().to_string());
        assert_eq!(shown.as_deref(), Ok(expected));
    }
}

proptest! {
    #[test]
    fn displayed_names_parse_to_the_same_reference(
        domain in prop_oneof![Just(String::new()), DOMAIN_PATTERN, "localhost/", "docker\\.io/"],
        path in PATH_PATTERN,
        tag in proptest::option::of("[A-Za-z0-9_][A-Za-z0-9_.-]{0,20}"),
        digest in proptest::option::of("[0-9a-f]{64}"),
    ) {
        // A first component with a dot would be read as the registry.
        let first_component = path.split('/').next().unwrap_or_default();
        let is_read_as_domain =
            domain.is_empty() && path.contains('/') && first_component.contains('.');
        let prefix = if is_read_as_domain { "docker.io/" } else { domain.as_str() };
        let tag_part = tag.map(|tag| format!(":{tag}")).unwrap_or_default();
        let digest_part = digest.map(|hex| format!("@sha256:{hex}")).unwrap_or_default();
        let text = format!("{prefix}{path}{tag_part}{digest_part}");
        let reference = parse(&text).expect("made by the grammar");
        prop_assert_eq!(parse(&reference.to_string()), Ok(reference.clone()));
        prop_assert_eq!(parse(&reference.canonical()), Ok(reference));
    }

    /// `\PC` is any printable character.
    #[test]
    fn no_text_panics_and_accepted_ones_roundtrip(text in "\\PC{0,40}") {
        if let Ok(reference) = parse(&text) {
            prop_assert_eq!(parse(&reference.to_string()), Ok(reference));
        }
    }
}
