//! Random names for services, as in Docker: an adjective and a notable person in computing.

use types::id::RandomSource;

const ADJECTIVES: [&str; 64] = [
    "able", "agile", "amber", "ample", "apt", "avid", "bold", "brave", "breezy", "bright", "brisk",
    "calm", "candid", "clear", "clever", "cosy", "crisp", "daring", "deft", "eager", "early",
    "earnest", "fair", "fond", "frank", "fresh", "gentle", "glad", "golden", "grand", "happy",
    "hardy", "honest", "jolly", "keen", "kind", "lively", "loyal", "lucid", "lucky", "mellow",
    "merry", "mighty", "modest", "neat", "nimble", "noble", "patient", "placid", "polite", "proud",
    "quick", "quiet", "ready", "sharp", "silent", "smooth", "steady", "sunny", "swift", "tidy",
    "vivid", "warm", "witty",
];

// rustfmt would put each name on a line of its own, because some are long.
#[rustfmt::skip]
const PEOPLE: [&str; 64] = [
    "aiken", "allen", "antonelli", "babbage", "backus", "bartik", "bell", "boole", "brooks", "cerf",
    "church", "cocke", "codd", "cook", "corbato", "dahl", "dijkstra", "eckert", "engelbart",
    "floyd", "goldberg", "gray", "haibt", "hamilton", "hamming", "hoare", "hopper", "iverson",
    "johnson", "kahn", "karp", "kay", "kernighan", "kilburn", "kleene", "knuth", "lamport",
    "liskov", "lovelace", "mauchly", "mccarthy", "meitner", "milner", "minsky", "naur", "noether",
    "nygaard", "perlis", "perlman", "postel", "rabin", "ritchie", "scott", "shannon", "shaw",
    "spaerck", "tarjan", "thompson", "turing", "vaughan", "wilkes", "wing", "wirth", "zuse",
];

/// After this many conflicts, a name ends with a random number.
const CONFLICTS_BEFORE_NUMBER: usize = 2;

/// Generates a name like `brave_hopper`. `conflicts` counts the earlier names that were in use.
pub(crate) fn random(source: &mut impl RandomSource, conflicts: usize) -> String {
    let bytes = source.bytes();
    let adjective = ADJECTIVES[usize::from(bytes[0]) % ADJECTIVES.len()];
    let person = PEOPLE[usize::from(bytes[1]) % PEOPLE.len()];
    if conflicts < CONFLICTS_BEFORE_NUMBER {
        return format!("{adjective}_{person}");
    }
    // The number has 24 random bits, and so at most eight digits.
    let number = u32::from_be_bytes([0, bytes[2], bytes[3], bytes[4]]);
    format!("{adjective}_{person}{number}")
}

/// Generates a name like `brave_hopper4711`.
pub(crate) fn random_with_number(source: &mut impl RandomSource) -> String {
    random(source, CONFLICTS_BEFORE_NUMBER)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A source that always returns this byte.
    struct Constant(u8);

    impl RandomSource for Constant {
        fn bytes(&mut self) -> [u8; 16] {
            [self.0; 16]
        }
    }

    #[test]
    fn generated_names_are_valid() {
        for mut source in (0..=u8::MAX).map(Constant) {
            for name in [random(&mut source, 0), random_with_number(&mut source)] {
                assert_eq!(crate::validate::name("Name", &name), Ok(()), "{name}");
            }
        }
    }
}
