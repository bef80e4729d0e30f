//! Edits of fields and lists of a spec by flags.

/// Sets a field if its flag is given.
pub fn set<T>(field: &mut T, flag_value: Option<T>) {
    if let Some(flag_value) = flag_value {
        *field = flag_value;
    }
}

/// Removes and adds items. Keeps the order and skips duplicates.
pub fn edit_list<T: Clone + PartialEq>(items: &mut Vec<T>, removed: &[T], added: &[T]) {
    items.retain(|item| !removed.contains(item));
    for item in added {
        if !items.contains(item) {
            items.push(item.clone());
        }
    }
}

/// Removes and adds items with a key. An added item replaces one with the same key.
pub fn edit_by_key<T: Clone, K: PartialEq>(
    items: &mut Vec<T>,
    removed_keys: &[K],
    added: &[T],
    key: impl Fn(&T) -> &K,
) {
    items.retain(|item| !removed_keys.contains(key(item)));
    for item in added {
        match items.iter_mut().find(|existing| key(existing) == key(item)) {
            Some(existing) => *existing = item.clone(),
            None => items.push(item.clone()),
        }
    }
}
