//! Names of containers: their form, and random ones as in Docker.

use types::id::RandomSource;

use crate::Error;

/// Number of random names that are tried before a number is appended.
const ATTEMPTS_WITHOUT_NUMBER: u32 = 8;

/// Length of a name. The minimum is Docker's; a maximum is needed for DNS and file names.
const BYTES_MIN: usize = 2;
const BYTES_MAX: usize = 255;

const ADJECTIVES: [&str; 64] = [
    "agile", "alert", "amber", "astute", "blissful", "bold", "brave", "bright", "brisk", "busy",
    "calm", "candid", "careful", "cheerful", "clever", "cool", "cosmic", "crisp", "curious",
    "daring", "deft", "eager", "earnest", "elegant", "fair", "fearless", "festive", "fluent",
    "focused", "frank", "friendly", "gentle", "glad", "golden", "graceful", "happy", "hardy",
    "honest", "hopeful", "humble", "jolly", "keen", "kind", "lively", "loyal", "lucid", "merry",
    "modest", "neat", "noble", "patient", "plucky", "polite", "proud", "quick", "quiet", "serene",
    "sharp", "silent", "steady", "sunny", "swift", "vivid", "witty",
];

/// Scientists and engineers.
const SURNAMES: [&str; 84] = [
    "agnesi", "ampere", "babbage", "banach", "bardeen", "bartik", "bell", "bhabha", "bohr",
    "boole", "borg", "bose", "boyd", "brattain", "carson", "cerf", "clarke", "cori", "curie",
    "darwin", "davinci", "diffie", "dijkstra", "dirac", "easley", "edison", "einstein", "elion",
    "euclid", "euler", "faraday", "fermat", "fermi", "feynman", "franklin", "galileo", "galois",
    "gauss", "germain", "goldberg", "goodall", "hamilton", "hawking", "herschel", "hertz",
    "hodgkin", "hopper", "hypatia", "jennings", "johnson", "joliot", "kalam", "kepler", "kilby",
    "knuth", "lamarr", "lamport", "leavitt", "liskov", "lovelace", "maxwell", "mccarthy", "mclean",
    "meitner", "mendel", "morse", "napier", "newton", "nobel", "noether", "pascal", "pasteur",
    "perlman", "planck", "raman", "ritchie", "shannon", "sinoussi", "tesla", "thompson",
    "torvalds", "turing", "volta", "wu",
];

/// Returns a random name that is not taken.
pub(crate) fn generate(random: &mut impl RandomSource, is_taken: impl Fn(&str) -> bool) -> String {
    let mut attempts = 0;
    loop {
        let [adjective_byte, surname_high, surname_low, ..] = random.bytes();
        let adjective = ADJECTIVES[usize::from(adjective_byte) % ADJECTIVES.len()];
        // With only one byte, some surnames would be favored, because 84 does not divide 256.
        let surname_number = u16::from_be_bytes([surname_high, surname_low]);
        let surname = SURNAMES[usize::from(surname_number) % SURNAMES.len()];
        let suffix =
            if attempts < ATTEMPTS_WITHOUT_NUMBER { String::new() } else { attempts.to_string() };
        let name = format!("{adjective}_{surname}{suffix}");
        if !is_taken(&name) {
            return name;
        }
        attempts += 1;
    }
}

/// Checks the name that a user has chosen, and strips the leading slash that Docker's API uses.
pub(crate) fn parse(name: &str) -> Result<String, Error> {
    let plain = name.strip_prefix('/').unwrap_or(name);
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"_.-".contains(&byte);
    let is_valid = (BYTES_MIN..=BYTES_MAX).contains(&plain.len())
        && plain.starts_with(|first: char| first.is_ascii_alphanumeric())
        && plain.bytes().all(is_allowed);
    if is_valid { Ok(plain.to_owned()) } else { Err(Error::InvalidName(name.to_owned())) }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Zeros;

    impl RandomSource for Zeros {
        fn bytes(&mut self) -> [u8; 16] {
            [0; 16]
        }
    }

    #[test]
    fn taken_names_get_a_number() {
        let free = generate(&mut Zeros, |_| false);
        assert_eq!(free, "agile_agnesi");
        assert_eq!(parse(&free).unwrap(), free);
        // The first eight attempts all yield the same name, so the appended numbers start at 8.
        let next = generate(&mut Zeros, |name| ["agile_agnesi", "agile_agnesi8"].contains(&name));
        assert_eq!(next, "agile_agnesi9");
    }

    #[test]
    fn names_have_dockers_form() {
        for (name, expected) in [
            ("web", Some("web")),
            ("/web", Some("web")),
            ("Web_1.a-b", Some("Web_1.a-b")),
            ("1a", Some("1a")),
            ("a", None),
            ("", None),
            ("/", None),
            ("-web", None),
            ("!bad", None),
            ("a/b", None),
            ("a b", None),
            ("ä1", None),
            ("a\n", None),
            (&"x".repeat(255), Some(&"x".repeat(255))),
            (&"x".repeat(256), None),
        ] {
            assert_eq!(parse(name).ok().as_deref(), expected, "{name:?}");
        }
    }
}
