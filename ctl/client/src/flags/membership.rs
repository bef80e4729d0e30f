//! The availability and the role of a node, as values of flags.

use clap::ValueEnum;
use types::node::Availability;

/// Node availability, as a flag value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum AvailabilityFlag {
    Active,
    Pause,
    Drain,
}

impl From<AvailabilityFlag> for Availability {
    fn from(flag: AvailabilityFlag) -> Self {
        match flag {
            AvailabilityFlag::Active => Self::Active,
            AvailabilityFlag::Pause => Self::Pause,
            AvailabilityFlag::Drain => Self::Drain,
        }
    }
}

impl AvailabilityFlag {
    pub fn to_wire(self) -> i32 {
        proto::objects::Availability::from(Availability::from(self)).into()
    }
}

/// Node role, as a flag or argument value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum RoleFlag {
    Worker,
    Manager,
}

impl From<RoleFlag> for types::NodeRole {
    fn from(flag: RoleFlag) -> Self {
        match flag {
            RoleFlag::Worker => Self::Worker,
            RoleFlag::Manager => Self::Manager,
        }
    }
}
