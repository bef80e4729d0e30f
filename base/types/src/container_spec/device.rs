//! Devices of a container.

use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::text::Value;

/// A device of the node that a container can use.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Device {
    /// Path of a device or a directory of devices, or a name of the Container Device Interface
    /// (CDI) such as `nvidia.com/gpu=0`.
    pub path_on_host: String,
    /// Path in the container; empty means the same path. Always empty for a CDI device.
    pub path_in_container: String,
    /// The access: `r`, `w` and `m` (create device nodes). Empty means all of them.
    pub cgroup_permissions: String,
}

impl Device {
    /// Whether `path_on_host` is a CDI name.
    pub fn is_cdi(&self) -> bool {
        !self.path_on_host.starts_with('/')
    }

    /// The validated `cgroup_permissions`, or `rwm` if they are empty.
    pub fn access(&self) -> Result<&str, DeviceError> {
        match self.cgroup_permissions.as_str() {
            "" => Ok("rwm"),
            access if is_access(access) => Ok(access),
            access => Err(DeviceError::Access(access.to_owned())),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DeviceKind {
    Character,
    Block,
}

/// A rule of the device cgroup: `TYPE MAJOR:MINOR ACCESS`, such as `c 42:* rmw`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeviceRule {
    /// The type `a` means both kinds.
    pub kinds: &'static [DeviceKind],
    /// Major number; `None` means all.
    pub major: Option<u32>,
    /// Minor number; `None` means all.
    pub minor: Option<u32>,
    /// Some of `r`, `w` and `m`, as in [`Device::cgroup_permissions`].
    pub access: String,
}

/// A text is not a valid rule or access.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DeviceError {
    #[error("{0:?} is not a valid rule: use a rule such as \"c 42:* rmw\"")]
    Rule(String),
    #[error("{0:?} is not valid: use a combination of r, w and m")]
    Access(String),
}

impl FromStr for DeviceRule {
    type Err = DeviceError;

    fn from_str(text: &str) -> Result<Self, DeviceError> {
        parse_rule(text).ok_or_else(|| DeviceError::Rule(text.to_owned()))
    }
}

/// Allows specs to contain a rule as [`crate::Text`].
impl Value for DeviceRule {}

fn parse_rule(text: &str) -> Option<DeviceRule> {
    let words: Vec<&str> = text.split(' ').collect();
    let [kind, numbers, access] = words[..] else { return None };
    let (major, minor) = numbers.split_once(':')?;
    if !is_access(access) {
        return None;
    }
    let number_or_any =
        |text: &str| if text == "*" { Ok(None) } else { text.parse::<u32>().map(Some) };
    Some(DeviceRule {
        kinds: match kind {
            "a" => &[DeviceKind::Character, DeviceKind::Block],
            "b" => &[DeviceKind::Block],
            "c" => &[DeviceKind::Character],
            _ => return None,
        },
        major: number_or_any(major).ok()?,
        minor: number_or_any(minor).ok()?,
        access: access.to_owned(),
    })
}

/// Whether a text has one or more of the letters `r`, `w` and `m`, and none of them twice.
fn is_access(text: &str) -> bool {
    let occurs_once = |letter: char| text.matches(letter).count() == 1;
    !text.is_empty() && text.chars().all(|letter| "rwm".contains(letter) && occurs_once(letter))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_rules_with_type_numbers_and_access_are_valid() {
        use DeviceKind::{Block, Character};
        for (text, kinds, major, minor, access) in [
            ("c 42:* rmw", &[Character][..], Some(42), None, "rmw"),
            ("a *:* r", &[Character, Block], None, None, "r"),
            ("b 8:0 rw", &[Block], Some(8), Some(0), "rw"),
        ] {
            let rule = text.parse::<DeviceRule>().unwrap();
            assert_eq!((rule.kinds, rule.major, rule.minor), (kinds, major, minor));
            assert_eq!(rule.access, access);
        }
        for text in ["", "d 8:0 rw", "b 8 rw", "b 8:0", "c 1:1 q", "c 1:1 rr", "c 1:1 r w"] {
            let error = text.parse::<DeviceRule>().unwrap_err().to_string();
            assert!(error.contains("use a rule such as"), "{error}");
        }
    }
}
