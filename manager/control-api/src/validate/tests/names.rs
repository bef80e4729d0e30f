//! Tests for names, hostnames and users. Each row has an input and a part of its error, which is
//! empty for a valid input. `F` stands for any field name.

use super::*;

#[test]
fn names() {
    let not_dns_label = "must be valid as a DNS name component";
    let too_long = "a".repeat(64);
    table(
        |text| name("F", text),
        &[
            ("web", ""),
            ("Web-1_x", ""),
            ("a--b", ""),
            ("7", ""),
            (&"a".repeat(63), ""),
            ("", "name must be provided"),
            ("-web", not_dns_label),
            ("web-", not_dns_label),
            ("web.de", not_dns_label),
            ("we b", not_dns_label),
            ("wéb", not_dns_label),
            ("web\0", not_dns_label),
            (&too_long, "63 characters or fewer"),
        ],
    );
}

#[test]
fn hostnames_and_users() {
    let longest = "a".repeat(64);
    let too_long = "a".repeat(65);
    table(
        |text| hostname("F", text),
        &[
            ("", ""),
            ("web-1.example.org", ""),
            ("-web", "not a valid hostname"),
            ("a..b", "not a valid hostname"),
            ("a b", "not a valid hostname"),
            ("my_db", ""),
            (&longest, ""),
            (&too_long, "64 characters or fewer"),
        ],
    );
    table(
        |text| user("F", text),
        &[
            ("", ""),
            ("1000", ""),
            ("www-data:www-data", ""),
            (":1", "user or user:group"),
            ("a:", "user or user:group"),
            ("a:b:c", "user or user:group"),
            ("a b", "user or user:group"),
        ],
    );
}
