//! Edits of fields and lists of a spec by flags.

/// Sets a field if its flag is given.
pub(crate) fn set<T>(field: &mut T, flag_value: Option<T>) {
    if let Some(flag_value) = flag_value {
        *field = flag_value;
    }
}

/// Removes and adds items. Keeps the order and skips duplicates.
pub(crate) fn change<T: Clone + PartialEq>(items: &mut Vec<T>, removed: &[T], new: &[T]) {
    items.retain(|item| !removed.contains(item));
    for item in new {
        if !items.contains(item) {
            items.push(item.clone());
        }
    }
}

/// Removes and adds items with a key. A new item replaces one with the same key.
pub(crate) fn replace<T: Clone, K: PartialEq>(
    items: &mut Vec<T>,
    removed: &[K],
    new: &[T],
    key: impl Fn(&T) -> &K,
) {
    items.retain(|item| !removed.contains(key(item)));
    for item in new {
        match items.iter_mut().find(|existing| key(existing) == key(item)) {
            Some(existing) => *existing = item.clone(),
            None => items.push(item.clone()),
        }
    }
}
