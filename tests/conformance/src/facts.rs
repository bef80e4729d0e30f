//! Flattens an engine's JSON answer into *facts*: values by path, easy to select and compare.

use std::collections::BTreeMap;

use serde_json::Value;

/// Values as JSON by their paths, such as `HostConfig.Memory`.
pub(crate) type Facts = BTreeMap<String, String>;

/// The value of a fact that another answer has, and this one lacks.
pub(crate) const ABSENT: &str = "absent";

/// The fact with the text of an error.
pub(crate) const MESSAGE: &str = "message";

/// Lists whose order Docker does not define. The empty name is the whole answer.
const UNORDERED: &[&str] = &[
    "",
    "Containers",
    "ContainersDeleted",
    "Images",
    "Links",
    "Mounts",
    "Names",
    "NetworksDeleted",
    "Ports",
    "RepoDigests",
    "RepoTags",
    "Volumes",
    "VolumesDeleted",
];

/// Groups of fields, as JSON pointers, that identify an object in an unordered list. An object is
/// named by the first group whose first field it has.
const IDENTITIES: &[&[&str]] = &[
    &["/Destination"],
    &["/Name"],
    &["/Spec/Name"],
    &["/Path"],
    &["/PrivatePort", "/Type", "/IP"],
    &["/Slot"],
    &["/Id"],
    &["/ID"],
];

pub(crate) fn flatten(document: &Value) -> Facts {
    let mut facts = Facts::new();
    add(&mut facts, "", document);
    facts
}

/// Adds the facts of `value`, which is at `path`. Objects with fields, and lists that contain
/// objects, are expanded. Anything else is one fact, named `body` if it is the whole answer.
fn add(facts: &mut Facts, path: &str, value: &Value) {
    let separator = if path.is_empty() { "" } else { "." };
    let child_path = |key: &str| format!("{path}{separator}{key}");
    let field = path.rsplit('.').next().unwrap_or_default();
    let is_unordered = UNORDERED.contains(&field);
    let text = match value {
        Value::Object(fields) if !fields.is_empty() => {
            for (key, value) in fields {
                add(facts, &child_path(key), value);
            }
            return;
        }
        Value::Array(items) if items.iter().any(Value::is_object) => {
            let mut keys = vec![];
            for (index, item) in items.iter().enumerate() {
                let name = if is_unordered { identity(item) } else { None };
                let key = unique(name.unwrap_or(index.to_string()), |taken| keys.contains(taken));
                add(facts, &child_path(&key), item);
                keys.push(key);
            }
            return;
        }
        Value::Array(items) if is_unordered => {
            let mut items = items.clone();
            items.sort_by_key(Value::to_string);
            Value::Array(items).to_string()
        }
        other => other.to_string(),
    };
    let name = if path.is_empty() { "body" } else { path };
    facts.insert(name.to_owned(), text);
}

/// The sorted names of the objects in a list, as JSON. The list of volumes is wrapped in an object.
pub(crate) fn names(list: &Value) -> String {
    let items = list.get("Volumes").unwrap_or(list).as_array();
    let mut names: Vec<_> = items.into_iter().flatten().map(identity).collect();
    names.sort();
    Value::from(names).to_string()
}

/// The name of an object in an unordered list, made from its fields in [`IDENTITIES`].
fn identity(object: &Value) -> Option<String> {
    let fields = IDENTITIES.iter().find(|fields| object.pointer(fields[0]).is_some())?;
    let values: Vec<_> =
        fields.iter().filter_map(|field| object.pointer(field)).map(plain).collect();
    Some(values.join("/"))
}

