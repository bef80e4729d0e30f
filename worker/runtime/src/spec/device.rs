//! Devices of the host that a container can use, and its I/O limits for block devices.

use std::borrow::Cow;

use serde::{Deserialize, Serialize};
use types::container_spec::DeviceKind;

/// A device node to create. Access also requires a [`DeviceRule`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeviceNode {
    /// Absolute path in the container.
    pub path: String,
    pub kind: DeviceKind,
    pub major: u32,
    pub minor: u32,
    /// Permission bits, without the type.
    pub mode: u32,
    /// Owner and group, as the container sees them.
    pub uid: u32,
    pub gid: u32,
}

/// Permission to access devices.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeviceRule {
    pub kind: DeviceKind,
    /// Major number; `None` means all.
    pub major: Option<u32>,
    /// Minor number; `None` means all.
    pub minor: Option<u32>,
    /// Operations: `r`, `w` and `m` (create device nodes).
    pub access: Cow<'static, str>,
}

/// Formats the rule as a line of `devices.allow` in cgroup version 1, such as `c 1:3 rwm`.
impl std::fmt::Display for DeviceRule {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let or_wildcard =
            |part: Option<u32>| part.map_or_else(|| "*".to_owned(), |number| number.to_string());
        let kind = match self.kind {
            DeviceKind::Character => 'c',
            DeviceKind::Block => 'b',
        };
        let major = or_wildcard(self.major);
        let minor = or_wildcard(self.minor);
        write!(f, "{kind} {major}:{minor} {}", self.access)
    }
}

/// A limit for a block device.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct IoLimit {
    pub major: u32,
    pub minor: u32,
    pub kind: IoKind,
    /// Bytes or operations per second, or a weight from 10 to 1000, depending on `kind`.
    pub rate: u64,
}

/// The quantity that an [`IoLimit`] sets.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum IoKind {
    /// Bytes read per second.
    ReadBytes,
    /// Bytes written per second.
    WriteBytes,
    /// Read operations per second.
    ReadOperations,
    /// Write operations per second.
    WriteOperations,
    /// Relative weight when the device is busy.
    Weight,
}
