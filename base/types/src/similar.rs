//! Suggestions for misspelled names ("did you mean").

/// Maximum Levenshtein distance of a suggestion.
const DISTANCE_MAX: usize = 2;

/// The most similar of the known names, if there is one.
pub fn similar<'a>(name: &str, known: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    let name = name.to_lowercase();
    let distance = |known: &str| strsim::levenshtein(&name, &known.to_lowercase());
    let length = name.chars().count();
    let distances = known
        .into_iter()
        .filter(|known| known.chars().count().abs_diff(length) <= DISTANCE_MAX)
        .map(|known| (distance(known), known));
    // Short names are not similar if all of their characters differ, unless they have only one.
    let close_enough = distances.filter(|(distance, known)| {
        *distance <= DISTANCE_MAX && *distance < name.len().max(known.len()).max(2)
    });
    close_enough.min_by_key(|(distance, _)| *distance).map(|(_, known)| known)
}

/// The end of an error message that proposes the most similar name; empty if there is none.
pub fn proposal<'a>(name: &str, known: impl IntoIterator<Item = &'a str>) -> String {
    similar(name, known).map_or_else(String::new, |known| format!(" (did you mean {known}?)"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_similar_names_are_proposed() {
        for (name, known, expected) in [
            ("frm", &["from", "link"][..], Some("from")),
            ("cash", &["bind", "cache"], Some("cache")),
            ("RUNN", &["RUN", "ENV"], Some("RUN")),
            ("nope", &["base"], None),
            ("nope", &[], None),
        ] {
            assert_eq!(similar(name, known.iter().copied()), expected, "{name}");
        }
    }
}
