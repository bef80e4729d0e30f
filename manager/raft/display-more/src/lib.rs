//! Replaces the crate of the same name, which brings the time zone database into every build.
//!
//! Contains only the traits that openraft uses for its log messages.

use std::collections::BTreeSet;
use std::fmt::{self, Display, Formatter};

/// The number of list elements that are displayed by default.
const ELEMENTS_DEFAULT: usize = 5;

/// Displays the value of an [`Option`], or `None`.
pub trait DisplayOptionExt {
    /// The value in the format `5` or `None`.
    fn display(&self) -> impl Display;
}

impl<T: Display> DisplayOptionExt for Option<T> {
    fn display(&self) -> impl Display {
        fmt::from_fn(move |f| match self {
            Some(value) => value.fmt(f),
            None => f.write_str("None"),
        })
    }
}

/// Displays both variants of a [`Result`].
pub trait DisplayResultExt {
    /// The result in the format `Ok(5)` or `Err(not found)`.
    fn display(&self) -> impl Display;
}

impl<T: Display, E: Display> DisplayResultExt for Result<T, E> {
    fn display(&self) -> impl Display {
        fmt::from_fn(move |f| match self {
            Ok(value) => write!(f, "Ok({value})"),
            Err(error) => write!(f, "Err({error})"),
        })
    }
}

/// Displays the elements of a slice.
pub trait DisplaySliceExt {
    /// The elements in the format `[1,2,3,4,..,9]`.
    fn display(&self) -> impl Display {
        self.display_n(ELEMENTS_DEFAULT)
    }
    /// At most `max` elements.
    fn display_n(&self, max: usize) -> impl Display;
}

impl<T: Display> DisplaySliceExt for [T] {
    fn display_n(&self, max: usize) -> impl Display {
        fmt::from_fn(move |f| write_list(f, self.iter(), max))
    }
}

/// Displays the elements of a set.
pub trait DisplayBTreeSetExt {
    /// The elements in the format `[1,2,3,4,..,9]`.
    fn display(&self) -> impl Display {
        self.display_n(ELEMENTS_DEFAULT)
    }
    /// At most `max` elements.
    fn display_n(&self, max: usize) -> impl Display;
}

impl<T: Display> DisplayBTreeSetExt for BTreeSet<T> {
    fn display_n(&self, max: usize) -> impl Display {
        fmt::from_fn(move |f| write_list(f, self.iter(), max))
    }
}

/// Writes all elements or, if there are more than `max`, the first `max - 1`, `..` and the last.
/// With a `max` of zero, `..` replaces all of them.
fn write_list<T: Display>(
    f: &mut Formatter<'_>,
    list: impl ExactSizeIterator<Item = T>,
    max: usize,
) -> fmt::Result {
    let count = list.len();
    f.write_str("[")?;
    for (position, element) in (1_usize..).zip(list) {
        let separator = if position == 1 { "" } else { "," };
        let is_shown = count <= max || position < max || (position == count && max > 0);
        let is_first_omitted = !is_shown && position == max.max(1);
        if is_shown {
            write!(f, "{separator}{element}")?;
        } else if is_first_omitted {
            write!(f, "{separator}..")?;
        }
    }
    f.write_str("]")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_are_shortened() {
        let list: Vec<u8> = (1..=6).collect();
        assert_eq!(list[..5].display().to_string(), "[1,2,3,4,5]");
        assert_eq!(list.display().to_string(), "[1,2,3,4,..,6]");
        assert_eq!(list.display_n(2).to_string(), "[1,..,6]");
        assert_eq!(list.display_n(1).to_string(), "[..,6]");
        assert_eq!(list.display_n(0).to_string(), "[..]");
        let set = BTreeSet::from([2, 1]);
        assert_eq!(set.display().to_string(), "[1,2]");
        assert_eq!(BTreeSet::<u8>::new().display().to_string(), "[]");
    }

    #[test]
    fn options_and_results_are_displayed() {
        assert_eq!(Some(1).display().to_string(), "1");
        assert_eq!(None::<u8>.display().to_string(), "None");
        assert_eq!(Ok::<_, u8>(1).display().to_string(), "Ok(1)");
        assert_eq!(Err::<u8, _>(2).display().to_string(), "Err(2)");
    }
}
