//! Suggestions for misspelled names ("did you mean").

/// Maximum number of edits between a name and a suggestion. A swap of two neighbors is one edit.
const DISTANCE_MAX: usize = 2;

/// The most similar of the known names, if any is similar enough.
pub fn similar<'a>(name: &str, known: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    let name = name.to_lowercase();
    let length = name.chars().count();
    let with_distance = |candidate: &'a str| {
        // The distance is at least the difference in length, which is cheaper to compute.
        if candidate.chars().count().abs_diff(length) > DISTANCE_MAX {
            return None;
        }
        let distance = strsim::osa_distance(&name, &candidate.to_lowercase());
        // Short names are not similar if all of their characters differ, unless they have only one.
        let differs_entirely = distance > 1 && distance >= name.len().max(candidate.len());
        (distance <= DISTANCE_MAX && !differs_entirely).then_some((distance, candidate))
    };
    let closest = known.into_iter().filter_map(with_distance).min_by_key(|(distance, _)| *distance);
    closest.map(|(_, candidate)| candidate)
}

/// The end of an error message that suggests the most similar name; empty if there is none.
pub fn proposal<'a>(name: &str, known: impl IntoIterator<Item = &'a str>) -> String {
    similar(name, known).map_or_else(String::new, |closest| format!(" (did you mean {closest}?)"))
}

/// Whether one name is probably a slip for the other. Names that are meant to differ by one character
/// do so in a number or a short word, as `pr-12` and `pr-13`, or `site-a` and `site-b`.
#[must_use]
pub fn is_typo(name: &str, other: &str) -> bool {
    const WORD_BYTES_MIN: usize = 4;
    let [one, two] = [name, other].map(str::to_lowercase);
    let mut words = one.split(['-', '_']).zip(two.split(['-', '_']));
    let differing = words.find(|(left, right)| left != right);
    name != other
        && one.matches(char::is_numeric).eq(two.matches(char::is_numeric))
        && differing.is_none_or(|(left, right)| left.len().max(right.len()) >= WORD_BYTES_MIN)
        && strsim::osa_distance(&one, &two) <= 1
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbered_and_lettered_names_are_no_typos() {
        for typo in ["shpo", "shp", "shopp", "Shop", "ahop", "shop-"] {
            assert!(is_typo(typo, "shop"), "{typo}");
        }
        assert!(is_typo("my_shop", "my-shop") && is_typo("myshop", "my-shop"));
        for (name, other) in [
            ("shop", "shop"),
            ("shop2", "shop"),
            ("pr-12", "pr-13"),
            ("site-a", "site-b"),
            ("api", "app"),
        ] {
            assert!(!is_typo(name, other), "{name}");
        }
    }

    #[test]
    fn only_similar_names_are_proposed() {
        for (name, known, expected) in [
            ("frm", &["from", "link"][..], Some("from")),
            ("cash", &["bind", "cache"], Some("cache")),
            ("RUNN", &["RUN", "ENV"], Some("RUN")),
            ("store_wbe", &["store_db", "store_web"], Some("store_web")),
            ("nope", &["base"], None),
            ("nope", &[], None),
        ] {
            assert_eq!(similar(name, known.iter().copied()), expected, "{name}");
        }
    }
}
