//! The labels that the policy of the node defines for containers.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::path::{Path, PathBuf};

use types::container_spec::SelinuxContext;

use super::SelinuxLabels;

/// Number of categories in a policy. A level such as `s0:c1,c2` has two of them.
const CATEGORIES: u64 = 1024;
const POLICY_NAME_DEFAULT: &str = "targeted";

/// A label: `user:role:type:level`. Some policies have no levels.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Label {
    user: String,
    role: String,
    /// The SELinux type.
    kind: String,
    level: Option<String>,
}

/// The policy's base labels for containers, to which each container adds its own level.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Policy {
    process: Label,
    files: Label,
    /// Files that containers only read: the layers of images.
    read_only: Label,
}

impl Label {
    fn parse(text: &str) -> Option<Self> {
        let mut parts = text.splitn(4, ':').map(str::to_owned);
        Some(Self {
            user: parts.next()?,
            role: parts.next()?,
            kind: parts.next().filter(|kind| !kind.is_empty())?,
            level: parts.next(),
        })
    }

    /// Replaces the level. A label of a policy without levels stays without one.
    fn with_level(&self, level: &str) -> Self {
        let level = self.level.is_some().then(|| level.to_owned());
        Self { level, ..self.clone() }
    }
}

impl std::fmt::Display for Label {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}:{}:{}", self.user, self.role, self.kind)?;
        self.level.as_ref().map_or(Ok(()), |level| write!(f, ":{level}"))
    }
}

/// Whether the kernel has a policy.
pub(crate) fn is_enabled() -> bool {
    // Without a policy, all processes have the label `kernel`.
    Path::new("/sys/fs/selinux/enforce").exists()
        && process_label("self").as_deref() != Some("kernel")
}

fn process_label(pid: impl std::fmt::Display) -> Option<String> {
    let text = std::fs::read_to_string(format!("/proc/{pid}/attr/current")).ok()?;
    Some(text.trim_end_matches(['\0', '\n']).to_owned())
}

impl Policy {
    /// Reads the labels of the loaded policy.
    pub(crate) fn load() -> Result<Self, String> {
        if !is_enabled() {
            return Err("the kernel of this node runs without SELinux".to_owned());
        }
        // Without this file, the policy has its default name.
        let config = std::fs::read_to_string("/etc/selinux/config").unwrap_or_default();
        // The first file comes from the package container-selinux, the second from the policy.
        let context_paths = [
            PathBuf::from("/usr/share/containers/selinux/contexts"),
            Path::new("/etc/selinux").join(policy_name(&config)).join("contexts/lxc_contexts"),
        ];
        let contexts = context_paths.iter().find_map(|path| std::fs::read_to_string(path).ok());
        let policy = contexts.and_then(|contexts| Self::parse(&contexts));
        policy.filter(Self::is_known).ok_or_else(|| {
            "the SELinux policy of this node has no labels for containers: install the package \
             container-selinux"
                .to_owned()
        })
    }

    /// Whether the kernel knows the labels. Debian's policy names labels that it does not define.
    fn is_known(&self) -> bool {
        // The kernel rejects a write of an invalid label to this file.
        let validate = |label: &Label| std::fs::write("/sys/fs/selinux/context", label.to_string());
        let labels = [&self.process, &self.files, &self.read_only];
        labels.into_iter().all(|label| validate(label).is_ok())
    }

    /// Parses lines such as `process = "system_u:system_r:container_t:s0"`.
    fn parse(contexts: &str) -> Option<Self> {
        let value = |name: &str| {
            let mut lines = contexts.lines().filter_map(|line| line.split_once('='));
            let (_, value) = lines.find(|(key, _)| key.trim() == name)?;
            Label::parse(value.trim().trim_matches('"'))
        };
        let files = value("file")?;
        Some(Self {
            process: value("process")?,
            read_only: value("ro_file").unwrap_or_else(|| files.clone()),
            files,
        })
    }

    /// The labels of the container `id`. `context` has the parts that its user has requested, if
    /// any, or disables confinement. `used_levels` are those of all other containers.
    pub(crate) fn labels(
        &self,
        id: &str,
        context: &SelinuxContext,
        used_levels: &BTreeSet<String>,
    ) -> SelinuxLabels {
        let shared = self.shared_label();
        let layers = self.read_only.to_string();
        if context.disable {
            return SelinuxLabels { process: None, files: shared.clone(), shared, layers };
        }
        let level = match context.level.as_str() {
            "" => unused_level(id, used_levels),
            level => level.to_owned(),
        };
        let mut process = self.process.with_level(&level);
        for (part, requested) in [
            (&mut process.user, &context.user),
            (&mut process.role, &context.role),
            (&mut process.kind, &context.kind),
        ] {
            if !requested.is_empty() {
                part.clone_from(requested);
            }
        }
        SelinuxLabels {
            process: Some(process.to_string()),
            files: self.files.with_level(&level).to_string(),
            shared,
            layers,
        }
    }

