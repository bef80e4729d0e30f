//! Known managers.

/// Maximum number of known addresses.
const ADDRS_MAX: usize = 64;

/// Known managers, in the order in which they are tried.
#[derive(Debug)]
pub(crate) struct Managers {
    addrs: Vec<String>,
}

impl Managers {
    /// Starts with these addresses.
    pub(crate) fn new(addrs: Vec<String>) -> Self {
        Self { addrs: normalized(addrs.into_iter()) }
    }

    /// The addresses, the preferred one first.
    pub(crate) fn addrs(&self) -> &[String] {
        &self.addrs
    }

    /// Replaces the list with the one from a manager. An empty list is ignored.
    pub(crate) fn replace(&mut self, addrs: &[String]) {
        let known = |a: &String| addrs.contains(a);
        if addrs.is_empty() || (addrs.len() == self.addrs.len() && self.addrs.iter().all(known)) {
            return;
        }
        // Known addresses keep their order.
        let old = self.addrs.iter().filter(|a| known(a));
        let new = addrs.iter();
        self.addrs = normalized(old.chain(new).cloned().collect::<Vec<_>>().into_iter());
    }

    /// Adds addresses, to be tried first. They are saved with the next list from a manager.
    pub(crate) fn add<'a>(&mut self, addrs: impl Iterator<Item = &'a String>) {
        let known = std::mem::take(&mut self.addrs);
        self.addrs = normalized(addrs.cloned().chain(known));
    }

    /// Moves an address to the end after its session was lost.
    pub(crate) fn demote(&mut self, addr: &str) {
        self.addrs.sort_by_key(|a| a == addr);
    }
}

/// Removes blank lines and duplicates.
fn normalized(addrs: impl Iterator<Item = String>) -> Vec<String> {
    let mut list: Vec<String> = vec![];
    for addr in addrs.map(|a| a.trim().to_owned()) {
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
