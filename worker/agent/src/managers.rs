//! The addresses at which the agent searches for the leader, in the order of preference.

use itertools::Itertools as _;

const ADDRS_MAX: usize = 64;

/// Known managers, in the order in which they are tried.
#[derive(Debug)]
pub(crate) struct Managers {
    addrs: Vec<String>,
}

impl Managers {
    pub(crate) fn new(addrs: Vec<String>) -> Self {
        Self { addrs: normalized(addrs.into_iter()) }
    }

    /// The addresses, the preferred one first.
    pub(crate) fn addrs(&self) -> &[String] {
        &self.addrs
    }

    /// Adopts the list from a manager, unless it is empty, which would leave none to connect to.
    pub(crate) fn replace(&mut self, listed: &[String]) {
        if listed.is_empty() {
            return;
        }
        // Known addresses keep their order.
        let kept = self.addrs.iter().filter(|addr| listed.contains(addr));
        self.addrs = normalized(kept.chain(listed).cloned());
    }

    /// Adds addresses, to be tried first. Known ones among them move to the front.
    pub(crate) fn prefer<'a>(&mut self, addrs: impl Iterator<Item = &'a String>) {
        let known = std::mem::take(&mut self.addrs);
        self.addrs = normalized(addrs.cloned().chain(known));
    }

    /// Moves an address to the end after its session was lost.
    pub(crate) fn try_last(&mut self, addr: &str) {
        // The sort is stable, and `false` comes before `true`.
        self.addrs.sort_by_key(|known| known == addr);
    }
}

/// Trims the addresses, removes empty ones and duplicates, and keeps at most [`ADDRS_MAX`].
fn normalized(addrs: impl Iterator<Item = String>) -> Vec<String> {
    let trimmed = addrs.map(|addr| addr.trim().to_owned());
    trimmed.filter(|addr| !addr.is_empty()).unique().take(ADDRS_MAX).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(text: &str) -> Vec<String> {
        text.split_whitespace().map(str::to_owned).collect()
    }

    #[test]
    fn addresses_are_unique_and_in_the_order_of_preference() {
        let mut managers = Managers::new(list("a:1 a:1"));
        assert_eq!(managers.addrs(), list("a:1"));
        managers.replace(&[]);
        assert_eq!(managers.addrs(), list("a:1"), "an empty list is ignored");
        managers.replace(&list("c:1 a:1 b:1"));
        assert_eq!(managers.addrs(), list("a:1 c:1 b:1"));
        managers.try_last("a:1");
        assert_eq!(managers.addrs(), list("c:1 b:1 a:1"));
        managers.prefer(list("e:1 b:1").iter());
        assert_eq!(managers.addrs(), list("e:1 b:1 c:1 a:1"));
    }
}