    /// The label of files that all containers can access.
    pub(crate) fn shared_label(&self) -> String {
        self.files.to_string()
    }
}

/// Name of the policy in `/etc/selinux/config`.
fn policy_name(config: &str) -> &str {
    let mut lines = config.lines().map(str::trim);
    let name = lines.find_map(|line| line.strip_prefix("SELINUXTYPE="));
    name.map_or(POLICY_NAME_DEFAULT, str::trim)
}

/// A level with two categories that no other container has.
fn unused_level(id: &str, used_levels: &BTreeSet<String>) -> String {
    let candidate = |attempt: u64| {
        let mut hasher = DefaultHasher::new();
        (id, attempt).hash(&mut hasher);
        let hash = hasher.finish();
        let first = hash % CATEGORIES;
        // The offset is never 0, so the two categories differ.
        let offset = (hash / CATEGORIES) % (CATEGORIES - 1) + 1;
        let second = (first + offset) % CATEGORIES;
        format!("s0:c{},c{}", first.min(second), first.max(second))
    };
    let mut attempt = 0;
    // The loop ends, because there are many more pairs of categories than containers.
    while used_levels.contains(&candidate(attempt)) {
        attempt += 1;
    }
    candidate(attempt)
}

/// The level of a process; `None` if it has no label.
pub(crate) fn level_of(pid: i32) -> Option<String> {
    Label::parse(&process_label(pid)?)?.level
}

#[cfg(test)]
mod tests {
    use super::*;

    const CONTEXTS: &str = r#"process = "system_u:system_r:container_t:s0"
content = "system_u:object_r:virt_var_lib_t:s0"
file = "system_u:object_r:container_file_t:s0"
ro_file="system_u:object_r:container_ro_file_t:s0""#;

    #[test]
    fn containers_have_labels_with_their_own_categories() {
        let policy = Policy::parse(CONTEXTS).unwrap();
        let labels = |context: &SelinuxContext, used_levels: &[String]| {
            policy.labels("web.1", context, &used_levels.iter().cloned().collect())
        };
        let default = SelinuxContext::default();
        let default_labels = labels(&default, &[]);
        let level = unused_level("web.1", &BTreeSet::new());
        let categories = level.strip_prefix("s0:c").unwrap().split_once(",c");
        let (lower, higher) = categories.unwrap();
        assert!(lower.parse::<u64>().unwrap() < higher.parse::<u64>().unwrap());
        let expected = SelinuxLabels {
            process: Some(format!("system_u:system_r:container_t:{level}")),
            files: format!("system_u:object_r:container_file_t:{level}"),
            shared: "system_u:object_r:container_file_t:s0".to_owned(),
            layers: "system_u:object_r:container_ro_file_t:s0".to_owned(),
        };
        assert_eq!(default_labels, expected);
        assert_ne!(labels(&default, &[level]), default_labels, "a used level is avoided");

        let custom = SelinuxContext {
            user: "u".to_owned(),
            role: "r".to_owned(),
            kind: "t".to_owned(),
            level: "s0:c1,c2".to_owned(),
            disable: false,
        };
        let custom_labels = labels(&custom, &[]);
        assert_eq!(custom_labels.process.as_deref(), Some("u:r:t:s0:c1,c2"));
        assert_eq!(custom_labels.files, "system_u:object_r:container_file_t:s0:c1,c2");
        let disabled = SelinuxContext { disable: true, ..default };
        assert_eq!(labels(&disabled, &[]).process, None);
    }

    #[test]
    fn policies_need_no_levels_but_valid_labels() {
        let without_levels = CONTEXTS.replace(":s0", "");
        let policy = Policy::parse(&without_levels).unwrap();
        let labels = policy.labels("a", &SelinuxContext::default(), &BTreeSet::new());
        assert_eq!(labels.process.as_deref(), Some("system_u:system_r:container_t"));
        assert_eq!(Policy::parse("process = \"\"\nfile = \"a:b:c\""), None);
        assert_eq!(Policy::parse(""), None);
    }

    #[test]
    fn policy_name_is_read_from_the_configuration() {
        let config = "# SELINUXTYPE= comment\nSELINUX=enforcing\nSELINUXTYPE=default\n";
        assert_eq!(policy_name(config), "default");
        assert_eq!(policy_name(""), "targeted");
    }
}
