//! Driver options for the interface of one container on one network.

use std::collections::BTreeMap;

use types::Labels;

const NAME_OPTION: &str = "com.docker.network.endpoint.ifname";
const SYSCTLS_OPTION: &str = "com.docker.network.endpoint.sysctls";

/// Stands for the name of the interface in the name of a kernel parameter.
pub(crate) const NAME_PLACEHOLDER: &str = "IFNAME";

/// Longest name of an interface in Linux.
const NAME_BYTES_MAX: usize = 15;

/// Settings of an interface that the user has chosen.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct InterfaceOptions {
    /// Its name in the container.
    pub(crate) name: Option<String>,
    /// Kernel parameters by their path in `/proc/sys/net`, which contains [`NAME_PLACEHOLDER`].
    pub(crate) sysctls: BTreeMap<String, String>,
}

impl InterfaceOptions {
    /// Reads the driver options of an attachment. As in Docker, unknown ones have no effect.
    ///
    /// # Errors
    /// Describes an invalid value.
    pub fn new(options: &Labels) -> Result<Self, String> {
        let name = options.get(NAME_OPTION).cloned();
        if let Some(name) = &name
            && !is_interface_name(name)
        {
            return Err(format!(
                "{name:?} is not a valid value of option {NAME_OPTION}: use up to {NAME_BYTES_MAX} \
                 letters, digits, '_', '.' and '-'"
            ));
        }
        let entries = options.get(SYSCTLS_OPTION).into_iter().flat_map(|list| list.split(','));
        let sysctls = entries.map(parse_sysctl).collect::<Result<_, _>>()?;
        Ok(Self { name, sysctls })
    }
}

/// Whether a new interface can have this name. `lo` always exists, and the name is also that of a
/// directory of kernel parameters, beside `all` and `default`.
#[must_use]
pub fn is_interface_name(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"_.-".contains(&byte);
    name.len() <= NAME_BYTES_MAX
        && name.starts_with(|first: char| first.is_ascii_alphanumeric())
        && name.bytes().all(is_allowed)
        && !["lo", "all", "default"].contains(&name)
}

/// Parses `net.ipv4.conf.IFNAME.log_martians=1` into a path below `/proc/sys/net` and a value. Only
/// parameters of the interface itself are accepted.
fn parse_sysctl(text: &str) -> Result<(String, String), String> {
    let is_word = |word: &str| {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'_';
        !word.is_empty() && word.bytes().all(is_allowed)
    };
    // Without `=`, the name is empty, and so invalid.
    let (name, value) = text.trim().split_once('=').unwrap_or_default();
    let parts: Vec<&str> = name.split('.').collect();
    match parts[..] {
        ["net", family @ ("ipv4" | "ipv6" | "mpls"), group, interface, parameter]
            if is_word(group)
                && is_word(parameter)
                && interface.eq_ignore_ascii_case(NAME_PLACEHOLDER) =>
        {
            let path = format!("{family}/{group}/{NAME_PLACEHOLDER}/{parameter}");
            Ok((path, value.to_owned()))
        }
        _ => Err(format!(
            "{text:?} is not a valid value of option {SYSCTLS_OPTION}: use one like \
             net.ipv4.conf.IFNAME.log_martians=1"
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_valid_names_and_own_parameters_are_accepted() {
        for (key, value, is_valid) in [
            ("unknown", "x", true),
            (NAME_OPTION, "wan0", true),
            (NAME_OPTION, "", false),
            (NAME_OPTION, "all", false),
            (NAME_OPTION, "../x", false),
            (NAME_OPTION, "name-of-16-bytes", false),
            (SYSCTLS_OPTION, "net.ipv4.conf.IFNAME.a=1,net.ipv6.neigh.ifname.b=2", true),
            (SYSCTLS_OPTION, "net.ipv4.conf.IFNAME.a", false),
            (SYSCTLS_OPTION, "net.ipv4.conf.all.forwarding=1", false),
            (SYSCTLS_OPTION, "net.ipv4.conf.IFNAME.a/b=1", false),
            (SYSCTLS_OPTION, "kernel.hostname=x", false),
        ] {
            let options = InterfaceOptions::new(&[(key.to_owned(), value.to_owned())].into());
            assert_eq!(options.is_ok(), is_valid, "{value}: {options:?}");
        }
    }
}
