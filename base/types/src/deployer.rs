//! Deployers: remote clients that deploy and read some stacks, and reach neither a node nor another
//! stack. A *grant* allows one of them something that is refused by default.

mod check;

use serde::{Deserialize, Serialize};

use crate::blocked::{Blocked, LINK_LOCAL, NODES};
use crate::image::Reference;

/// Marks the mounts of deployers and the volumes that they create. Managers do not store volumes,
/// so each node checks with this label that a volume belongs to the stack that mounts it.
pub const CONFINED_LABEL: &str = "swarm.confined";

/// A container label with which `swarmctl stack plan` stands in for an image that is not built yet.
pub const PENDING_BUILD_LABEL: &str = "swarm-pending-build";

/// The constraint that the managers add to the services of a deployer without the grant [`MANAGERS`].
/// It selects the nodes of new tasks, and never stops one that runs.
pub const WORKERS_ONLY: &str = "node.role==worker";
/// The grant that lets tasks and builds run on managers.
pub const MANAGERS: &str = "managers";
/// The grant that shows the addresses of visitors in the access log.
pub const VISITORS: &str = "visitors";

/// The registry in the names of built images, as in `localhost/shop/web`.
pub const BUILT_DOMAIN: &str = "localhost";

const MEMORY_BYTES_DEFAULT: u64 = 4 << 30;
const NANO_CPUS_DEFAULT: u64 = 1_000_000_000;
const NETWORKS_DEFAULT: u64 = 10;

/// The stacks of a deployer, and its grants.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Confinement {
    /// Names, or prefixes with a final `*`. Empty for a reader that is limited to some stacks.
    pub stacks: Vec<String>,
    /// As users write them, such as `exec` or `port=8080`.
    pub grants: Vec<String>,
}

impl Confinement {
    /// Whether it may deploy a stack.
    #[must_use]
    pub fn has_stack(&self, name: &str) -> bool {
        self.stacks.iter().any(|pattern| covers(pattern, name))
    }

    /// Whether it may read a stack: one of its own, or one that a grant `read=STACK` names.
    #[must_use]
    pub fn may_read(&self, stack: &str) -> bool {
        self.has_stack(stack) || self.read_stacks().any(|read| read == stack || covers(read, stack))
    }

    /// The names and patterns of the further stacks that it reads.
    pub fn read_stacks(&self) -> impl Iterator<Item = &str> {
        self.values("read")
    }

    /// Whether it has exactly this grant.
    #[must_use]
    pub fn has(&self, grant: &str) -> bool {
        self.grants.iter().any(|other| other == grant)
    }

    /// The destinations that its containers and builds must not reach: those without a grant.
    #[must_use]
    pub fn blocked(&self) -> Blocked {
        Blocked { nodes: !self.has(NODES), link_local: !self.has(LINK_LOCAL) }
    }

    #[must_use]
    pub fn allows_label(&self, key: &str) -> bool {
        self.values("label").any(|prefix| key.starts_with(prefix))
    }

    /// Whether a grant `image=PREFIX` covers an image. A prefix consists of whole parts of the name,
    /// so that `example.com` does not cover `example.com.evil.org/web`.
    #[must_use]
    pub fn allows_image(&self, image: &Reference) -> bool {
        let names = [image.familiar_name(), format!("{}/{}", image.domain(), image.path())];
        self.values("image").map(|prefix| prefix.trim_end_matches('/')).any(|prefix| {
            let mut rests = names.iter().filter_map(|name| name.strip_prefix(prefix));
            rests.any(|rest| rest.is_empty() || rest.starts_with('/'))
        })
    }

    /// The stack for which an image with this name was built, if that is one of these stacks.
    #[must_use]
    pub fn stack_of_image<'a>(&self, image: &'a Reference) -> Option<&'a str> {
        let (stack, _service) = image.path().split_once('/')?;
        (image.domain() == BUILT_DOMAIN && self.has_stack(stack)).then_some(stack)
    }

    /// The most that the memory limits of all its tasks may add up to. It also limits a build.
    #[must_use]
    pub fn memory_bytes(&self) -> u64 {
        let granted = self.values("memory").filter_map(|text| crate::size::bytes(text).ok());
        granted.last().unwrap_or(MEMORY_BYTES_DEFAULT)
    }

    /// The most that the reserved processors of all its tasks may add up to.
    #[must_use]
    pub fn nano_cpus(&self) -> u64 {
        let granted = self.values("cpus").filter_map(|text| crate::cpus::nano_cpus(text).ok());
        granted.last().unwrap_or(NANO_CPUS_DEFAULT)
    }

    #[must_use]
    pub fn networks_max(&self) -> u64 {
        let granted = self.values("max-networks").filter_map(|text| text.parse().ok());
        granted.last().unwrap_or(NETWORKS_DEFAULT)
    }

    fn values<'a>(&'a self, key: &'a str) -> impl Iterator<Item = &'a str> {
        self.grants.iter().filter_map(move |grant| grant.strip_prefix(key)?.strip_prefix('='))
    }
}

