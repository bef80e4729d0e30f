//! Valid and invalid join tokens.

use std::sync::LazyLock;

use proptest::prelude::*;
use types::Timestamp;

use super::*;
use crate::RootCa;

static BUNDLE: LazyLock<RootBundle> =
    LazyLock::new(|| RootCa::generate(Timestamp::now()).unwrap().bundle().clone());

fn new_token(secret: [u8; 16]) -> JoinToken {
    JoinToken::new(&BUNDLE, secret)
}

#[test]
fn token_has_swarm_format() {
    // The expected text was calculated with Python: SHA-256 of "abc" and the number 1, in base 36.
    let digest = sha256(b"abc");
    let mut secret = Zeroizing::new([0; 16]);
    secret[15] = 1;
    let token = JoinToken { digest, secret };
    assert_eq!(
        *token.reveal(),
        "SWMTKN-1-4nb7oofka9ml8nasnokxxc1unhmtpr1wxsuwhpd9km3vt5as31-0000000000000000000000001"
    );
    assert_eq!(token.reveal().len(), TOKEN_LEN);
    assert_eq!(TOKEN_LEN, 85);
}

#[test]
fn out_of_range_numbers_are_rejected() {
    let largest = JoinToken { digest: [0xff; 32], secret: Zeroizing::new([0xff; 16]) };
    let text = largest.reveal().to_string();
    assert_eq!(text.parse::<JoinToken>(), Ok(largest));
    let huge_digest = "z".repeat(DIGEST_LEN);
    let huge_secret = "z".repeat(SECRET_LEN);
    let zero_digest = "0".repeat(DIGEST_LEN);
    let zero_secret = "0".repeat(SECRET_LEN);
    let parse_error = |text: String| text.parse::<JoinToken>().unwrap_err();
    assert_eq!(
        parse_error(format!("SWMTKN-1-{huge_digest}-{zero_secret}")),
        TokenError::OutOfRange { part: "digest" }
    );
    assert_eq!(
        parse_error(format!("SWMTKN-1-{zero_digest}-{huge_secret}")),
        TokenError::OutOfRange { part: "secret" }
    );
}

#[test]
fn errors_before_the_digest_are_precise() {
    use TokenError::*;
    let digest = "a".repeat(DIGEST_LEN);
    let secret = "b".repeat(SECRET_LEN);
    assert_errors(vec![
        (String::new(), Empty),
        (" ".into(), WrongPrefix),
        ("hello".into(), WrongPrefix),
        (format!("swmtkn-1-{digest}-{secret}"), WrongPrefix),
        (format!(" SWMTKN-1-{digest}-{secret}"), WrongPrefix),
        ("SWMKEY-1-abc".into(), UnlockKey),
        // Docker's tokens of version 2 have a further field, the FIPS flag.
        (format!("SWMTKN-2-1-{digest}-{secret}"), UnsupportedVersion("2".into())),
        // Without a version, the digest takes its place. Only 8 characters are reported.
        (format!("SWMTKN-{digest}-{secret}"), UnsupportedVersion("aaaaaaaa".into())),
        ("SWM".into(), Truncated { found: 3 }),
        ("SWMTKN".into(), Truncated { found: 6 }),
        ("SWMTKN-".into(), Truncated { found: 7 }),
        ("SWMTKN-1".into(), Truncated { found: 8 }),
        ("SWMTKN-1-".into(), Truncated { found: 9 }),
    ]);
}

#[test]
fn digest_and_secret_errors_are_precise() {
    use TokenError::*;
    let digest = "a".repeat(DIGEST_LEN);
    let secret = "b".repeat(SECRET_LEN);
    // Counted from 1, the digest has the characters 10 to 59, and the secret 61 to 85.
    assert_errors(vec![
        (format!("SWMTKN-1-{digest}"), Truncated { found: 59 }),
        (format!("SWMTKN-1-{digest}-"), Truncated { found: 60 }),
        (format!("SWMTKN-1-{digest}-{}", &secret[1..]), Truncated { found: 84 }),
        (format!("SWMTKN-1-{digest}-{secret}c"), TooLong { found: 86 }),
        (format!("SWMTKN-1-{digest}-{secret}\n"), BadCharacter { at: 86, found: '\n' }),
        (format!("SWMTKN-1-A{}-{secret}", &digest[1..]), BadCharacter { at: 10, found: 'A' }),
        (format!("SWMTKN-1-{digest}-é{}", &secret[1..]), BadCharacter { at: 61, found: 'é' }),
        (format!("SWMTKN-1-{digest}-b-{}", &secret[2..]), BadCharacter { at: 62, found: '-' }),
        (
            format!("SWMTKN-1-{}-{secret}", &digest[1..]),
            PartLength { part: "digest", found: 49, expected: 50 },
        ),
        (
            format!("SWMTKN-1-{digest}{secret}"),
            PartLength { part: "digest", found: 75, expected: 50 },
        ),
    ]);
}

