//! Seccomp profiles in Docker's JSON format.

use std::str::FromStr;

use serde::{Deserialize, Deserializer, Serialize};

use super::null_as_default;

/// Maximum size of a profile in bytes. Docker's default profile has 12 KB.
const PROFILE_BYTES_MAX: usize = 128 << 10;

/// A system call has at most six arguments.
const ARGUMENT_INDEX_MAX: u8 = 5;

/// A profile that a user provides instead of the default one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct SeccompProfile {
    /// Action for system calls without a matching rule.
    pub default_action: SeccompAction,
    /// Error number for the default action `SCMP_ACT_ERRNO`; `EPERM` by default.
    #[serde(default)]
    pub default_errno_ret: Option<u16>,
    /// Architectures whose system calls are allowed in addition to the machine's own architecture.
    #[serde(default, deserialize_with = "null_as_default")]
    pub architectures: Vec<String>,
    /// Like `architectures`, but with a separate list for each architecture of a machine.
    #[serde(default, deserialize_with = "null_as_default")]
    pub arch_map: Vec<ArchitectureMap>,
    /// Rules. The first one that matches applies.
    #[serde(default, deserialize_with = "null_as_default")]
    pub syscalls: Vec<SeccompRule>,
}

/// A text is not a seccomp profile, or it is `Unused`, because the container's mode is not custom.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SeccompError {
    #[error("{0} bytes exceed the limit of {PROFILE_BYTES_MAX} bytes")]
    TooLarge(usize),
    #[error("is not a valid profile: {0}")]
    Json(String),
    #[error("it requires the mode \"custom\"")]
    Unused,
}

impl FromStr for SeccompProfile {
    type Err = SeccompError;

    fn from_str(text: &str) -> Result<Self, SeccompError> {
        if text.len() > PROFILE_BYTES_MAX {
            return Err(SeccompError::TooLarge(text.len()));
        }
        serde_json::from_str(text).map_err(|error| SeccompError::Json(error.to_string()))
    }
}

/// Additional architectures of a machine.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ArchitectureMap {
    /// Architecture of the machine, such as `SCMP_ARCH_X86_64`.
    pub architecture: String,
    /// Architectures that it also supports, such as `SCMP_ARCH_X86`.
    #[serde(deserialize_with = "null_as_default")]
    pub sub_architectures: Vec<String>,
}

/// Action for some system calls.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct SeccompRule {
    /// Names of the calls. Unknown ones have no effect.
    #[serde(default, deserialize_with = "null_as_default")]
    pub names: Vec<String>,
    /// A single name, in profiles for old releases of Docker.
    #[serde(default)]
    pub name: String,
    pub action: SeccompAction,
    /// Error number for `SCMP_ACT_ERRNO`; `EPERM` by default.
    #[serde(default)]
    pub errno_ret: Option<u16>,
    /// Conditions for the arguments, which must all be true. But if two of them are about the same
    /// argument, any one condition of the rule is enough, as in Docker and runc.
    #[serde(default, deserialize_with = "null_as_default")]
    pub args: Vec<SeccompArgument>,
    /// The rule only applies if these are true.
    #[serde(default, deserialize_with = "null_as_default")]
    pub includes: SeccompFilter,
    /// The rule does not apply if one of these is true.
    #[serde(default, deserialize_with = "null_as_default")]
    pub excludes: SeccompFilter,
}

/// Properties of a container and its machine.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct SeccompFilter {
    /// Capabilities of the container, such as `CAP_SYS_ADMIN`.
    #[serde(deserialize_with = "null_as_default")]
    pub caps: Vec<String>,
    /// Architectures in Go's notation, such as `amd64`.
    #[serde(deserialize_with = "null_as_default")]
    pub arches: Vec<String>,
    /// Minimum kernel version, such as `4.8`.
    #[serde(deserialize_with = "null_as_default")]
    pub min_kernel: String,
}