/// A string without quotes, or any other value as JSON.
pub(crate) fn plain(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

/// Returns the key, or `KEY#2`, `KEY#3` and so on if it is taken.
pub(crate) fn unique(key: String, is_taken: impl Fn(&String) -> bool) -> String {
    let mut candidate = key.clone();
    let mut number = 1;
    while is_taken(&candidate) {
        number += 1;
        candidate = format!("{key}#{number}");
    }
    candidate
}

/// Whether a text matches a pattern in which `*` stands for any characters.
pub(crate) fn matches(pattern: &str, text: &str) -> bool {
    let Some((start, after_star)) = pattern.split_once('*') else { return pattern == text };
    text.strip_prefix(start).is_some_and(|rest| {
        let mut starts = rest.char_indices().map(|(index, _)| index).chain([rest.len()]);
        starts.any(|index| matches(after_star, &rest[index..]))
    })
}

/// Whether a pattern matches the path of a fact, or that of an object around it.
pub(crate) fn covers(pattern: &str, path: &str) -> bool {
    let mut ends = path.match_indices('.').map(|(index, _)| index).chain([path.len()]);
    ends.any(|end| matches(pattern, &path[..end]))
}

/// Keeps the facts that a pattern covers, and the error message. Without such patterns, it keeps
/// all except the headers (`header.*`). Then it removes those that a pattern after a `!` covers.
pub(crate) fn select(facts: &mut Facts, patterns: &[String]) {
    let included: Vec<_> = patterns.iter().filter(|pattern| !pattern.starts_with('!')).collect();
    let excluded: Vec<_> =
        patterns.iter().filter_map(|pattern| pattern.strip_prefix('!')).collect();
    facts.retain(|path, _| {
        let is_included = if included.is_empty() {
            !path.starts_with("header.")
        } else {
            path == MESSAGE || included.iter().any(|pattern| covers(pattern, path))
        };
        is_included && !excluded.iter().any(|pattern| covers(pattern, path))
    });
}

/// The facts that differ from all `bases`, which are the saved answers that a step names with `<>`.
/// A path that all bases have and `facts` lacks gets the value [`ABSENT`].
pub(crate) fn changes_from(facts: &Facts, bases: &[Facts]) -> Facts {
    let mut changed = facts.clone();
    changed.retain(|path, value| !bases.iter().any(|base| base.get(path) == Some(value)));
    let is_inside = |inner: &str, outer: &str| {
        let rest = inner.strip_prefix(outer);
        rest.is_some_and(|rest| rest.starts_with('.'))
    };
    let mut removed = vec![];
    for path in bases.first().into_iter().flat_map(Facts::keys) {
        if facts.contains_key(path) || !bases.iter().all(|base| base.contains_key(path)) {
            continue;
        }
        // If `a = null` becomes `a.b = 1`, or the reverse, the changes already show it.
        let mut others = changed.keys();
        if !others.any(|other| is_inside(other, path) || is_inside(path, other)) {
            removed.push((outermost_absent(facts, path), ABSENT.to_owned()));
        }
    }
    changed.extend(removed);
    changed
}

/// The shortest prefix of a path below which there are no facts.
fn outermost_absent(facts: &Facts, path: &str) -> String {
    let has_facts =
        |prefix: &str| facts.keys().any(|other| other.starts_with(&format!("{prefix}.")));
    let mut prefixes = path.match_indices('.').map(|(index, _)| &path[..index]);
    prefixes.find(|prefix| !has_facts(prefix)).unwrap_or(path).to_owned()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn lines(facts: &Facts) -> Vec<String> {
        facts.iter().map(|(path, value)| format!("{path}={value}")).collect()
    }

    #[test]
    fn only_unordered_lists_lose_their_order() {
        let facts = flatten(&json!({
            "Cmd": ["b", "a"],
            "Log": [{"Name": "x"}],
            "Mounts": [{"Destination": "/v"}],
            "Names": ["b", "a"],
        }));
        let expected = [
            r#"Cmd=["b","a"]"#,
            r#"Log.0.Name="x""#,
            r#"Mounts./v.Destination="/v""#,
            r#"Names=["a","b"]"#,
        ];
        assert_eq!(lines(&facts), expected);
    }

    #[test]
    fn patterns_select_whole_fields() {
        let mut facts = flatten(&json!({"a": {"b": 1, "c": 2}, "ab": 3, "x": {"y": {"z": 4}}}));
        select(&mut facts, &["a", "!a.c", "*.z"].map(str::to_owned));
        assert_eq!(lines(&facts), ["a.b=1", "x.y.z=4"]);
    }

    #[test]
    fn only_changed_and_removed_facts_differ_from_a_base() {
        let base = json!({"same": 1, "new": 1, "gone": {"a": 1, "b": 1}, "filled": null});
        let answer = json!({"same": 1, "new": 2, "filled": {"a": 1}});
        let changed = changes_from(&flatten(&answer), &[flatten(&base)]);
        assert_eq!(lines(&changed), ["filled.a=1", "gone=absent", "new=2"]);
    }
}
