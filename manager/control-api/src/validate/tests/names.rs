//! Tests for names, hostnames and users.

use super::*;

/// Checks each input, whose outcome must contain the text in its row. Errors must name the field.
fn assert_rows(check: fn(&str, &str) -> Checked, rows: &[(&str, &str)]) {
    for (input, expected) in rows {
        let message = describe(check("Field", input));
        assert!(message.contains(expected), "{input:?}: {message}");
        assert!(message == VALID || message.starts_with("Field: "), "{message}");
    }
}

#[test]
fn names_must_be_dns_labels() {
    let not_dns_label = "must be valid as a DNS name component";
    let longest = "a".repeat(63);
    let too_long = "a".repeat(64);
    let rows: &[(&str, &str)] = &[
        ("web", VALID),
        ("Web-1_x", VALID),
        ("a--b", VALID),
        ("7", VALID),
        (longest.as_str(), VALID),
        ("", "name must be provided"),
        ("-web", not_dns_label),
        ("web-", not_dns_label),
        ("web.de", not_dns_label),
        ("we b", not_dns_label),
        ("wéb", not_dns_label),
        ("web\0", not_dns_label),
        (too_long.as_str(), "63 characters or fewer"),
    ];
    assert_rows(name, rows);
}

#[test]
fn hostnames_are_empty_or_labels_with_dots() {
    let not_hostname = "not a valid hostname";
    let longest = "a".repeat(64);
    let too_long = "a".repeat(65);
    assert_rows(
        hostname,
        &["", "web-1.example.org", "my_db", longest.as_str()].map(|text| (text, VALID)),
    );
    assert_rows(hostname, &["-web", "a..b", "a b"].map(|text| (text, not_hostname)));
    assert_rows(hostname, &[(too_long.as_str(), "64 characters or fewer")]);
}

#[test]
fn users_can_have_one_group() {
    assert_rows(user, &["", "1000", "www-data:www-data"].map(|text| (text, VALID)));
    assert_rows(user, &[":1", "a:", "a:b:c", "a b"].map(|text| (text, "user or user:group")));
}
