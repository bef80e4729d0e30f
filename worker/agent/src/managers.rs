//! The addresses at which the agent searches for the leader, in the order of preference.

/// Maximum number of known addresses.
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

    /// Replaces the list with the one from a manager. An empty list is ignored.
    pub(crate) fn replace(&mut self, addrs: &[String]) {
        let is_listed = |addr: &String| addrs.contains(addr);
        let is_unchanged = addrs.len() == self.addrs.len() && self.addrs.iter().all(is_listed);
        if addrs.is_empty() || is_unchanged {
            return;
        }
        // Known addresses keep their order.
        let kept = self.addrs.iter().filter(|addr| is_listed(addr));
        self.addrs = normalized(kept.chain(addrs).cloned());
    }

    /// Adds addresses, to be tried first. Known ones among them move to the front.
    pub(crate) fn add<'a>(&mut self, addrs: impl Iterator<Item = &'a String>) {
        let known = std::mem::take(&mut self.addrs);
        self.addrs = normalized(addrs.cloned().chain(known));
    }

    /// Moves an address to the end after its session was lost.
    pub(crate) fn demote(&mut self, addr: &str) {
        // The sort is stable, and `false` comes before `true`.
        self.addrs.sort_by_key(|known| known == addr);
    }
}

/// Trims the addresses, removes empty ones and duplicates, and keeps at most [`ADDRS_MAX`].
fn normalized(addrs: impl Iterator<Item = String>) -> Vec<String> {
    let mut list: Vec<String> = vec![];
    for addr in addrs.map(|addr| addr.trim().to_owned()) {
        if !addr.is_empty() && !list.contains(&addr) && list.len() < ADDRS_MAX {
            list.push(addr);
        }
    }
    list
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(text: &str) -> Vec<String> {
        text.split_whitespace().map(str::to_owned).collect()
    }

    #[test]
    fn known_managers_keep_their_order() {
        let mut managers = Managers::new(list("a:1 a:1"));
        assert_eq!(managers.addrs(), list("a:1"));
        managers.replace(&[]);
        assert_eq!(managers.addrs(), list("a:1"), "an empty list is ignored");
        managers.replace(&list("c:1 a:1 b:1"));
        assert_eq!(managers.addrs(), list("a:1 c:1 b:1"));
        managers.demote("a:1");
        assert_eq!(managers.addrs(), list("c:1 b:1 a:1"));
        managers.add(list("e:1 b:1").iter());
        assert_eq!(managers.addrs(), list("e:1 b:1 c:1 a:1"));
    }
}
