//! Natural sort order for names with numbers: `web.2` before `web.10`.

use std::cmp::Ordering;

/// Compares sequences of digits as numbers, and everything else by character.
pub fn order(mut left: &str, mut right: &str) -> Ordering {
    loop {
        let (left_digits, left_rest) = leading_digits(left);
        let (right_digits, right_rest) = leading_digits(right);
        if !left_digits.is_empty() && !right_digits.is_empty() {
            match number_order(left_digits, right_digits) {
                Ordering::Equal => (left, right) = (left_rest, right_rest),
                order => return order,
            }
            continue;
        }
        let mut left_chars = left.chars();
        let mut right_chars = right.chars();
        match (left_chars.next(), right_chars.next()) {
            (None, None) => return Ordering::Equal,
            (one, other) if one != other => return one.cmp(&other),
            _ => (left, right) = (left_chars.as_str(), right_chars.as_str()),
        }
    }
}

fn leading_digits(text: &str) -> (&str, &str) {
    let end = text.find(|next: char| !next.is_ascii_digit()).unwrap_or(text.len());
    text.split_at(end)
}

/// Compares numbers of any length. Of equal ones, that with fewer leading zeros comes first.
fn number_order(left: &str, right: &str) -> Ordering {
    let left_value = left.trim_start_matches('0');
    let right_value = right.trim_start_matches('0');
    let by_value =
        left_value.len().cmp(&right_value.len()).then_with(|| left_value.cmp(right_value));
    by_value.then(left.len().cmp(&right.len()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_sort_by_value() {
        let mut names =
            ["web.10", "web.2", "api", "web.1", "web", "web2x", "web10x", "web.02", "10", "9"];
        names.sort_by(|left, right| order(left, right));
        assert_eq!(
            names,
            ["9", "10", "api", "web", "web.1", "web.2", "web.02", "web.10", "web2x", "web10x"]
        );
    }
}