fn assert_errors(cases: Vec<(String, TokenError)>) {
    for (text, expected) in cases {
        let found = text.parse::<JoinToken>().unwrap_err();
        assert_eq!(found, expected, "{text:?}");
        let message = found.to_string();
        assert!(message.contains("valid join token"), "{message}");
        // The secrets in all cases consist of the letter `b`.
        assert!(!message.contains("bbb"), "expected no secret in: {message}");
    }
}

#[test]
fn digest_covers_exact_bundle() {
    let token = new_token([7; 16]);
    assert!(token.matches_bundle(BUNDLE.pem()));
    let mut with_another_root = BUNDLE.pem().to_vec();
    with_another_root.extend_from_slice(RootCa::generate(Timestamp::now()).unwrap().bundle().pem());
    assert!(!token.matches_bundle(&with_another_root));
    let mut with_a_line_break = BUNDLE.pem().to_vec();
    with_a_line_break.push(b'\n');
    assert!(!token.matches_bundle(&with_a_line_break));
    assert!(!token.matches_bundle(b""));
}

#[test]
fn rotation_replaces_either_secret_or_digest() {
    let old = new_token([7; 16]);
    let with_new_secret = JoinToken::generate(&BUNDLE).unwrap();
    assert_ne!(old, with_new_secret);
    assert_eq!(old.reveal()[..SECRET_START], with_new_secret.reveal()[..SECRET_START]);
    let with_new_root = old.with_bundle(RootCa::generate(Timestamp::now()).unwrap().bundle());
    assert_ne!(old, with_new_root);
    assert_eq!(old.reveal()[SECRET_START..], with_new_root.reveal()[SECRET_START..]);
}

#[test]
fn debug_output_omits_secret() {
    let token = new_token([7; 16]);
    let secret = token.reveal()[SECRET_START..].to_owned();
    assert!(!format!("{token:?}").contains(&secret));
    let until_end_of_digest = &token.reveal()[..DIGEST_START + DIGEST_LEN];
    assert!(format!("{token:?}").contains(until_end_of_digest));
}

proptest! {
    #[test]
    fn tokens_roundtrip(digest in any::<[u8; 32]>(), secret in any::<[u8; 16]>()) {
        let token = JoinToken { digest, secret: Zeroizing::new(secret) };
        prop_assert_eq!(token.reveal().len(), TOKEN_LEN);
        prop_assert_eq!(token.reveal().parse::<JoinToken>(), Ok(token));
    }

    #[test]
    fn prefixes_are_reported_as_incomplete(secret in any::<[u8; 16]>(), len in 1..TOKEN_LEN) {
        let text = new_token(secret).reveal();
        prop_assert_eq!(
            text[..len].parse::<JoinToken>(),
            Err(TokenError::Truncated { found: len })
        );
    }

    #[test]
    fn changed_character_changes_token(
        secret in any::<[u8; 16]>(),
        at in 0..TOKEN_LEN,
        character in any::<char>(),
    ) {
        let token = new_token(secret);
        let text = token.reveal();
        prop_assume!(text.chars().nth(at) != Some(character));
        let replace = |(index, old)| if index == at { character } else { old };
        let changed: String = text.chars().enumerate().map(replace).collect();
        prop_assert_ne!(changed.parse::<JoinToken>(), Ok(token));
    }

    #[test]
    fn any_text_fails_or_roundtrips(text in "(SWMTKN-)?(1-)?[0-9a-zA-Z-]{0,90}|.{0,100}") {
        if let Ok(token) = text.parse::<JoinToken>() {
            prop_assert_eq!(&*token.reveal(), &text);
        }
    }
}