/// Condition for an argument of a system call.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct SeccompArgument {
    /// Index of the argument, from 0 to 5.
    #[serde(deserialize_with = "argument_index")]
    pub index: u8,
    /// Value for the comparison, or the mask for `SCMP_CMP_MASKED_EQ`.
    #[serde(default)]
    pub value: u64,
    /// The value that the masked argument must have for `SCMP_CMP_MASKED_EQ`.
    #[serde(default)]
    pub value_two: u64,
    pub op: SeccompOperator,
}

/// Action of a rule, with the names of libseccomp.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SeccompAction {
    #[serde(rename = "SCMP_ACT_KILL", alias = "SCMP_ACT_KILL_THREAD")]
    KillThread,
    #[serde(rename = "SCMP_ACT_KILL_PROCESS")]
    KillProcess,
    #[serde(rename = "SCMP_ACT_TRAP")]
    Trap,
    #[serde(rename = "SCMP_ACT_ERRNO")]
    Errno,
    /// Notifies a tracing process.
    #[serde(rename = "SCMP_ACT_TRACE")]
    Trace,
    /// Allows and logs the call.
    #[serde(rename = "SCMP_ACT_LOG")]
    Log,
    #[serde(rename = "SCMP_ACT_ALLOW")]
    Allow,
}

/// Comparison of an argument with a value, with the names of libseccomp.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SeccompOperator {
    #[serde(rename = "SCMP_CMP_NE")]
    NotEqual,
    #[serde(rename = "SCMP_CMP_LT")]
    Less,
    #[serde(rename = "SCMP_CMP_LE")]
    LessOrEqual,
    #[serde(rename = "SCMP_CMP_EQ")]
    Equal,
    #[serde(rename = "SCMP_CMP_GE")]
    GreaterOrEqual,
    #[serde(rename = "SCMP_CMP_GT")]
    Greater,
    /// Equal after masking.
    #[serde(rename = "SCMP_CMP_MASKED_EQ")]
    MaskedEqual,
}

fn argument_index<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u8, D::Error> {
    let index = u8::deserialize(deserializer)?;
    if index > ARGUMENT_INDEX_MAX {
        let message =
            format!("index {index} of an argument is not between 0 and {ARGUMENT_INDEX_MAX}");
        return Err(serde::de::Error::custom(message));
    }
    Ok(index)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_dockers_format_is_accepted() {
        let profile = r#"{
            "defaultAction": "SCMP_ACT_ERRNO", "defaultErrnoRet": 1,
            "archMap": [{"architecture": "SCMP_ARCH_X86_64", "subArchitectures": null}],
            "syscalls": [
                {"names": ["read"], "action": "SCMP_ACT_ALLOW", "args": null, "comment": "",
                 "includes": {"minKernel": "4.8", "caps": ["CAP_SYS_ADMIN"]}, "excludes": {}},
                {"name": "personality", "action": "SCMP_ACT_KILL_THREAD",
                 "args": [{"index": 0, "value": 8, "valueTwo": 0, "op": "SCMP_CMP_EQ"}]}
            ]}"#;
        let profile: SeccompProfile = profile.parse().unwrap();
        assert_eq!(profile.syscalls[0].includes.caps, ["CAP_SYS_ADMIN"]);
        assert_eq!(profile.syscalls[1].action, SeccompAction::KillThread);
        for (invalid, expected) in [
            ("{}", "missing field `defaultAction`"),
            (r#"{"defaultAction": "ALLOW"}"#, "unknown variant `ALLOW`"),
            (
                r#"{"defaultAction": "SCMP_ACT_ALLOW", "syscalls": [{"action": "SCMP_ACT_LOG",
                    "args": [{"index": 6, "op": "SCMP_CMP_EQ"}]}]}"#,
                "index 6 of an argument is not between 0 and 5",
            ),
        ] {
            let error = invalid.parse::<SeccompProfile>().unwrap_err();
            assert!(error.to_string().contains(expected), "{error}");
        }
    }
}
