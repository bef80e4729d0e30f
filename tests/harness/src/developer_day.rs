//! A developer's day on a machine without a swarm, as shell scripts for a lab and a virtual
//! machine.
//!
//! They need `swarmctl`, `script` and the image `busybox:1`, and fail at the first difference.

/// The script for the first half of the day. The caller then reboots the machine.
pub const BEFORE_REBOOT: &str = concat!(include_str!("developer_day.sh"), "before_reboot");

/// The script for the second half of the day. It ends by removing everything.
pub const AFTER_REBOOT: &str = concat!(include_str!("developer_day.sh"), "after_reboot");
