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

/// From this number of earlier tries on, a name ends with a random number to avoid conflicts.
pub(crate) const TRIES_BEFORE_NUMBER: usize = 2;

/// Generates a name like `brave_hopper`. `tries` counts the earlier names that were already in use.
pub(crate) fn random(source: &mut impl RandomSource, tries: usize) -> String {
    let bytes = source.bytes();
    let adjective = ADJECTIVES[usize::from(bytes[0]) % ADJECTIVES.len()];
    let person = PEOPLE[usize::from(bytes[1]) % PEOPLE.len()];
    if tries < TRIES_BEFORE_NUMBER {
        format!("{adjective}_{person}")
    } else {
        let number = u32::from_be_bytes([0, bytes[2], bytes[3], bytes[4]]);
        format!("{adjective}_{person}{number}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Counter(u8);
    impl RandomSource for Counter {
        fn bytes(&mut self) -> [u8; 16] {
            self.0 = self.0.wrapping_add(1);
            [self.0; 16]
        }
    }

    #[test]
    fn generated_names_are_valid() {
        let mut source = Counter(0);
        // The counter passes all words several times, both with and without a number at the end.
        for round in 0..600 {
            let name = random(&mut source, round % 5);
            assert_eq!(crate::validate::name("Name", &name), Ok(()), "{name}");
        }
    }
}
