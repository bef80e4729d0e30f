//! Task states, their order, and the component that may set each.

use std::str::FromStr;

/// The observed or the desired state of a task. For its node, it can only increase. The numbers are
/// Swarm's.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, derive_more::Display,
)]
#[repr(u16)]
#[display("{}", self.as_str())]
pub enum TaskState {
    /// The task was created.
    #[default]
    New = 0,
    /// All cluster-wide resources are allocated; waiting for a node.
    Pending = 64,
    /// The scheduler has chosen a node.
    Assigned = 192,
    /// The agent has received the task.
    Accepted = 256,
    /// The agent prepares the image, networks and mounts.
    Preparing = 320,
    /// Preparation is complete; waiting for a desired state beyond `Ready`.
    Ready = 384,
    /// The container is starting.
    Starting = 448,
    /// The container is running.
    Running = 512,
    /// The container exited with exit code 0.
    Complete = 576,
    /// The container was stopped on request.
    Shutdown = 640,
    /// The container failed in state `Starting` or later.
    Failed = 704,
    /// Preparation failed, or the node no longer meets the placement constraints.
    Rejected = 768,
    /// Only used as a desired state: stop the task, then delete it.
    Remove = 800,
    /// The node is lost, so the state of the task is unknown.
    Orphaned = 832,
}

/// Component that may move a task to a state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Owner {
    Orchestrator,
    Allocator,
    Scheduler,
    Agent,
    Dispatcher,
    /// No component, because the state is only used as a desired state.
    None,
}

impl TaskState {
    /// All states in order.
    pub const ALL: [Self; 14] = [
        Self::New,
        Self::Pending,
        Self::Assigned,
        Self::Accepted,
        Self::Preparing,
        Self::Ready,
        Self::Starting,
        Self::Running,
        Self::Complete,
        Self::Shutdown,
        Self::Failed,
        Self::Rejected,
        Self::Remove,
        Self::Orphaned,
    ];

    /// The component that sets this state. There are two exceptions: the orchestrator rejects a
    /// task whose node no longer meets its constraints, and the scheduler ends unassigned tasks.
    #[must_use]
    pub fn owner(self) -> Owner {
        match self {
            Self::New => Owner::Orchestrator,
            Self::Pending => Owner::Allocator,
            Self::Assigned => Owner::Scheduler,
            Self::Accepted
            | Self::Preparing
            | Self::Ready
            | Self::Starting
            | Self::Running
            | Self::Complete
            | Self::Shutdown
            | Self::Failed
            | Self::Rejected => Owner::Agent,
            Self::Remove => Owner::None,
            Self::Orphaned => Owner::Dispatcher,
        }
    }

    /// True if the task will never run again.
    #[must_use]
    pub fn is_terminal(self) -> bool {
        self >= Self::Complete
    }

    /// The later of the two states, because states can only increase.
    #[must_use]
    pub fn advance(self, to: Self) -> Self {
        self.max(to)
    }

    /// Number of the state in Swarm's protocol.
    #[must_use]
    pub fn number(self) -> u16 {
        self as u16
    }

    /// The state with this number, if it is valid.
    #[must_use]
    pub fn from_number(number: u16) -> Option<Self> {
        Self::ALL.into_iter().find(|state| state.number() == number)
    }

    /// Lowercase name, as in Docker's API.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::New => "new",
            Self::Pending => "pending",
            Self::Assigned => "assigned",
            Self::Accepted => "accepted",
            Self::Preparing => "preparing",
            Self::Ready => "ready",
            Self::Starting => "starting",
            Self::Running => "running",
            Self::Complete => "complete",
            Self::Shutdown => "shutdown",
            Self::Failed => "failed",
            Self::Rejected => "rejected",
            Self::Remove => "remove",
            Self::Orphaned => "orphaned",
        }
    }
}

impl FromStr for TaskState {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        Self::ALL
            .into_iter()
            .find(|state| state.as_str().eq_ignore_ascii_case(text))
            .ok_or_else(|| format!("invalid task state {text:?}"))
    }
}

impl serde::Serialize for TaskState {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.as_str())
    }
}

impl<'de> serde::Deserialize<'de> for TaskState {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = <std::borrow::Cow<'_, str>>::deserialize(deserializer)?;
        text.parse().map_err(serde::de::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn order_numbers_and_names_are_consistent() {
        for pair in TaskState::ALL.windows(2) {
            assert!(pair[0] < pair[1]);
            assert!(pair[0].number() < pair[1].number());
        }
        for state in TaskState::ALL {
            assert_eq!(TaskState::from_number(state.number()), Some(state));
            assert_eq!(state.as_str().parse(), Ok(state));
            for other in TaskState::ALL {
                assert!(state.advance(other) >= state, "a state can only increase");
            }
        }
        assert_eq!(TaskState::from_number(1), None);
    }
}
