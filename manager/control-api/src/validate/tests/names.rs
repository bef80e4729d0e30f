//! Names, hostnames and users.

use super::*;

#[test]
fn names() {
    let dns = "must be valid as a DNS name component";
    let long = "a".repeat(64);
    table(
        |text| name("F", text),
        &[
            ("web", ""),
            ("Web-1_x", ""),
            ("a--b", ""),
            ("7", ""),
            (&"a".repeat(63), ""),
            ("", "name must be provided"),
            ("-web", dns),
            ("web-", dns),
            ("web.de", dns),
            ("we b", dns),
            ("wéb", dns),
            ("web\0", dns),
            (&long, "63 characters or fewer"),
        ],
    );
}

#[test]
fn hostnames_and_users() {
    let longest = "a".repeat(64);
    let long = "a".repeat(65);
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
            (&long, "64 characters or fewer"),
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
