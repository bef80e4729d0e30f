//! A developer's day on a machine without a swarm, as shell scripts for a lab and a virtual
//! machine.
//!
//! They need `swarmctl`, `script` and the image `busybox:1`, and fail at the first difference.

/// Until the machine reboots.
pub const BEFORE_REBOOT: &str = concat!(include_str!("developer_day.sh"), "before_reboot");

/// Until everything is removed.
pub const AFTER_REBOOT: &str = concat!(include_str!("developer_day.sh"), "after_reboot");
