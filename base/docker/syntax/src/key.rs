//! Keys with which users name an object: its ID, its name, or the start of its ID.

/// Returns the objects that a key names; several if the key is ambiguous. A complete ID takes
/// precedence over a name, so that an object named after the ID of another cannot take its place. A
/// name takes precedence over an ID prefix.
pub fn select<T>(
    objects: impl IntoIterator<Item = T>,
    key: &str,
    id_and_name: impl Fn(&T) -> (&str, &str),
) -> Vec<T> {
    // A lower rank is a better match, and `None` is no match.
    let rank = |object: &T| {
        if key.is_empty() {
            return None;
        }
        let (id, name) = id_and_name(object);
        [id == key, name == key, id.starts_with(key)].into_iter().position(|is_match| is_match)
    };
    let mut objects: Vec<T> = objects.into_iter().collect();
    let best = objects.iter().filter_map(rank).min();
    objects.retain(|object| best.is_some() && rank(object) == best);
    objects
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn id_precedes_name_and_name_precedes_prefix() {
        let ids_and_names = [
            ("cd56", "ab12"),
            ("ab12", "front"),
            ("ab34", "cd"),
            ("ef78", "front"),
            ("", "bridge"),
        ];
        for (key, expected_ids) in [
            ("ab12", &["ab12"][..]),
            ("cd56", &["cd56"]),
            ("cd", &["ab34"]),
            ("ab3", &["ab34"]),
            ("ab", &["ab12", "ab34"]),
            ("front", &["ab12", "ef78"]),
            ("bridge", &[""]),
            ("fro", &[]),
            ("", &[]),
        ] {
            let found = select(ids_and_names, key, |(id, name)| (id, name));
            let ids: Vec<&str> = found.iter().map(|(id, _)| *id).collect();
            assert_eq!(ids, expected_ids, "{key}");
        }
    }
}