/// The name of the image that a deployer builds for a service of a compose file.
#[must_use]
pub fn built_image(stack: &str, service: &str) -> String {
    format!("{BUILT_DOMAIN}/{stack}/{service}").to_lowercase()
}

/// The host of a registry, without its port and the brackets of an IPv6 address.
#[must_use]
pub fn registry_host(image: &Reference) -> &str {
    match image.domain().strip_prefix('[') {
        Some(ipv6) => ipv6.split(']').next().unwrap_or_default(),
        None => image.domain().split(':').next().unwrap_or_default(),
    }
}

fn covers(pattern: &str, name: &str) -> bool {
    is_stack_name(name)
        && pattern.strip_suffix('*').map_or(name == pattern, |prefix| name.starts_with(prefix))
}

/// A name has no `_`, so that the prefix `shop_` of its objects is not that of another deployer.
fn is_stack_name(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    !name.is_empty() && name.bytes().all(is_allowed) && name.trim_matches('-') == name
}

#[cfg(test)]
mod tests {
    use super::*;

    fn confinement(stacks: &str, grants: &str) -> Confinement {
        let words = |text: &str| text.split_whitespace().map(str::to_owned).collect();
        Confinement { stacks: words(stacks), grants: words(grants) }
    }

    #[test]
    fn stacks_and_grants_have_one_spelling() {
        let grants = "exec managers route=*.a.test port=80 network=a secret=B image=a/ memory=1g";
        assert_eq!(confinement("shop pr-*", grants).check(), Ok(()));
        for stacks in ["", "*", "Shop", "shop_x", "a*b", "-a", "a/b", &"a ".repeat(21)] {
            assert!(confinement(stacks, "").check().is_err(), "{stacks}");
        }
        for grant in
            "root exec=1 route=A.test route=a.test/x port=0 port=080 label= memory=0 image=*"
                .split(' ')
        {
            assert!(confinement("shop", grant).check().unwrap_err().contains(grant), "{grant}");
        }
    }

    #[test]
    fn stacks_that_a_key_reads_are_not_its_own() {
        let developer = confinement("staging", "read=shop read=my_wiki read=pr-* visitors");
        assert_eq!(developer.check(), Ok(()));
        for name in ["shop", "my_wiki", "pr-1"] {
            assert!(developer.may_read(name) && !developer.has_stack(name), "{name}");
        }
        assert!(developer.may_read("staging"));
        for name in ["shop2", "shop_x", "Shop", "pr-1_x", ""] {
            assert!(!developer.may_read(name), "{name}");
        }
        assert_eq!(confinement("", "read=shop visitors").check(), Ok(()));
        for grants in ["visitors", "read=shop exec", "read=", "read=*", "read=Shop"] {
            assert!(confinement("", grants).check().is_err(), "{grants}");
        }
    }

    #[test]
    fn patterns_and_prefixes_match_only_what_they_name() {
        let deployer = confinement("shop pr-*", "image=example.com image=redis");
        let names = ["shop", "pr-1", "shop2", "Shop", "pr-1_x", "pr-", "pr"];
        let own: Vec<_> = names.into_iter().filter(|name| deployer.has_stack(name)).collect();
        assert_eq!(own, ["shop", "pr-1"]);
        for (name, is_granted, stack) in [
            ("example.com/a/b:1", true, None),
            ("example.com.evil.org/a", false, None),
            ("redis:8", true, None),
            ("redis2", false, None),
            ("localhost/pr-7/web", false, Some("pr-7")),
            ("localhost/shop_x/web", false, None),
            ("localhost:5000/shop/web", false, None),
        ] {
            let image = name.parse().unwrap();
            assert_eq!(deployer.allows_image(&image), is_granted, "{name}");
            assert_eq!(deployer.stack_of_image(&image), stack, "{name}");
        }
    }
}
